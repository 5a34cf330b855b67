"""`Script`: the faults that one broker is to play, and its notes of what happened. Outlives the broker's restarts.

The broker's thread and the threads that serve the test use it at the same time.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from copy import deepcopy
from itertools import islice

from msgspec import Struct, field

from kbroker.testing.faults.chaos import Chaos
from kbroker.testing.faults.notes import Arrival, Event, Note, Page, Response
from kbroker.testing.faults.rules import Action, Filter, Rule

# The memory of the notes. Beyond it the oldest are dropped.
NOTES_BYTES_MAX = 256 << 20
# The memory of one note, without the message in it.
NOTE_BYTES = 300

Plan = Rule | Chaos


class Advance(Struct, frozen=True):
    """A call of `advance`: what was stored before it is `age_ms` older than its timestamp says."""

    wall_ms: int
    age_ms: int
    ends: dict[tuple[bytes, int], int]  # the end offset of each log at that time, by topic id and partition


class State(Struct):
    """The content of a script, as it moves to another process with its broker."""

    began: float = field(default_factory=time.monotonic)
    plans: list[Plan] = field(default_factory=list)
    advances: list[Advance] = field(default_factory=list)
    notes: Page = field(default_factory=lambda: Page(0, [], 0.0))


class Script:
    """The faults and the notes of one broker."""

    def __init__(self, state: State | None = None) -> None:
        state = state or State()
        self.advances = state.advances  # changed in the broker's thread alone
        self._began = state.began
        self._plans = state.plans
        self._first = state.notes.first  # the position of the oldest note that is kept
        self._notes = deque(state.notes.notes)
        self._notes_bytes = sum(map(_size_of, self._notes))
        self._changed = threading.Condition()

    def state(self) -> State:
        """Return all that a script in another process needs to go on."""
        return State(self._began, self.plans(), self.advances, self.read(0, 0.0))

    # -- faults

    def add(self, plan: Plan) -> int:
        """Add a fault, and return its index in `plans`."""
        with self._changed:
            self._plans.append(plan)
            self.note_event(f"planned: {plan}")
            return len(self._plans) - 1

    def cancel(self, index: int) -> None:
        """Let a fault hit no more requests."""
        with self._changed:
            self._plans[index].cancelled = True

    def plans(self) -> list[Plan]:
        """Return copies of all faults, in the order in which they were added."""
        with self._changed:
            return deepcopy(self._plans)

    def pick(self, api: str, matches: Callable[[Filter, Action], bool]) -> tuple[Action, Filter] | None:
        """Count a request for every fault that `matches` it, and return the first that is due. Chaos comes last."""
        picked = None
        with self._changed:
            plans = [plan for plan in self._plans if not plan.cancelled]
            for rule in plans:
                if isinstance(rule, Rule) and matches(rule.filter, rule.action):
                    rule.matched += 1
                    if picked is None and rule.is_due:
                        rule.hits += 1
                        picked = rule.action, rule.filter
            for chaos in plans:
                action = chaos.draw(api) if isinstance(chaos, Chaos) else None
                if picked is None and action is not None and matches(Filter(), action):
                    chaos.hits += 1
                    picked = action, Filter()
        return picked

    # -- notes

    def seconds(self) -> float:
        """Return the time of a note."""
        return time.monotonic() - self._began

    def note(self, note: Note) -> int:
        """Keep a note, and return its position."""
        with self._changed:
            self._notes.append(note)
            self._notes_bytes += _size_of(note)
            while self._notes_bytes > NOTES_BYTES_MAX:
                self._notes_bytes -= _size_of(self._notes.popleft())
                self._first += 1
            self._changed.notify_all()
            return self._first + len(self._notes) - 1

    def note_event(self, text: str) -> None:
        """Keep a note of something that the test has done."""
        self.note(Event(self.seconds(), text))

    def read(self, position: int, wait_seconds: float) -> Page:
        """Return the notes from a position on. Wait for one if there is none."""
        with self._changed:
            self._changed.wait_for(lambda: self._first + len(self._notes) > position, wait_seconds)
            first = max(position, self._first)
            newest_first = list(islice(reversed(self._notes), self._first + len(self._notes) - first))
            return Page(first, newest_first[::-1], self.seconds())


def _size_of(note: Note) -> int:
    return NOTE_BYTES + (len(note.body) if isinstance(note, Arrival | Response) else 0)
