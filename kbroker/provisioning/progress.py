"""`Progress`: records which changes of a plan were made, so that a run that fails can say what it has done.

Changes are sent in batches, and a broker may accept only some entries of a batch. A request can also take effect although
its response is lost. A change therefore counts as not done only if every attempt to make it was rejected.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from enum import Enum

from kbroker.provisioning.changes import Change, Step


class Outcome(Enum):
    """The state of one change. The value is shown to users."""

    DONE = "done"
    UNKNOWN = "possibly done"
    NOT_DONE = "not done"


class Progress:
    """The outcome of each change of one run."""

    def __init__(self) -> None:
        self.made: list[Change] = []  # omits the topics that turned out to exist already
        self._done: set[tuple[Step, str]] = set()
        self._open_attempts: Counter[tuple[Step, str]] = Counter()

    def begin(self, changes: Iterable[Change]) -> None:
        """Record an attempt to make these changes. Call it before the request is sent."""
        self._open_attempts.update((each.step, each.name) for each in changes)

    def accept(self, change: Change, *, existed: bool = False) -> None:
        """Record that a change is in effect. `existed` means that another client may have made it."""
        self._done.add((change.step, change.name))
        if not existed:
            self.made.append(change)

    def reject(self, change: Change) -> None:
        """Record that the latest attempt to make a change had no effect."""
        self._open_attempts[change.step, change.name] -= 1

    def outcome_of(self, change: Change) -> Outcome:
        """Return what is known about a change."""
        if (change.step, change.name) in self._done:
            return Outcome.DONE
        return Outcome.UNKNOWN if self._open_attempts[change.step, change.name] else Outcome.NOT_DONE
