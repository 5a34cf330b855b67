"""`Voters`: the brokers that vote in the cluster's Raft group, and what a majority of them is."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from kbroker.model import BrokerId, Endpoint


class VoterSet(msgspec.Struct, frozen=True, array_like=True):
    """The voters from one entry of the log on."""

    ids: tuple[int, ...]  # sorted
    endpoints: dict[int, tuple[Endpoint, ...]] = {}  # as registered then; none in a founding set


class Voters:
    """The latest voter set. A broker has one, which its links, its Raft log and its controller share.

    The log replaces its content when an entry with another set is appended or cut off, so the ids must not be kept.
    """

    __slots__ = ("_endpoints", "_ids")

    def __init__(self, ids: Iterable[int]) -> None:
        self._ids = tuple(map(BrokerId, sorted(ids)))
        self._endpoints: dict[int, tuple[Endpoint, ...]] = {}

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

    def endpoints_of(self, voter: int) -> Sequence[Endpoint]:
        """Return the endpoints that a voter had registered when the set last changed."""
        return self._endpoints.get(voter, ())

    def replace(self, voter_set: VoterSet) -> None:
        """Take another set."""
        self._ids = tuple(map(BrokerId, voter_set.ids))
        self._endpoints = voter_set.endpoints
