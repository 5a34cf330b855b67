"""`GroupPurges`: the deleted groups that were purged from the trash, so that a broker that returns later obeys too."""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cluster.commands import GroupPurge

# The most groups whose purge is remembered. The oldest purge is then extended to all groups, so that it stays in force.
PURGES_MAX = 10_000
_ALL_GROUPS = b""


def digest_of(group_id: str) -> bytes:
    """Return the digest that stands for a group id, which can be 32 KB long."""
    from hashlib import blake2b

    return blake2b(group_id.encode(errors="surrogatepass"), digest_size=16).digest()


class GroupPurges:
    """For each purged group, the time up to which its deletions are final."""

    def __init__(self) -> None:
        self._purged: dict[bytes, int] = {}  # by digest, oldest first
        self._all_ms = 0

    def purged_ms(self, group_id: str) -> int:
        """Return the time up to which a group's deletions are final, or 0."""
        return max(self._all_ms, self._purged.get(digest_of(group_id), 0)) if self._purged else 0

    def add(self, purges: Iterable[GroupPurge]) -> None:
        """Apply the purges of a command or a snapshot."""
        for digest, time_ms in purges:
            if digest == _ALL_GROUPS:
                self._all_ms = time_ms
                continue
            self._purged[digest] = max(time_ms, self._purged.pop(digest, 0))
            if len(self._purged) > PURGES_MAX:
                self._all_ms = max(self._all_ms, self._purged.pop(next(iter(self._purged))))

    def saved(self) -> list[GroupPurge]:
        """Return the rows for a snapshot."""
        first = [GroupPurge(_ALL_GROUPS, self._all_ms)] if self._all_ms else []
        return first + [GroupPurge(*each) for each in self._purged.items()]

    def install(self, saved: Iterable[GroupPurge]) -> None:
        """Replace the purges with those of a snapshot."""
        self._purged, self._all_ms = {}, 0
        self.add(saved)
