"""The output of commands: tables that are declared once and printed in three forms, and the escaping of untrusted text.

A command's rows go to a terminal (headings, units, fitted to the width), to a pipe (tab-separated, exact numbers, no
headings) or into JSON. Scripts rely on the pipe's positions and on the JSON keys, so a `Table` lists its `Column`s, and
`show` takes every cell from its row by the column's key. The order of a row's fields therefore moves no column.
`@prints` declares a command's tables, and `tools/commands.py` writes them into the command reference.

Invariants
----------
- The piped positions and JSON keys in the last release's command reference are promised to scripts, so a new column
  goes after those columns. Changing one needs an upgrade step in the changelog, and leaves no alias or empty column.
- Text from a cluster is escaped with `printable` or `json_text`, so that a name cannot move the cursor or fake a row.
  `text_of` escapes every cell as its last step, so neither a column's type nor its `Format` can get around that.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import click

from kbroker.text.sizes import duration_text, size_text
from kbroker.text.spelling import did_you_mean as did_you_mean

if TYPE_CHECKING:
    from kbroker.cli.terminal.table_layout import Layout

F = TypeVar("F", bound=Callable[..., Any])
Row = Mapping[str, Any]

# DEL, the C1 control characters, Unicode line separators, the byte-order mark, and the bidirectional marks, overrides
# and isolates that can reorder the displayed text.
_UNPRINTABLE_ABOVE_C0 = "\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff"
_UNPRINTABLE = re.compile(f"[\x00-\x1f{_UNPRINTABLE_ABOVE_C0}]")
# The characters to escape in encoded JSON. C0 controls are omitted, because JSON already escapes them in strings, and
# the newlines between tokens must stay.
_UNPRINTABLE_JSON = re.compile(f"[{_UNPRINTABLE_ABOVE_C0}]")
_NAMED = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}
# `print_lines` writes once it holds this much text.
BLOCK_CHARACTERS = 16 << 10

# The forms of output.
TERMINAL, PIPE, JSON = "terminal", "pipe", "JSON"


class Format(NamedTuple):
    """The formatting of a column's cells in text output, where None is always printed as `-`. JSON has the raw value."""

    is_right: bool = False
    # Whether the cell may wrap on a narrow terminal.
    folds: bool = False
    # Converts a value for piped output.
    in_pipe: Callable[[Any], Any] | None = None
    # Converts a value, given its row, for a terminal. If None, the cell is the same as in piped output.
    on_terminal: Callable[[Any, Row], Any] | None = None


TEXT = Format()
PROSE = Format(folds=True)
NUMBER = Format(is_right=True)
SIZE = Format(is_right=True, on_terminal=lambda size_bytes, _: size_text(size_bytes))
MILLISECONDS = Format(is_right=True, on_terminal=lambda duration_ms, _: duration_text(duration_ms))
SECONDS = Format(is_right=True, on_terminal=lambda seconds, _: duration_text(1000 * seconds))


class Column(NamedTuple):
    """One field of a command's rows."""

    key: str  # the key of the value in a row and in JSON output
    heading: str
    description: str  # the column's description in the command reference
    format: Format = TEXT
    forms: tuple[str, ...] = (TERMINAL, PIPE, JSON)


def json_field(key: str, description: str) -> Column:
    """Return a column that appears only in JSON output."""
    return Column(key, "", description, forms=(JSON,))


class Table:
    """The columns of one kind of row, in the order in which piped output prints them.

    `under` is the key of the rows in the command's JSON document; if it is None, the document is the list of rows.
    `label` is the first cell of each row in a pipe, for a command that prints several kinds of rows.
    `color` returns the color that marks a row on a terminal, if any.
    """

    def __init__(
        self,
        description: str,
        *columns: Column,
        under: str | None = None,
        label: str | None = None,
        color: Callable[[Row], str | None] | None = None,
    ) -> None:
        self.description = description
        self.columns = columns
        self.under = under
        self.label = label
        self.color = color

    def in_form(self, form: str) -> list[Column]:
        """Return the columns that appear in `form`, which is TERMINAL, PIPE or JSON."""
        return [column for column in self.columns if form in column.forms]

    def objects(self, rows: Iterable[Row]) -> list[dict[str, Any]]:
        """Return the rows as JSON objects, with only the columns that JSON output includes."""
        keys = [column.key for column in self.in_form(JSON)]
        return [{key: row[key] for key in keys} for row in rows]

    def without(self, *keys: str) -> Table:
        """Return the table without these columns. In piped output, drop only trailing columns to keep the positions."""
        kept = (column for column in self.columns if column.key not in keys)
        return Table(self.description, *kept, under=self.under, label=self.label, color=self.color)


def prints(*tables: Table) -> Callable[[F], F]:
    """Declare the tables that a command prints, so that the command reference can document them."""

    def decorate(function: F) -> F:
        function.__dict__["tables"] = tables  # functools.wraps copies __dict__ to wrappers
        return function

    return decorate


