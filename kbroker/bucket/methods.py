"""The requests and responses that the controller and the brokers exchange for a backup.

They are encoded as MessagePack arrays, so a new field must be added at the end and have a default. The first field of
each response is the reason for a refusal, and all other fields are optional. This lets `node/backups.py` refuse any
request on a broker that has no bucket.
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
    """Selects the partitions for `CollectOffsets`. An offset snapshot runs stages 1 to 4 in order (rule B2c)."""

    # Selects all partitions, to check whether a backup is needed. This stage pauses neither commits nor compaction.
    CHECK = 0
    # The partitions of `__transaction_state`, whose high watermarks are then frozen until `Release`.
    TRANSACTIONS = 1
    GROUPS = 2
    SHARES = 3
    RECORDS = 4  # the partitions that no earlier stage selects


class OffsetRange(Struct, frozen=True, array_like=True, gc=False):
    """A partition's log start offset and high watermark at its leader."""

    topic_id: UUID
    partition: int
    leader_epoch: int
    start: int
    end: int
    is_left_out: bool
    sealed_to: int = 0  # the end offset of the partition's archive, or 0 if the archive is empty
    seal_to: int = 0  # the offset up to which the archive can be extended, or 0 if it cannot be extended

    @property
    def key(self) -> Key:
        """The topic's id and the partition's number."""
        return self.topic_id, self.partition


class CollectOffsets(Struct, array_like=True):
    """A request for the offsets of the partitions that the broker leads and that `stage` selects."""

    url: str
    snapshot_id: bytes  # a random ID that distinguishes the calls of one backup from those of another
    stage: Stage


class Collected(Struct, array_like=True):
    """The response to `CollectOffsets`. A partition is omitted if its leader has no reliable high watermark yet."""

    refusal: str
    ranges: list[OffsetRange] = []


class Release(Struct, array_like=True):
    """A request to unfreeze the high watermarks of `__transaction_state`. It is refused if the freeze has expired."""

    snapshot_id: bytes


class Released(Struct, array_like=True):
    """The response to `Release`."""

    refusal: str


class Upload(Struct, array_like=True):
    """A request to upload logs, so that the given entries reach the end offsets of the offset snapshot.

    The controller repeats the request with `entries` set to None, until the response contains the new entries.
    """

    snapshot_id: bytes
    number: int  # the number of the new restore point
    repacks: bool  # whether to also upload logs again to remove deleted records from the bucket
    entries: list[PartitionEntry] | None
    # The archives of the tiered partitions that this upload must extend, as they were when the offsets were collected.
    archives: list[Archive] = []
    # The lost offset ranges to archive again, sorted. An archive with such ranges is repaired instead of extended.
    losses: list[Loss] = []


class Uploaded(Struct, array_like=True):
    """The response to `Upload`."""

    refusal: str
    # The new entries, or None while the upload is running.
    entries: list[PartitionEntry] | None = None
    # The name of one new object. The controller reads it to verify that both brokers use the same bucket.
    sample_name: str = ""
    # The bytes stored so far, which show the controller that the upload is making progress.
    stored_bytes: int = 0
    seals: list[Seal] = []
    # The partitions whose entries refer to a missing or damaged object.
    lost: list[Key] = []
    # The partitions whose archives could not be extended because a manifest is missing or damaged.
    lost_manifests: list[Key] = []


class AwaitCommits(Struct, array_like=True):
    """A request to wait until the broker has committed all records that are now in the logs it leads.

    The request is refused if that takes more than a few seconds.
    """


class Committed(Struct, array_like=True):
    """The response to `AwaitCommits`."""

    refusal: str


class Phase(IntEnum):
    """A broker's progress toward shutdown."""

    SERVING = 0
    DRAINING = 1  # the broker has announced that it will shut down
    STOPPING = 2  # the broker was told to shut down, but may still serve clients
    QUIET = 3  # the broker acknowledges no more writes


class Report(Struct, array_like=True):
    """A broker's shutdown phase, which it sends to the controller periodically."""

    broker: int
    epoch: int  # the broker epoch of the sender's registration
    phase: Phase


class Step(IntEnum):
    """The next step of a stopping broker."""

    WAIT = 0
    DROP_CLIENTS = 1
    LEAVE = 2


class Advice(Struct, array_like=True):
    """The response to `Report`."""

    problem: str  # why no whole final restore point exists yet, or empty
    step: Step = Step.LEAVE
    # The number of the final restore point, or 0 if there is none. A 0 with the step LEAVE and an empty `problem` means
    # that no final point is needed, because backups continue without the stopping broker.
    point: int = 0
    others_stay: bool = False  # whether other brokers are waiting for a final restore point


class AskSaved(Struct, array_like=True):
    """A request to the controller for the end offset of each log in the newest restore point at `url`."""

    url: str


class Saved(Struct, array_like=True):
    """The response to `AskSaved`."""

    refusal: str
    ends: list[tuple[Key, int]] = []


class AskSeals(Struct, array_like=True):
    """A request to the controller for an early backup, for example when a disk is filling. Sent only for tiered topics."""

    url: str
    # The partitions whose archives seem to have lost an object.
    suspects: list[Key] = []


class PutBack(Struct, array_like=True):
    """A request to a leader to rebuild a lost chunk of an archive from its log.

    After a refusal, the controller skips the older chunks, because they would fail too. A response without a refusal
    does not prove success, so the controller looks the chunk up in the bucket.
    """

    url: str
    topic_id: UUID
    partition: int
    blocks: list[Extent]


class CompareUrl(Struct, array_like=True):
    """A request that is refused unless the broker's `kbroker.bucket.url` equals `url`.

    A broker responds even during startup and shutdown.
    """

    url: str


class Noted(Struct, array_like=True):
    """The response to `PutBack`, `CompareUrl` and `AskSeals`. For `AskSeals`, it is sent before the backup has run."""

    refusal: str
    # Whether the broker's settings forbid tiering. Only responses to `CompareUrl` set this field.
    forbids_tiering: bool = False


def refusal_of(response: Collected | Released | Committed | None) -> str:
    """Return why a call failed, or an empty string if it succeeded."""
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
