"""`GroupSync`: reads all kinds of groups in both clusters, and copies their offsets. `offsets` decides.

Each round reads a group's offsets at the target, then its `written_offsets`, and last the source. In that order, an
offset that another mirror copies meanwhile does not look like a consumer's. The groups that the source has deleted are
found by their written offsets.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from kbroker.client import groups, share_offsets
from kbroker.client.admin import Place
from kbroker.client.group_kinds import DEAD, SHARE
from kbroker.client.topic_writer import id_of
from kbroker.errors import ErrorCode
from kbroker.mirror import notes, offsets, written_offsets
from kbroker.mirror.offsets import GroupFacts, Offset, Offsets, Scope
from kbroker.mirror.reports import FAILING, GroupReport
from kbroker.mirror.selection import Selection
from kbroker.mirror.side import Side, SideError, in_portions
from kbroker.mirror.written_offsets import PREFIX, Written
from kbroker.observe import logs
from kbroker.protocol.messages.groups import ListedGroup
from kbroker.seams import Clock

logger = logs.get_logger("mirror")

# Unchanged offsets are written again once in each such period, so that they do not expire at the target.
RENEW_MS = 3_600_000
# A running mirror notes this often that they are unchanged. A forced promotion tells their age by that.
NOTE_MS = 10_000
_HAS_MEMBERS = (
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.NON_EMPTY_GROUP,
    ErrorCode.REBALANCE_IN_PROGRESS,
    ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC,
)


class Use(NamedTuple):
    """A group's use of some partitions at the source."""

    offsets: Offsets
    has_members: bool = False
    error: str = ""


class _Group(NamedTuple):
    """A group as the clusters list it. None: that cluster does not."""

    name: str
    at_source: ListedGroup | None
    at_target: ListedGroup | None
    has_entries: bool  # in `written_offsets`

    @property
    def is_share(self) -> bool:
        listed = self.at_source or self.at_target
        return listed is not None and listed.group_type.lower() == SHARE

    @property
    def had_members(self) -> bool:
        return self.at_target is not None and bool(self.at_target.protocol_type)


