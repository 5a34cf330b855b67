"""The partitions or tasks that a member holds, each with the epoch since which it does (KIP-1251). Pure."""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping
from typing import TypeVar

K = TypeVar("K")  # a topic id, or a subtopology id

JOIN_EPOCH = 0
LEAVE_EPOCH = -1
STATIC_LEAVE_EPOCH = -2  # the member keeps what it holds for the next one with its instance id


def held_from(partitions: Mapping[K, Collection[int]], epoch: int) -> dict[K, dict[int, int]]:
    """Return partitions as held since one epoch."""
    return {key: dict.fromkeys(some, epoch) for key, some in partitions.items() if some}


def is_within(owned: Mapping[K, Collection[int]], held: Mapping[K, Mapping[int, int]]) -> bool:
    """Tell whether all owned partitions are among the held ones."""
    return all(held.get(key, {}).keys() >= set(partitions) for key, partitions in owned.items())


def owns_any(owned: Mapping[K, Collection[int]] | None, held: Mapping[K, Mapping[int, int]]) -> bool:
    """Tell whether a member may own one of the held partitions. `owned` is None if it has not said."""
    if owned is None:
        return True
    return any(not some.keys().isdisjoint(owned.get(key, ())) for key, some in held.items())


def split(
    held: Mapping[K, Mapping[int, int]], target: Mapping[K, Container[int]]
) -> tuple[dict[K, dict[int, int]], dict[K, dict[int, int]]]:
    """Return the held partitions that are in the target, and the others."""
    inside: dict[K, dict[int, int]] = {}
    outside: dict[K, dict[int, int]] = {}
    for key, some in held.items():
        wanted = target.get(key, ())
        for partition, since in some.items():
            (inside if partition in wanted else outside).setdefault(key, {})[partition] = since
    return inside, outside
