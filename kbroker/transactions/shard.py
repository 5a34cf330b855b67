"""`TransactionShard`: the transactional ids of one partition of `__transaction_state`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from kbroker.cooperative import JobSemaphore, Work
from kbroker.coordination.alarms import Alarms
from kbroker.coordination.catch_up import CatchUp
from kbroker.coordination.newest_records import KeyRules
from kbroker.coordination.state_machine_log import StateMachineLog
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.replication.partition import Partition
from kbroker.seams import Clock, Threads
from kbroker.transactions.hosted import Host, HostedId
from kbroker.transactions.machine import OPEN, Init, NewId, Request, Status, Transaction, TransactionResponse
from kbroker.transactions.marker_sender import MarkerSender
from kbroker.transactions.methods import Fate
from kbroker.transactions.records import read_state
from kbroker.turn import Turn

# A request gets COORDINATOR_NOT_AVAILABLE if its record is not committed within this time.
COMMIT_MS = 5000


class ShardContext(NamedTuple):
    """The services that all shards of a broker share."""

    turn: Turn
    threads: Threads
    clock: Clock
    alarms: Alarms
    loaders: JobSemaphore
    markers: MarkerSender
    new_id: NewId
    outcomes: Counter[str]
    catch_up: CatchUp
    # Producer ids below `first_producer_id` belong to transactional ids that were restored from a backup.
    first_producer_id: int = 0


class TransactionShard:
    """The transactional ids of one partition, which a `StateMachineLog` loads and stores."""

    key_rules = KeyRules()

    def __init__(self, partition: Partition, context: ShardContext) -> None:
        self.epoch = partition.leader_epoch
        self.ids: dict[str, HostedId] = {}
        self.state_log = StateMachineLog(
            partition,
            self,
            turn=context.turn,
            threads=context.threads,
            clock=context.clock,
            timeout_ms=lambda: COMMIT_MS,
            loaders=context.loaders,
        )
        self._host = Host(
            self.state_log,
            self.epoch,
            context.clock,
            context.alarms,
            context.markers,
            context.new_id,
            context.outcomes,
            self._forget,
            self._confirm,
            context.first_producer_id,
        )
        self._catch_up = context.catch_up
        self._loaded: dict[str, Transaction] = {}
        self._loaded_open: list[HostedId] = []
        # The partitions of each transaction that was loaded in PREPARE_COMMIT, by producer id and epoch. The
        # COMPLETE_COMMIT state lists no partitions, so `_fate` needs this map to avoid reporting a commit for a partition
        # that was not in the transaction.
        self._loaded_commits: dict[tuple[int, int], frozenset[TopicPartition]] = {}

    def end(self) -> None:
        """Stop serving, and fail waiting requests with NOT_COORDINATOR."""
        self.state_log.close()
        self.reset()
        del self._host  # break the reference cycle with this shard

    def handle(
        self, transactional_id: str, request: Request, to: Callable[[TransactionResponse], None]
    ) -> None:
        """Pass a request to its transactional id. Only InitProducerId creates an id that does not exist."""
        hosted = self.ids.get(transactional_id)
        if hosted is None:
            if not isinstance(request, Init):
                return self._confirm(to, TransactionResponse(ErrorCode.INVALID_PRODUCER_ID_MAPPING))
            hosted = self.ids[transactional_id] = HostedId(transactional_id, None, self._host)
        hosted.handle(request, to)

    def _confirm(self, to: Callable[[TransactionResponse], None], response: TransactionResponse) -> None:
        """Send a response that required no write, after checking that no other coordinator has taken over.

        A replaced coordinator may still consider itself the leader for a moment. Based on its stale state, it could fence
        a live producer, or mistake the commit of a later transaction for a retry.
        """

        def caught_up(succeeded: bool) -> None:
            is_current = succeeded and self.state_log.is_serving
            to(response if is_current else TransactionResponse(ErrorCode.NOT_COORDINATOR))

        if self.state_log.partition.is_replicated:
            self._catch_up(caught_up)
        else:
            to(response)

    def _forget(self, transactional_id: str) -> None:
        self.ids.pop(transactional_id, None)

    def fates(self, transactions: list[tuple[int, int, TopicPartition]]) -> list[Fate]:
        """Return what this shard knows about each open transaction, given as (producer id, epoch, partition)."""
        wanted = {producer_id for producer_id, _, _ in transactions}
        states = (hosted.state for hosted in self.ids.values())
        known = {
            state.producer_id: state for state in states if state is not None and state.producer_id in wanted
        }
        return [self._fate(known.get(producer_id), epoch, tp) for producer_id, epoch, tp in transactions]

    def _fate(self, state: Transaction | None, epoch: int, tp: TopicPartition) -> Fate:
        if state is None:
            return Fate.UNKNOWN
        if tp in state.partitions:
            return Fate.LISTED
        # A committed transaction can still be open in a partition, because Kafka 4.3 writes COMPLETE_COMMIT even if the
        # partition rejected the marker.
        is_committed = state.status is Status.COMPLETE_COMMIT and epoch == state.epoch - state.raises_epoch
        named = self._loaded_commits.get((state.producer_id, state.epoch))
        return Fate.COMMITTED if is_committed and (named is None or tp in named) else Fate.UNKNOWN

    # -- Methods that the `StateMachineLog` calls while loading

    def decode(self, key: bytes, value: bytes | None) -> tuple[str, Transaction | None] | None:
        """Return a record's transactional id and state, or None for an unknown key type."""
        return read_state(key, value)

    def reset(self) -> None:
        """Remove all ids from memory."""
        ids, self.ids = self.ids, {}
        self._loaded, self._loaded_open = {}, []
        for hosted in ids.values():
            hosted.close()

    def apply(self, entry: tuple[str, Transaction | None], producer_id: int) -> None:
        """Keep a loaded record's state for `finish`, or drop the id if the record is a tombstone."""
        transactional_id, state = entry
        if state is None:
            self._loaded.pop(transactional_id, None)
        else:
            self._loaded[transactional_id] = state

    def finish(self) -> Work[None]:
        """Create a `HostedId` from the newest record of each transactional id."""
        while self._loaded:
            transactional_id, state = self._loaded.popitem()
            hosted = self.ids[transactional_id] = HostedId(transactional_id, state, self._host)
            if state.status in OPEN:
                self._loaded_open.append(hosted)
            if state.status is Status.PREPARE_COMMIT:
                self._loaded_commits[state.producer_id, state.epoch] = state.partitions
            yield 1

    def loaded(self) -> None:
        """Resume the open transactions: schedule their timeouts, and resend the markers of prepared transactions."""
        loaded, self._loaded_open = self._loaded_open, []
        now = self._host.clock.monotonic()
        # Set an alarm for each transaction instead of calling `advance` here, because `Alarms` lets other work run
        # between transactions.
        for hosted in loaded:
            self._host.alarms.set(hosted, now)

    def failed(self, error: KafkaError) -> None:
        """Drop the partially loaded state. The `StateMachineLog` has logged the error."""
        self.reset()
