"""`GroupSync` reads all kinds of groups in both clusters, and copies their offsets.

The module `offsets` decides which offsets to write, and `offset_writer` writes them.

Each round reads a group's offsets at the target, then its `written_offsets`, and finally its offsets at the source. In
that order, an offset that another mirror copies in the meantime is not mistaken for a consumer's commit. Groups that were
deleted at the source are found through their `written_offsets`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import NamedTuple

from kbroker.client.admin import groups, share_offsets
from kbroker.client.admin.group_kinds import DEAD, SHARE
from kbroker.client.producing.topic_writer import id_of
from kbroker.client.tasks import in_portions
from kbroker.config.topic_state import is_mirror_group
from kbroker.errors import ErrorCode
from kbroker.mirror import conditional, offsets, promotion_record, written_offsets
from kbroker.mirror.conditional import Outdated
from kbroker.mirror.group_facts import (
    Choice,
    GroupFacts,
    Offset,
    Offsets,
    Scope,
    owned,
    share_progress,
    share_start,
)
from kbroker.mirror.offset_writer import AtTarget, OffsetWriter
from kbroker.mirror.offsets import Judgement
from kbroker.mirror.outside import OutsideReader
from kbroker.mirror.promotion_record import AtSource
from kbroker.mirror.reports import FAILING, GroupReport
from kbroker.mirror.selection import Selection
from kbroker.mirror.side import Side, SideError
from kbroker.mirror.written_offsets import PREFIX, Written
from kbroker.model import PartitionKey
from kbroker.observe import logs
from kbroker.protocol.messages.groups import ListedGroup
from kbroker.seams import Clock

logger = logs.get_logger("mirror")

# The backoffs before a group is read again after a conflicting write. After the last, the group waits for the next round.
RETRY_SECONDS = (0.02, 0.1, 0.5)
# Unchanged group offsets are committed again at this interval, so that they do not expire in the target cluster.
RENEW_MS = 3_600_000
# The interval at which a running mirror stores when it last read a group's unchanged source offsets. A forced promotion
# uses that time to report the age of the offsets.
NOTE_MS = 10_000
_HAS_MEMBERS = (
    ErrorCode.UNKNOWN_MEMBER_ID,
    ErrorCode.NON_EMPTY_GROUP,
    ErrorCode.REBALANCE_IN_PROGRESS,
    ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC,
)


class Use(NamedTuple):
    """A group's source offsets in the partitions to promote, and whether it has members that may be consuming them."""

    offsets: Offsets
    has_members: bool = False
    error: str = ""


class _Group(NamedTuple):
    """A group's ListGroups entries in both clusters. An entry is None if that cluster does not list the group."""

    name: str
    at_source: ListedGroup | None
    at_target: ListedGroup | None
    # Whether the target cluster lists the reserved group in which mirrors record the offsets that they wrote for this
    # group.
    has_entries: bool
    # The group had offsets at an earlier promotion or matches --rewind-group, so it is compared even if the source cluster
    # does not have it.
    is_named: bool

    @property
    def is_share(self) -> bool:
        listed = self.at_source or self.at_target
        return listed is not None and listed.group_type.lower() == SHARE

    @property
    def had_members(self) -> bool:
        return self.at_target is not None and bool(self.at_target.protocol_type)


