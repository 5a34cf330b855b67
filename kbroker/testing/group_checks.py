"""`GroupChecks`: decides whether a topic's consumers are ready or have finished, and explains why not.

Each public method looks at the cluster once, and takes and returns JSON values, because it runs in the broker process.
`Waits` does the polling.

Readiness
---------
A partition is ready if it is assigned to a connected member of a stable group, whose position no longer depends on when
a record arrives. That is true if the group has a valid offset there, or if the member has fetched the partition since
the group's latest assignment. A Fetch does not name its group, so a member is recognized by its client id and host. If
members of several groups share both, each of them must have a connection that has fetched.

The coordinator and the leader may be different brokers, so they report ages instead of times. The coordinator is asked
first. A fetch that is younger than the assignment, even though its age was measured later, came after the assignment.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from math import inf
from typing import NamedTuple

from kbroker.client.admin import share_offsets
from kbroker.client.admin.group_kinds import SHARE, Description, Member
from kbroker.client.admin.groups import commit, describe_listed, list_groups
from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.admin.topics_and_configs import EARLIEST, LATEST
from kbroker.client.errors import ClientError, Disconnected, Silent, TooOld, Unreachable, raise_error
from kbroker.errors import KafkaError
from kbroker.protocol.messages.groups import ListedGroup
from kbroker.protocol.messages.own import (
    AssignedGroup,
    DescribeReadersRequest,
    DescribeReadersResponse,
    PartitionReading,
)
from kbroker.protocol.messages.transactions import ListTransactionsRequest
from kbroker.server.recent_uses import NAME_CHARS_MAX
from kbroker.testing.operations import Leaders, Operations
from kbroker.testing.text import CLIENT_ID
from kbroker.testing.waiting import WAIT_FIRST
from kbroker.testing.written_topics import written_besides

# An explanation examines at most this many groups, beginning with those that have members. It shows fewer.
EXAMINED_MAX, SHOWN_MAX = 200, 10
SETTLED = ("Stable", "Empty")
_CHECK_APPLICATION = "Check that the application is running, and that it has this broker's address."

Reader = tuple[str, str, int]  # a client id, a host and a partition


class Found(NamedTuple):
    """A group and the broker id of its coordinator."""

    group: Description
    at: int

    def topics(self) -> set[str]:
        """Return the topics that are assigned to the members."""
        return {name for member in self.group.members for name, _ in member.assigned}

    def distance(self, topics: set[str | None]) -> int:
        """Return 0 if the group is assigned one of the topics, 1 if it has no assignment, and otherwise 2."""
        assigned = self.topics()
        return 0 if assigned & topics else 2 if assigned else 1

    def readers(self, topic: str) -> list[Reader]:
        """Return the member's client id and host for each assigned partition of the topic."""
        return [
            (member.client_id[:NAME_CHARS_MAX], member.client_host, index)
            for member in self.group.members
            for name, index in member.assigned
            if name == topic
        ]


