"""Skips the tests of the last release that `tests/offered/corrected.txt` lists. `cargo xtask last-release` loads it.

Pytest's `--deselect` would also drop each test with a longer name, and would report no reason.
"""

import json
import os

import pytest


def pytest_collection_modifyitems(items):
    reasons = json.loads(os.environ["CORRECTED_TESTS"])
    for item in items:
        if reason := reasons.get(f"{item.path.name}::{item.originalname}"):
            item.add_marker(pytest.mark.skip(reason=f"corrected since the release: {reason}"))