class GroupSync:
    """Compares and copies the offsets of the selected groups."""

    def __init__(
        self,
        source: Side,
        target: Side,
        selection: Selection,
        *,
        clock: Clock,
        sleep: Callable[[float], Awaitable[None]],
    ) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._clock = clock
        self._sleep = sleep
        self._writer = OffsetWriter(target)

    async def sync(self, scope: Scope, *, is_last: bool = False) -> list[GroupReport]:
        """Copy the groups' offsets in the partitions of `scope`, and return a report for each group.

        Set `is_last` in the last sync round. The time at which the source offsets were read is then stored even if they
        are unchanged.
        """
        listed = await self._listed(scope, of_all_brokers=False) if scope.extents else []
        synced = partial(self._synced, scope, 0 if is_last else NOTE_MS)
        return offsets.reports_of(await _judged(listed, scope, synced))

    async def compare(
        self, scope: Scope, outside: OutsideReader | None, *, is_final: bool = False
    ) -> list[Judgement]:
        """Return a verdict on each group, without changing anything.

        With `is_final`, all brokers must list their groups, and pending transactional offset commits are awaited.
        `outside` reads a group's offsets in the partitions outside `scope`. --rewind-group is evaluated only if `outside`
        is given, because a rewind affects all of a group's partitions.
        """
        selection, has_history = self._selection, outside is not None and bool(outside.history.records)
        listed = await self._listed(scope, of_all_brokers=is_final) if scope.extents or has_history else []
        names = {each.name for each in listed}

        async def read(group: _Group) -> GroupFacts:
            facts = self._without_offsets(group)
            if group.name in names:
                facts, _ = await self._read(group, scope, is_stable=is_final)
            if outside is None:
                return facts
            if selection.rewinds(group.name) and not facts.is_excluded:
                facts = facts._replace(choice=Choice.REWIND)
            return await outside.completed(group.name, facts, scope)

        # A topic that is promoted for a second time was deleted in between, and any group may have lost output in it. So
        # also check the excluded groups, and the groups that exist only in the target cluster.
        if outside is not None and outside.history.reopened:
            others = sorted(outside.history.groups.keys() - names)
            listed += [_Group(name, None, None, has_entries=False, is_named=False) for name in others]
        return await _judged(listed, scope, read)

    async def apply_choices(self, judgements: Collection[Judgement]) -> list[GroupReport]:
        """Set the offsets that --rewind-group and --keep-group require in promoted topics.

        Return reports on the failures.
        """

        async def apply(judged: Judgement) -> GroupReport | None:
            group = judged.report.group
            try:
                await conditional.overwrite(
                    self._target, group, judged.chosen, is_share=judged.facts.is_share
                )
            except SideError as error:
                return GroupReport(group, FAILING, str(error))
            logger.info("a group has got the source's offsets", group=group, partitions=len(judged.chosen))
            return None

        return list(filter(None, await in_portions(apply, [each for each in judgements if each.chosen])))

    async def uses(self, tps: Collection[PartitionKey]) -> dict[str, Use]:
        """Return the source's groups that have offsets or assignments in these partitions."""
        found_groups = await self._listed(Scope({}, {}), of_all_brokers=True)
        listed = [each.at_source for each in found_groups if each.at_source]
        found = await in_portions(partial(self._use, tps), listed)
        return {group.group_id: use for group, use in zip(listed, found, strict=True) if any(use)}

    async def _listed(self, scope: Scope, *, of_all_brokers: bool) -> list[_Group]:
        """Return the source cluster's groups, and the target cluster's groups whose offsets a mirror may have written."""
        self._source.cluster.forget_silence()
        self._target.cluster.forget_silence()
        list_groups = groups.list_all_groups if of_all_brokers else groups.list_groups
        ours = {each.group_id: each for each in await self._target.call(list_groups)}
        theirs = {each.group_id: each for each in await self._source.call(list_groups)}
        own = ours.keys() - theirs.keys()
        named = promotion_record.named_in(scope.records.values(), own) | set(
            filter(self._selection.rewinds, own)
        )
        found = (
            _Group(name, theirs.get(name), ours.get(name), PREFIX + name in ours, name in named)
            for name in sorted({*ours, *theirs})
            if self._selection.has_group(name) and not is_mirror_group(name)
        )
        return [
            each
            for each in found
            if each.at_source or each.has_entries or each.is_named or not each.had_members
        ]

    async def _synced(self, scope: Scope, note_ms: int, group: _Group) -> GroupFacts:
        """Copy one group's offsets, retrying after conflicting writes, and return the group's resulting state."""
        pauses = list(RETRY_SECONDS)
        while True:
            facts, at_target = await self._read(group, scope)
            try:
                return await self._copy(at_target, scope, facts, note_ms)
            except Outdated:
                if not pauses:
                    return facts
            await self._sleep(pauses.pop(0))
            group = group._replace(has_entries=True)

    async def _read(
        self, group: _Group, scope: Scope, *, is_stable: bool = False
    ) -> tuple[GroupFacts, AtTarget]:
        facts, unread = self._without_offsets(group), AtTarget(group.name, group.is_share, {}, {})
        if group.at_target is None:
            source, at_source = await self._at_source(group, scope)
            if not source:
                return facts._replace(at_source=at_source), unread
        found = await self._target.call(groups.committed, group.name)
        present = {tp: each for tp, each in found.items() if tp in scope.extents}
        with_epoch = {tp for tp, each in present.items() if each.leader_epoch >= 0 and not group.is_share}
        stored = await self._target.call(groups.committed, PREFIX + group.name) if group.has_entries else {}
        stored = {tp: each for tp, each in stored.items() if tp in scope.extents}
        entries = written_offsets.decoded(stored)
        may_be_copied = present.keys() - with_epoch and not group.had_members
        if not (group.at_source or entries or group.is_named or may_be_copied):
            return facts, unread  # the group was not copied from the source
        source, at_source = await self._at_source(group, scope, is_stable=is_stable)
        # A mirror records an offset before it commits it, so a recorded offset may never have been committed. If a consumer
        # group has had members, a target offset that matches only `others` or `unconditional` counts as a consumer's.
        is_in_doubt = group.had_members and not group.is_share
        return facts._replace(
            source=source,
            target={tp: Offset(each.offset, each.metadata) for tp, each in present.items()},
            written={
                tp: (
                    each.offset,
                    each.replaced,
                    *(() if is_in_doubt else each.others + each.unconditional),
                )
                for tp, each in entries.items()
            },
            with_epoch=with_epoch,
            has_members=group.at_target is not None and _may_have_members(group.at_target),
            had_members=group.had_members,
            at_target={tp: each.offset for tp, each in found.items()},
            at_source=at_source,
            finished_beyond=await self._finished_beyond(group, scope, present),
        ), AtTarget(group.name, group.is_share, present, stored)

    def _without_offsets(self, group: _Group) -> GroupFacts:
        choice = Choice.KEEP if self._selection.keeps(group.name) else Choice.NONE
        is_excluded = not self._selection.has_group(group.name)
        return GroupFacts({}, {}, {}, choice=choice, is_share=group.is_share, is_excluded=is_excluded)

    async def _finished_beyond(
        self, group: _Group, scope: Scope, tps: Collection[PartitionKey]
    ) -> set[PartitionKey]:
        """Return the promoted partitions in which a share group has finished records beyond its start offset."""
        promoted = {tp for tp in tps if tp[0] in scope.promoted}
        if not (group.is_share and promoted):
            return set()
        return {
            tp
            for tp, each in (await self._target.call(share_offsets.start_offsets, group.name)).items()
            if tp in promoted
            and each.offset is not None
            and each.offset < share_progress(each.offset, each.lag, scope.extents[tp].copy_end)
        }

    async def _at_source(
        self, group: _Group, scope: Scope, *, is_stable: bool = False
    ) -> tuple[Offsets, AtSource]:
        """Return a group's offsets in the source cluster, both limited to `scope` and as an `AtSource` for a promotion.

        With `is_stable`, wait for pending transactional offset commits.
        """
        source, name, extents = self._source, group.name, scope.extents
        if group.is_share and group.at_source:
            found, progress = {}, {}
            for tp, each in (await source.call(share_offsets.start_offsets, name)).items():
                if each.offset is not None and tp in extents:
                    found[tp] = share_start(each.offset, each.lag, extents[tp].source_end)
                    progress[tp] = share_progress(each.offset, each.lag, extents[tp].source_end)
            return found, AtSource(progress)
        read = await source.call(groups.committed, name)
        if is_stable and not group.is_share and (topics := {tp[0] for tp in read if tp in extents}):
            tps = {tp for tp in extents if tp[0] in topics}
            stable = await source.call(groups.committed, name, tps, require_stable=True)
            read = {tp: each for tp, each in read.items() if tp not in tps} | stable
        return _within(read, extents), AtSource(
            {tp: each.offset for tp, each in read.items()}, is_complete=True
        )

    async def _copy(self, group: AtTarget, scope: Scope, facts: GroupFacts, note_ms: int) -> GroupFacts:
        """Write the offsets that `offsets.judge` chooses, and return the group's resulting state.

        Raises Outdated after a conflicting write.
        """
        now_ms, own = self._clock.wall_ms(), owned(facts, scope)
        changes = {} if facts.has_members else dict(offsets.judge(group.name, facts, scope).changes)
        back = {
            tp
            for tp, each in changes.items()
            if each is None or (tp in own and each.offset < facts.target[tp].offset)
        }
        if back and not await self._has_topics(scope, {topic for topic, _ in back}):
            return facts
        wanted = {tp: facts.target[tp] for tp in own} | changes
        kept = {tp: each for tp, each in wanted.items() if each is not None}
        stored = written_offsets.decoded(group.entries)
        entries = _entries(facts, scope, kept, stored, now_ms)
        read_ms = min((stored[tp].read_ms if tp in stored else 0 for tp in entries), default=now_ms)
        is_noted = all(tp in stored and stored[tp].offset == each.offset for tp, each in kept.items())
        if changes or not is_noted or now_ms - read_ms >= note_ms:
            group = await self._writer.announce(group, entries)
        # Do not renew a share group's start offsets. They do not expire, and setting a start offset discards the
        # acknowledgements beyond it.
        is_renewed = read_ms and read_ms // RENEW_MS != now_ms // RENEW_MS and not group.is_share
        try:
            await self._writer.write(group, wanted if is_renewed and not facts.has_members else changes)
        except SideError as error:
            if error.code not in _HAS_MEMBERS:
                raise
            return facts._replace(has_members=True)
        await self._writer.confirm(group, changes)
        return facts._replace(
            target={tp: each for tp, each in {**facts.target, **changes}.items() if each is not None},
            at_target={at: each for at, each in facts.at_target.items() if at not in changes},
            written={tp: (each.offset,) for tp, each in kept.items()},
            with_epoch=set(facts.with_epoch) - changes.keys(),
        )

    async def _has_topics(self, scope: Scope, names: Collection[str]) -> bool:
        """Return whether the source still has these topics.

        Deleting a topic deletes its group offsets, which must not be mistaken for an offset reset.
        """
        ids = await in_portions(lambda name: self._source.call(id_of, name), list(names))
        return ids == [scope.source_ids[name] for name in names]

    async def _use(self, tps: Collection[PartitionKey], group: ListedGroup) -> Use:
        try:
            found = _within(await self._source.call(groups.committed, group.group_id), tps)
            members = await self._assignments(group.group_id) if _may_have_members(group) else []
        except SideError as error:
            return Use({}, error=str(error))
        is_assigned = any(tp in tps for each in members for tp in each)
        return Use(found, bool(members and (found or is_assigned)))

    async def _assignments(self, group: str) -> list[Collection[PartitionKey]]:
        """Return the partitions of each member of a group at the source."""
        try:
            return [each.assigned for each in (await self._source.call(groups.describe_group, group)).members]
        except SideError as error:
            # Kafka does not describe a group if a member reads a topic that this user may not describe (KAFKA-18813). So
            # report one member without known partitions.
            if error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                return [()]
            if error.code is ErrorCode.GROUP_ID_NOT_FOUND:
                return []
            raise