def show(table: Table, rows: Iterable[Row], *, as_json: bool = False, beside: Row | None = None) -> None:
    """Print rows as JSON, or else in the form that suits stdout.

    `beside` has extra top-level fields for the JSON document. It is ignored if the document is just the list of rows.
    """
    if as_json:
        objects = table.objects(rows)
        print_json(objects if table.under is None else {**(beside or {}), table.under: objects})
    elif on_terminal():
        _show_on_terminal(table, list(rows))
    else:
        columns, label = table.in_form(PIPE), [table.label] if table.label else []
        print_lines("\t".join([*label, *[_cell_in_pipe(column, row) for column in columns]]) for row in rows)


def print_lines(lines: Iterable[str]) -> None:
    """Print lines that are available without waiting, in blocks. `click.echo` makes system calls for each line."""
    held: list[str] = []
    length = 0
    try:
        for line in lines:
            held.append(line)
            length += len(line) + 1
            if length >= BLOCK_CHARACTERS:
                block, held, length = held, [], 0
                click.echo("\n".join(block))
    finally:
        if held:
            click.echo("\n".join(held))


def print_json(value: Any) -> None:
    """Print one JSON document."""
    click.echo(json_text(json.dumps(value, indent=2, ensure_ascii=False)))


def printable(text: str) -> str:
    """Return the text with its control characters escaped."""
    return text if text.isprintable() else _UNPRINTABLE.sub(_escape, text)


def printable_lines(text: str) -> str:
    """Return the text with its control characters escaped, except for newlines and tabs."""
    return _UNPRINTABLE.sub(lambda match: match[0] if match[0] in "\n\t" else _escape(match), text)


def _escape(match: re.Match[str]) -> str:
    char = match[0]
    number = ord(char)
    return _NAMED.get(char) or (f"\\x{number:02x}" if number < 0x100 else f"\\u{number:04x}")


def json_text(text: str) -> str:
    """Escape the control and bidirectional characters that JSON encoding leaves unescaped, but a terminal interprets."""
    return _UNPRINTABLE_JSON.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def text_of(value: Any) -> str:
    """Return any value as the escaped text of a cell."""
    return printable(_unescaped(value))


def _unescaped(value: Any) -> str:
    if value is None:
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list | tuple):
        return ",".join(map(str, value)) or "-"
    return str(value)


def on_terminal() -> bool:
    """Return whether stdout is a terminal."""
    return sys.stdout.isatty()


def _cell_in_pipe(column: Column, row: Row) -> str:
    value, convert = row[column.key], column.format.in_pipe
    return text_of(value if value is None or convert is None else convert(value))


def _cell_on_terminal(column: Column, row: Row) -> str:
    value, convert = row[column.key], column.format.on_terminal
    return _cell_in_pipe(column, row) if value is None or convert is None else text_of(convert(value, row))


def fits(table: Table, rows: list[Row], *, keeping: str) -> bool:
    """Return whether every row fits on a single line of the terminal, without dropping the column `keeping`."""
    layout, columns = _layout_of(table, rows), table.in_form(TERMINAL)
    return len(layout.rows) == len(rows) and keeping in (columns[at].key for at in layout.column_indexes)


def _layout_of(table: Table, rows: list[Row]) -> Layout:
    from kbroker.cli.terminal import table_layout

    shown = [
        table_layout.Column(
            each.heading,
            [_cell_on_terminal(each, row) for row in rows],
            each.format.is_right,
            each.format.folds,
        )
        for each in table.in_form(TERMINAL)
    ]
    return table_layout.lay_out(shown, _terminal_width())


def _show_on_terminal(table: Table, rows: list[Row]) -> None:
    layout = _layout_of(table, rows)
    colors = [table.color and table.color(rows[index]) for index in layout.row_indexes]
    lines = [
        styled(line, fg=color) if color else line for line, color in zip(layout.rows, colors, strict=True)
    ]
    rule = "─" if (sys.stdout.encoding or "").lower().startswith("utf") else "-"
    headings = [styled(line, bold=True) for line in layout.headings]
    click.echo("\n".join([*headings, rule * layout.width, *lines]))


def heading(text: str) -> None:
    """Print a bold heading, but only if stdout is a terminal."""
    if on_terminal():
        paragraph(text, bold=True)


def paragraph(text: str, *, err: bool = False, **style: Any) -> None:
    """Print the text with its control characters escaped, and wrap it if stdout is a terminal."""
    from kbroker.cli.terminal.table_layout import fold

    text = "\n".join(fold(printable(text), _terminal_width())) if on_terminal() else printable(text)
    click.echo(styled(text, **style) if style else text, err=err)


def _terminal_width() -> int:
    import shutil

    return shutil.get_terminal_size().columns


def styled(text: str, **style: Any) -> str:
    """Return the text with the click `style` applied, or unchanged if NO_COLOR is set (no-color.org)."""
    return text if os.environ.get("NO_COLOR") else click.style(text, **style)
