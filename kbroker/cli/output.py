"""Tables: with headings on a terminal, else tab-separated rows without headings, whose columns scripts may rely on.

Text that comes from a cluster is made printable here: a record must not move the cursor of whoever looks at it.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Sequence
from typing import Any

import click

from kbroker.sizes import size_text

# C0 and C1 controls, and what turns text around (bidirectional overrides and isolates).
_UNPRINTABLE = re.compile("[\x00-\x1f\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069\ufeff]")
# JSON escapes C0 controls itself; those between its tokens are line ends.
_UNPRINTABLE_JSON = re.compile("[\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069\ufeff]")
_NAMED = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}


def printable(text: str) -> str:
    """The text with control characters escaped."""
    return _UNPRINTABLE.sub(_escape, text)


def _escape(match: re.Match[str]) -> str:
    char = match[0]
    number = ord(char)
    return _NAMED.get(char) or (f"\\x{number:02x}" if number < 0x100 else f"\\u{number:04x}")


def json_text(text: str) -> str:
    """JSON with escapes for what JSON itself would let through to a terminal."""
    return _UNPRINTABLE_JSON.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def did_you_mean(word: str, names: Iterable[str], *, otherwise: str | None = None) -> str:
    """The end of a sentence about a name that is not there: the one that is nearest, else all of them, if that helps."""
    import difflib

    by_lower = {
        name.lower(): name for name in names
    }  # whatever the case: Windows' users write NUM.PARTITIONS
    near = difflib.get_close_matches(word.lower(), list(by_lower), n=1)
    if near:
        return f": did you mean {by_lower[near[0]]}?"
    return f": choose among {otherwise}" if otherwise else ""


def text_of(value: Any) -> str:
    """A value in a cell."""
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return ",".join(map(str, value)) or "-"
    return printable(str(value))


def size_cell(size_bytes: int | None) -> str | int | None:
    """A number of bytes in a cell: with a unit on a terminal, exact elsewhere."""
    return size_text(size_bytes) if size_bytes is not None and on_terminal() else size_bytes


def on_terminal() -> bool:
    """Whether a person reads stdout."""
    return sys.stdout.isatty()


def table(columns: Sequence[str], rows: Iterable[Sequence[Any]], *, folding: Sequence[str] = ()) -> None:
    """Print rows. Columns whose name begins with '>' stand right.

    Those named in `folding` have prose or lists, which may go on in the next line where a terminal is narrow.
    """
    cells = [[text_of(value) for value in row] for row in rows]
    if not on_terminal():
        for row in cells:
            click.echo("\t".join(row))
        return
    from kbroker.cli.table_layout import Column, lay_out

    shown = [
        Column(name.lstrip(">"), [row[index] for row in cells], name.startswith(">"), name in folding)
        for index, name in enumerate(columns)
    ]
    layout = lay_out(shown, _terminal_width())
    rule = "─" if (sys.stdout.encoding or "").lower().startswith("utf") else "-"
    headings = [styled(line, bold=True) for line in layout.headings]
    click.echo("\n".join([*headings, rule * layout.width, *layout.rows]))


def heading(text: str) -> None:
    """A line above a table, for people alone."""
    if on_terminal():
        from kbroker.cli.table_layout import fold

        click.echo(styled("\n".join(fold(printable(text), _terminal_width())), bold=True))


def _terminal_width() -> int:
    import shutil

    return shutil.get_terminal_size().columns


def styled(text: str, **style: Any) -> str:
    """The text in a colour, or as it is for those who want none (no-color.org)."""
    return text if os.environ.get("NO_COLOR") else click.style(text, **style)
