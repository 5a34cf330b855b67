"""`Changes`: the records and effects of one event of a group whose memory runs ahead of the log. Pure."""

from __future__ import annotations

from typing import TypeVar

from kbroker.cooperative import Work, begin_now
from kbroker.coordination.record_building import Record
from kbroker.groups.events import Effect, Log, Run, Save

T = TypeVar("T")

# Slices of a computation that are done within the event that needs it. The rest follows between other requests.
SLICES_AT_ONCE = 4


class Changes:
    """Collects the steps of one event. Their records become one `Save`, ahead of all other effects."""

    __slots__ = ("_effects", "_records")

    def __init__(self) -> None:
        self._records: list[Record] = []
        self._effects: list[Effect] = []

    def save(self, *records: Record) -> None:
        """Note records of a change that memory has already."""
        self._records += records

    def log(self, event: str, **fields: object) -> None:
        """Note a line for the broker's log."""
        self._effects.append(Log(event, fields))

    def run(self, work: Work[object]) -> None:
        """Have work done between other requests. Its result comes back as an event."""
        self._effects.append(Run(work))

    def begin(self, work: Work[T]) -> T | None:
        """Return the result of short work. Longer work goes on as with `run`, and None is returned."""
        if (result := begin_now(work, SLICES_AT_ONCE)) is None:
            self.run(work)
        return result

    def take(self) -> list[Effect]:
        """Return the effects since the last call."""
        effects, self._effects = self._effects, []
        if self._records:
            effects.insert(0, Save(self._records))
            self._records = []
        return effects
