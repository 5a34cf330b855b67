"""Changes on their way to a state machine's log, and the batches that carry them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from kbroker.coordination.record_building import Record
from kbroker.errors import ErrorCode
from kbroker.observe import logs
from kbroker.replication.transaction_rules import EndMarker, Permit

logger = logs.get_logger("replication")


class PendingChange:
    """Records of one change, with the callbacks for its outcome."""

    __slots__ = (
        "admitted",
        "answered",
        "committed",
        "divisible",
        "done",
        "error",
        "in_log",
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
        self.admitted = admitted  # written whatever its size
        self.records = records
        self.divisible = divisible  # each record is right without the others
        self.transaction = transaction  # the change is a batch of its own: of a transaction, or its marker
        self.done = done
        self.committed = committed
        self.answered = False
        self.in_log = False  # a part of it is committed
        self.error = ErrorCode.NONE  # why another part never will be
        self.over = (
            False  # its last batch has ended; one before may end later, where the last was not even taken
        )

    def note_part(self, error: ErrorCode) -> None:
        """Note that a part of the change was committed, or never will be."""
        if error:
            self.error = error
        else:
            self.in_log = True

    def end(self) -> None:
        """Note that the change's last batch is committed or has failed."""
        self.over = True

    def answer(self, error: ErrorCode) -> None:
        """Call `done` with the outcome, once."""
        if self.answered:
            return
        self.answered = True
        try:
            self.done(error)
        except Exception as raised:  # a door: the others are told
            logger.exception("the caller of a change failed to take its outcome", raised, ended=error.name)


class Owner(Protocol):
    """The log that appended a batch."""

    def ended(self, sent: SentChanges, error: ErrorCode) -> None: ...


class SentChanges:
    """An appended batch: the changes whose last record it holds, and those that go on in the next one."""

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
        """Hand the partition's answer for the batch to its sender."""
        self.over = True
        self.owner.ended(self, error)
