"""Lays out a table for a terminal of a given width, without any I/O.

If a table is too wide, its empty columns are dropped, the spacing is reduced, and headings and prose are wrapped. If
that is not enough, the longest cells are moved out of their rows. A cell of the first column goes above its row, and
any other cell below it. Numbers are moved only if the numbers themselves do not fit.

Names are never broken, because people copy them. A line therefore exceeds the width only if it is a single long name.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import NamedTuple

from rich.cells import cell_len

EMPTY = "-"
# The number of spaces between columns, normally and in a table that is short of space.
GAP, GAP_MIN = 3, 2
# The minimum width of a wrapped column. Narrower prose is hard to read, so it is moved below its row instead.
FOLDED_MIN = 20
INDENT = 2

_WORD = re.compile(r"[^ ,]+,* *|[ ,]+")


class Column(NamedTuple):
    """A column with all its cells. If `folds` is set, the cells are prose or lists that may wrap."""

    heading: str
    cells: Sequence[str]
    is_right: bool = False
    folds: bool = False


class Layout(NamedTuple):
    """The lines of a table, ready to print."""

    headings: list[str]
    rows: list[str]
    width: int  # the total width of the columns and gaps
    row_indexes: list[int]  # the row that each line of `rows` belongs to
    column_indexes: list[int]  # the columns that have a heading, which excludes those that were dropped


class _Rank(NamedTuple):
    """A cell's priority for being moved out of its row. Text is moved before numbers, and longer cells first."""

    is_text: bool
    length: int


class _Grid(NamedTuple):
    widths: dict[int, int]  # the width of each visible column, by column index
    gap: int
    rank_max: _Rank  # cells with a higher rank are printed above or below their row

    @property
    def width(self) -> int:
        return sum(self.widths.values()) + self.gap * (len(self.widths) - 1)


def lay_out(columns: Sequence[Column], width: int) -> Layout:
    """Lay out the table for a terminal that is `width` characters wide."""
    grid = _grid_of(columns, width)
    headings = [fold(columns[index].heading, room) for index, room in grid.widths.items()]
    height = max(map(len, headings))
    lowered = [[""] * (height - len(lines)) + lines for lines in headings]
    lines = [(row, line) for row in range(len(columns[0].cells)) for line in _row(columns, row, grid, width)]
    heading_lines = list(_side_by_side(columns, lowered, grid))
    row_indexes = [row for row, _ in lines]
    return Layout(heading_lines, [line for _, line in lines], grid.width, row_indexes, list(grid.widths))


def fold(text: str, width: int) -> list[str]:
    """Wrap the text at spaces and commas. A word that is longer than `width` gets its own line."""
    if cell_len(text) <= width:
        return [text]
    lines = [""]
    for word in _WORD.findall(text):
        if lines[-1] and cell_len(lines[-1] + word.rstrip(" ")) > width:
            lines.append("")
        lines[-1] += word
    return [line.rstrip(" ") for line in lines]


def _grid_of(columns: Sequence[Column], width: int) -> _Grid:
    sizes = [
        {(_rank(cell, each), _least(cell, each)) for cell in {*each.cells} - {EMPTY}} for each in columns
    ]
    ranks = sorted({_Rank(True, 1), *(rank for some in sizes for rank, _ in some)}, reverse=True)

    def whole(index: int, rank_max: _Rank) -> int:
        kept = [rank.length for rank, _ in sizes[index] if rank <= rank_max]
        return max([cell_len(columns[index].heading), *kept])

    def tight(rank_max: _Rank) -> _Grid:
        widths = {}
        for index, column in enumerate(columns):
            kept = [least for rank, least in sizes[index] if rank <= rank_max]
            if kept or index == 0:
                widths[index] = max([_longest_word(column.heading), *kept])
        return _Grid(widths, GAP_MIN, rank_max)

    roomy = _Grid({index: whole(index, ranks[0]) for index in range(len(columns))}, GAP, ranks[0])
    if roomy.width <= width:
        return roomy
    ranks.append(_Rank(False, 0))
    grid = tight(ranks[bisect_left(ranks[:-1], True, key=lambda each: tight(each).width <= width)])
    wishes = sorted((whole(index, grid.rank_max) - room, index) for index, room in grid.widths.items())
    for served, (wish, index) in enumerate(wishes):
        grid.widths[index] += min(wish, max(width - grid.width, 0) // (len(wishes) - served))
    return grid


def _rank(cell: str, column: Column) -> _Rank:
    return _Rank(bool(cell) and not column.is_right, cell_len(cell))


def _least(cell: str, column: Column) -> int:
    """Return the minimum column width that a cell needs, allowing for wrapping."""
    return max(_longest_word(cell), min(cell_len(cell), FOLDED_MIN)) if column.folds else cell_len(cell)


def _longest_word(text: str) -> int:
    return max((cell_len(word.rstrip(" ")) for word in _WORD.findall(text)), default=0)


def _row(columns: Sequence[Column], row: int, grid: _Grid, width: int) -> Iterator[str]:
    cells = [column.cells[row] for column in columns]
    outside = [
        index
        for index, cell in enumerate(cells)
        if cell != EMPTY and _rank(cell, columns[index]) > grid.rank_max
    ]
    if 0 in outside:
        yield from fold(cells[0], width) if columns[0].folds else cells[:1]
    inside = [[] if index in outside else fold(cells[index], room) for index, room in grid.widths.items()]
    yield from _side_by_side(columns, inside, grid)
    for index in outside:
        if index > 0:
            yield from _below(columns[index], cells[index], width)


def _side_by_side(columns: Sequence[Column], cells: Sequence[list[str]], grid: _Grid) -> Iterator[str]:
    for texts in zip_longest(*cells, fillvalue=""):
        padded = []
        for text, (index, room) in zip(texts, grid.widths.items(), strict=True):
            spaces = " " * (room - cell_len(text))
            padded.append(spaces + text if columns[index].is_right else text + spaces)
        yield (" " * grid.gap).join(padded).rstrip(" ")


def _below(column: Column, cell: str, width: int) -> Iterator[str]:
    """Yield the lines of a cell that was moved below its row, labeled with its column's heading."""
    label = f"{column.heading}:"
    if column.folds or INDENT + cell_len(f"{label} {cell}") <= width:
        first, *rest = fold(f"{label} {cell}", width - INDENT * (1 + column.folds))
    else:
        first, rest = label, [cell]
    yield " " * INDENT + first
    for line in rest:
        yield " " * min(2 * INDENT, width - cell_len(line)) + line
