"""`Permits`: asks the transaction coordinator before a partition leader accepts the first batch of a transaction."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from kbroker.cluster.names import TRANSACTIONS_TOPIC
from kbroker.cluster.state import ClusterState
from kbroker.coordination.calls import Calls
from kbroker.coordination.catch_up import CatchUp
from kbroker.coordination.shards import coordinator_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import NO_BROKER
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import Guard, Permit, is_open, producer_in
from kbroker.transactions.methods import ASK_CONSENT, AskConsent, Consent

# The maximum number of times that the coordinator is asked about one batch, after which the producer must retry. Asking
# again is often necessary, because the previous transaction's marker arrives meanwhile and invalidates the response.
ASKS_MAX = 3

Granted = dict[Partition, Permit | ErrorCode]


class Applicant(NamedTuple):
    """A producer that asks to write to partitions in its transaction."""

    transactional_id: str
    producer_id: int
    epoch: int
    # True with transaction.version 2, where a write adds its partition to the transaction. If false, the producer must
    # have added the partition already.
    adds: bool


class Permits:
    """Obtains permission for a producer's transactional writes to partitions.

    The request handlers that call it must have checked the ACLs.
    """

    def __init__(self, calls: Calls, state: ClusterState, catch_up: CatchUp) -> None:
        self._calls = calls
        self._state = state
        self._catch_up = catch_up

    def ask(
        self, applicant: Applicant, partitions: Sequence[Partition], done: Callable[[Granted], None]
    ) -> None:
        """Call `done`, possibly immediately, with a permit or an error for each partition.

        TRANSACTION_ABORTABLE means that the partition is not in the transaction. The coordinator's errors are passed
        on.
        """
        self._ask(applicant, partitions, {}, ASKS_MAX, done)

    def _ask(
        self,
        applicant: Applicant,
        partitions: Sequence[Partition],
        granted: Granted,
        asks_left: int,
        done: Callable[[Granted], None],
    ) -> None:
        guards: dict[Partition, Guard] = {}
        for partition in partitions:
            try:
                partition.check_epoch(-1)
                if is_open(producer_in(partition.log, applicant.producer_id), applicant.epoch):
                    granted[partition] = Permit(applicant.producer_id, applicant.epoch, None)
                else:
                    guards[partition] = partition.new_guard(applicant.producer_id)
            except KafkaError as error:
                granted[partition] = error.code
        if not guards:
            return done(granted)
        on_response = partial(self._on_response, applicant, guards, granted, asks_left - 1, done)
        coordinator = coordinator_of(self._state, TRANSACTIONS_TOPIC, applicant.transactional_id)
        if coordinator == NO_BROKER or not asks_left:
            return on_response(None)
        named = [(each.tp, each.topic_id.bytes, each.leader_epoch) for each in guards]
        request = AskConsent(*applicant[:3], named, applicant.adds)
        self._calls.call(coordinator, ASK_CONSENT, request, on_response)

    def _on_response(
        self,
        applicant: Applicant,
        guards: dict[Partition, Guard],
        granted: Granted,
        asks_left: int,
        done: Callable[[Granted], None],
        consent: Consent | None,
    ) -> None:
        if consent is not None and consent.error is ErrorCode.NOT_LEADER_OR_FOLLOWER and asks_left:
            # The coordinator knows a newer leader epoch. This broker may still be the leader, so update the metadata
            # and ask again.
            return self._catch_up(partial(self._caught_up, applicant, list(guards), granted, asks_left, done))
        if consent is None or consent.error:
            error = ErrorCode.COORDINATOR_NOT_AVAILABLE if consent is None else consent.error
            return done(granted | dict.fromkeys(guards, error))
        missing, void = set(consent.missing), []
        for partition, guard in guards.items():
            if partition.tp in missing:
                granted[partition] = ErrorCode.TRANSACTION_ABORTABLE
                continue
            try:
                holds = guard.holds(partition.log)
            except KafkaError as unreadable:
                granted[partition] = unreadable.code
                continue
            if not holds:
                void.append(partition)
            elif guard.known is not None and guard.known.coordinator_epoch > consent.coordinator_epoch:
                # Reject the response of a stale coordinator: a newer coordinator has already written a marker to this
                # partition.
                granted[partition] = ErrorCode.NOT_COORDINATOR
            else:
                granted[partition] = Permit(applicant.producer_id, applicant.epoch, guard, applicant.adds)
        self._ask(applicant, void, granted, asks_left, done)

    def _caught_up(
        self,
        applicant: Applicant,
        partitions: Sequence[Partition],
        granted: Granted,
        asks_left: int,
        done: Callable[[Granted], None],
        is_current: bool,
    ) -> None:
        if is_current:
            self._ask(applicant, partitions, granted, asks_left, done)
        else:
            done(granted | dict.fromkeys(partitions, ErrorCode.NOT_LEADER_OR_FOLLOWER))
