"""Tiered storage, as partitions and handlers call it. `kbroker.tiering` implements it, once a topic needs that."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kbroker.cluster.archive import Archive
    from kbroker.cooperative import Done


class Tier(Protocol):
    """The archive of one hosted partition."""

    @property
    def archive(self) -> Archive:
        """The committed archive; an empty one at offset 0 if there is none yet."""

    @property
    def start(self) -> int:
        """The first offset that clients may read."""

    @property
    def sealing_problem(self) -> str:
        """The reason why this broker's last attempt to seal has failed; empty if it has not."""

    def note_sealing(self, problem: str) -> None: ...

    def archive_changed(self) -> None:
        """Take note of a committed seal or trim."""

    def retain(self, now_ms: int, *, urgent: bool) -> None:
        """Apply both retentions to a partition that this broker leads."""

    def trim(self, start: int, done: Done) -> None:
        """Commit a higher start of a partition that this broker leads. `done` gets a KafkaError or None."""

    def may_lead(self) -> bool:
        """Tell whether the local log continues the archive (rule T5)."""

    def prepare_to_lead(self, lead: Callable[[], None]) -> None:
        """Restart the log at the archive's end, and call `lead`, unless the leader epoch ends before."""
