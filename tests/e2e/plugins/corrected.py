"""Skips the tests of the last release that `tests/offered/corrected.txt` lists. `cargo xtask last-release` loads it.

Pytest's `--deselect` would also drop each test with a longer name, and would report no reason.
"""

import json
import os

import pytest

REASONS = json.loads(os.environ["CORRECTED_TESTS"])


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector, name):
    """Sees all cases of a test function, even if the command line selects only one of them."""
    items = yield
    if not isinstance(items, list):
        return items
    function = f"{collector.path.name}::{name}"
    cases = {f"{collector.path.name}::{item.name}": item for item in items}
    for entry in REASONS:
        if entry.startswith(f"{function}[") and entry not in cases:
            raise collector.CollectError(f"corrected.txt names a case that does not exist: {entry}")
    for case, item in cases.items():
        if reason := REASONS.get(case) or REASONS.get(function):
            item.add_marker(pytest.mark.skip(reason=f"corrected since the release: {reason}"))
    return items
