"""Nodes in control groups of their own, with a limit of memory."""

import contextlib
import pathlib
import uuid

import pytest

from conftest import BINARY


def own_group(root):
    """The control group of the tests in version 1. Below it, their own limit holds for the node too."""
    groups = pathlib.Path("/proc/self/cgroup").read_text()
    own = root / groups.partition(":memory:/")[2].partition("\n")[0]
    return own if own.is_dir() else root


@contextlib.contextmanager
def control_group(node):
    """Yields a function that makes the next starts of the node run with so many MiB. Kills the node at the end."""
    root = pathlib.Path("/sys/fs/cgroup")
    is_old = (root / "memory").is_dir()
    group = (own_group(root / "memory") if is_old else root) / f"slipring-test-{uuid.uuid4()}"
    limit = group / ("memory.limit_in_bytes" if is_old else "memory.max")
    try:
        group.mkdir()
    except OSError as error:
        pytest.skip(f"this machine allows no new control group: {error}")

    def set_limit(mib):
        if not limit.exists():
            pytest.skip("new control groups have no memory controller")
        limit.write_text(str(mib << 20))
        node.binary = node.folder / f"confined-{node.index}"
        node.binary.write_text(f'#!/bin/sh\necho $$ > "{group}/cgroup.procs" && exec "{BINARY}" "$@"\n')
        node.binary.chmod(0o700)

    try:
        yield set_limit
    finally:
        node.kill()
        group.rmdir()
