"""The tutorials show the code of `examples/tickets` and `examples/auctions`. The two drills run that code."""

import difflib

from conftest import ROOT
from machines import blocks

PAGE = "docs/use/tutorial.md"
EXAMPLE = ROOT / "examples" / "tickets"


def patch():
    """The changes from version 1 to version 2, as a unified diff."""
    changes = []
    for new in sorted(EXAMPLE.glob("v2/*.rs")):
        name = f"src/{new.name}"
        versions = [path.read_text().splitlines(keepends=True) for path in (EXAMPLE / name, new)]
        changes += difflib.unified_diff(*versions, name, name, n=1)
    # Editors remove the space that marks an unchanged empty line.
    return "".join(line.rstrip() + "\n" for line in changes)


def test_page_shows_each_file_of_version_1():
    assert sorted(blocks(PAGE, "rust")) == sorted(path.read_text() for path in EXAMPLE.glob("src/*.rs"))


def test_page_shows_each_change_of_version_2():
    assert blocks(PAGE, "diff") == [patch()]


def test_auction_house_has_under_100_lines_and_its_page_shows_them():
    example = ROOT / "examples" / "auctions"
    files = [(example / name).read_text() for name in ("src/lib.rs", "src/main.rs", "tests/faults.rs")]
    assert blocks("docs/use/auctions.md", "rust") == files
    assert sum(len(text.splitlines()) for text in files[:2]) < 100
