"""`Shares`: owns the share partitions that a broker leads, and the stored states for which it is the share coordinator.

Most imports are lazy, so that a broker without share groups loads little more than this module.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from typing import TYPE_CHECKING, Protocol, cast

from kbroker.cluster.features import RETRY_PAUSES
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC
from kbroker.cluster.state import Change, ClusterState
from kbroker.config import Settings
from kbroker.cooperative import JobSemaphore, Scheduler, Work
from kbroker.coordination.alarms import AlarmOwner, Alarms
from kbroker.coordination.calls import Calls
from kbroker.coordination.catch_up import CatchUp
from kbroker.coordination.shards import Shards, coordinator_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import NO_BROKER, BrokerId
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.seams import Clock, Random, Threads
from kbroker.share import methods
from kbroker.share.methods import AppendRequest, AppendResponse, CreateTopic, StateRequest, StateResponse
from kbroker.share.stored import ShareKey, StoredState
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.config.groups import GroupConfig
    from kbroker.share.dead_letters.copier import Copiers, Waiting
    from kbroker.share.dead_letters.reminders import Reminders
    from kbroker.share.partition import PartitionContext, Retries, SharePartition
    from kbroker.share.recent_counts import RecentCounts
    from kbroker.share.state_client import StateClient
    from kbroker.share.state_shard import StateShard


class ShareGroups(Protocol):
    """The methods of the group coordinator that `Shares` uses."""

    def config_of(self, group_id: str) -> GroupConfig:
        """Return the config of a share group, even if another broker coordinates it."""

    def first_start(self, group_id: str, topic_id: bytes, partition: int) -> int | None:
        """Return the start offset for a new state (possibly NO_START), or None if the group does not list the partition.

        Raises KafkaError if this broker is not the group's coordinator.
        """


class Shares:
    """Finds share partitions and stored states, and serves the calls of other brokers about them."""

    def __init__(
        self,
        *,
        settings: Settings,
        cluster: ClusterState,
        partitions: Replicas,
        groups: ShareGroups,
        calls: Calls,
        catch_up: CatchUp,
        create_topic: CreateTopic,
        turn: Turn,
        scheduler: Scheduler,
        clock: Clock,
        random: Random,
        threads: Threads,
        leased: Callable[[], bool] = lambda: True,
    ) -> None:
        self._settings = settings
        self._cluster = cluster
        self._partitions = partitions
        self._groups = groups
        self._calls = calls
        self._catch_up = catch_up
        self._create_topic = create_topic
        self._turn = turn
        self._scheduler = scheduler
        self._clock = clock
        self._random = random
        self._threads = threads
        self._alarms = Alarms(clock, scheduler.groups, _expire)
        self._loaders = JobSemaphore(1, scheduler.shards)
        # The open share partitions by group id. A group without any has no entry.
        self._led: dict[str, dict[ShareKey, SharePartition]] = {}
        self._changing: list[str] = []  # one group id per admin request that is changing start offsets
        self.shards: Shards[StateShard] = Shards(
            SHARE_STATE_TOPIC, self._new_shard, state=cluster, partitions=partitions, leased=leased
        )

    @cached_property
    def states(self) -> StateClient:
        """The client that sends requests to share coordinators."""
        from kbroker.share.state_client import StateClient

        return StateClient(self._calls, self._cluster, self._turn, self._clock)

    def start(self) -> None:
        """Begin to serve calls from brokers, and load this broker's stored states in the background."""
        self._calls.serve(methods.ASK_STATES, self._handle_states)
        self._calls.serve(methods.ASK_ASSIGNED, self._tell_assigned)
        self._calls.serve(methods.ASK_ENDS, self._tell_ends)
        self._calls.serve(methods.APPEND_LETTERS, self._append_letters)
        self._calls.serve(methods.RESUME_LETTERS, self._resume_letters)
        self._calls.serve(methods.CHECK_STATES, self._check_states)
        self.shards.start()

    def stop(self) -> None:
        """Stop serving, and fail all waiting requests."""
        for share in self._all_led():
            share.end(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if "states" in vars(self):
            self.states.stop()
        if "_reminders" in vars(self):
            self._reminders.stop()
        self.shards.stop()
        self._alarms.stop()

    def apply(self, change: Change) -> None:
        """React to a metadata change. `Replicas` and the group coordinator must have applied it first."""
        self.shards.load_led(change)
        if change.topics_deleted:
            self._scheduler.groups.add(self._drop_states({topic.id.bytes for topic in change.topics_deleted}))
        if change.configs_changed:
            for group_id, led in list(self._led.items()):
                config = self._groups.config_of(group_id)
                for share in list(led.values()):
                    share.configure(config)
            if "_reminders" in vars(self):
                self._reminders.begin()
        if change.topics_created:
            created = {topic.name for topic in change.topics_created}
            for group_id, led in list(self._led.items()):
                if self._groups.config_of(group_id).dead_letter_topic in created:
                    for share in list(led.values()):
                        share.retry_letters()

    def _drop_states(self, topic_ids: set[bytes]) -> Work[None]:
        for shard in list(self.shards):
            yield from shard.topics_deleted(topic_ids)

    # -- The share partitions that this broker leads

    def if_open(self, key: ShareKey) -> SharePartition | None:
        """Return a share partition if it is open on this broker, or else None."""
        led = self._led.get(key.group_id)
        return None if led is None else led.get(key)

    def follow(self, key: ShareKey) -> SharePartition:
        """Open a share partition if necessary, register a session with it, and return it.

        Raises KafkaError if this broker does not lead the partition.
        """
        share = self.if_open(key)
        # If the share partition is open only because its dead letters cannot be written, close it and read its stored
        # state again. An admin may have reset the start offset in the meantime.
        if share is not None and share.only_waits:
            share.end(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if share is None or share.ended:
            share = self._open(key)
        share.follow()
        return share

    def _open(self, key: ShareKey) -> SharePartition:
        from kbroker.share.partition import SharePartition

        config = self._groups.config_of(key.group_id)
        share = SharePartition(key, self.led_partition(key.topic_id, key.partition), config, self._context)
        self._led.setdefault(key.group_id, {})[key] = share
        share.open()
        return share

    def led_partition(self, topic_id: bytes, index: int) -> Partition:
        """Return a partition that this broker leads. Raises KafkaError for any other partition."""
        partition = self._partitions.hosted(topic_id, index)
        partition.check_epoch(-1)
        return partition

    def release_all(self, group_id: str, holder: Hashable) -> None:
        """Release all records that a group member has locked on this broker."""
        for share in self._all_led(group_id):
            share.release_all(holder)

    @cached_property
    def _context(self) -> PartitionContext:
        from kbroker.share.partition import PartitionContext

        return PartitionContext(
            self._turn,
            self._clock,
            self._random,
            self._alarms,
            self.states,
            self._catch_up,
            self._partitions.searches,
            self.expired_locks,
            self._ask_assigned,
            self._forget,
            lambda source: self._copiers.new(source),
        )

    def _all_led(self, group_id: str | None = None) -> list[SharePartition]:
        if group_id is not None:
            return list(self._led.get(group_id, {}).values())
        return [share for led in self._led.values() for share in led.values()]

    def _forget(self, key: ShareKey) -> None:
        led = self._led[key.group_id]
        del led[key]
        if not led:
            del self._led[key.group_id]

    # -- Counts of expired locks

    @cached_property
    def expired_locks(self) -> RecentCounts:
        """The counts of record locks that have recently expired on this broker."""
        from kbroker.share.recent_counts import RecentCounts

        return RecentCounts(self._clock)

    def expired_locks_by_group(self) -> dict[str, int]:
        """Return the number of recently expired locks of each group.

        A group that reads from this broker and has no expired locks gets 0. Without that earlier sample, Prometheus would
        not detect the first increase.
        """
        return dict.fromkeys(self._led, 0) | self.expired_locks.by_group()

    # -- Redelivery pauses

    def retries(self, group_id: str | None = None) -> Iterator[Retries | None]:
        """Yield a summary of the records that wait for redelivery, or None, for each open share partition.

        `group_id` limits the result to one group. The caller may pause between items.
        """
        for share in self._all_led(group_id):
            yield share.retries

    def tell_changed(self, keys: list[ShareKey]) -> None:
        """Notify partition leaders that an admin has reset or deleted the stored states of these share partitions.

        The leaders then stop reporting records that were waiting for redelivery in the old states.
        """
        if self._cluster.level_in_use >= RETRY_PAUSES:
            for leader, some in self._by_leader(keys).items():
                self._calls.call(leader, methods.CHECK_STATES, some, lambda _: None)

    def _check_states(self, keys: list[ShareKey], respond: Callable[[StateResponse], None]) -> None:
        for key in keys:
            if (share := self.if_open(key)) is not None and share.retries is not None:
                share.check_stored()
        respond(StateResponse(ErrorCode.NONE))

    # -- Dead letters

    @property
    def letters_written(self) -> int:
        """The number of dead letters that this broker has written since startup."""
        return self._copiers.written if "_copiers" in vars(self) else 0

    def letters_by_group(self) -> dict[str, int]:
        """Return the number of recent dead letters of each group. Other groups that read from this broker follow with 0."""
        counts = self._copiers.recent.by_group() if "_copiers" in vars(self) else {}
        return counts | {group_id: 0 for group_id in self._led if group_id not in counts}

    def letter_ages(self) -> dict[str, float]:
        """Return the seconds since the last dead letter of each group that has recent ones."""
        return self._copiers.recent.ages_by_group() if "_copiers" in vars(self) else {}

    def waiting_letters(self, group_id: str | None = None) -> Iterator[Waiting | None]:
        """Yield a summary of the dead letters that cannot be written, or None, for each open share partition.

        `group_id` limits the result to one group. The caller may pause between items.
        """
        for share in self._all_led(group_id):
            yield share.waiting_letters

    @cached_property
    def _copiers(self) -> Copiers:
        from kbroker.net.regions import read_threads
        from kbroker.share.dead_letters.copier import Copiers
        from kbroker.share.dead_letters.topics import LetterTopics

        threads = read_threads(self._threads)
        queue = self._scheduler.background
        topics = LetterTopics(
            cluster=self._cluster,
            settings=self._settings,
            partitions=self._partitions,
            calls=self._calls,
            create_topic=self._create_topic,
            threads=threads,
            queue=queue,
        )
        return Copiers(topics, self._settings, clock=self._clock, threads=threads, queue=queue)

    @cached_property
    def _reminders(self) -> Reminders:
        from kbroker.share.dead_letters.reminders import Reminders

        return Reminders(
            self._archiving,
            cluster=self._cluster,
            partitions=self._partitions,
            calls=self._calls,
            queue=self._scheduler.background,
        )

    def _archiving(self) -> Iterator[ShareKey]:
        """Yield the keys of stored states with unwritten dead letters, if their group has a dead-letter topic.

        A group can have unwritten dead letters before its topic is configured, for example in a log directory from Kafka.
        """
        for shard in self.shards:
            for key in shard.archiving():
                if self._groups.config_of(key.group_id).dead_letter_topic:
                    yield key

    def _append_letters(self, request: AppendRequest, respond: Callable[[AppendResponse], None]) -> None:
        self._copiers.topics.append(request, respond)

    def _resume_letters(self, keys: list[ShareKey], respond: Callable[[StateResponse], None]) -> None:
        for key in keys:
            if self.if_open(key) is None and self._groups.config_of(key.group_id).dead_letter_topic:
                # If another broker leads the partition now, the coordinator's next reminder goes to that broker.
                with suppress(KafkaError):
                    self._open(key)
        respond(StateResponse(ErrorCode.NONE))

    # -- The states that this broker stores as share coordinator

    def stored(self) -> Iterator[tuple[ShareKey, StoredState]]:
        """Yield the states for which this broker is the share coordinator. The caller may pause between items."""
        for shard in self.shards:
            if shard.state_log.is_serving:
                yield from list(shard.states.items())

    @contextmanager
    def changing(self, group_id: str) -> Iterator[None]:
        """Block a group from gaining members or new share partition states while an admin changes its start offsets."""
        self._changing.append(group_id)
        try:
            yield
        finally:
            self._changing.remove(group_id)

    def check_not_changing(self, group_id: str) -> None:
        """Raise COORDINATOR_LOAD_IN_PROGRESS, which clients retry, while an admin is changing the group's start offsets."""
        if group_id in self._changing:
            why = "An admin is changing the start offsets of the group. Try again."
            raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, why)

    def _new_shard(self, partition: Partition) -> StateShard:
        from kbroker.share.state_shard import ShardContext, StateShard

        context = ShardContext(
            self._cluster,
            self._turn,
            self._threads,
            self._clock,
            self._loaders,
            lambda: self._reminders.begin(),
        )
        return StateShard(partition, context)

    def _handle_states(
        self, requests: list[tuple[int, StateRequest]], respond: Callable[[list[StateResponse]], None]
    ) -> None:
        responses: dict[int, StateResponse] = {}

        def on_response(number: int, one: StateResponse) -> None:
            responses[number] = one
            if len(responses) == len(requests):
                respond([responses[each] for each in range(len(requests))])

        for number, (index, request) in enumerate(requests):
            try:
                shard = self.shards.at(index)
            except KafkaError as error:
                on_response(number, StateResponse(error.code))
            else:
                shard.handle(request, partial(on_response, number))

    # -- Calls about assigned partitions and high watermarks

    def _ask_assigned(self, key: ShareKey, done: Callable[[StateResponse], None]) -> None:
        if GROUPS_TOPIC not in self._cluster.shard_counts:
            return done(StateResponse(ErrorCode.GROUP_ID_NOT_FOUND))
        coordinator = coordinator_of(self._cluster, GROUPS_TOPIC, key.group_id)
        unknown = StateResponse(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        if coordinator == NO_BROKER:
            return done(unknown)
        self._calls.call(coordinator, methods.ASK_ASSIGNED, key, lambda told: done(told or unknown))

    def _tell_assigned(self, key: ShareKey, respond: Callable[[StateResponse], None]) -> None:
        try:
            self.check_not_changing(key.group_id)
            start = self._groups.first_start(*key)
        except KafkaError as error:
            return respond(StateResponse(error.code))
        if start is None:
            return respond(StateResponse(ErrorCode.GROUP_ID_NOT_FOUND))
        respond(StateResponse(ErrorCode.NONE, StoredState(0, -1, start, [])))

    def ask_ends(self, keys: list[ShareKey], done: Callable[[dict[ShareKey, int]], None]) -> None:
        """Call `done` with the high watermarks of these share partitions, omitting those that no leader reports."""
        by_leader = self._by_leader(keys)
        ends: dict[ShareKey, int] = {}

        def on_response(leader: BrokerId, told: list[int] | None) -> None:
            asked = by_leader.pop(leader)
            ends.update({key: end for key, end in zip(asked, told or (), strict=False) if end >= 0})
            if not by_leader:
                done(ends)

        if not by_leader:
            return done(ends)
        for leader, asked in list(by_leader.items()):
            partitions = [(key.topic_id, key.partition) for key in asked]
            self._calls.call(leader, methods.ASK_ENDS, partitions, partial(on_response, leader))

    def _by_leader(self, keys: list[ShareKey]) -> dict[BrokerId, list[ShareKey]]:
        by_leader: dict[BrokerId, list[ShareKey]] = {}
        for key in keys:
            view = self._partitions.view_of(key.topic_id, key.partition)
            if view is not None and view.leader != NO_BROKER:
                by_leader.setdefault(view.leader, []).append(key)
        return by_leader

    def _tell_ends(self, partitions: list[tuple[bytes, int]], respond: Callable[[list[int]], None]) -> None:
        respond([self._end_of(topic_id, index) for topic_id, index in partitions])

    def _end_of(self, topic_id: bytes, index: int) -> int:
        try:
            partition = self.led_partition(topic_id, index)
        except KafkaError:
            return -1
        return partition.high_watermark if partition.is_watermark_current else -1


def _expire(owner: AlarmOwner) -> None:
    share = cast("SharePartition", owner)
    try:
        share.expire()
    except Exception as error:  # noqa: BLE001 - an error boundary: others have alarms too
        share.failed(error)
