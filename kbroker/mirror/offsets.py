"""Decides which offsets a group gets at the target, and which state is reported for it. Does no I/O.

`follow`, `status`, `promote` and its dry run all ask `judge`. It looks up each of a group's partitions in `TABLE` by four
values: the partition's role (`Kind`), how the group's offsets in the two clusters compare (`Position`), whether its source
offsets have changed since a promotion (`Movement`), and the user's `Choice`. The group gets the most urgent verdict of its
partitions.

In a copy, the offsets follow the source's in both directions. In a promoted topic, a group may be ahead of the source. If
its source offsets have changed too, the group has run in both clusters, and the user must choose one position.

A topic that is promoted for a second time was deleted in between, together with the output that groups wrote to it. Kafka
does not record which groups those were, so the user must rewind or keep every group that has offsets in a remaining
promoted topic.

Invariants
----------
- Exactly one row matches each combination.
- A consumer's own commit is lowered only for a group that the user rewinds.
- No offset is set outside the scope. A rewind that would need that is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum
from functools import cache
from typing import NamedTuple

from kbroker.mirror import group_reasons as reasons
from kbroker.mirror import reports
from kbroker.mirror.group_facts import Case, Choice, GroupFacts, Kind, Offset, Position, Scope, cases_of
from kbroker.mirror.group_reasons import Finding
from kbroker.mirror.promotion_record import Movement
from kbroker.mirror.reports import GroupReport
from kbroker.model import PartitionKey


class Verdict(Enum):
    """A group's reported state, paired with the function that builds its explanation.

    The values are ordered from most to least urgent. A verdict with an empty state is only a warning.
    """

    UNDECIDED = reports.UNDECIDED, reasons.undecided
    NO_WAY_BACK = reports.AHEAD, reasons.no_way_back
    RAN_IN_BOTH = reports.AHEAD, reasons.ran_in_both
    RAN_IN_ADDED = reports.AHEAD, reasons.ran_in_added
    MISSES_DELETED = reports.SKIPPING, reasons.misses_deleted
    OUT_OF_REACH = reports.AHEAD, reasons.out_of_reach
    AHEAD_IN_COPY = reports.AHEAD, reasons.ahead_in_copy
    AHEAD_UNEXPLAINED = reports.AHEAD, reasons.ahead_unexplained
    IN_USE = reports.IN_USE, reasons.has_members  # replaces SET and WAIT for a group with members
    MISSES_UNCOPIED = reports.SKIPPING, reasons.misses_uncopied
    LAGS_FOR_GOOD = reports.BEHIND, reasons.lags_for_good
    SET = reports.BEHIND, None, True
    WAIT = reports.BEHIND, None
    GONE_ON = reports.PROMOTED, None
    ACCEPT = reports.COPIED, None
    WARN_IN_BOTH = "", reasons.ran_in_unselected
    WARN_HIDDEN = "", reasons.not_rewound

    def __init__(
        self, state: str, reason: Callable[[Finding], str] | None, sets_offset: bool = False
    ) -> None:
        self.state, self.reason, self.sets_offset = state, reason, sets_offset

    @property
    def offers_choice(self) -> bool:
        """Whether a refused promotion advises --rewind-group or --keep-group. Otherwise it advises excluding the group."""
        return self in (
            Verdict.UNDECIDED,
            Verdict.NO_WAY_BACK,
            Verdict.RAN_IN_BOTH,
            Verdict.RAN_IN_ADDED,
            Verdict.MISSES_DELETED,
            Verdict.OUT_OF_REACH,
            Verdict.AHEAD_UNEXPLAINED,
        )


class Row(NamedTuple):
    """A row of the decision table. `verdict` applies to every combination of the values in the other four fields."""

    kinds: Collection[Kind]
    positions: Collection[Position]
    movements: Collection[Movement]
    choices: Collection[Choice]
    verdict: Verdict


_FOLLOWING, _PROMOTED = {Kind.FOLLOWING}, {Kind.PROMOTED}
_NOT_SELECTED, _ONLY_AT_TARGET = {Kind.NOT_SELECTED}, {Kind.ONLY_AT_TARGET}
_OUTSIDE, _ANY_KIND = _NOT_SELECTED | _ONLY_AT_TARGET, set(Kind)
_FURTHER = {Position.FURTHER, Position.CONSUMED}
_MOVED, _NOT_MOVED, _ANY = {Movement.MOVED}, {Movement.NONE, Movement.UNKNOWN}, set(Movement)
_NONE, _REWIND, _KEEP, _ANY_CHOICE = {Choice.NONE}, {Choice.REWIND}, {Choice.KEEP}, set(Choice)

# fmt: off
TABLE = (
    Row(_ANY_KIND,       {Position.EQUAL},     _ANY,       _ANY_CHOICE,     Verdict.ACCEPT),
    Row(_ANY_KIND,       {Position.CAPPED},    _ANY,       _ANY_CHOICE,     Verdict.WAIT),
    Row(_ANY_KIND,       {Position.SURVIVING}, _ANY,       _NONE,           Verdict.UNDECIDED),
    Row(_ANY_KIND,       {Position.SURVIVING}, _ANY,       _REWIND | _KEEP, Verdict.ACCEPT),
    Row(_ANY_KIND,       {Position.NO_SOURCE}, _ANY,       _REWIND,         Verdict.NO_WAY_BACK),
    Row(_ANY_KIND,       {Position.NO_SOURCE}, _ANY,       _NONE | _KEEP,   Verdict.ACCEPT),
    Row(_ANY_KIND,       {Position.HIDDEN},    _ANY,       _REWIND,         Verdict.WARN_HIDDEN),
    Row(_ANY_KIND,       {Position.HIDDEN},    _ANY,       _NONE | _KEEP,   Verdict.ACCEPT),

    Row(_FOLLOWING,      {Position.OUTDATED},  _ANY,       _ANY_CHOICE,     Verdict.SET),
    Row(_FOLLOWING,      _FURTHER,             _ANY,       _ANY_CHOICE,     Verdict.AHEAD_IN_COPY),
    Row(_FOLLOWING,      {Position.SKIPS},     _ANY,       _ANY_CHOICE,     Verdict.MISSES_UNCOPIED),

    Row(_PROMOTED,       {Position.OUTDATED},  _ANY,       _NONE,           Verdict.LAGS_FOR_GOOD),
    Row(_PROMOTED,       {Position.OUTDATED},  _ANY,       _REWIND | _KEEP, Verdict.SET),
    Row(_PROMOTED,       _FURTHER,             _MOVED,     _NONE,           Verdict.RAN_IN_BOTH),
    Row(_PROMOTED,       {Position.FURTHER},   _NOT_MOVED, _NONE,           Verdict.AHEAD_UNEXPLAINED),
    Row(_PROMOTED,       {Position.CONSUMED},  _NOT_MOVED, _NONE,           Verdict.GONE_ON),
    Row(_PROMOTED,       _FURTHER,             _ANY,       _REWIND,         Verdict.SET),
    Row(_PROMOTED,       _FURTHER,             _ANY,       _KEEP,           Verdict.GONE_ON),
    Row(_PROMOTED,       {Position.SKIPS},     _MOVED,     _NONE,           Verdict.MISSES_DELETED),
    Row(_PROMOTED,       {Position.SKIPS},     _NOT_MOVED, _NONE,           Verdict.ACCEPT),
    Row(_PROMOTED,       {Position.SKIPS},     _ANY,       _REWIND,         Verdict.MISSES_DELETED),
    Row(_PROMOTED,       {Position.SKIPS},     _ANY,       _KEEP,           Verdict.ACCEPT),

    Row(_OUTSIDE,        {Position.OUTDATED},  _ANY,       _REWIND,         Verdict.OUT_OF_REACH),
    Row(_OUTSIDE,        {Position.OUTDATED},  _ANY,       _NONE | _KEEP,   Verdict.ACCEPT),
    Row(_OUTSIDE,        {Position.SKIPS},     _ANY,       _REWIND,         Verdict.MISSES_DELETED),
    Row(_OUTSIDE,        {Position.SKIPS},     _ANY,       _NONE | _KEEP,   Verdict.ACCEPT),
    Row(_OUTSIDE,        _FURTHER,             _ANY,       _REWIND,         Verdict.OUT_OF_REACH),
    Row(_OUTSIDE,        _FURTHER,             _NOT_MOVED, _NONE | _KEEP,   Verdict.ACCEPT),
    Row(_OUTSIDE,        _FURTHER,             _MOVED,     _KEEP,           Verdict.ACCEPT),
    Row(_NOT_SELECTED,   _FURTHER,             _MOVED,     _NONE,           Verdict.WARN_IN_BOTH),
    Row(_ONLY_AT_TARGET, _FURTHER,             _MOVED,     _NONE,           Verdict.RAN_IN_ADDED),
)
# fmt: on


class Judgement(NamedTuple):
    """The verdict on a group, and the offsets to write for it in the target cluster."""

    report: GroupReport
    facts: GroupFacts
    # Offsets to write in topics that are not promoted yet. None deletes an offset.
    changes: Mapping[PartitionKey, Offset | None] = {}
    # Offsets to write in promoted topics because of --rewind-group or --keep-group.
    chosen: Mapping[PartitionKey, Offset | None] = {}
    warnings: Sequence[str] = ()
    # Whether the group blocks the promotion because of a partition that is not being copied, so copying cannot help.
    is_final: bool = False


def judge(group: str, facts: GroupFacts, scope: Scope) -> Judgement:
    """Return the most urgent verdict among a group's partitions, and the offsets to write."""
    cases = list(cases_of(group, facts, scope))
    found: dict[Verdict, list[Case]] = {}
    to_set = []
    for case in cases:
        verdict = verdict_on(case.kind, case.position, case.movement, facts.choice)
        if verdict.sets_offset:
            to_set.append(case)
        # Active members also block a group that is only waiting for records to be copied, because its offset must be set
        # once the copy catches up.
        if facts.has_members and verdict in (Verdict.SET, Verdict.WAIT):
            verdict = Verdict.IN_USE
        found.setdefault(verdict, []).append(case)
    texts = {each: each.reason(Finding(group, facts, scope, found[each])) for each in found if each.reason}
    worst = next((each for each in Verdict if each in found and each.state), Verdict.ACCEPT)
    is_checked = facts.choice is not Choice.NONE or not any(
        each.kind is Kind.PROMOTED and each.position in _FURTHER and each.movement is Movement.UNKNOWN
        for each in cases
    )
    summary = ""
    if worst is Verdict.RAN_IN_BOTH:
        summary = reasons.ran_in_both_summary(Finding(group, facts, scope, found[worst]))
    return Judgement(
        GroupReport(
            group,
            worst.state,
            texts.get(worst, ""),
            is_checked=is_checked,
            offers_choice=worst.offers_choice,
            summary=summary,
        ),
        facts,
        {each.tp: each.wanted for each in to_set if each.kind is Kind.FOLLOWING},
        {each.tp: each.wanted for each in to_set if each.kind is Kind.PROMOTED},
        [text for each, text in texts.items() if not each.state],
        any(case.kind is not Kind.FOLLOWING for each in texts if each.state for case in found[each]),
    )


@cache
def verdict_on(kind: Kind, position: Position, movement: Movement, choice: Choice) -> Verdict:
    """Return the verdict of the only matching row of `TABLE`."""
    [row] = (
        each
        for each in TABLE
        if kind in each.kinds
        and position in each.positions
        and movement in each.movements
        and choice in each.choices
    )
    return row.verdict


def reports_of(judgements: Sequence[Judgement]) -> list[GroupReport]:
    """Return the reports on the groups that have offsets in the compared partitions, or have a problem."""
    return [
        each.report for each in judgements if each.facts.source or each.facts.target or each.report.reason
    ]
