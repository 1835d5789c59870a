"""A running `slipring export --follow`."""

import json
import signal
import subprocess
import threading

from conftest import BINARY, wait_until

CURSOR = b"slipring:export:cursor"


class Exporting:
    def __init__(self, node, url, *extra):
        command = [BINARY, "export", url, "--follow", "--json", "--node", f"http://{node.http}", *extra]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.lines, self.seen = [], 0
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def read(self):
        for line in self.process.stdout:
            self.lines.append(json.loads(line))

    def events(self):
        return [line.get("event") for line in self.lines]

    def expect(self, event):
        """Waits for an event after the last expected one, and returns it."""

        def has_come():
            has_ended = not self.reader.is_alive()
            found = event in self.events()[self.seen :]
            assert found or not has_ended, (self.lines[-3:], self.process.stderr.read())
            return found

        wait_until(f"the export reports {event}", has_come)
        self.seen = self.events().index(event, self.seen) + 1
        return self.lines[self.seen - 1]

    def switch_over(self):
        self.process.send_signal(signal.SIGINT)
        return self.result()

    def result(self):
        wait_until("the export ends", lambda: not self.reader.is_alive())
        assert "ok" in self.lines[-1], self.process.stderr.read()
        assert self.process.wait() == (0 if self.lines[-1]["ok"] else 1)
        return self.lines[-1]

    def failure(self):
        wait_until("the export ends", lambda: self.process.poll() == 1)
        return self.process.stderr.read()
