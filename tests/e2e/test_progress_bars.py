"""Long commands show their progress on a terminal, and remove it before their result."""

import contextlib
import json
import os
import pty
import re
import subprocess
import termios

import pytest

from backups import running, write
from conftest import BINARY, COMMAND_TIMEOUT, slipring
from purging import client
from regions import regions
from test_backup import random_values
from test_global import prepare, spread

ERASE = "\x1b[2K"


def on_terminal(*arguments, node):
    """The frames that a command has drawn and erased, and the text that stays."""
    screen, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (24, 100))
    command, shown = [BINARY, *arguments, "--node", f"http://{node.http}"], b""
    with subprocess.Popen(command, stdout=terminal, stderr=terminal, env=os.environ | {"TERM": "xterm"}) as process:
        os.close(terminal)
        # A terminal without a process fails the read.
        with contextlib.suppress(OSError), open(screen, "rb", buffering=0) as reader:
            while more := reader.read(65536):
                shown += more
        assert process.wait(COMMAND_TIMEOUT) == 0, shown
    *frames, rest = (re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", part).strip() for part in shown.decode().split(ERASE))
    assert not any("\n" in frame for frame in frames), "a bar has stayed on the screen"
    assert not set("█░") & set(rest), rest
    return frames, rest


def shares(frames, work):
    """The percentages in the bars of some work. They never fall."""
    found = [int(match[1]) for frame in frames if (match := re.fullmatch(rf"{work} [█░]+ (\d+) % \w+", frame))]
    assert found and found == sorted(found) and found[-1] <= 100, frames
    return found


@pytest.fixture(scope="module")
def node():
    with running(1) as cluster:
        yield cluster.nodes[0]


def test_backup_and_restore_show_their_share(node, tmp_path):
    write(client(node), random_values(4000, 4096))
    frames, rest = on_terminal("backup", "create", tmp_path, node=node)
    assert any(0 < share < 100 for share in shares(frames, "saving default")) and rest.startswith("took the full")
    frames, rest = on_terminal("backup", "restore", tmp_path, "--bucket", "default", "--as", "copy", node=node)
    assert any(0 < share < 100 for share in shares(frames, "restoring default")) and "restored the backup" in rest
    assert slipring("backup", "create", tmp_path, "--full", node=node).stderr == "", "a pipe gets no bar"
    assert json.loads(on_terminal("backup", "create", tmp_path, "--json", node=node)[1])["increment"] == 1


def test_import_shows_both_passes(node, tmp_path):
    file = tmp_path / "keys.jsonl"
    file.write_text("".join(json.dumps({"key": f"key:{number}", "value": "v"}) + "\n" for number in range(30_000)))
    frames, rest = on_terminal("import", file, "--replace", node=node)
    for work in ("checking", "importing"):
        assert any(re.match(rf"{work} [█░]+ [\d.]+ \w+/[\d.]+ \w+, \w+ left", frame) for frame in frames), frames
    assert rest.startswith("imported 30")


def test_join_shows_the_filling_of_global_buckets():
    with regions(1, 1, linked=False, round_trip=0.05, prepare=prepare) as (a, b):
        write(spread([a], "world")[0], random_values(50_000, 100))
        frames, rest = on_terminal("federation", "join", a.invite(), node=b.node)
        assert any(share < 100 for share in shares(frames, "filling global buckets")) and "r0" in rest
        assert client(b.node, "world").dbsize() == 50_000
