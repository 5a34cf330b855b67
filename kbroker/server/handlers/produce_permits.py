"""The transactional checks of Produce: the transactional id's ACL, and the coordinator's permit to write to a partition."""

from __future__ import annotations

from kbroker.cooperative import Awaited
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import HEADER_BYTES, RecordBatch
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import Permit
from kbroker.security.acls import Operation, Resource
from kbroker.server.call import Call
from kbroker.server.services import Services
from kbroker.transactions.permits import Applicant, Granted

ABORTABLE_FROM = 11
ADDS_FROM = 12

_COORDINATOR_IS_AWAY = (
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
)


class ProducePermits:
    """The transaction coordinator's permissions (permits) to append the transactional batches of one Produce request.

    Call `want` for each batch, then `ask` to contact the coordinator, and then `of` for each batch's result.
    """

    def __init__(self, call: Call, transactional_id: str) -> None:
        self._call = call
        self._transactional_id = transactional_id
        self._applicant: Applicant | None = None
        self._wanted: dict[Partition, None] = {}
        self._granted: Granted = {}
        self._is_asked = False
        self.decided: Awaited[None] = Awaited()  # completes when the latest `ask` has its result

    @property
    def is_waiting(self) -> bool:
        """Whether the answer to the last `ask` is still to come."""
        return self._is_asked and not self.decided.ended

    def want(self, partition: Partition | None, records: memoryview) -> None:
        """Record that a batch needs a permit, if it is transactional. `partition` is None if it was rejected."""
        if _is_transactional(records):
            if partition is not None and not partition.internal:
                self._wanted[partition] = None
            if self._applicant is None:
                batch, adds = RecordBatch(records), self._call.version >= ADDS_FROM
                self._applicant = Applicant(
                    self._transactional_id, batch.producer_id, batch.producer_epoch, adds
                )

    def ask(self, services: Services) -> bool:
        """Request the permits that `want` has recorded since the last call. Return whether the result is already available.

        Raises KafkaError without WRITE on the transactional id. As in Kafka, that rejects the whole request.
        """
        wanted, self._wanted = list(self._wanted), {}
        if self._is_asked:
            self.decided = Awaited()
        self._is_asked = True
        if self._applicant is not None and not self._call.holds(
            Operation.WRITE, Resource.TRANSACTIONAL_ID, self._transactional_id, report=True
        ):
            self.decided(None)
            raise KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        if self._applicant is None or not wanted:
            self.decided(None)
        else:
            services.transactions.permits.ask(self._applicant, wanted, self._on_decision)
        return self.decided.ended

    def _on_decision(self, granted: Granted) -> None:
        self._granted |= granted
        self.decided(None)

    def of(self, partition: Partition, records: memoryview) -> Permit | None:
        """Return a batch's permit, or None for a non-transactional batch. Raises KafkaError if it was denied."""
        if not _is_transactional(records):
            return None
        if partition.internal:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        # A partition without an entry moved to this broker after `want` was called. The error makes the client retry.
        permit = self._granted.get(partition, ErrorCode.NOT_LEADER_OR_FOLLOWER)
        if isinstance(permit, ErrorCode):
            raise _refusal(permit, self._call.version)
        return permit


def _is_transactional(records: memoryview) -> bool:
    return len(records) >= HEADER_BYTES and RecordBatch(records).is_transactional


def _refusal(error: ErrorCode, version: int) -> KafkaError:
    """Translate a transaction coordinator's error into one that a client of this Produce version understands."""
    if error is ErrorCode.PRODUCER_FENCED:
        return KafkaError(
            ErrorCode.INVALID_PRODUCER_EPOCH, "a newer producer or a timeout has ended the transaction"
        )
    if error is ErrorCode.TRANSACTION_ABORTABLE:
        code = error if version >= ABORTABLE_FROM else ErrorCode.INVALID_TXN_STATE
        return KafkaError(code, "the partition was not added to the transaction")
    if error in _COORDINATOR_IS_AWAY or (error is ErrorCode.CONCURRENT_TRANSACTIONS and version < ADDS_FROM):
        return KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS, f"the transaction coordinator returned {error.name}")
    return KafkaError(error)
