"""Indexes over the members of a group whose assignment the broker computes: holders, and static members. Pure."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping
from typing import Any, Generic, TypeVar

from kbroker.errors import ErrorCode, KafkaError

K = TypeVar("K")  # a topic id, or a subtopology id


class Holders(Generic[K]):
    """Counts the members that hold each partition. No count is 0."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: dict[K, dict[int, int]] = {}

    def __bool__(self) -> bool:
        return bool(self._counts)

    def is_held(self, key: K, partition: int) -> bool:
        """Tell whether any member holds a partition."""
        return partition in self._counts.get(key, ())

    def count(self, held: Mapping[K, Collection[int]], step: int) -> None:
        """Count a member's partitions in (1) or out (-1)."""
        for key, partitions in held.items():
            holders = self._counts.get(key)
            if holders is None:
                self._counts[key] = dict.fromkeys(partitions, step)
                continue
            count(holders, partitions, step)
            if not holders:
                del self._counts[key]


class Instances:
    """The member id that each instance id belongs to (KIP-345)."""

    __slots__ = ("_member_ids",)

    def __init__(self) -> None:
        self._member_ids: dict[str, str] = {}

    def member_id_of(self, instance_id: str | None) -> str | None:
        """Return the id of the static member with an instance id."""
        return None if instance_id is None else self._member_ids.get(instance_id)

    def count(self, member_id: str, instance_id: str | None, step: int) -> None:
        """Count a member in (1) or out (-1)."""
        if instance_id is None:
            return
        if step > 0:
            self._member_ids[instance_id] = member_id
        elif self._member_ids.get(instance_id) == member_id:
            del self._member_ids[instance_id]

    def check(self, member_id: str, instance_id: str | None, members: Container[str]) -> None:
        """Raise KafkaError if the member that a request names is unknown, or another has its instance id."""
        if instance_id is None:
            if member_id not in members:
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Member {member_id} is not in the group.")
        elif (holder := self._member_ids.get(instance_id)) is None:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, f"Instance id {instance_id} is unknown.")
        elif holder != member_id:
            raise KafkaError(
                ErrorCode.FENCED_INSTANCE_ID,
                f"Static member {member_id} with instance id {instance_id} was fenced by member {holder}.",
            )


def count(counter: dict[Any, int], keys: Iterable[Any], step: int) -> None:
    """Add `step` to the count of each key, and drop counts of 0."""
    for key in keys:
        if now := counter.get(key, 0) + step:
            counter[key] = now
        else:
            counter.pop(key)
