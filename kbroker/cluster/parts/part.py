"""`Part`: what `ClusterState` asks of each of its parts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from kbroker.cluster.entities import Change
from kbroker.cluster.snapshot import Snapshot

# By the class of a command: the function that applies it, names its effects in the `Change`, and returns its result.
Handlers = dict[type, Callable[[Any, Change], Any]]


class Part(Protocol):
    """Some fields of the cluster's state, with the commands that change them."""

    handlers: Handlers

    def write_to(self, saved: Snapshot) -> None:
        """Set this part's fields of a new snapshot. Equal states must give equal values, in equal order."""

    def install(self, saved: Snapshot, change: Change) -> None:
        """Take this part's fields of a snapshot, and name the differences in `change`."""


def differing(before: dict[Any, Any], after: dict[Any, Any]) -> list[Any]:
    """Return the keys that were added, removed or given another value, sorted."""
    return sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key))