async def _judged(
    listed: list[_Group], scope: Scope, facts_of: Callable[[_Group], Awaitable[GroupFacts]]
) -> list[Judgement]:
    async def judge(group: _Group) -> Judgement:
        try:
            return offsets.judge(group.name, await facts_of(group), scope)
        except SideError as error:
            return Judgement(GroupReport(group.name, FAILING, str(error)), GroupFacts({}, {}, {}))

    return await in_portions(judge, listed)


def _may_have_members(group: ListedGroup) -> bool:
    return group.group_state not in ("Empty", DEAD)


def _entries(
    facts: GroupFacts, scope: Scope, kept: Offsets, stored: Mapping[PartitionKey, Written], now_ms: int
) -> dict[PartitionKey, Written]:
    """Return the `Written` entries that mark the offsets in `kept` as written by a mirror.

    Each entry also lists the mirror-written offset that it replaces, so it is valid before and after the commit.
    """
    own, entries = owned(facts, scope), {}
    for tp, each in kept.items():
        former, at_source, present = stored.get(tp), facts.source.get(tp), facts.target.get(tp)
        entries[tp] = Written(
            each.offset,
            replaced=facts.target[tp].offset if tp in own else each.offset,
            changed_ms=former.changed_ms if former is not None and former.offset == each.offset else now_ms,
            read_ms=now_ms,
            is_capped=at_source is not None and each.offset < at_source.offset,
            is_conditional=True,
        ).after(former, None if present is None else present.offset)
    return entries


def _within(
    found: Mapping[PartitionKey, groups.Committed], tps: Collection[PartitionKey]
) -> dict[PartitionKey, Offset]:
    return {tp: Offset(each.offset, each.metadata) for tp, each in found.items() if tp in tps}
