"""The table of offset ranges that a restore with --allow-partial skipped, because they are missing from the backup."""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cli.terminal.output import NUMBER, PIPE, TERMINAL, Column, Format, Row, Table, json_field, show

GAPS = Table(
    "With --allow-partial, one row for each offset range that is missing from the backup.",
    Column("partition", "PARTITION", "The partition's number.", NUMBER),
    Column(
        "range",
        "MISSING OFFSETS",
        "The missing offsets as FIRST-LAST, or as FIRST- if the gap extends to the end of the partition.",
        forms=(TERMINAL, PIPE),
    ),
    json_field("first", "The first missing offset."),
    json_field("last", "The last missing offset."),
    Column(
        "aborted",
        "TRANSACTIONS ABORTED IN",
        "The offset range in which transactions are aborted because of the gap.",
        Format(in_pipe=lambda offsets: "-".join(map(str, offsets))),
    ),
    under="missing",
)


def show_gaps(gaps: Iterable[Row]) -> None:
    """Print the offset ranges in the `missing` field of a restore's result as a table."""
    show(
        GAPS,
        [{**gap, "range": f"{gap['first']}-{'' if gap['last'] is None else gap['last']}"} for gap in gaps],
    )
