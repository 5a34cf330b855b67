"""Options and output for the time lag and status in `group list` and `group describe`.

The time lag is the age of the oldest unread record. Finding it requires reading records, which needs READ permission and
may access tiered storage. By default, the lookup therefore runs only on a terminal, and with tight limits. `--time-lag`
always runs it, with higher limits. `client/progress/group_status.py` is imported only when a lookup runs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import click

from kbroker.cli.terminal.output import NUMBER, Column, Format, Row, Table, paragraph
from kbroker.text.sizes import counted, duration_text

if TYPE_CHECKING:
    from kbroker.client.progress.group_status import Doubt, GroupStatus, PartitionStatus
    from kbroker.client.progress.unread import Budget

# The limits of the lookup that --time-lag asks for.
SECONDS_MAX, READS_PER_BROKER_MAX, BYTES_PER_BROKER_MAX = 30.0, 100_000, 1 << 30
KEYS = ("time_lag_ms", "status", "lost")
_COLORS = {"stuck": "red", "behind": "yellow"}
_UNITS_MS = (86_400_000, 3_600_000, 60_000, 1000)

time_lag_option = click.option(
    "--time-lag",
    "wants_time_lag",
    is_flag=True,
    help=f"Add the time lag and status to piped and JSON output, and spend up to {SECONDS_MAX:g} s on reading "
    "records instead of 1 s.",
)


def age_text(age_ms: int) -> str:
    """Return an age in its largest unit, such as 5 min."""
    unit_ms = next((unit for unit in _UNITS_MS if age_ms >= unit), 1000)
    return duration_text(age_ms - age_ms % unit_ms)


def columns(subject: str) -> tuple[Column, ...]:
    """Return the columns for `KEYS`. `subject` says whether each row is a "group" or a "partition"."""
    only = "Piped and JSON output have this column only with --time-lag."
    return (
        Column(
            "time_lag_ms",
            "time lag",
            f"The age of the {subject}'s oldest unread record, in milliseconds. Requires READ on the topic. {only}",
            Format(is_right=True, on_terminal=lambda age, _: age if isinstance(age, str) else age_text(age)),
        ),
        Column(
            "status",
            "status",
            "`ok`, `behind` if the time lag is a minute or more or records were lost, or `inactive` if no member reads "
            f"the topic that is behind. Only `group describe --watch` can show `stuck`. {only}",
        ),
        Column(
            "lost",
            "lost",
            "The number of offsets that were deleted before the group read them. A terminal shows this column only "
            f"if there are any. {only}",
            NUMBER,
        ),
    )


def without_unused(table: Table, rows: Iterable[Row], *, has_time_lag: bool, is_for_people: bool) -> Table:
    """Return the table without the columns that were not looked up. People see the column `lost` only after a loss."""
    if not has_time_lag:
        return table.without(*KEYS)
    return table.without("lost") if is_for_people and not any(row["lost"] for row in rows) else table


def fields(each: PartitionStatus | GroupStatus | None, *, is_for_people: bool) -> Row:
    """Return the cells of a row for `KEYS`.

    With `is_for_people`, a time lag that is only known to be under a minute is shown as "< 1 min".
    """
    if each is None:
        return dict.fromkeys(KEYS)
    is_bounded = is_for_people and each.age_ms is None and each.is_recent
    return {
        "time_lag_ms": "< 1 min" if is_bounded else each.age_ms,
        "status": each.status,
        "lost": each.lost if each.status else None,
    }


def color_of(row: Row) -> str | None:
    """Return the color that marks a row on a terminal."""
    return "red" if row.get("lost") else _COLORS.get(row.get("status") or "")


def budget_of(*, is_asked: bool) -> Budget | None:
    """Return the higher lookup limits if `is_asked` (by --time-lag or --behind), or else None for the defaults."""
    from kbroker.client.progress.unread import Budget

    return (
        Budget(SECONDS_MAX, READS_PER_BROKER_MAX, bytes_per_broker=BYTES_PER_BROKER_MAX) if is_asked else None
    )


def explain_unchecked_partitions(group: GroupStatus, *, is_asked: bool) -> None:
    """Say on stderr how many of a group's partitions could not be checked, and why."""
    for doubt, rows in group.doubts.items():
        _explain(counted(len(rows), "partition"), doubt, [group], is_asked=is_asked)


def explain_unchecked_groups(groups: Iterable[GroupStatus], *, is_asked: bool) -> None:
    """Say on stderr which groups could not be checked, and why. Groups with members are named first."""
    from kbroker.client.progress.group_status import EXPLAINED_MAX

    by_doubt: dict[Doubt, list[GroupStatus]] = defaultdict(list)
    for group in sorted(groups, key=lambda each: (not each.described.members, each.described.group_id)):
        if group.is_unchecked:
            by_doubt[next(iter(group.doubts))].append(group)
    for doubt, some in by_doubt.items():
        names = first_names([each.described.group_id for each in some], EXPLAINED_MAX)
        _explain(f"{counted(len(some), 'group')} ({names})", doubt, some, is_asked=is_asked)


def first_names(names: Sequence[str], count: int) -> str:
    """Return the first `count` names, and the number of the others."""
    return ", ".join(names[:count]) + (f" and {len(names) - count:,} more" if len(names) > count else "")


def _explain(subject: str, doubt: Doubt, groups: Sequence[GroupStatus], *, is_asked: bool) -> None:
    from kbroker.client.progress.group_status import Doubt

    words = str(doubt)
    if doubt is Doubt.DENIED:
        unreadable = {topic for group in groups for topic in group.unreadable}
        words = f"you are not authorized to read {_topics_in_words(unreadable)}"
    elif doubt is Doubt.HIDDEN:
        hidden = {row.tp[0] for group in groups for row in group.doubts[doubt]}
        words = f"you do not have the DESCRIBE permission on {_topics_in_words(hidden)}"
    elif doubt is Doubt.NOT_READ:
        words += ". A broker or its bucket may be down" if is_asked else ". Pass --time-lag to raise them"
    paragraph(f"the time lag of {subject} is unknown: {words}", err=True)


def _topics_in_words(topics: set[str]) -> str:
    first, *others = sorted(topics)
    return f"{first} and {counted(len(others), 'other topic')}" if others else first
