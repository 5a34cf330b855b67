"""`GroupSync`: copies the offsets of all kinds of groups, and remembers which of the target's offsets it has written."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import NamedTuple, TypeVar

from kbroker.client import groups, share_offsets
from kbroker.client.admin import Place
from kbroker.client.group_kinds import DEAD, SHARE
from kbroker.client.tasks import all_of
from kbroker.errors import ErrorCode
from kbroker.mirror import notes, offsets
from kbroker.mirror.offsets import Offset, Offsets
from kbroker.mirror.side import Side, SideError
from kbroker.protocol.messages.groups import ListedGroup
from kbroker.seams import Clock

T = TypeVar("T")

COPIED, BEHIND, AHEAD, IN_USE, FAILING = "copied", "behind", "ahead", "in-use", "failing"
# Unchanged offsets are written again after this time, so that they do not expire at the target.
RENEW_SECONDS = 3600.0
# Groups whose requests are under way together.
GROUPS_AT_ONCE = 32
_HAS_MEMBERS = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NON_EMPTY_GROUP, ErrorCode.REBALANCE_IN_PROGRESS)
_IN_USE = "it has members at the target, so it keeps its offsets there and may read records again"


class GroupReport(NamedTuple):
    """A group's offsets at the target, compared with those at the source."""

    group: str
    state: str
    reason: str = ""


class GroupSync:
    """The source's groups. Each method looks only at the partitions in `ends`."""

    def __init__(self, source: Side, target: Side, *, clock: Clock) -> None:
        self._source = source
        self._target = target
        self._clock = clock
        self._written: dict[str, tuple[float, Offsets]] = {}  # by group, with the time

    async def sync(self, ends: Mapping[Place, int], *, is_final: bool = False) -> list[GroupReport]:
        """Copy the offsets into copies with these ends. `is_final` waits for open transactions, and needs all brokers."""
        listed = await self._listed(of_all_brokers=is_final) if ends else []
        if listed and not self._source.cluster.silent:
            names = {each.group_id for each in listed}
            self._written = {name: each for name, each in self._written.items() if name in names}
        return await _each(listed, partial(_reported, partial(self._sync, ends, is_final)))

    async def compare(self, ends: Mapping[Place, int]) -> list[GroupReport]:
        """Report on the groups, and change nothing. The `ends` are the source's."""
        listed = await self._listed(of_all_brokers=False) if ends else []
        return await _each(listed, partial(_reported, partial(self._compare, ends)))

    async def active(self, ends: Mapping[Place, int]) -> list[str]:
        """Return the groups that have members at the source, and offsets or assignments in these partitions."""

        async def if_active(group: ListedGroup) -> str | None:
            members = await _assignments(self._source, group.group_id)
            is_assigned = any(place in ends for each in members for place in each)
            return group.group_id if members and (is_assigned or await self._wanted(group, ends)) else None

        listed = await self._listed(of_all_brokers=True)
        return await _each([each for each in listed if each.group_state not in ("Empty", DEAD)], if_active)

    async def _listed(self, *, of_all_brokers: bool) -> list[ListedGroup]:
        self._source.cluster.forget_silence()
        listed = await self._source.call(groups.list_all_groups if of_all_brokers else groups.list_groups)
        return [each for each in listed if each.group_id != notes.GROUP]

    async def _wanted(
        self, group: ListedGroup, ends: Mapping[Place, int], *, is_final: bool = False
    ) -> Offsets:
        source, name = self._source, group.group_id
        if _is_share_group(group):
            found = {
                place: offsets.share_start(each.offset, each.lag, ends[place])
                for place, each in (await source.call(share_offsets.start_offsets, name)).items()
                if each.offset is not None and place in ends
            }
        else:
            found = await _committed(source, name)
            if is_final and (topics := {topic for topic, _ in found.keys() & ends.keys()}):
                found = await _committed(source, name, stable=[place for place in ends if place[0] in topics])
        return offsets.capped(found, ends)

    async def _sync(
        self, ends: Mapping[Place, int], is_final: bool, group: ListedGroup
    ) -> GroupReport | None:
        name, now = group.group_id, self._clock.monotonic()
        if not (wanted := await self._wanted(group, ends, is_final=is_final)):
            return None
        written_at, written = self._written.get(name, (now, {}))
        if wanted == written and now - written_at < RENEW_SECONDS:
            return GroupReport(name, COPIED)
        present = await _committed(self._target, name)
        ahead = offsets.ahead(wanted, present, written)
        own = {place: each for place, each in wanted.items() if place not in ahead}
        changed = {place: each for place, each in own.items() if each != present.get(place)}
        try:
            # Start offsets do not expire, and setting one forgets the acknowledgements behind it.
            await self._write(group, changed if _is_share_group(group) else own)
        except SideError as error:
            if error.code not in _HAS_MEMBERS:
                raise
            if changed:
                return GroupReport(name, IN_USE, _IN_USE)
        self._written[name] = now, own
        return _ahead(name, min(ahead), wanted, present) if ahead else GroupReport(name, COPIED)

    async def _write(self, group: ListedGroup, wanted: Offsets) -> None:
        numbers = {place: each.offset for place, each in wanted.items()}
        if numbers and _is_share_group(group):
            await self._target.call(share_offsets.set_start_offsets, group.group_id, numbers)
        elif numbers:
            metadata = {place: each.metadata for place, each in wanted.items()}
            await self._target.call(groups.commit, group.group_id, numbers, metadata=metadata)

    async def _compare(self, ends: Mapping[Place, int], group: ListedGroup) -> GroupReport | None:
        name = group.group_id
        if not (wanted := await self._wanted(group, ends)):
            return None
        present = offsets.capped(await _committed(self._target, name), ends)
        if offsets.ahead(
            wanted, present, {}
        ):  # a mirror may have copied a newer commit between the two reads
            wanted = await self._wanted(group, ends)
        if ahead := offsets.ahead(wanted, present, {}):
            return _ahead(name, min(ahead), wanted, present)
        if wanted.items() <= present.items():
            return GroupReport(name, COPIED)
        return (
            GroupReport(name, IN_USE, _IN_USE)
            if await _assignments(self._target, name)
            else GroupReport(name, BEHIND)
        )


