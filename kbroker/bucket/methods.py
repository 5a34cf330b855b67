"""The backup's calls from and to the controller, as MessagePack arrays. A new field goes to the end with a default.

Each response begins with the reason of a refusal, and needs no other field: `node/backups.py` answers for a broker
without a bucket.
"""

from __future__ import annotations

from enum import IntEnum
from uuid import UUID

from msgspec import Struct

from kbroker.bucket.layout import Extent, Key, PartitionEntry
from kbroker.cluster.archive import Archive, Seal
from kbroker.cluster.commands import Loss
from kbroker.coordination.calls import BACKUP_METHODS, Method


class Stage(IntEnum):
    """The partitions whose offsets a call collects. A snapshot takes the stages in this order (rule B2c)."""

    CHECK = 0  # all, for a check for changes: nothing is held or pinned
    TRANSACTIONS = 1  # `__transaction_state`, whose watermarks are held from then on
    GROUPS = 2
    SHARES = 3
    RECORDS = 4  # all others


class OffsetRange(Struct, frozen=True, array_like=True, gc=False):
    """A partition's log start offset and high watermark at its leader."""

    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int
    end: int
    is_left_out: bool
    sealed_to: int = 0  # the end of its archive; 0: that has no records
    seal_to: int = 0  # the offset up to which the archive can grow; 0: it cannot

    @property
    def key(self) -> Key:
        """The topic's id and the partition's number."""
        return self.topic_id, self.partition


class CollectOffsets(Struct, array_like=True):
    """A request for the offsets of those partitions of a stage that the broker leads."""

    url: str
    snapshot_id: bytes  # random: tells the calls of one backup from those of another
    stage: Stage


class Collected(Struct, array_like=True):
    """The response to `CollectOffsets`. Partitions whose leader cannot tell what is committed are missing."""

    refusal: str
    ranges: list[OffsetRange] = []


class Release(Struct, array_like=True):
    """Let the watermarks rise again. Refused if they were not held all the time."""

    snapshot_id: bytes


class Released(Struct, array_like=True):
    """The response to `Release`."""

    refusal: str


class Upload(Struct, array_like=True):
    """Extend these entries to the snapshot's offsets. Repeated, without entries, until the response has the new ones."""

    snapshot_id: bytes
    number: int  # of the point
    repacks: bool  # also replace the objects that keep deleted records in the bucket
    entries: list[PartitionEntry] | None
    archives: list[Archive] = []  # those to extend, as the snapshot has them
    losses: list[Loss] = []  # the parts of those archives that are sealed anew instead, sorted


class Uploaded(Struct, array_like=True):
    """The response to `Upload`."""

    refusal: str
    entries: list[PartitionEntry] | None = None  # None: not done yet
    sample_name: str = ""  # of one of the new objects
    stored_bytes: int = 0  # so far
    seals: list[Seal] = []
    lost: list[Key] = []  # the entries that name a missing or damaged object
    lost_manifests: list[Key] = []  # the archives that could not be extended for that reason


class AwaitCommits(Struct, array_like=True):
    """Answer once all that is in the logs of the broker's leaderships now is committed. Refused after some seconds."""


class Committed(Struct, array_like=True):
    """The response to `AwaitCommits`."""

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
    """The response to `Report`."""

    problem: str  # why there is no whole last point, so far
    step: Step = Step.LEAVE
    point: int = 0  # the last one; 0 without a problem: the backup goes on without this broker
    others_stay: bool = False  # other brokers are waiting for a last restore point


class AskSaved(Struct, array_like=True):
    """A broker asks the controller how far the newest point in this bucket holds each log."""

    url: str


class Saved(Struct, array_like=True):
    """The response to `AskSaved`."""

    refusal: str
    ends: list[tuple[Key, int]] = []


class AskSeals(Struct, array_like=True):
    """A broker whose disk fills asks the controller for a backup before its time. Sent only for tiered topics."""

    url: str
    suspects: list[Key] = []  # archives that lack an object; a controller before 0.19 ignores them


class PutBack(Struct, array_like=True):
    """Try to store a lost chunk of an archive from the log. Refused if older chunks need not be asked for either."""

    url: str
    topic_id: UUID
    partition: int
    blocks: list[Extent]


class CompareUrl(Struct, array_like=True):
    """Refused unless the broker has this `kbroker.bucket.url`. A broker that starts or stops answers too."""

    url: str


class Noted(Struct, array_like=True):
    """The response to `PutBack` and `CompareUrl`, and to `AskSeals`, which does not wait for the backup."""

    refusal: str
    forbids_tiering: bool = False  # the broker's setting, in each response to `CompareUrl`


def refusal_of(response: Collected | Released | Committed | None) -> str:
    """Return why a call has failed; empty if it has not."""
    return "does not answer" if response is None else response.refusal


COLLECT_OFFSETS = Method(BACKUP_METHODS[0], CollectOffsets, Collected)
RELEASE = Method(BACKUP_METHODS[1], Release, Released)
UPLOAD = Method(BACKUP_METHODS[2], Upload, Uploaded)
AWAIT_COMMITS = Method(BACKUP_METHODS[3], AwaitCommits, Committed)
REPORT = Method(BACKUP_METHODS[4], Report, Advice)
ASK_SAVED = Method(BACKUP_METHODS[5], AskSaved, Saved)
ASK_SEALS = Method(BACKUP_METHODS[6], AskSeals, Noted)
PUT_BACK = Method(BACKUP_METHODS[7], PutBack, Noted)
COMPARE_URL = Method(BACKUP_METHODS[8], CompareUrl, Noted)