class GroupChecks:
    """The checks behind the group waits. Only the brokers that the test started report fetches."""

    def __init__(self, operations: Operations) -> None:
        self._operations, self._client = operations, operations.client
        self._is_own = operations.client.is_own
        self._client.disable_retries()  # the wait has its own timeout

    async def _attempt(self, check: Awaitable[str], *, needs_topic: bool = False) -> str:
        """Return the result of `check`, or the description of an error that may pass."""
        try:
            return await check
        except KeyError as error:
            if needs_topic:
                raise
            return f"{str(error.args[0]).replace('there', 'There', 1)}."
        except Silent:
            raise
        except (KafkaError, Unreachable, Disconnected) as error:
            if not (error.code.retriable if isinstance(error, KafkaError) else self._is_own):
                raise
            return f"The cluster is not available: {error}"

    async def _leaders(self, topic: str) -> Leaders:
        _, leaders = await self._operations.locate(topic)
        return {index: await self._client.leader_id(topic, index) for index in leaders}

    async def _describe(self, listed: ListedGroup) -> Found:
        """Describe a group. A group that does not exist has no type."""
        name = listed.group_id
        group = await describe_listed(self._client, listed) or Description(name, "", "Empty", "")
        at = self._client.known_coordinator(name)
        assert at is not None
        return Found(group, at)

    async def _find(self, group: str) -> Found:
        return await self._describe(ListedGroup(group_id=group))

    async def _survey(self, *, with_empty: bool) -> list[Found]:
        listed = sorted(await list_groups(self._client), key=lambda each: each.group_state == "Empty")
        chosen = [each for each in listed if with_empty or each.group_state != "Empty"][:EXAMINED_MAX]
        return [found for each in chosen if (found := await self._describe(each)).group.kind]

    async def _readers(self, node: int, topic: str, names: list[str]) -> DescribeReadersResponse:
        """Send DescribeReaders, which only kbroker supports."""
        request = DescribeReadersRequest(topic=topic, groups=names)
        response: DescribeReadersResponse = await self._client.send(request, node)
        raise_error(response)
        return response

    async def _is_ending_transaction(self) -> bool:
        """Return whether a transaction has been committed or aborted, but does not have all its markers yet."""
        request = ListTransactionsRequest(state_filters=["PrepareCommit", "PrepareAbort"])

        async def has_one(node: int) -> bool:
            raise_error(response := await self._client.send(request, node))
            return bool(response.transaction_states)

        try:
            return any((await self._client.ask_each(list(self._client.brokers), has_one)).values())
        except (KafkaError, TooOld) as error:
            if isinstance(error, KafkaError) and error.code.retriable:
                raise
            return False  # the cluster does not let this client list transactions

    # -- Readiness

    async def why_not_ready(self, group: str | None, topic: str, members: int) -> str:
        """Return why a record that is produced now might not reach the group, or "" if the group is ready."""
        if group is None and not self._is_own:
            raise RuntimeError(
                "An external cluster does not report consumers without a group. Give the consumer a group id, or use "
                "kbroker.testing.Broker for this test."
            )
        if group is None:
            return await self._attempt(self._why_nobody_fetches(topic, members))
        return await self._attempt(self._why_not_ready(group, topic, members))

    async def _why_not_ready(self, group: str, topic: str, members: int) -> str:
        leaders, found = await self._leaders(topic), await self._find(group)
        if why := _why_unsettled(found.group, members):
            gone = await self._disconnected(found, topic)
            return f"{why} {_not_closed(group, gone)}" if gone else why
        if unassigned := leaders.keys() - {index for _, _, index in found.readers(topic)}:
            return f"No member of group {group!r} is assigned {_partitions(unassigned)}. {_check_subscription(found)}"
        if gone := await self._disconnected(found, topic):
            # In a share group, a partition can have several members.
            served = {tp for each in found.group.members if each not in gone for tp in each.assigned}
            if any((topic, index) not in served for index in leaders):
                return _not_closed(group, gone)
        unknown = await self._without_offset(found, topic, leaders)
        if not unknown:
            return ""
        if not self._is_own:
            return (
                f"Group {group!r} has no offset in {_partitions(unknown)}, and an external cluster does not report "
                "fetches. Call `commit_offsets` before the application starts."
            )
        if found.group.kind == SHARE:
            return f"Share group {group!r} has not fetched {_partitions(unknown)} yet. Check that it polls."
        needed = [each for each in found.readers(topic) if each[2] in unknown]
        # Listing all groups costs more, so look for others with the same client id only once this group seems ready.
        if late := await self._unmatched(topic, unknown, [found], needed):
            return f"Group {group!r} has not fetched {_partitions(late)} since its assignment. Check that it polls."
        others = [each for each in await self._on_topic(topic) if each.group.group_id != group]
        others = [each for each in others if not set(needed).isdisjoint(each.readers(topic))]
        if others and (late := await self._unmatched(topic, unknown, [found, *others], needed)):
            return (
                f"Group {group!r} has the same client id as group {others[0].group.group_id!r}, and only one of them "
                f"has fetched {_partitions(late)}. Close unused consumers, or give each consumer its own client id."
            )
        return ""

    async def _disconnected(self, found: Found, topic: str) -> list[Member]:
        """Return the members without a connection to the coordinator. An external cluster does not report them."""
        if not self._is_own or not found.group.members:
            return []
        states = (await self._readers(found.at, topic, [found.group.group_id])).groups
        connected = {member_id for each in states for member_id in each.connected_members}
        return [each for each in found.group.members if each.member_id[-NAME_CHARS_MAX:] not in connected]

    async def _on_topic(self, topic: str) -> list[Found]:
        """Return the groups whose members read the topic with Fetch requests."""
        active = await self._survey(with_empty=False)
        return [each for each in active if each.group.kind != SHARE and each.readers(topic)]

    async def _without_offset(self, found: Found, topic: str, leaders: Leaders) -> Leaders:
        """Return the partitions in which `auto.offset.reset` decides the group's position."""
        valid = await self._operations.positions(found.group.group_id, topic, leaders)
        if found.group.kind != SHARE:
            starts, ends = await self._operations.ranges(topic, valid)
            valid = {i: each for i, each in valid.items() if starts[i] <= each[0] <= ends[i]}
        return {index: at for index, at in leaders.items() if index not in valid}

    async def _unmatched(
        self, topic: str, leaders: Leaders, groups: list[Found], needed: list[Reader]
    ) -> set[int]:
        """Return the partitions of `needed` for which some group with that client id lacks a fetch of its own."""
        late = set()
        fetches = await self._fetches(topic, leaders, groups)
        for reader in needed:
            fetched, assigned = fetches.get(reader, ([], []))
            pairs = zip(sorted(fetched), sorted(assigned), strict=False)
            if len(fetched) < max(len(assigned), 1) or any(fetch > assignment for fetch, assignment in pairs):
                late.add(reader[2])
        return late

    async def _fetches(
        self, topic: str, leaders: Leaders, groups: list[Found]
    ) -> dict[Reader, tuple[list[float], list[float]]]:
        """Return the ages of each reader's fetches, and of its assignments in the first group and the connected groups."""
        names = [each.group.group_id for each in groups]
        before = _groups_in([await self._readers(at, topic, names) for at in {each.at for each in groups}])
        found: dict[Reader, tuple[list[float], list[float]]] = {}
        for at in set(leaders.values()):
            response = await self._readers(at, topic, names)
            for fetch in response.fetches:
                if leaders.get(fetch.partition) == at and fetch.client_id != CLIENT_ID:  # not another wait
                    found.setdefault(_reader_of(fetch), ([], []))[0].append(fetch.age_seconds)
            assigned = before | _groups_in([response])
            for each in groups:
                # A group that its coordinator does not report has just moved, so no fetch counts for it.
                state = assigned.get(each.group.group_id)
                is_counted = state is None or state.connected_members or each is groups[0]
                for reader in each.readers(topic) if is_counted else ():
                    if leaders.get(reader[2]) == at:
                        found.setdefault(reader, ([], []))[1].append(
                            -inf if state is None else state.age_seconds
                        )
        return found

    async def _why_nobody_fetches(self, topic: str, consumers: int) -> str:
        leaders = await self._leaders(topic)
        counts = dict.fromkeys(leaders, 0)
        fetches = await self._fetches(topic, leaders, await self._on_topic(topic))
        for reader, (fetched, assigned) in fetches.items():
            counts[reader[2]] += max(len(fetched) - len(assigned), 0)
        late = [index for index, count in counts.items() if count < consumers]
        who = (
            "No consumer without a group has" if consumers == 1 else f"Fewer than {consumers} consumers have"
        )
        return f"{who} fetched {_partitions(late)}. {_CHECK_APPLICATION}" if late else ""

    # -- Consumption

    async def why_not_consumed(self, group: str, topic: str, ends: list[int]) -> tuple[str, list[int]]:
        """Return why the group has not consumed the topic up to `ends`, or "" if it has.

        Also return `ends` for the next call. An empty list is replaced with the current last stable offsets.
        """

        async def check() -> str:
            leaders = await self._leaders(topic)
            if not ends:
                stable = await self._operations.offsets(topic, leaders, LATEST, READ_COMMITTED)
                if stable != await self._operations.offsets(topic, leaders, LATEST):
                    # A commit returns before its markers are written, and its records must not be overlooked.
                    if await self._is_ending_transaction():
                        return "A transaction is still being completed."
                    stable = await self._operations.offsets(topic, leaders, LATEST, READ_COMMITTED)
                ends.extend(stable[index] for index in leaders)
            return await self._why_behind(group, topic, leaders, ends)

        return await self._attempt(check()), ends

    async def _why_behind(self, group: str, topic: str, leaders: Leaders, ends: list[int]) -> str:
        positions = await self._operations.positions(group, topic, leaders)
        starts, latest = await self._operations.ranges(topic, leaders)
        for index, wanted in zip(leaders, ends, strict=False):
            position, lag = positions.get(index, (None, None))
            end = min(wanted, latest[index])  # the topic may have been created again during the wait
            if position is None:
                offset, state = 0, "has committed no offset"
            elif position > latest[index]:
                offset, state = 0, f"has the invalid offset {position}, perhaps of a deleted topic,"
            elif lag == 0:
                continue
            else:
                offset, state = position, f"is at offset {position}"
            if await self._operations.has_records(topic, index, max(starts[index], offset), end):
                return _why_unsettled((await self._find(group)).group, 1) or (
                    f"Group {group!r} {state} in partition {index}, which ends at {end}. A record counts as consumed "
                    "once its offset is committed, which auto commit does every 5 seconds by default."
                )
        # If there is nothing to consume, a wrong group id must not pass.
        if positions or (found := await self._find(group)).readers(topic):
            return ""
        return (
            _why_unsettled(found.group, 1)
            or f"Group {group!r} does not read the topic. {_check_subscription(found)}"
        )

    async def commit(
        self, group: str, topic: str, to: str | list[tuple[int | None, int]], share: bool
    ) -> str:
        """Set a group's offsets to "earliest", "latest", or (partition, offset) pairs, where None means all partitions.

        Return why the offsets cannot be set yet, or "" once they are.
        """

        async def attempt() -> str:
            leaders, found = await self._leaders(topic), await self._find(group)
            if found.group.members:
                raise RuntimeError(
                    f"Group {group!r} has members. Call `commit_offsets` before the application starts, and close "
                    "the consumers of earlier tests."
                )
            if isinstance(to, str):
                wanted = await self._operations.offsets(
                    topic, leaders, LATEST if to == "latest" else EARLIEST
                )
            else:
                wanted = {i: offset for index, offset in to for i in (leaders if index is None else [index])}
            if missing := wanted.keys() - leaders.keys():
                raise KeyError(f"topic {topic!r} has no partition {min(missing)}")
            write = share_offsets.set_start_offsets if share or found.group.kind == SHARE else commit
            await write(self._client, group, {(topic, index): offset for index, offset in wanted.items()})
            return ""

        return await self._attempt(attempt(), needs_topic=True)

    # -- Explanations

    async def suggest_group(self, group: str | None, topic: str) -> list[str]:
        """Return a likely cause if `group` is None or does not exist, and other groups read the topic."""
        if group is not None and (await self._find(group)).group.kind:
            return []
        names = [each.group.group_id for each in await self._survey(with_empty=False) if each.readers(topic)]
        wrong = "The group is `None`" if group is None else f"There is no group {group!r}"
        meant = " or ".join(map(repr, names[:SHOWN_MAX]))
        return [f"{wrong}, but a group reads {topic!r}. Did you mean {meant}?"] if names else []

    async def describe_writes(self, topic: str, source: str | None, age_seconds: float) -> list[str]:
        """Return a line for each other topic that was written in the last `age_seconds`, which says who has consumed it.

        `source` is the topic to which `produce` last wrote. It comes first, whatever its records' timestamps are.
        """
        written = await written_besides(self._client, topic, age_seconds)
        if source not in (None, topic) and source in await self._operations.topics():
            written = [source, *(name for name in written if name != source)]
        if not written:
            return []
        members: dict[str, list[str]] = defaultdict(list)
        former: dict[str, list[str]] = defaultdict(list)
        for found in await self._survey(with_empty=True):
            group = found.group.group_id
            for name in found.topics():
                members[name].append(group)
            for name in {name for name, _, _ in await self._operations.committed(group)}:
                former[name].append(group)
        # The groups of earlier tests still have offsets, so they count only if no member reads the topic.
        lines = [
            f"{name!r}{' (by `produce`)' * (name == source)}: "
            f"{await self._who_consumed(name, members[name] or former[name])}"
            for name in written[:SHOWN_MAX]
        ]
        return lines + [f"and {len(written) - SHOWN_MAX} more"] * (len(written) > SHOWN_MAX)

    async def _who_consumed(self, topic: str, groups: list[str]) -> str:
        states = []
        for group in sorted(groups)[:SHOWN_MAX]:
            why, _ = await self.why_not_consumed(group, topic, [])
            states.append(
                f"not consumed by group {group!r}, which has not committed all records"
                if why
                else f"consumed by group {group!r}"
            )
        return "; ".join(states) or "no group reads it"

    async def explain(
        self, topic: str, produced: tuple[str, int, int] | None, any_topic: bool
    ) -> tuple[list[str], list[str]]:
        """Return the likely causes of a failed wait, and a line for each relevant group.

        `produced` is the topic, partition and offset of the last record from `produce`. With `any_topic`, the groups on
        other topics count too, because `topic` is an application's output, and its input is unknown.
        """
        causes: list[str] = []
        lines: list[str] = []
        try:
            await self._explain(topic, produced, any_topic, causes, lines)
        except (KeyError, KafkaError, ClientError) as error:  # keep what was found before the error
            lines.append(f"The groups could not be listed: {error}")
        return causes[:SHOWN_MAX], lines[:SHOWN_MAX]

    async def _explain(
        self,
        topic: str,
        produced: tuple[str, int, int] | None,
        any_topic: bool,
        causes: list[str],
        lines: list[str],
    ) -> None:
        source = produced[0] if produced and any_topic and produced[0] != topic else None
        is_source_read = False
        # Only the first groups are shown, so those that read other topics come last.
        for found in sorted(
            await self._survey(with_empty=True), key=lambda each: each.distance({topic, source})
        ):
            group, name, assigned = found.group, found.group.group_id, found.topics()
            topics = assigned | {each for each, _, _ in await self._operations.committed(name)}
            # A classic group does not show its topics while it rebalances.
            is_rebalancing = group.group_state not in SETTLED
            is_candidate = self._is_own and bool(group.members) and (any_topic or not assigned)
            if not (topics & {topic, source} or is_candidate):
                continue
            clients = ", ".join(sorted({repr(member.client_id) for member in group.members})[:SHOWN_MAX])
            members = f"{len(group.members)} member{'s' * (len(group.members) != 1)}"
            lines.append(
                f"{name!r}: {group.group_state}, {members}{f' (client id {clients})' if clients else ''}, "
                f"topics {sorted(topics)[:SHOWN_MAX]}"
            )
            is_source_read |= source in assigned or is_rebalancing
            if is_rebalancing and any_topic:
                causes.append(_why_unsettled(group, 1))
            for each in sorted(assigned if any_topic and self._is_own else assigned & {topic, source}):
                with suppress(KeyError, KafkaError):  # a member may still be assigned a deleted topic
                    causes += await self._late_start(
                        found, each, produced if produced and produced[0] == each else None
                    )
        if (
            produced
            and source is not None
            and not is_source_read
            and source in await self._operations.topics()
        ):
            causes += await self._why_unread(*produced)

    async def _why_unread(self, topic: str, partition: int, offset: int) -> list[str]:
        """Return the likely cause for a produced record in a topic that no group reads, if there is one."""
        at = (await self._leaders(topic))[partition]
        response = await self._readers(at, topic, []) if self._is_own else DescribeReadersResponse()
        if not (fetching := {_reader_of(each) for each in response.fetches if each.partition == partition}):
            return [
                f"No consumer has joined a group on {topic!r}, where `produce` last wrote. {_CHECK_APPLICATION}"
            ]
        skips = [each for each in response.lookups if _reader_of(each) in fetching and each.offset > offset]
        return [_skipped("A consumer without a group", "the", topic, each) for each in skips[:1]]

    async def _late_start(self, found: Found, topic: str, produced: tuple[str, int, int] | None) -> list[str]:
        """Return a sentence if the group seems to have started behind the produced record, or behind any record."""
        name, who = found.group.group_id, f"The consumer of group {found.group.group_id!r}"
        if self._is_own and found.group.kind != SHARE:
            assigned = (await self._readers(found.at, topic, [name])).groups
            age, readers = max((each.age_seconds for each in assigned), default=0), set(found.readers(topic))
            for at in set((await self._leaders(topic)).values()):
                for each in (await self._readers(at, topic, [])).lookups:
                    is_behind = not produced or (each.partition == produced[1] and each.offset > produced[2])
                    if is_behind and _reader_of(each) in readers and each.age_seconds < age:
                        return [_skipped(who, "the" if produced else "a", topic, each)]
        elif produced:
            position = (await self._operations.positions(name, topic, [produced[1]])).get(produced[1])
            if position is None or (found.group.kind == SHARE and position[0] > produced[2]):
                return [f"{who} may have started after the record was written. {WAIT_FIRST}"]
        return []