class GroupSync:
    """The selected groups."""

    def __init__(self, source: Side, target: Side, selection: Selection, *, clock: Clock) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._clock = clock
        self._denied: set[str] = set()  # groups whose written offsets this user may not store

    async def sync(self, scope: Scope, *, is_last: bool = False) -> list[GroupReport]:
        """Copy the offsets, and report the result. `is_last`: no round follows, so the time of each reading is noted."""
        listed = await self._listed(of_all_brokers=False) if scope.extents else []
        return await self._reports(listed, scope, note_ms=0 if is_last else NOTE_MS)

    async def compare(self, scope: Scope, *, is_final: bool = False) -> list[GroupReport]:
        """Report on the groups, and change nothing. `is_final` waits for open transactions, and needs all brokers."""
        listed = await self._listed(of_all_brokers=is_final) if scope.extents else []
        return await self._reports(listed, scope, is_stable=is_final)

    async def uses(self, places: Collection[Place]) -> dict[str, Use]:
        """Return the source's groups that have offsets or assignments in these partitions."""
        listed = [each.at_source for each in await self._listed(of_all_brokers=True) if each.at_source]
        found = await in_portions(partial(self._use, places), listed)
        return {group.group_id: use for group, use in zip(listed, found, strict=True) if any(use)}

    async def _listed(self, *, of_all_brokers: bool) -> list[_Group]:
        """Return the source's groups, and those of the target whose offsets a mirror may have written."""
        self._source.cluster.forget_silence()
        self._target.cluster.forget_silence()
        list_groups = groups.list_all_groups if of_all_brokers else groups.list_groups
        ours = {each.group_id: each for each in await self._target.call(list_groups)}
        theirs = {each.group_id: each for each in await self._source.call(list_groups)}
        found = (
            _Group(name, theirs.get(name), ours.get(name), PREFIX + name in ours)
            for name in sorted({*ours, *theirs})
            if self._selection.has_group(name) and not written_offsets.is_reserved(name)
        )
        return [each for each in found if each.at_source or each.has_entries or not each.had_members]

    async def _reports(
        self, listed: list[_Group], scope: Scope, *, note_ms: int | None = None, is_stable: bool = False
    ) -> list[GroupReport]:
        async def report(group: _Group) -> GroupReport | None:
            try:
                facts, entries = await self._read(group, scope, is_stable=is_stable)
                if note_ms is not None:
                    facts = await self._copy(group, scope, facts, entries, note_ms)
            except SideError as error:
                return GroupReport(group.name, FAILING, str(error))
            return offsets.judge(group.name, facts, scope) if facts.source or facts.target else None

        return [each for each in await in_portions(report, listed) if each is not None]

    async def _read(
        self, group: _Group, scope: Scope, *, is_stable: bool
    ) -> tuple[GroupFacts, dict[Place, Written]]:
        nothing = GroupFacts({}, {}, {})
        if group.at_target is None and not await self._at_source(group, scope):
            return nothing, {}
        found = await self._target.call(groups.committed, group.name)
        present = {place: each for place, each in found.items() if place in scope.extents}
        with_epoch = {
            place for place, each in present.items() if each.leader_epoch >= 0 and not group.is_share
        }
        entries = await written_offsets.load(self._target, group.name) if group.has_entries else {}
        entries = {place: each for place, each in entries.items() if place in scope.extents}
        if not (group.at_source or entries or (present.keys() - with_epoch and not group.had_members)):
            return nothing, {}  # the group is the target's own
        return GroupFacts(
            await self._at_source(group, scope, is_stable=is_stable),
            {place: Offset(each.offset, each.metadata) for place, each in present.items()},
            {place: (each.offset, each.replaced) for place, each in entries.items()},
            with_epoch,
            has_members=group.at_target is not None and _may_have_members(group.at_target),
            had_members=group.had_members,
            has_other_offsets=any(place not in present or place[0] in scope.promoted for place in found),
        ), entries

    async def _at_source(self, group: _Group, scope: Scope, *, is_stable: bool = False) -> Offsets:
        source, name, extents = self._source, group.name, scope.extents
        if group.is_share and group.at_source:
            return {
                place: offsets.share_start(each.offset, each.lag, extents[place].source_end)
                for place, each in (await source.call(share_offsets.start_offsets, name)).items()
                if each.offset is not None and place in extents
            }
        found = await _committed(source, name, extents)
        if is_stable and not group.is_share and (topics := {topic for topic, _ in found}):
            places = {place for place in extents if place[0] in topics}
            found = await _committed(source, name, places, is_stable=True)
        return found

    async def _copy(
        self, group: _Group, scope: Scope, facts: GroupFacts, stored: Mapping[Place, Written], note_ms: int
    ) -> GroupFacts:
        """Make the changes that `offsets` decides on, and return the facts afterwards."""
        now_ms, own = self._clock.wall_ms(), offsets.owned(facts, scope)
        changes = {} if facts.has_members else offsets.changes(facts, scope)
        back = {
            place
            for place, each in changes.items()
            if each is None or (place in own and each.offset < facts.target[place].offset)
        }
        if back and not await self._has_topics(scope, {topic for topic, _ in back}):
            return facts
        wanted = {place: facts.target[place] for place in own} | changes
        kept = {place: each for place, each in wanted.items() if each is not None}
        entries = _entries(facts, scope, kept, stored, now_ms)
        read_ms = min((stored[place].read_ms if place in stored else 0 for place in entries), default=now_ms)
        if changes or now_ms - read_ms >= note_ms:
            await self._save(group.name, entries)
        # Start offsets do not expire, and setting one forgets the acknowledgements behind it.
        is_renewed = read_ms and read_ms // RENEW_MS != now_ms // RENEW_MS and not group.is_share
        try:
            await self._write(group, wanted if is_renewed and not facts.has_members else changes, kept)
        except SideError as error:
            if error.code not in _HAS_MEMBERS:
                raise
            return facts._replace(has_members=True)
        if back:  # the former offsets are no longer the mirror's: a consumer may well reach them
            await self._save(
                group.name, {at: replace(each, replaced=each.offset) for at, each in entries.items()}
            )
            await written_offsets.delete(self._target, group.name, (back - kept.keys()) & stored.keys())
        return facts._replace(
            target={place: each for place, each in {**facts.target, **changes}.items() if each is not None},
            written={place: (each.offset,) for place, each in kept.items()},
            with_epoch=set(facts.with_epoch) - changes.keys(),
        )

    async def _has_topics(self, scope: Scope, names: Collection[str]) -> bool:
        """Tell whether the source still has these topics. Their deletion takes their offsets along, which is no reset."""
        return all([await self._source.call(id_of, name) == scope.source_ids[name] for name in names])

    async def _save(self, group: str, entries: Mapping[Place, Written]) -> None:
        """Store written offsets. Without that right, which earlier versions did not need, the group only moves forward."""
        if group in self._denied:
            return
        try:
            await written_offsets.save(self._target, group, entries)
        except SideError as error:
            if error.code is not ErrorCode.GROUP_AUTHORIZATION_FAILED:
                raise
            self._denied.add(group)
            cure = f"allow READ and DELETE on the target's groups with the prefix {notes.GROUP}, and restart"
            logger.warning("group cannot follow resets at the source", group=group, cure=cure)

    async def _write(self, group: _Group, changes: Mapping[Place, Offset | None], kept: Offsets) -> None:
        target, name = self._target, group.name
        deleted = {place for place, each in changes.items() if each is None}
        if group.is_share:  # it deletes the offsets of whole topics
            topics = {topic for topic, _ in deleted}
            deleted |= {place for place in kept if place[0] in topics}
        await notes.delete_offsets(target, name, deleted)
        numbers = {place: each.offset for place, each in kept.items() if place in changes or place in deleted}
        if numbers and group.is_share:
            await target.call(share_offsets.set_start_offsets, name, numbers)
        elif numbers:
            await target.call(
                groups.commit, name, numbers, metadata={at: kept[at].metadata for at in numbers}
            )

    async def _use(self, places: Collection[Place], group: ListedGroup) -> Use:
        try:
            found = await _committed(self._source, group.group_id, places)
            members = await self._assignments(group.group_id) if _may_have_members(group) else []
        except SideError as error:
            return Use({}, error=str(error))
        is_assigned = any(place in places for each in members for place in each)
        return Use(found, bool(members and (found or is_assigned)))

    async def _assignments(self, group: str) -> list[Collection[Place]]:
        """Return the partitions of each member of a group at the source."""
        try:
            return [each.assigned for each in (await self._source.call(groups.describe_group, group)).members]
        except SideError as error:
            # Kafka does not describe a group with a member that reads a hidden topic (KAFKA-18813).
            if error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                return [()]
            if error.code is ErrorCode.GROUP_ID_NOT_FOUND:
                return []
            raise


def _may_have_members(group: ListedGroup) -> bool:
    return group.group_state not in ("Empty", DEAD)


def _entries(
    facts: GroupFacts, scope: Scope, kept: Offsets, stored: Mapping[Place, Written], now_ms: int
) -> dict[Place, Written]:
    """Return the written offsets that describe `kept`, both before and after it is committed."""
    own, entries = offsets.owned(facts, scope), {}
    for place, each in kept.items():
        former, at_source = stored.get(place), facts.source.get(place)
        entries[place] = Written(
            each.offset,
            replaced=facts.target[place].offset if place in own else each.offset,
            changed_ms=former.changed_ms if former is not None and former.offset == each.offset else now_ms,
            read_ms=now_ms,
            is_capped=at_source is not None and each.offset < at_source.offset,
        )
    return entries


async def _committed(
    side: Side, group: str, places: Collection[Place], *, is_stable: bool = False
) -> dict[Place, Offset]:
    found = await side.call(groups.committed, group, places if is_stable else None, require_stable=is_stable)
    return {place: Offset(each.offset, each.metadata) for place, each in found.items() if place in places}
