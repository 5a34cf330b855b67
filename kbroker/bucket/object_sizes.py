"""`ObjectSizes`: a table of millions of objects, in 12 bytes each. A dict of their names would take ten times that.

A name is kept as a hash of 8 bytes. If two are equal, a sweep keeps an object that it could delete, or overlooks a loss.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from hashlib import blake2b

_KEY_BYTES, _SIZE_BYTES = 8, 4
_SIZE_MAX = (1 << 8 * _SIZE_BYTES) - 1
# A lookup searches one shard: 5 KB with 50 TiB in the bucket.
_SHARDS = 1 << 14


class ObjectSizes:
    """Sizes by object name. Threads may read it while nobody adds to it."""

    def __init__(self) -> None:
        self._shards: defaultdict[int, bytearray] = defaultdict(bytearray)

    def update(self, sizes: Mapping[str, int]) -> None:
        """Add objects. One that is known keeps its size."""
        for name, size in sizes.items():
            shard, key = self._place_of(name)
            if key not in shard:
                shard += key + min(size, _SIZE_MAX).to_bytes(_SIZE_BYTES)

    def size_of(self, name: str) -> int:
        """Return an object's size; -1 if it is not known."""
        shard, key = self._place_of(name)
        at = shard.find(key)
        return -1 if at < 0 else int.from_bytes(shard[at + _KEY_BYTES : at + _KEY_BYTES + _SIZE_BYTES])

    def __contains__(self, name: str) -> bool:
        return self.size_of(name) >= 0

    def _place_of(self, name: str) -> tuple[bytearray, bytes]:
        digest = blake2b(name.encode(errors="replace"), digest_size=_KEY_BYTES + 2).digest()
        return self._shards[int.from_bytes(digest[_KEY_BYTES:]) % _SHARDS], digest[:_KEY_BYTES]
