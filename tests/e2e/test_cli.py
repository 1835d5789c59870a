"""The commands `cli`, `join` and `top`: in scripts, and on a pseudo-terminal."""

import fcntl
import json
import os
import pty
import select
import stat
import struct
import subprocess
import termios
import time

import pytest
import redis

from conftest import BINARY, COMMAND_TIMEOUT, PATIENCE, Node, free_port, slipring, wait_until


def cli(node, *arguments, lines=None, code=0):
    """Runs the shell without a terminal. Returns its output."""
    command = [BINARY, "cli", "--node", f"http://{node.http}", *arguments]
    done = subprocess.run(command, input=lines, capture_output=True, timeout=COMMAND_TIMEOUT)
    assert done.returncode == code, done
    return done.stdout if code == 0 else done.stdout + done.stderr


def test_command_prints_its_reply(cluster):
    node, other = cluster.nodes[:2]
    assert cli(node, "SET", "cli:a", "it's\x1b[2J") == b"OK\n"
    assert cli(other, "GET", "cli:a") == b"it's\x1b[2J\n"
    assert cli(node, "--no-raw", "MGET", "cli:a", "cli:none") == b'1) "it\'s\\x1b[2J"\n2) (nil)\n'
    assert json.loads(cli(node, "--json", "CONFIG", "GET", "timeout")) == {"timeout": "0"}
    assert cli(node, "-n", "1", "INCRBY", "cli:a", "-7") == b"-7\n", "another bucket"
    assert cli(node, "INCR", "cli:a", code=1).startswith(b"ERR value is not an integer")
    assert cli(node, "--redis", other.redis, "GET", "cli:a") == b"it's\x1b[2J\n"
    assert b"no node accepts" in cli(node, "--redis", f"127.0.0.1:{free_port()}", "PING", code=1)


@pytest.mark.feature_43
def test_lines_of_a_pipe_go_to_random_nodes(cluster):
    lines = b'SET cli:b "two words"\nGET cli:b\n\n' + b"ECHO x\n" * 60 + b"MULTI\nGET cli:b\nEXEC\n" * 5 + b"quit\nGET no\n"
    replies = b"OK\ntwo words\n" + b"x\n" * 60 + b"OK\nQUEUED\ntwo words\n" * 5
    assert cli(cluster.nodes[0], "--random", lines=lines) == replies
    for node in cluster.nodes:
        assert "cmdstat_echo" in redis.Redis(port=node.redis_port).info("commandstats")
    assert b"line 2: a quote is not closed" in cli(cluster.nodes[0], lines=b'PING\nGET "a\nPING\n', code=1)


class Terminal:
    """A command on a pseudo-terminal."""

    def __init__(self, *arguments, **environment):
        self.process, self.stream = pty.fork()
        if self.process == 0:
            os.execve(BINARY, [str(BINARY), *arguments], {**os.environ, "TERM": "xterm", **environment})
        fcntl.ioctl(self.stream, termios.TIOCSWINSZ, struct.pack("HHHH", 40, 200, 0, 0))
        self.shown = b""

    def expect(self, text):
        """Waits for a text, and forgets all before its end."""
        deadline = time.monotonic() + PATIENCE
        while text not in self.shown:
            ready, _, _ = select.select([self.stream], [], [], max(0, deadline - time.monotonic()))
            assert ready, f"{text} is missing in {self.shown}"
            self.shown += os.read(self.stream, 65536)
        self.shown = self.shown.split(text, 1)[1]

    def type(self, text):
        os.write(self.stream, text.encode())

    def wait(self):
        """Waits for the end of the command. Returns its exit code."""
        try:
            while os.read(self.stream, 65536):
                pass
        except OSError:
            # The other end is closed.
            pass
        os.close(self.stream)
        return os.waitstatus_to_exitcode(os.waitpid(self.process, 0)[1])


