"""Prints tables in the format of Kafka's tools, with columns padded with spaces."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kbroker.cli.terminal.output import text_of


def print_table(columns: Mapping[str, int], rows: Sequence[Mapping[str, object]]) -> None:
    """Print a table whose rows are keyed by heading.

    `columns` maps each heading to the column's minimum width. A column with a width of 0 is not padded.
    """
    lines = [list(columns), *([text_of(row.get(heading)) for heading in columns] for row in rows)]
    widths = [
        least and max(least, *(len(line[index]) for line in lines))
        for index, least in enumerate(columns.values())
    ]
    for line in lines:
        print(" ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)))