def _is_share_group(group: ListedGroup) -> bool:
    return group.group_type.lower() == SHARE


def _ahead(group: str, place: Place, wanted: Offsets, present: Offsets) -> GroupReport:
    where = (
        f"{place[0]}-{place[1]} it is at {present[place].offset}, and at {wanted[place].offset} at the source"
    )
    return GroupReport(
        group, AHEAD, f"in {where}: reset its offsets unless it has processed the records between"
    )


async def _committed(
    side: Side, group: str, *, stable: Collection[Place] | None = None
) -> dict[Place, Offset]:
    found = await side.call(groups.committed, group, stable, require_stable=stable is not None)
    return {place: Offset(each.offset, each.metadata) for place, each in found.items()}


async def _assignments(side: Side, group: str) -> list[Collection[Place]]:
    """Return the partitions of each member of a group."""
    try:
        return [each.assigned for each in (await side.call(groups.describe_group, group)).members]
    except SideError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return []


async def _reported(
    work: Callable[[ListedGroup], Awaitable[GroupReport | None]], group: ListedGroup
) -> GroupReport | None:
    try:
        return await work(group)
    except SideError as error:
        return GroupReport(group.group_id, FAILING, str(error))


async def _each(listed: list[ListedGroup], work: Callable[[ListedGroup], Awaitable[T | None]]) -> list[T]:
    results: list[T | None] = []
    for at in range(0, len(listed), GROUPS_AT_ONCE):
        results += await all_of(map(work, listed[at : at + GROUPS_AT_ONCE]))
    return [each for each in results if each is not None]
