"""The interface of tiered storage for partitions and handlers. `kbroker.tiering` implements it, and is loaded on demand."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol, TypeVar

if TYPE_CHECKING:
    from kbroker.cluster.archive import Archive
    from kbroker.cluster.commands import Loss
    from kbroker.cooperative import Done, Steps
    from kbroker.storage.segments.lookup import Blocking, OffsetAtTime, Search
    from kbroker.storage.segments.region import Region

T = TypeVar("T")


@dataclass(slots=True)
class ReadCounters:
    """One broker's tiered read metrics since startup. A load reads one block, manifest or index from the bucket."""

    loads: int = 0
    errors: int = 0  # loads that have failed
    loaded_bytes: int = 0


class LoadMeter(Protocol):
    """The quota and the user of one request that reads tiered records (rule T15)."""

    @property
    def user(self) -> str:
        """The request's principal. Bucket reads are scheduled round-robin among principals."""

    @property
    def payer(self) -> Hashable:
        """A key for the clients that share the request's quota, or None if the request has no quota."""

    def wait_seconds(self) -> float:
        """Return the seconds until the quota allows the request to read from the bucket, or 0 if it may read now."""

    def charge(self, size: int) -> None:
        """Charge `size` bytes read from the bucket to the request's quota."""


class Requester(Protocol):
    """A client's request. Its quota meter is created on demand, because most requests read no tiered records."""

    def load_meter(self) -> LoadMeter: ...


class Tier(Protocol):
    """The tiered storage of one hosted partition. Its *archive* is the part of the log that is in the bucket."""

    @property
    def archive(self) -> Archive:
        """The partition's tiered records according to the metadata log.

        It is empty, at offset 0, before the first upload.
        """

    @property
    def loss(self) -> Loss | None:
        """The range from the first to the last tiered offset that the bucket is known to have lost, or None."""

    @property
    def hold(self) -> str:
        """The reason why this leader keeps already uploaded records on its disk, or an empty string."""

    @property
    def start(self) -> int:
        """The first offset that clients may read."""

    @property
    def sealing_problem(self) -> str:
        """The reason why this broker's last attempt to add segments to the archive failed, or an empty string."""

    @property
    def waits_for(self) -> str:
        """The reason why this elected leader is waiting for the bucket, and how to fix that, or an empty string."""

    def note_sealing(self, problem: str) -> None: ...

    def read(
        self,
        offset: int,
        up_to: int,
        max_bytes: int,
        *,
        at_least_one: bool,
        aborts_max: int,
        optional: bool,
        requester: Requester | None,
    ) -> Region | None:
        """Read tiered records below the local log start, as in `Partition.read`. An offset gap yields an empty batch."""

    def search(
        self,
        timestamp: int | None,
        up_to: int,
        local: OffsetAtTime | None,
        blocking: Blocking,
        requester: Requester | None,
    ) -> Search:
        """Search the tiered records below `up_to` by timestamp, as `storage.segments.lookup.find` searches a log.

        `local` is the result of searching the local log from `up_to` on. Return the result for the partition as a
        whole.
        """

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch of a record below the local log start. Raises NotLoaded until the data is in memory."""

    def end_of_epoch(self, epoch: int) -> tuple[int, int]:
        """Return the same as `Partition.local_end_of_epoch`, but include tiered epochs. May raise NotLoaded."""

    def when_loaded(self, read: Callable[[], T], deadline: float | None = None) -> Steps[T]:
        """Retry `read` until it no longer raises NotLoaded.

        Raises KafkaError at the monotonic `deadline`, or after a few seconds by default.
        """

    def archive_changed(self) -> None:
        """React to a committed change of the partition's tiered offset range."""

    def retain(self, now_ms: int, *, urgent: bool, may_roll: bool) -> None:
        """Apply local and total retention to a partition that this broker leads.

        `urgent` means that a replica's disk may be full. With `may_roll`, an expired active segment is also rolled.
        """

    def make_room(self, start: int) -> None:
        """Start deleting the local copies below `start` to free disk space, unless the bucket has lost those records."""

    def trim(self, start: int, done: Done) -> None:
        """Commit a higher start offset for a tiered partition that this broker leads. `done` gets a KafkaError or None."""

    def is_gap_end(self, offset: int) -> bool:
        """Return whether `offset` is the end of a range of lost offsets that has not been archived yet.

        A new leader skips lost offsets with an empty batch, so that they are not reused (rule T32).
        """

    def may_lead(self, epoch: int) -> bool:
        """Return whether this replica may lead in `epoch` without `prepare_to_lead` (rules T5 and T32).

        The local log must continue the records in the bucket. It must also reach the end offset of the last backup, so
        that no offset is reused.
        """

    def prepare_to_lead(self, lead: Callable[[], None]) -> None:
        """Prepare the local log so that `may_lead` is true, and then call `lead`, unless the leader epoch ends first."""
