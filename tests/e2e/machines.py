"""Machines for a test: network namespaces on one bridge, each with a home folder. All their processes end with the test."""

import os
import re
import shlex
import subprocess

import pytest

from conftest import BINARY, COMMAND_TIMEOUT, ROOT
from manual import fenced

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")

NETWORK = """
mount -t tmpfs none /run
ip link add bridge0 type bridge
ip link set bridge0 up
for n in $(seq $machines); do
    ip netns add 10.0.0.$n
    ip link add card$n type veth peer name eth0 netns 10.0.0.$n
    ip link set card$n master bridge0 up
    ip -n 10.0.0.$n address add 10.0.0.$n/24 dev eth0
    ip -n 10.0.0.$n link set eth0 up
    ip -n 10.0.0.$n link set lo up
    mkdir 10.0.0.$n
done
# The machines have no SSH server.
scp() { local to=${@: -1}; cp -p "${@:1:$#-1}" "../${to%:}"; }
export -f scp
on() { (cd $1; HOME=$PWD ip netns exec $1 bash -e -o pipefail -c "$2"); }
"""


def blocks(page, language="sh"):
    """The blocks of a page that are marked with a language. By default, these are its commands."""
    return fenced((ROOT / page).read_text(), language)


def run(folder, *scripts, count=4, timeout=COMMAND_TIMEOUT):
    """Runs scripts in order, each on the machine that its first line names. Returns their standard output."""
    (folder / "bin").mkdir()
    (folder / "bin" / "slipring").symlink_to(BINARY)
    lines = [f"machines={count}", NETWORK]
    for script in scripts:
        named = re.match(r"\s*# on (\S+)", script)
        lines.append(f"on {named[1] if named else '10.0.0.1'} {shlex.quote(script)}")
    command = ["unshare", "--net", "--mount-proc", "--pid", "--fork", "--kill-child"]
    command += ["bash", "-e", "-c", "\n".join(lines)]
    variables = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}"}
    done = subprocess.run(
        command, cwd=folder, env=variables, capture_output=True, text=True, timeout=timeout, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr[-6000:]
    return done.stdout
