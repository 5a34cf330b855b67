"""Lays out an error for a terminal: prose wraps between words, and a proposed command gets a line of its own.

Messages are written without line breaks, and mark their commands with backticks, so that an error is a single line
in a pipe or a log. The layout is applied only when stderr is a terminal that reports its width.

- The text must already be escaped, and every added line is indented. A name from the cluster can therefore never
  appear at the left margin, where it could pass for a prompt or for another message.
- Commands, quoted values, paths and URLs are never split, even if they exceed the width, so they can be copied.
- A line that is already indented has its own layout, and is left as it is.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator

import click

# Longer lines are hard to read, even if the terminal has room for them.
WIDTH_MAX = 100
PROSE_INDENT, COMMAND_INDENT = "  ", "    "
CLICK_PREFIX = "Error: "

_PROGRAMS = "kbroker|kubectl|helm|docker|gcloud|aws|openssl|keytool|pip|uv|pipx|chmod|chown|sudo|jq"
# Backticks inside a shell's quotes belong to an argument, and do not end the command.
_CODE = r"""`(?:'[^']*+'|"[^"]*+"|[^`'"])++`"""
_UNBREAKABLE = re.compile(
    rf"""
    (?:{_PROGRAMS})\ (?=(?:[a-z][\w.-]*+\ ){{0,4}}-).*  # a command without backticks: its end is unknown
    | \(?(?:{_CODE}|'[^']*+'|"[^"]*+")\S*
    | [~.]{{0,2}}/\S*+(?:(?:(?<![.,:;])\ [^\s/`]++){{1,3}}/\S*+)*+(?:(?<![.,:;])\ [^\s`]++)?  # a path may contain spaces
    | \S+
    """,
    re.VERBOSE,
)
_CODE_SPAN = re.compile(rf"({_CODE})[.,;]?")
# Text in backticks counts as a proposed command if it follows "run". A command of a known program also counts if it
# follows one of these words or a colon, or has more than `_NAME_WORDS_MAX` words.
_PROPOSING_WORDS = frozenset({"use", "try", "with", "then"})
_NAME_WORDS_MAX = 3


def lay_out(text: str, width: int) -> str:
    """Return escaped text with line breaks for a terminal of this width."""
    return "\n".join(part for line in text.split("\n") for part in _break_line(line, width))


def for_stderr(text: str) -> str:
    """Return escaped text as it should be printed on stderr."""
    try:
        width = os.get_terminal_size(sys.stderr.fileno()).columns
    except (AttributeError, OSError, ValueError):  # stderr is closed, or is not a terminal
        return text
    return lay_out(text, min(width, WIDTH_MAX)) if width else text


def with_layout(error: click.ClickException) -> click.ClickException:
    """Return an error that click prints with the layout, and that has the same usage text and exit status."""
    original = error.format_message()
    message = for_stderr(CLICK_PREFIX + original)[len(CLICK_PREFIX) :]
    if message == original or original.startswith("Usage: "):  # click raises a group's help as an error
        return error
    if isinstance(error, click.UsageError):
        return click.UsageError(message, error.ctx)
    return click.ClickException(message)


def _break_line(line: str, width: int) -> Iterator[str]:
    if not line or line[0].isspace():
        yield line
        return
    current, previous, end = "", "", 0
    for match in _UNBREAKABLE.finditer(line):
        word, joined = match[0], current + line[end : match.end()]
        if not previous or current == CLICK_PREFIX.rstrip():
            current = joined
        elif command := _proposed_command(word, previous):
            yield from filter(None, (current, COMMAND_INDENT + command))
            current = ""
        elif current and len(joined) <= width:
            current = joined
        else:
            yield from filter(None, (current,))
            current = PROSE_INDENT + word
        previous, end = word, match.end()
    if current:
        yield current


def _proposed_command(word: str, previous: str) -> str:
    """Return the command without its backticks and punctuation, or "" if `word` is not a suggested command.

    `previous` is the word before `word` in the message.
    """
    match = _CODE_SPAN.fullmatch(word)
    if match is None:
        return ""
    code, previous = match[1][1:-1], previous.lower()
    is_proposed = (
        previous in _PROPOSING_WORDS or previous.endswith(":") or len(code.split()) > _NAME_WORDS_MAX
    )
    return code if previous == "run" or (is_proposed and re.match(f"({_PROGRAMS}) ", code)) else ""
