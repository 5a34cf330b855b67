"""The partitions or tasks that a member holds, each with the member epoch in which it was assigned (KIP-1251)."""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping
from typing import TypeVar

K = TypeVar("K")  # a topic id, or a subtopology id

JOIN_EPOCH = 0
LEAVE_EPOCH = -1
# The epoch of a static member that leaves temporarily. Its assignment is kept for the next member with its instance id.
STATIC_LEAVE_EPOCH = -2


def held_from(partitions: Mapping[K, Collection[int]], epoch: int) -> dict[K, dict[int, int]]:
    """Return the partitions by topic or subtopology, each mapped to `epoch` as the epoch of its assignment."""
    return {key: dict.fromkeys(some, epoch) for key, some in partitions.items() if some}


def is_within(owned: Mapping[K, Collection[int]], held: Mapping[K, Mapping[int, int]]) -> bool:
    """Return whether every partition that a member reports as `owned` is among the `held` partitions."""
    return all(held.get(key, {}).keys() >= set(partitions) for key, partitions in owned.items())


def owns_exactly(owned: Mapping[K, Collection[int]], held: Mapping[K, Mapping[int, int]]) -> bool:
    """Return whether a member reports all of the `held` partitions as `owned`, and no others."""
    return all(held.get(key, {}).keys() == set(owned.get(key, ())) for key in owned.keys() | held.keys())


def owns_any(owned: Mapping[K, Collection[int]] | None, held: Mapping[K, Mapping[int, int]]) -> bool:
    """Return whether a member may still own any of the `held` partitions. Assume so if `owned` is None (not reported)."""
    if owned is None:
        return True
    return any(not some.keys().isdisjoint(owned.get(key, ())) for key, some in held.items())


def split(
    held: Mapping[K, Mapping[int, int]], target: Mapping[K, Container[int]]
) -> tuple[dict[K, dict[int, int]], dict[K, dict[int, int]]]:
    """Split the held partitions into those that are in the target assignment and those that are not."""
    inside: dict[K, dict[int, int]] = {}
    outside: dict[K, dict[int, int]] = {}
    for key, some in held.items():
        wanted = target.get(key, ())
        for partition, since in some.items():
            (inside if partition in wanted else outside).setdefault(key, {})[partition] = since
    return inside, outside
