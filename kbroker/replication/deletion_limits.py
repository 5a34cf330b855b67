"""`deletion_limits`: the offsets below which a replica's records may be deleted, and what keeps the later ones. Pure.

Records leave a disk for three causes. The topic's `retention.*` deletes them for good. So does a disk above its share
(`retention/`), before their time. A tiered partition *offloads* them, which deletes only the local copy. Each cause has
its own idea of which records it wants, and this module says which it may have. The replica that asks for a deletion,
the leader that checks the request again, and the metrics all ask here.

| limit       | a record stays while                                                                                  |
|-------------|-------------------------------------------------------------------------------------------------------|
| retention   | it is not committed; the replica follows; the topic is being restored or mirrored                     |
| disk_space  | its topic is tiered or spared; no leader responds; the backup lacks it; its transaction is undecided  |
| offloadable | the committed archive lacks it (rule T1); it lies in or after a loss (rule T16); it is not flushed    |
| offloading  | it is not `offloadable`; it is not committed; the replica follows                                     |

Records within `offloading` must still pass the check of the bucket in `tiering/evidence.py` (rule T31).

`offloadable` and `offloading` differ on purpose. Any replica measures what it could offload by its flushed end, because a
follower's high watermark lags. Only the leader offloads, and by its high watermark, which lags after an election.

Three deletions do not ask here: DeleteRecords, a restore, and a follower that takes over its leader's start.

Invariant: only `offloadable` and `disk_space` can exceed a follower's start, and a follower only sends requests by them.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from kbroker.cluster.archive import Archive
    from kbroker.cluster.commands import Loss
    from kbroker.config import TopicConfig


class Held(Enum):
    """A reason why records may not go, as messages name it."""

    SPARED = "in topics that are exempt from kbroker.retention.disk.percent"
    TIERED = "in tiered topics"
    YOUNG = "younger than kbroker.retention.disk.min.age.ms"
    NOT_BACKED_UP = "not backed up yet"
    UNDECIDED = "blocked by an open transaction, or not yet committed"
    NO_LEADER = "in partitions whose leader is missing or has refused the deletion"
    FOLLOWER = "in follower replicas, which delete records only when their leader does"
    READ_ONLY = "in topics that are being restored or mirrored"
    UNSEALED = "not sealed"
    LOST = "at or after offsets that are missing from the bucket"


class Replica(NamedTuple):
    """The facts of one replica that decide what it may delete."""

    topic: str
    config: TopicConfig
    start: int
    last_stable_offset: int
    high_watermark: int
    flushed: int
    is_leader: bool
    is_following: bool  # false for a leader, and for an only replica that does not lead yet
    is_writable: bool = True
    archive: Archive | None = None  # None: the topic is not tiered
    loss: Loss | None = None  # the archive's offsets from the first to the last that the bucket has lost
    has_leader: bool = True  # that takes requests to free space
    saved_end: int | None = None  # of the log in the newest restore point; None: no backup wants its records


class Limit(NamedTuple):
    """The records from `offset` on stay."""

    offset: int
    held: Held


class Limits(NamedTuple):
    """The rows of the module's table."""

    retention: Limit
    disk_space: Limit
    offloadable: Limit
    offloading: Limit


def deletion_limits(replica: Replica) -> Limits:
    """Return the limits of a replica."""
    sealed = _sealed(replica)
    if replica.is_leader:
        offloading = _lower(sealed, replica.high_watermark, Held.UNDECIDED)
    else:
        offloading = _lower(sealed, replica.start, Held.FOLLOWER)
    offloadable = _lower(sealed, replica.flushed, Held.UNDECIDED)
    return Limits(_retention(replica), _disk_space(replica), offloadable, offloading)


def may_lose_records(topic: str, config: TopicConfig) -> bool:
    """Tell whether a topic's records may go before their time. Two underscores begin the names of internal topics."""
    return (
        config.cleanup_policy == {"delete"}
        and config.retention_ms >= 0
        and not config.remote_storage_enable
        and config.state.is_writable
        and not config.kbroker_retention_suspended
        and not topic.startswith("__")
        and topic != "_schemas"
    )


def _retention(replica: Replica) -> Limit:
    # All replicas keep the same records, whatever their clocks say. Only a leader can commit a tiered partition's start.
    if replica.is_following or (replica.archive is not None and not replica.is_leader):
        return Limit(replica.start, Held.FOLLOWER)
    if not replica.is_writable:
        return Limit(replica.start, Held.READ_ONLY)
    return Limit(replica.high_watermark, Held.UNDECIDED)


def _disk_space(replica: Replica) -> Limit:
    if replica.archive is not None:  # its config may follow later
        return Limit(0, Held.TIERED)
    if not may_lose_records(replica.topic, replica.config):
        return Limit(0, Held.SPARED)
    if not replica.has_leader:
        return Limit(0, Held.NO_LEADER)
    stable = replica.last_stable_offset
    if replica.saved_end is not None and replica.saved_end < stable:
        return Limit(replica.saved_end, Held.NOT_BACKED_UP)
    return Limit(stable, Held.UNDECIDED if stable < replica.high_watermark else Held.YOUNG)


def _sealed(replica: Replica) -> Limit:
    """Return the end of the records that the bucket has. A loss matters only while the disk has some of its offsets."""
    archive, loss = replica.archive, replica.loss
    if archive is None:
        return Limit(0, Held.UNSEALED)
    sealed = Limit(archive.end, Held.UNSEALED)
    if loss is None or loss.end <= max(archive.start, replica.start):
        return sealed
    return _lower(sealed, max(loss.base, archive.start), Held.LOST)


def _lower(limit: Limit, offset: int, held: Held) -> Limit:
    return Limit(offset, held) if offset < limit.offset else limit
