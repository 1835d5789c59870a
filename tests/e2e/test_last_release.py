"""Today's binary accepts the subcommands and flags of every command line in the last release's manual.

No command runs here. The tests that run the blocks of a page take its released text too, with `each_edition`.
"""

import functools
import re
import shlex

import pytest

from conftest import slipring
from manual import needs_history, released, released_pages

# The words after `slipring`, up to the end of the command. The name may follow a path, but is no part of another word.
COMMAND = re.compile(r"(?:^|[\s(`/])slipring +(?=[a-z-])((?:'[^'\n]*'|\"[^\"\n]*\"|[^\n|;&<>()`#'\"])*)", re.MULTILINE)
# The programs that take `slipring` as the name of a service, a user or a container.
OTHER_PROGRAMS = re.compile(r"\b(?:cargo|docker|helm|journalctl|kubectl|systemctl)\b(?!.* -- $)")
# A text that the format of backups hashes.
NO_COMMAND = "slipring backup key id"
FLAG = re.compile(r"--[a-z][a-z0-9-]*|-[a-zA-Z]$")


def command_lines(page):
    """The arguments of each call of `slipring` in the blocks and the inline code of a page."""
    for block, inline in re.findall(r"^ *```\w*\n(.*?)^ *```|`([^`\n]+)`", page, re.DOTALL | re.MULTILINE):
        for line in (block or inline).replace("\\\n", " ").splitlines():
            for call in COMMAND.finditer(line):
                if not OTHER_PROGRAMS.search(line[: call.start() + 1]):
                    yield shlex.split(call[1])


@functools.cache
def help_of(*arguments):
    return slipring(*arguments, "--help", check=False)


def takes_value(command, flag):
    return re.search(rf"^ +(-\w, )?{flag} <", help_of(*command).stdout, re.MULTILINE) is not None


def is_known(command, flag):
    """Whether a command has a flag, which its help may hide."""
    if re.search(rf"^ +(-\w, )?{flag}\b(?!-)", help_of(*command).stdout, re.MULTILINE):
        return True
    # `cli` would send an unknown word to a node.
    return command != ("cli",) and "unexpected argument" not in help_of(*command, f"{flag}=1").stderr


def unknown_word(arguments):
    """The first subcommand or flag that the binary lacks."""
    command, words = (), iter(arguments)
    for word in words:
        if flag := FLAG.match(word):
            if not is_known(command, flag[0]):
                return word
            if word == flag[0] and takes_value(command, word):
                next(words, None)
        elif "\nCommands:\n" in help_of(*command).stdout or not command:
            if word == "help" or not re.fullmatch(r"[a-z][a-z0-9-]*", word):
                return None  # A placeholder.
            command = (*command, word)
            if help_of(*command).returncode != 0:
                return word
        elif command == ("cli",):
            return None  # The rest is a Redis command.
    return None


@needs_history
def test_binary_accepts_each_command_line():
    lines = [
        (page, line) for page in released_pages() for line in command_lines(released(page).replace(NO_COMMAND, ""))
    ]
    assert len(lines) > 300, "the manual has more command lines than were found"
    refused = [
        f"{page}: {word} in `slipring {shlex.join(line)}`" for page, line in lines if (word := unknown_word(line))
    ]
    assert not refused, "restore these, or list them in `EXCEPTIONS` of manual.py:\n" + "\n".join(refused)


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("Run `slipring gone`.", "gone"),
        ("```sh\nslipring --node a:1 bucket gone x\n```", "gone"),
        ("```sh\necho a | slipring put key - \\\n  --gone 1 &\n```", "--gone"),
        ("```sh\nkubectl exec slipring-0 -- slipring status --gone\n```", "--gone"),
    ],
)
def test_removed_word_is_found(text, word):
    assert [unknown_word(line) for line in command_lines(text)] == [word]
