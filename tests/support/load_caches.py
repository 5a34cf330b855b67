"""Measures the caches of tiered reads."""

from kbroker.tiering.cache import LoadCache


def cached_bytes(*caches: LoadCache) -> int:
    """Return the memory of the values that these caches have loaded and not evicted yet."""
    return sum(each.weight for cache in caches for each in cache._entries.values() if each.value is not None)
