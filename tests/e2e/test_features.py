"""The features in features.txt, each with the tests that carry its number."""

import re

from conftest import ROOT, features

RUST_TESTS = ROOT / "crates" / "slipring" / "tests"


def test_each_feature_has_a_test():
    files = [*(ROOT / "tests" / "e2e").glob("test_*.py"), *RUST_TESTS.rglob("*.rs")]
    tested = {int(number) for file in files for number in re.findall(r"\bfeature_(\d+)", file.read_text())}
    assert tested == set(features())