@pytest.mark.feature_43
def test_prompt_continues_on_another_node(ring, tmp_path):
    node, other = ring.nodes[:2]
    redis.Redis(port=other.redis_port).set("cli:c", "a\x1b[2J")
    terminal = Terminal("cli", "--node", f"http://{node.http}", HOME=str(tmp_path), XDG_STATE_HOME="")
    terminal.expect(f"{node.redis}> ".encode())
    terminal.type("strl\t")
    terminal.expect(b"STRLEN")
    terminal.expect(b" key")
    terminal.type(" cli:c\r")
    terminal.expect(b"(integer) 5")
    terminal.type("GET cli:c\r")
    terminal.expect(b'"a\\x1b[2J"')
    terminal.type("AUTH hunter2\r")
    terminal.expect(b"(error)")
    terminal.type("SUBSCRIBE cli:news\r")
    terminal.expect(b"3) (integer) 1")
    assert redis.Redis(port=other.redis_port).publish("cli:news", "hello") == 1
    terminal.expect(b'3) "hello"')
    node.kill()
    try:
        terminal.expect(b"asking another node")
        terminal.expect(b"3) (integer) 1")
        redis.Redis(port=other.redis_port).publish("cli:news", "again")
        terminal.expect(b'3) "again"')
        terminal.type("\x03")
        terminal.expect(b"> ")
        terminal.type("ECHO again\r")
        terminal.expect(b'"again"')
        terminal.expect(b"> ")
        terminal.type("\x04")
        assert terminal.wait() == 0
    finally:
        node.start()
    history = tmp_path / ".local/state/slipring/cli_history"
    assert stat.S_IMODE(history.stat().st_mode) == 0o600
    assert "SUBSCRIBE cli:news\n" in history.read_text() and "hunter2" not in history.read_text()


@pytest.mark.feature_52
def test_nodes_have_names(tmp_path):
    first, port, ready = Node(tmp_path, 0), free_port(), tmp_path / "ready"
    first.environment = {"NODE_NAME": "anna"}
    first.start()
    flags = ["--name", "berta", "--data", tmp_path / "data", "--ready-file", ready, "--http-port", "0", "--peer-port", "0"]
    command = [BINARY, "join", first.peer, "-q", "--redis-cluster-port", "0", *flags]
    joined = subprocess.Popen(command, env={**os.environ, "PORT": str(port)}, stdout=subprocess.DEVNULL)
    try:
        wait_until("the second node serves", ready.exists)
        assert json.loads(ready.read_text())["redis"] == f"127.0.0.1:{port}"
        status = slipring("status", node=first).stdout
        assert " anna " in status and " berta " in status
        slipring("layout", "plan", "--weight", "berta=50", node=first)

        def has_both_loads():
            """A busy node may report too late for one table."""
            loads = json.loads(slipring("top", "--once", "--json", node=first, check=False).stdout or "[]")
            states = {load["name"]: load["state"] for load in loads}
            are_whole = all(load["requests_per_second"] is not None and load["disk_free_bytes"] for load in loads)
            return states == {"anna": "active", "berta": "active"} and are_whole

        wait_until("both nodes report their load", has_both_loads)
        terminal = Terminal("top", "--node", f"http://{first.http}")
        terminal.expect(b"berta")
        terminal.expect(b"q: quit")
        terminal.type("q")
        assert terminal.wait() == 0
    finally:
        joined.kill()
        joined.wait()
        first.kill()


@pytest.mark.feature_63
def test_short_variables_are_settings():
    values = {"PORT": "7000", "HTTP_PORT": "7001", "NODE_NAME": "anna", "PEER": "127.0.0.1:7002"}
    done = subprocess.run([BINARY, "config", "--json"], env={**os.environ, **values}, capture_output=True, timeout=COMMAND_TIMEOUT)
    settings = {setting["source"]: (setting["name"], setting["value"]) for setting in json.loads(done.stdout)}
    assert dict(settings[name] for name in values) == {"peer_port": 7000, "http_port": 7001, "name": "anna", "join": ["127.0.0.1:7002"]}
