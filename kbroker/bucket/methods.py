"""The backup's calls from and to the controller, as MessagePack arrays. A new field goes to the end with a default.

Each answer begins with the reason of a refusal, and needs no other field: `node/backups.py` answers for a broker
without a bucket.
"""

from __future__ import annotations

from enum import IntEnum
from uuid import UUID

from msgspec import Struct

from kbroker.bucket.layout import Key, Row
from kbroker.coordination.calls import BACKUP_METHODS, Method


class Stage(IntEnum):
    """The partitions that a call marks. A cut asks all brokers for one stage after the other (rule B2c)."""

    LOOK = 0  # all, without a cut: has anything changed?
    TRANSACTIONS = 1  # `__transaction_state`, whose watermarks are held from then on
    GROUPS = 2
    SHARES = 3
    RECORDS = 4  # all others


class Mark(Struct, frozen=True, array_like=True, gc=False):
    """A partition's committed offsets at its leader."""

    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int
    end: int
    is_left_out: bool

    @property
    def key(self) -> Key:
        """The topic's id and the partition's number."""
        return self.topic_id, self.partition


class TakeMarks(Struct, array_like=True):
    """A request for the marks of those partitions of a stage that the broker leads."""

    url: str
    cut: bytes  # random: tells the calls of one cut from those of another
    stage: Stage


class Marks(Struct, array_like=True):
    """The answer to `TakeMarks`. Partitions whose leader cannot tell what is committed are missing."""

    refusal: str
    marks: list[Mark] = []


class Release(Struct, array_like=True):
    """Let the watermarks rise again. Refused if they were not held all the time."""

    cut: bytes


class Released(Struct, array_like=True):
    """The answer to `Release`."""

    refusal: str


class Upload(Struct, array_like=True):
    """Bring these rows up to their marks. The call is repeated, without rows, until the answer has the new ones."""

    cut: bytes
    number: int  # of the point
    tidies: bool  # also replace the objects that keep deleted records in the bucket
    rows: list[Row] | None


class Uploaded(Struct, array_like=True):
    """The answer to `Upload`."""

    refusal: str
    rows: list[Row] | None = None  # None: not done yet
    witness: str = ""  # one of the new objects
    stored_bytes: int = 0  # so far


class AwaitCommits(Struct, array_like=True):
    """Answer once all that is in the logs of the broker's leaderships now is committed. Refused after some seconds."""


class Committed(Struct, array_like=True):
    """The answer to `AwaitCommits`."""

    refusal: str


class Phase(IntEnum):
    """A broker's way to its stop."""

    SERVING = 0
    DRAINING = 1  # its stop is announced
    STOPPING = 2  # it was told to stop, and may still serve clients
    QUIET = 3  # it acknowledges nothing more


class Report(Struct, array_like=True):
    """A broker's phase, which it tells the controller again and again."""

    broker: int
    epoch: int  # of its registration
    phase: Phase


class Step(IntEnum):
    """The next step of a stopping broker."""

    WAIT = 0
    DROP_CLIENTS = 1
    LEAVE = 2


class Advice(Struct, array_like=True):
    """The answer to `Report`."""

    problem: str  # why there is no whole last point, so far
    step: Step = Step.LEAVE
    point: int = 0  # the last one; 0 without a problem: the backup goes on without this broker


class AskSaved(Struct, array_like=True):
    """A broker asks the controller how far the newest point in this bucket holds each log."""

    url: str


class Saved(Struct, array_like=True):
    """The answer to `AskSaved`."""

    refusal: str
    ends: list[tuple[Key, int]] = []


TAKE_MARKS = Method(BACKUP_METHODS[0], TakeMarks, Marks)
RELEASE = Method(BACKUP_METHODS[1], Release, Released)
UPLOAD = Method(BACKUP_METHODS[2], Upload, Uploaded)
AWAIT_COMMITS = Method(BACKUP_METHODS[3], AwaitCommits, Committed)
REPORT = Method(BACKUP_METHODS[4], Report, Advice)
ASK_SAVED = Method(BACKUP_METHODS[5], AskSaved, Saved)
