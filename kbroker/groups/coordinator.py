"""`GroupCoordinator`: passes requests about a group to the `GroupShard` of its partition of `__consumer_offsets`.

The number of groups, members and offsets is bounded by memory alone, as in Kafka: an offset takes some 100 bytes, a
group without members some kilobytes. Offsets that no client uses for `offsets.retention.minutes` are removed. Knows no
wire versions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from typing import cast
from uuid import UUID

from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cluster.state import Change, ClusterState
from kbroker.config import Settings
from kbroker.cooperative import RoundRobin, Work, run_now
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.alarms import AlarmOwner, Alarms
from kbroker.groups.answers import refusal, reply
from kbroker.groups.events import (
    Commit,
    CommitResult,
    DeleteOffsets,
    DeleteOffsetsResult,
    Described,
    FetchedOffsets,
    Heartbeat,
    Join,
    Leave,
    Listed,
    Offset,
    Sync,
)
from kbroker.groups.group_shard import GroupContext, GroupShard, HostedGroup, is_other
from kbroker.groups.limits import GroupLimits
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.seams import Clock, Random, Threads, Timer
from kbroker.turn import Turn

logger = logs.get_logger("groups")


# Groups and offsets that one slice checks for expiry, and the pause until the next: some milliseconds of each tenth of a
# second.
GROUPS_PER_SLICE = 100
OFFSETS_PER_SLICE = 10_000
SLICE_PAUSE_SECONDS = 0.1

# Offsets that are fetched in one go: about a millisecond.
FETCHED_PER_SLICE = 1000

MINUTE_MS = 60_000

# Hashes that are remembered, some 10 MB. Those of long ids are not: clients have none, and an id of 32 KB each could fill
# the memory.
REMEMBERED_MAX = 65_536
REMEMBERED_CHARACTERS_MAX = 64


def spread(group_id: str) -> int:
    """Return the hash that picks a group's partition: the absolute value of Java's String.hashCode, over UTF-16
    units.

    0 for the one value that has no absolute value in Java.
    """
    return _remembered(group_id) if len(group_id) <= REMEMBERED_CHARACTERS_MAX else _spread(group_id)


def _spread(group_id: str) -> int:
    value = 0
    if group_id.isascii():
        for unit in group_id.encode():
            value = (31 * value + unit) & 0xFFFFFFFF
    else:
        data = group_id.encode("utf-16-be", "surrogatepass")
        for at in range(0, len(data), 2):
            value = (31 * value + (data[at] << 8 | data[at + 1])) & 0xFFFFFFFF
    if value < 1 << 31:
        return value
    return (1 << 32) - value if value > 1 << 31 else 0


_remembered = lru_cache(maxsize=REMEMBERED_MAX)(_spread)


class GroupCoordinator:
    """All groups whose partition is led here. An empty partition costs nothing until a group uses it."""

    def __init__(
        self,
        *,
        settings: Settings,
        state: ClusterState,
        partitions: Replicas,
        turn: Turn,
        clock: Clock,
        threads: Threads,
        random: Random,
        leased: Callable[[], bool] = lambda: True,
    ) -> None:
        self._leased = leased  # False while the controller may have given this broker's groups to another
        self._settings = settings
        self._state = state
        self._partitions = partitions
        self._clock = clock
        self._random = random
        self._stopped = False
        self._shards: dict[int, GroupShard] = {}
        self._to_expire: Iterator[HostedGroup] = iter(())
        self._timer: Timer | None = None
        self._context = GroupContext(
            turn=turn,
            threads=threads,
            clock=clock,
            alarms=Alarms(clock, _tick_group),
            limits=GroupLimits(
                settings.group_min_session_timeout_ms,
                settings.group_max_session_timeout_ms,
                settings.group_initial_rebalance_delay_ms,
                settings.group_max_size,
            ),
            new_member_id=self._new_member_id,
            commit_timeout_ms=lambda: settings.offsets_commit_timeout_ms,
            loaders=RoundRobin(clock, partial(logger.exception, "reading groups broke")),
            work=RoundRobin(clock, partial(logger.exception, "work on groups ended")),
            codec=settings.offsets_topic_compression_codec,
            id_of=self._id_of,
            was_deleted=lambda topic_id: UUID(bytes=topic_id) in state.deleted,
        )

    def _id_of(self, name: str) -> bytes | None:
        topic = self._state.topics.get(name)
        return None if topic is None else topic.id.bytes

    def _new_member_id(self, prefix: str) -> str:
        return f"{prefix}-{UUID(int=self._random.getrandbits(128), version=4)}"

    # -- shards

    def start(self) -> None:
        """Load the groups that are stored here, and start the expiry of offsets.

        Loading goes on in the background.
        """
        for partition in self._partitions:
            if partition.tp.topic == GROUPS_TOPIC:
                self._load_if_led(partition)
        self._schedule(self._settings.offsets_retention_check_interval_ms * 0.001, self._begin_expiry)

    @property
    def loading(self) -> bool:
        """Whether some groups are still being loaded."""
        return any(shard.error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS for shard in self._shards.values())

    def stop(self) -> None:
        """Stop serving, and answer members that wait."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for index in list(self._shards):
            self.resign(index)
        self._context.alarms.stop()

    def lead(self, partition: Partition) -> None:
        """Load the groups of a partition that this broker leads now, or leads in a new epoch."""
        self.resign(partition.tp.partition)
        shard = self._shards[partition.tp.partition] = GroupShard(partition, self._context)
        shard.state_log.load()

    def resign(self, index: int) -> None:
        """Stop serving the groups of a partition."""
        shard = self._shards.pop(index, None)
        if shard is not None:
            shard.end()

    def resign_moved(self, change: Change) -> None:
        """Stop serving the groups whose leader epoch a change has ended.

        Called before `Replicas` applies the change: a shard whose writes fail first would begin to load again.
        """
        if any(topic.name == GROUPS_TOPIC for topic in change.topics_deleted):
            for index in list(self._shards):
                self.resign(index)
        for topic, index in change.partitions_changed:
            shard = self._shards.get(index) if topic.name == GROUPS_TOPIC else None
            if shard is not None:
                view = topic.partitions[index]
                if view.leader_epoch != shard.epoch or view.leader != shard.state_log.partition.leader:
                    self.resign(index)

    def apply(self, change: Change) -> None:
        """Load groups and remove offsets after a change of the cluster state. `Replicas` must have applied it before."""
        if change.topics_deleted:
            self.topics_deleted(frozenset(topic.name for topic in change.topics_deleted))
        if self._timer is None:  # before the start, or after the stop
            return
        for topic, index in change.partitions_changed:
            if topic.name == GROUPS_TOPIC:
                self._load_if_led(self._partitions.if_open(GROUPS_TOPIC, index))

    def _load_if_led(self, partition: Partition | None) -> None:
        """Load stored groups without waiting for a request: their sessions must end, and ListGroups must name them."""
        if (
            partition is not None
            and partition.is_leader
            and partition.log.end > partition.log.start
            and partition.tp.partition not in self._shards
        ):
            self.lead(partition)

    def topics_deleted(self, names: frozenset[str]) -> None:
        """Remove the offsets of deleted topics."""
        for shard in self._shards.values():
            shard.topics_deleted(names)

    def partition_of(self, group_id: str) -> int:
        """Return the partition that holds a group.

        Partitions that were added to the topic after its creation do not count: groups would move.
        """
        return spread(group_id) % (
            self._state.group_partitions or self._settings.offsets_topic_num_partitions
        )

    def _serving_shard(self, group_id: str) -> GroupShard:
        """Return the shard that serves a group. KafkaError for the client if there is none, or not yet."""
        if self._stopped:
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        count = self._state.group_partitions
        if not count or not self._leased():
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        index = spread(group_id) % count
        shard = self._shards.get(index)
        if shard is None:
            shard = self._open(index)
        error = shard.error
        if error:
            raise KafkaError(error)
        return shard

    def _open(self, index: int) -> GroupShard:
        try:
            partition = self._partitions.get(GROUPS_TOPIC, index)
        except KafkaError as error:  # said in the log by the partitions
            raise KafkaError(ErrorCode.NOT_COORDINATOR) from error
        if partition is None or not partition.is_leader:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        self.lead(partition)
        return self._shards[index]

    # -- members

    def handle(self, group_id: str, event: Join | Sync | Heartbeat | Leave) -> None:
        """Hand a member's request to its group.

        `event.to(answer)` is called once, now or when the group has decided.
        """
        try:
            if not group_id:
                raise KafkaError(ErrorCode.INVALID_GROUP_ID)
            shard = self._serving_shard(group_id)
        except KafkaError as error:
            return reply(event.to, refusal(event, error.code))
        shard.handle(group_id, event)

    # -- offsets

    def commit(self, group_id: str, commit: Commit) -> None:
        """Commit offsets.

        `commit.to(CommitResult)` is called once they are on every in-sync replica, or with the error.
        """
        try:
            shard = self._serving_shard(group_id)
        except KafkaError as error:
            return reply(commit.to, CommitResult(error.code))
        shard.commit(group_id, commit)

    def fetch(self, group_id: str, partitions: list[tuple[str, int]] | None) -> FetchedOffsets:
        """Return committed offsets as `fetching` does, without pauses."""
        return run_now(self.fetching(group_id, partitions))

    def fetching(self, group_id: str, partitions: list[tuple[str, int]] | None) -> Work[FetchedOffsets]:
        """Return the committed offsets of these partitions (None: of all), without those of a deleted topic of the
        same name.

        Yields the number of offsets looked up since the last pause. Commits in between do not change the result.
        """
        try:
            hosted = self._serving_shard(group_id).groups.get(group_id)
        except KafkaError as error:
            return FetchedOffsets(error.code, {})
        if hosted is None:
            return FetchedOffsets(ErrorCode.NONE, {})
        offsets = hosted.offsets.committed
        wanted = offsets.partitions() if partitions is None else partitions
        if len(wanted) > FETCHED_PER_SLICE:
            offsets = offsets.copy()
        found: dict[tuple[str, int], Offset] = {}
        ids: dict[str, bytes | None] = {}
        for number, where in enumerate(wanted, 1):
            if number % FETCHED_PER_SLICE == 0:
                yield FETCHED_PER_SLICE
            offset = offsets.get(*where)
            if offset is None:
                continue
            topic = where[0]
            if topic not in ids:
                ids[topic] = self._id_of(topic)
            if not is_other(offset.topic_id, ids[topic]):
                found[where] = offset
        return FetchedOffsets(ErrorCode.NONE, found)

    def committed_offsets(self, group_id: str) -> Iterator[tuple[str, int, int]]:
        """Yield topic, partition and offset of all that `fetch` would return, without keeping an object for each.

        Commits in between do not change the result.
        """
        try:
            hosted = self._serving_shard(group_id).groups.get(group_id)
        except KafkaError:
            return
        if hosted is not None:
            for topic, partition, offset in hosted.offsets.committed.copy().all():
                if not is_other(offset.topic_id, self._id_of(topic)):
                    yield topic, partition, offset.offset

    def delete_offsets(self, group_id: str, request: DeleteOffsets) -> None:
        """Delete offsets.

        `request.to(DeleteOffsetsResult)` is called once the deletion is on every in-sync replica, or with the error.
        """
        try:
            if not group_id:
                raise KafkaError(ErrorCode.INVALID_GROUP_ID)
            shard = self._serving_shard(group_id)
        except KafkaError as error:
            return reply(request.to, DeleteOffsetsResult(error.code))
        shard.delete_offsets(group_id, request)

    # -- whole groups

    def delete(self, group_ids: list[str], to: Callable[[dict[str, ErrorCode]], None]) -> None:
        """Delete groups without members; `to` is called once, with the result of each."""
        results: dict[str, ErrorCode] = {}
        left = set(group_ids)

        def deleted(group_id: str, error: ErrorCode) -> None:
            results[group_id] = error
            left.discard(group_id)
            if not left:
                to({each: results[each] for each in dict.fromkeys(group_ids)})

        if not left:
            return to({})
        for group_id in dict.fromkeys(group_ids):
            self._delete(group_id, deleted)

    def _delete(self, group_id: str, deleted: Callable[[str, ErrorCode], None]) -> None:
        try:
            shard = self._serving_shard(group_id)
        except KafkaError as error:
            return deleted(group_id, error.code)
        shard.delete(group_id, lambda error: deleted(group_id, error))

    def list(self) -> tuple[ErrorCode, Iterable[Listed]]:
        """Return all groups, each described when it is reached; an error while some are being loaded."""
        if self.loading:
            return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, []
        groups = list(self.hosted_groups())
        return ErrorCode.NONE, (hosted.group.listed() for hosted in groups if not hosted.gone)

    def describe(self, group_id: str) -> Described:
        """Describe one group."""
        try:
            hosted = self._serving_shard(group_id).groups.get(group_id)
        except KafkaError as error:
            return Described(error.code, "")
        if hosted is None:
            return Described(ErrorCode.GROUP_ID_NOT_FOUND, "Dead")
        return hosted.group.described()

    def hosted_groups(self) -> Iterator[HostedGroup]:
        """Yield the groups of all shards that are loaded."""
        for shard in self._shards.values():
            yield from shard.groups.values()

    # -- expiry of offsets

    def _schedule(self, seconds: float, call: Callable[[], None]) -> None:
        self._timer = self._clock.call_at(self._clock.monotonic() + seconds, call)

    def _begin_expiry(self) -> None:
        self._to_expire = iter(list(self.hosted_groups()))
        self._expire_some()

    def _expire_some(self) -> None:
        retention_ms = self._settings.offsets_retention_minutes * MINUTE_MS
        left = OFFSETS_PER_SLICE
        for _ in range(GROUPS_PER_SLICE):
            if left <= 0:
                break
            hosted = next(self._to_expire, None)
            if hosted is None:
                return self._schedule(
                    self._settings.offsets_retention_check_interval_ms * 0.001, self._begin_expiry
                )
            left -= len(hosted.offsets.committed)
            try:
                hosted.shard.expire(hosted, retention_ms)
            except Exception as error:  # a door: a promise broken in one group must not end the rounds of all
                logger.exception("offsets not checked for expiry", error, group=hosted.group.group_id)
        self._schedule(SLICE_PAUSE_SECONDS, self._expire_some)


def _tick_group(owner: AlarmOwner) -> None:
    hosted = cast(HostedGroup, owner)
    try:
        hosted.shard.tick(hosted)
    except Exception as error:  # a door: others have alarms too
        logger.exception("a group was not woken", error, group=hosted.group.group_id)
