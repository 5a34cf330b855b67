"""`Voters`: the brokers that vote in the cluster's Raft group, and what a majority of them is. Knows no addresses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kbroker.model import BrokerId


class Voters:
    """The voter set. A broker has one, which its links, its Raft log and its controller share.

    The ids are fixed. A journal or a peer with other voters is refused.
    """

    __slots__ = ("_ids",)

    def __init__(self, ids: Iterable[int]) -> None:
        self._ids = tuple(map(BrokerId, sorted(ids)))

    def __contains__(self, broker: object) -> bool:
        return broker in self._ids

    def __iter__(self) -> Iterator[BrokerId]:
        return iter(self._ids)

    def __len__(self) -> int:
        return len(self._ids)

    @property
    def ids(self) -> tuple[BrokerId, ...]:
        """The sorted ids, as messages and the journal hold them."""
        return self._ids

    @property
    def majority(self) -> int:
        """The size of the smallest majority."""
        return len(self._ids) // 2 + 1

    def is_majority(self, brokers: Iterable[int]) -> bool:
        """Tell whether `brokers` include a majority of the voters. Brokers without a vote do not count."""
        return len(set(brokers).intersection(self._ids)) >= self.majority

    def without(self, *brokers: int) -> list[BrokerId]:
        """Return the other voters."""
        return [voter for voter in self._ids if voter not in brokers]
