"""`Changes`: the list of administrative changes, with who made each and the values that it replaced.

A command that a client caused has an `Origin`. Its entries are derived when it is applied, because only then are the old
values certain. They therefore commit together with the change, and every broker has them.

Versions before 0.26 ignore origins, and omit the list from their snapshots. So nothing is stored while such a broker is
registered, and the list counts as complete only from the time when the last one was upgraded. The entries are still
returned to the proposer, which needs them for its audit log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.entities import Change
from kbroker.cluster.parts.part import Handlers
from kbroker.cluster.snapshot import ChangeList, Snapshot

if TYPE_CHECKING:
    from kbroker.cluster.changes.effects import Observed
    from kbroker.cluster.changes.entries import Entry


class Recorded(NamedTuple):
    """The result of a command that has an origin: the command's own result, and the entries without any limit."""

    result: Any
    entries: list[Entry]


class Changes:
    """The part of the cluster state for the list of changes."""

    def __init__(self, state: Observed) -> None:
        self._state = state
        self.stored = ChangeList()
        self.handlers: Handlers = {}

    @property
    def is_recording(self) -> bool:
        """Whether all registered brokers keep the list."""
        return self._state.feature_level >= features.CHANGES

    def record(self, command: c.Command, origin: c.Origin, apply: Callable[[], Any]) -> Recorded:
        """Call `apply`, which applies `command`, and store the entries for what it has changed."""
        from kbroker.cluster.changes import effects, stored

        result, entries = effects.applied(self._state, command, apply)
        if self.is_recording:
            stored.add(self.stored, origin, entries)
        return Recorded(result, entries)

    def registered(self, command: c.RegisterBroker) -> None:
        """Update the time from which changes are recorded, after a registration."""
        self.stored.since_ms = (self.stored.since_ms or command.time_ms) if self.is_recording else 0

    def write_to(self, saved: Snapshot) -> None:
        saved.changes = _copy(self.stored)

    def install(self, saved: Snapshot, change: Change) -> None:
        self.stored = _copy(saved.changes)


def _copy(changes: ChangeList) -> ChangeList:
    return replace(changes, by_client={client: own.copy() for client, own in changes.by_client.items()})
