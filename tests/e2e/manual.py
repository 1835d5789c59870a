"""The pages of the manual, as they are today and as the last release has them."""

import functools
import re
import subprocess

import pytest

from conftest import ROOT

COMMIT = re.search(r'LAST_RELEASE.*commit: "(\w+)"', (ROOT / "crates/dev/xtask/src/release.rs").read_text())[1]
# The commands of the last release that no longer work: the page, its text, the text that works today, and a part of the
# line in the changelog that tells users so.
EXCEPTIONS = []


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)


HAS_HISTORY = git("cat-file", "-e", COMMIT).returncode == 0
needs_history = pytest.mark.skipif(not HAS_HISTORY, reason="this clone lacks the commit of the last release")


def fenced(text, language="sh"):
    """The blocks of a text that are marked with a language. By default, these are its commands."""
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


def released_pages():
    """The pages of the last release that are meant for users."""
    files = git("ls-tree", "-r", "--name-only", COMMIT, "README.md", "docs").stdout.split()
    return [file for file in files if file.endswith(".md") and not file.startswith("docs/develop/")]


@functools.cache
def released(page):
    """A page of the last release, after the steps that the changelog asks of its users."""
    shown = git("show", f"{COMMIT}:{page}")
    shown.check_returncode()
    text = shown.stdout
    for excepted, old, new, announcement in EXCEPTIONS:
        if excepted == page:
            assert old in text, f"delete the exception for `{old}` in {page}"
            assert announcement in (ROOT / "CHANGELOG.md").read_text(), f"the changelog must say: {announcement}"
            text = text.replace(old, new)
    return text


def editions(page):
    """Parameters of pytest: the text of a page, and the last release's text if that has other blocks."""
    today = pytest.param((ROOT / page).read_text(), id="today")
    if not HAS_HISTORY:
        return [today, pytest.param("", id="last-release", marks=needs_history)]
    if fenced(released(page), r"\w+") == fenced(today.values[0], r"\w+"):
        return [today]
    return [today, pytest.param(released(page), id="last-release")]


def each_edition(page):
    """Runs a test with each edition of a page as its argument `page`."""
    return pytest.mark.parametrize("page", editions(page))