def _reader_of(reading: PartitionReading) -> Reader:
    return reading.client_id, reading.client_host, reading.partition


def _skipped(who: str, article: str, topic: str, lookup: PartitionReading) -> str:
    return (
        f"{who} started after {article} record was written. With auto.offset.reset=latest, it skipped to offset "
        f"{lookup.offset} in partition {lookup.partition} of {topic!r}. {WAIT_FIRST}"
    )


def _why_unsettled(group: Description, members: int) -> str:
    """Return why the group has too few members or no final assignment, or "" if it is stable."""
    name, count = group.group_id, len(group.members)
    if not count:
        return f"No consumer has joined group {name!r}. {_CHECK_APPLICATION}"
    if group.group_state not in SETTLED:
        return (
            f"Group {name!r} is rebalancing ({group.group_state}). A consumer that was not closed, or that does not "
            "poll, delays a rebalance until it times out."
        )
    return f"Only {count} of {members} consumers have joined group {name!r}." if count < members else ""


def _not_closed(group: str, gone: list[Member]) -> str:
    return (
        f"Member {gone[0].member_id!r} (client id {gone[0].client_id!r}) has disconnected without leaving group "
        f"{group!r}, and stays until its session times out. Close each consumer before its process ends."
    )


def _check_subscription(found: Found) -> str:
    topics = sorted(found.topics())[:SHOWN_MAX]
    return (
        f"The group is assigned {f'the topics {topics}' if topics else 'no topics'}. Check its subscription."
    )


def _groups_in(responses: Iterable[DescribeReadersResponse]) -> dict[str, AssignedGroup]:
    return {each.group_id: each for response in responses for each in response.groups}


def _partitions(indexes: Iterable[int]) -> str:
    listed = sorted(indexes)
    more = ", ..." * (len(listed) > SHOWN_MAX)
    return f"partition{'s' * (len(listed) != 1)} {', '.join(map(str, listed[:SHOWN_MAX]))}{more}"
