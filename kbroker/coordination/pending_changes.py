"""Changes that wait to be committed to a state machine's log, and the batches that contain them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from kbroker.coordination.record_building import Record
from kbroker.errors import ErrorCode
from kbroker.observe import logs
from kbroker.replication.transaction_rules import EndMarker, Permit

logger = logs.get_logger("replication")


class PendingChange:
    """The records of one change to a state machine, with the callbacks for its outcome."""

    __slots__ = (
        "admitted",
        "committed",
        "divisible",
        "done",
        "error",
        "in_log",
        "is_reported",
        "over",
        "records",
        "transaction",
    )

    def __init__(
        self,
        records: Sequence[Record],
        done: Callable[[ErrorCode], None],
        committed: Callable[[], None],
        divisible: bool,
        transaction: Permit | EndMarker | None = None,
        admitted: bool = False,
    ) -> None:
        # If true, the change is written even if it exceeds the batch size limit.
        self.admitted = admitted
        self.records = records
        # If true, each record is valid on its own, so the change may be split across batches.
        self.divisible = divisible
        # Set if the change belongs to a transaction or is a transaction marker. Such a change gets its own batch.
        self.transaction = transaction
        self.done = done
        self.committed = committed
        self.is_reported = False
        # True once a batch with a part of this change is committed.
        self.in_log = False
        # The error of a batch with a part of this change, if such a batch has failed.
        self.error = ErrorCode.NONE
        # True once the change's last batch is committed or has failed. An earlier batch can still be pending then, if
        # the partition rejected the last batch immediately.
        self.over = False

    def note_part(self, error: ErrorCode) -> None:
        """Record that a batch with a part of the change was committed, or has failed with `error`."""
        if error:
            self.error = error
        else:
            self.in_log = True

    def end(self) -> None:
        """Note that the change's last batch is committed or has failed."""
        self.over = True

    def report(self, error: ErrorCode) -> None:
        """Call the `done` callback with the outcome, unless it has already been called."""
        if self.is_reported:
            return
        self.is_reported = True
        try:
            self.done(error)
        # An error boundary: one failing callback must not keep other changes from getting their outcome.
        except Exception as raised:
            logger.exception("the caller of a change failed to take its outcome", raised, ended=error.name)


class Owner(Protocol):
    """The `StateMachineLog` that appended a batch, and that is told when the batch is committed or has failed."""

    def ended(self, sent: SentChanges, error: ErrorCode) -> None: ...


class SentChanges:
    """An appended batch that waits to be committed.

    `changes` are the changes that end in this batch, and `parts` are those that continue in the next batch.
    """

    __slots__ = ("changes", "deadline", "over", "owner", "parts")

    def __init__(
        self, owner: Owner, changes: list[PendingChange], parts: list[PendingChange], deadline: float
    ) -> None:
        self.owner = owner
        self.changes = changes
        self.parts = parts
        self.deadline = deadline
        self.over = False

    def __call__(self, error: ErrorCode) -> None:
        """Pass the outcome of the append to the log that wrote this batch."""
        self.over = True
        self.owner.ended(self, error)
