"""Decides which offsets a group gets at the target, and gives it its verdict. Pure.

The target's offsets follow the source's in both directions, and are deleted with them. But only an offset that a mirror
has written is lowered or deleted: a consumer's own commit stays, and makes its group `ahead`. The offsets in a promoted
topic are only compared.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple
from uuid import UUID

from kbroker.mirror.reports import (
    AHEAD,
    BEHIND,
    COPIED,
    IN_USE,
    PROMOTED,
    SKIPPING,
    Extent,
    GroupReport,
    Place,
)

HAS_MEMBERS = "it has members at the target, so its offsets there cannot be set: stop them"
_BY_URGENCY = (AHEAD, IN_USE, SKIPPING, BEHIND, PROMOTED, COPIED)


class Offset(NamedTuple):
    """A group's position, without a leader epoch: the target has other epochs, and Java waits for a higher one."""

    offset: int
    metadata: str = ""


Offsets = Mapping[Place, Offset]


class Scope(NamedTuple):
    """The partitions in which groups are compared."""

    extents: Mapping[Place, Extent]
    source_ids: Mapping[str, UUID]
    promoted: Collection[str] = ()
    produced_to: Collection[str] = ()  # the promoted topics with records of their own


class GroupFacts(NamedTuple):
    """One group in both clusters, within a scope."""

    source: Offsets
    target: Offsets
    written: Mapping[Place, Collection[int]]  # the offsets that a mirror may have left at the target
    with_epoch: Collection[Place] = ()  # at the target. Only consumers commit a leader epoch
    has_members: bool = False  # at the target
    had_members: bool = False  # likewise, at any time
    has_other_offsets: bool = False  # likewise, in promoted topics or outside the scope


def share_start(offset: int, lag: int | None, earlier_end: int) -> Offset:
    """Return a share group's start. Kafka's start offset trails, but without lag all before an earlier end is done."""
    return Offset(max(offset, earlier_end) if lag == 0 else offset)


def within(at_source: Offset, extent: Extent) -> Offset:
    """Return the offset for the copy. A consumer outside its records would reset its position."""
    offset = extent.copy_start if _skips(at_source, extent) else min(at_source.offset, extent.copy_end)
    return Offset(offset, at_source.metadata)


def owned(facts: GroupFacts, scope: Scope) -> set[Place]:
    """Return the partitions whose offset at the target is a mirror's. One that equals the source's counts as that."""
    return {
        place
        for place, each in facts.target.items()
        if place[0] not in scope.promoted
        and place not in facts.with_epoch
        and (
            each.offset in facts.written.get(place, ())
            or (
                place in facts.source
                and each.offset in (facts.source[place].offset, _wanted(facts, scope, place))
            )
        )
    }


def changes(facts: GroupFacts, scope: Scope) -> dict[Place, Offset | None]:
    """Return the offsets to set at the target. None deletes one."""
    own = owned(facts, scope)
    found: dict[Place, Offset | None] = dict.fromkeys(own - facts.source.keys())
    for place, at_source in facts.source.items():
        wanted, present = within(at_source, scope.extents[place]), facts.target.get(place)
        if place[0] in scope.promoted or wanted == present:
            continue
        if present is not None and wanted.offset < present.offset <= at_source.offset:
            continue  # another mirror has seen a later end of the copy
        if present is None or present.offset < wanted.offset or place in own:
            found[place] = wanted
    return found


def judge(group: str, facts: GroupFacts, scope: Scope) -> GroupReport:
    """Return the verdict of a group's worst partition."""
    pending = changes(facts, scope)
    verdicts = [
        _after_promotion(facts, scope, place)
        if place[0] in scope.promoted
        else _before_promotion(facts, scope, place, is_pending=place in pending)
        for place in sorted({*facts.source, *facts.target})
    ]
    worst = min(verdicts, key=lambda each: (not each[1], _BY_URGENCY.index(each[0])), default=(COPIED, ""))
    return GroupReport(group, *worst)


def _before_promotion(facts: GroupFacts, scope: Scope, place: Place, *, is_pending: bool) -> tuple[str, str]:
    if is_pending:
        return (IN_USE, HAS_MEMBERS) if facts.has_members else (BEHIND, "")
    extent, at_source, present = scope.extents[place], facts.source.get(place), facts.target[place].offset
    if at_source is None or present > max(at_source.offset, _wanted(facts, scope, place)):
        hint = (
            f"delete only its offsets in {place[0]} at the target, with `kbroker group delete-offsets`"
            if facts.has_other_offsets
            else "delete the group at the target"
        )
        return AHEAD, f"{_where(facts, place)}: {hint}, so that it gets the source's offsets"
    if _skips(at_source, extent):
        skipped = extent.copy_start - max(at_source.offset, extent.source_start)
        return SKIPPING, (
            f"the copy of {place[0]}-{place[1]} begins at offset {extent.copy_start}, so the group skips "
            f"{skipped:,} of the source's offsets: let it read them there"
        )
    return (BEHIND if present < min(at_source.offset, extent.source_end) else COPIED), ""


def _after_promotion(facts: GroupFacts, scope: Scope, place: Place) -> tuple[str, str]:
    """Judge an offset in an open topic, where consumers may have gone on."""
    extent, at_source, present = scope.extents[place], facts.source.get(place), facts.target.get(place)
    where = f"{_where(facts, place)}, and that topic is promoted"
    hint = (
        "delete the target's offset with `kbroker group delete-offsets`"
        if at_source is None
        else "set the source's offset at the target with `kbroker group reset-offsets`"
    )
    wanted = -1 if at_source is None else min(at_source.offset, extent.source_end)
    if present is None or present.offset < wanted:
        return BEHIND, f"{where}: {hint}"
    if at_source is not None and present.offset <= max(at_source.offset, extent.copy_start):
        return COPIED, ""
    if facts.had_members or place in facts.with_epoch or place[0] in scope.produced_to:
        return PROMOTED, ""
    # A consumer that is no member and commits no leader epoch leaves none of those traces.
    return AHEAD, f"{where}: unless the group has gone on at the target, {hint}"


def _wanted(facts: GroupFacts, scope: Scope, place: Place) -> int:
    return within(facts.source[place], scope.extents[place]).offset


def _skips(at_source: Offset, extent: Extent) -> bool:
    return max(at_source.offset, extent.source_start) < extent.copy_start


def _where(facts: GroupFacts, place: Place) -> str:
    ours, theirs = (
        f"at {each[place].offset}" if place in each else "without an offset"
        for each in (facts.target, facts.source)
    )
    return f"in {place[0]}-{place[1]} it is {ours}, and {theirs} at the source"
