"""`ReplacedNames`: the topics that a restore has just deleted in order to create them again.

Running producers would otherwise auto-create such a topic before the restore does, again and again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kbroker.cluster.entities import Change
    from kbroker.seams import Clock

# Auto-creation resumes after this time, in case the restore has stopped.
HOLD_SECONDS = 30.0


class ReplacedNames:
    """The names that must not be auto-created for now."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._until: dict[str, float] = {}  # earliest first

    def __contains__(self, name: str) -> bool:
        return self._until.get(name, 0.0) > self._clock.monotonic()

    def apply(self, change: Change) -> None:
        """Hold the names that a restore has deleted, and release those that exist again."""
        now = self._clock.monotonic()
        while self._until and (name := next(iter(self._until))) not in self:
            del self._until[name]
        for name in change.names_replaced:
            self._until[name] = now + HOLD_SECONDS
        for topic in change.topics_created:
            self._until.pop(topic.name, None)
