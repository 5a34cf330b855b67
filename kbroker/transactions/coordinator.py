"""`TransactionCoordinator`: owns a broker's transaction components, and routes requests by transactional id.

As in Kafka, only memory limits the number of transactional ids. Wire versions and ACLs are left to the handlers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, cast

from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.names import TRANSACTIONS_TOPIC
from kbroker.cluster.state import Change
from kbroker.config import Settings
from kbroker.cooperative import JobGroup, JobSemaphore, Scheduler, Work
from kbroker.coordination.alarms import AlarmOwner, Alarms
from kbroker.coordination.calls import Calls
from kbroker.coordination.catch_up import CatchUp
from kbroker.coordination.feature_gate import FeatureGate
from kbroker.coordination.shards import Shards
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import logs
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.seams import Clock, Threads
from kbroker.transactions import methods
from kbroker.transactions.left_open import LeftOpen
from kbroker.transactions.marker_sender import MarkerSender
from kbroker.transactions.marker_writer import MarkerWriter, WriteToGroups
from kbroker.transactions.methods import AskConsent, AskFates, Consent, Fates, WriteMarkers
from kbroker.transactions.permits import Permits
from kbroker.turn import Turn

if TYPE_CHECKING:
    from kbroker.transactions.hosted import HostedId
    from kbroker.transactions.machine import NewId, Request, TransactionResponse
    from kbroker.transactions.shard import TransactionShard

logger = logs.get_logger("transactions")

OUTCOMES = ("committed", "aborted", "timed_out")


class TransactionCoordinator:
    """Coordinates the transactional ids whose partition this broker leads, and serves other brokers' transaction calls."""

    def __init__(
        self,
        *,
        settings: Settings,
        cluster: ReplicatedLog,
        gate: FeatureGate,
        partitions: Replicas,
        calls: Calls,
        write_to_groups: WriteToGroups,
        new_producer_id: NewId,
        turn: Turn,
        scheduler: Scheduler,
        clock: Clock,
        threads: Threads,
        leased: Callable[[], bool] = lambda: True,
    ) -> None:
        self._settings = settings
        self._state = state = cluster.state
        self._catch_up = CatchUp(cluster, scheduler.transactions)
        self._new_producer_id = new_producer_id
        self._turn = turn
        self._clock = clock
        self._threads = threads
        self._alarms = Alarms(clock, scheduler.transactions, _advance)
        self._jobs = JobGroup(scheduler.transactions)
        self._loaders = JobSemaphore(1, scheduler.shards)
        self._markers = MarkerSender(calls, state, clock)
        self.outcomes = Counter(dict.fromkeys(OUTCOMES, 0))
        self.shards: Shards[TransactionShard] = Shards(
            TRANSACTIONS_TOPIC, self._new_shard, state=state, partitions=partitions, leased=leased
        )
        self.permits = Permits(calls, state, self._catch_up)
        self.marker_writer = MarkerWriter(partitions, write_to_groups, scheduler.transactions)
        self.left_open = LeftOpen(
            partitions,
            cluster,
            gate=gate,
            calls=calls,
            writer=self.marker_writer,
            clock=clock,
            jobs=self._jobs,
        )
        self._calls = calls

    def _new_shard(self, partition: Partition) -> TransactionShard:
        from kbroker.transactions.shard import ShardContext, TransactionShard

        context = ShardContext(
            self._turn,
            self._threads,
            self._clock,
            self._alarms,
            self._loaders,
            self._markers,
            self._new_producer_id,
            self.outcomes,
            self._catch_up,
            0 if self._state.restored is None else self._state.restored.first_producer_id,
        )
        return TransactionShard(partition, context)

    def start(self) -> None:
        """Begin to serve calls from brokers, and load this broker's transactional ids in the background."""
        self._calls.serve(methods.ASK_CONSENT, self._give_consent)
        self._calls.serve(methods.WRITE_MARKERS, self._write_markers)
        self._calls.serve(methods.ASK_FATES, self._tell_fates)
        self.shards.start()
        self.left_open.start()
        interval_ms = self._settings.transaction_remove_expired_transaction_cleanup_interval_ms
        self._jobs.every(interval_ms * 0.001, self._expire_all)

    def save(self) -> None:
        """Write the pending CompleteCommit and CompleteAbort records, so the next coordinator resends no markers."""
        for hosted in self.ids():
            hosted.save()

    def stop(self) -> None:
        """Stop serving, and fail all waiting requests."""
        self._jobs.cancel()
        self.shards.stop()
        self._alarms.stop()

    def apply(self, change: Change) -> None:
        """Load shards and resend markers after a metadata change. `Replicas` must have applied the change first."""
        self.shards.load_led(change)
        if change.partitions_changed or change.topics_deleted:
            self._markers.leaders_changed()

    @property
    def is_busy(self) -> bool:
        """Whether a shard is loading, or a state record or transaction marker is being written."""
        return self.shards.loading or self.left_open.is_busy or any(each.is_busy for each in self.ids())

    def ids(self) -> Iterator[HostedId]:
        """Yield the transactional ids of all loaded shards. The caller may pause between ids."""
        for shard in self.shards:
            if shard.state_log.is_serving:
                yield from list(shard.ids.values())

    def handle(
        self, transactional_id: str, request: Request, to: Callable[[TransactionResponse], None]
    ) -> None:
        """Pass a request to its transactional id.

        `to` gets the response once, immediately or after the state is committed.
        """
        try:
            shard = self.serving(transactional_id)
        except KafkaError as error:
            from kbroker.transactions.machine import TransactionResponse

            return to(TransactionResponse(error.code))
        shard.handle(transactional_id, request, to)

    def serving(self, transactional_id: str) -> TransactionShard:
        """Return the shard of a transactional id.

        Raises KafkaError if the id is empty, or if this broker is not its coordinator or is still loading.
        """
        if not transactional_id:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        return self.shards.serving(transactional_id)

    # -- Handlers for calls from other brokers

    def _give_consent(self, asked: AskConsent, respond: Callable[[Consent], None]) -> None:
        try:
            shard = self.serving(asked.transactional_id)
        except KafkaError as error:
            return respond(Consent(error.code))
        for tp, topic_id, leader_epoch in asked.partitions:
            topic = self._state.topics.get(tp.topic)
            # Reject a topic that this coordinator does not know yet, because the coordinator would later treat the topic
            # as deleted and send no marker.
            if topic is None or topic.id.bytes != topic_id or tp.partition >= len(topic.partitions):
                return respond(Consent(ErrorCode.COORDINATOR_NOT_AVAILABLE))
            # Reject a caller with an outdated leader epoch, because it may be missing markers that the new leader has
            # received.
            if topic.partitions[tp.partition].leader_epoch > leader_epoch:
                return respond(Consent(ErrorCode.NOT_LEADER_OR_FOLLOWER))
        from kbroker.transactions.machine import Add

        partitions = frozenset([tp for tp, _, _ in asked.partitions])
        shard.handle(
            asked.transactional_id,
            Add(asked.producer_id, asked.producer_epoch, partitions, asked.add, verify_only=not asked.add),
            lambda decided: respond(Consent(decided.error, shard.epoch, sorted(decided.missing))),
        )

    def _write_markers(self, asked: WriteMarkers, respond: Callable[[list[ErrorCode]], None]) -> None:
        self.marker_writer.write_all(asked.marker, asked.partitions, respond)

    def _tell_fates(self, asked: AskFates, respond: Callable[[Fates], None]) -> None:
        try:
            shard = self.shards.at(asked.shard)
        except KafkaError as error:
            return respond(Fates(error.code))
        if shard.epoch < asked.leader_epoch:
            return respond(Fates(ErrorCode.NOT_COORDINATOR))
        respond(Fates(ErrorCode.NONE, shard.fates(asked.transactions)))

    # -- Expiration of transactional ids

    def _expire_all(self) -> Work[None]:
        before_ms = self._clock.wall_ms() - self._settings.transactional_id_expiration_ms
        for hosted in self.ids():
            hosted.expire(before_ms)
            yield 5


def _advance(owner: AlarmOwner) -> None:
    hosted = cast("HostedId", owner)
    try:
        hosted.advance()
    # An error boundary: a bug in one transactional id must not stop the timeouts of the others.
    except Exception as error:
        logger.exception("a transaction was not woken", error, transactional_id=hosted.transactional_id)
