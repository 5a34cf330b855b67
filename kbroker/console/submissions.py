"""`Submissions` remembers each browser's latest change and its unfinished ones, so that a form takes effect only once.

A double click, a reload, Back and a second tab all submit the same form again. A one-time token in the form would not
catch the last two, because they fetch the form again. So a submission is identified by a digest of what it asks for,
and is held back if a remembered change has the same digest. Earlier changes are forgotten, so that a user can set a
value, change it and set it back.

- A submission waits while an identical one is running, and then sees its outcome.
- A submission that is known to have changed nothing is not remembered. One that failed with a partial or an unknown
  outcome is, together with its page.
- Every form has the time at which it was opened, in `OPENED`. One that was opened before the change is always held back.
  One that was opened later may come from Back or may be meant. It takes effect if the change has been undone since
  (see `effects.py`), or if it was opened more than `HOLD_MS` after a change that is not unfinished.
- A form that deliberately comes after a change has that change's id in `FOLLOWS`, and is not held back. These forms are
  "Do it again", and the next step of an unfinished change. The new change replaces the old one and gets a new id, so a
  second click is held back, and so is every earlier step.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from sys import getsizeof

from kbroker.client.cluster import Cluster

FOLLOWS, OPENED = "follows", "opened"
# The fields that do not say what a form asks for. `facts` holds the state that a confirmation showed. `partitioner`
# is empty in a form, and set in the answer to that form's question and in the later rounds of a send.
_INCIDENTAL = ("form_token", "facts", "partitioner", FOLLOWS, OPENED)
HOLD_MS = 10 * 60_000
# Above either limit, the changes of the browsers that have been idle the longest are forgotten. The second limit counts
# the pages of failed changes, and the fields that are kept for "Do it again".
BROWSERS_MAX, KEPT_BYTES_MAX = 2000, 32 << 20
UNFINISHED_MAX = 5  # the number of unfinished changes that are kept for a browser, besides its latest change
DIGESTS_MAX = 50  # the number of digests that the steps of one change can have

Check = Callable[[Cluster], Awaitable[bool]]  # returns whether a change is still in effect


@dataclass(frozen=True, slots=True)
class Done:
    """A successful change: the page that it leads to, and the notice on that page."""

    target: str
    sentence: str
    command: str
    undo: str = ""


@dataclass(frozen=True, slots=True)
class Failed:
    """The response to a change that failed, but that may have taken effect in whole or in part."""

    status: int
    body: bytes


@dataclass(frozen=True, slots=True)
class Repeat:
    """A submission that was held back, as the form that makes the change again."""

    action: str
    fields: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Change:
    """A change that a browser has made, as of its latest step."""

    digests: tuple[str, ...]
    time_ms: int
    outcome: Done | Failed
    id: str
    in_effect: Check | None = None
    is_unfinished: bool = False  # whether its outcome leads to a form with the next step
    repeat: Repeat | None = None

    def precedes(self, fields: Mapping[str, str], by_ms: int = 0) -> bool:
        """Return whether a form was opened more than `by_ms` after this change."""
        try:
            return int(fields.get(OPENED, "")) > self.time_ms + by_ms
        except ValueError:
            return False

    @property
    def size_bytes(self) -> int:
        """The approximate memory of the parts whose size depends on the input."""
        outcome = self.outcome
        texts = [*self.digests]
        texts += [outcome.target, outcome.sentence, outcome.command] if isinstance(outcome, Done) else []
        texts += (
            [self.repeat.action, *self.repeat.fields, *self.repeat.fields.values()] if self.repeat else []
        )
        return sum(map(getsizeof, texts)) + (len(outcome.body) if isinstance(outcome, Failed) else 0)


class Submissions:
    """The remembered changes of each browser, and the submissions that are running."""

    def __init__(self) -> None:
        self._changes: dict[str, list[Change]] = {}  # the least recently used browser first
        self._size_bytes = 0
        self._running: dict[tuple[str, str], asyncio.Event] = {}

    @asynccontextmanager
    async def turn(self, browser: str, digest: str) -> AsyncIterator[None]:
        """Wait until the browser has no identical submission running, and make identical ones wait during the block."""
        key = browser, digest
        while key in self._running:
            await self._running[key].wait()
        self._running[key] = asyncio.Event()
        try:
            yield
        finally:
            self._running.pop(key).set()

    def changes_of(self, browser: str) -> list[Change]:
        """Return the browser's unfinished changes, followed by its latest change."""
        return self._changes.get(browser, [])

    def repeated_by(self, browser: str, digest: str, fields: Mapping[str, str]) -> Change | None:
        """Return the change that a submission repeats, unless the form follows that change or is much newer."""
        for change in reversed(self.changes_of(browser)):
            if digest in change.digests:
                has_expired = not change.is_unfinished and change.precedes(fields, HOLD_MS)
                return None if has_expired or fields.get(FOLLOWS) == change.id else change
        return None

    def remember(self, browser: str, change: Change, follows: str = "") -> None:
        """Make `change` the browser's latest change. It takes over the digests of the change whose id is `follows`."""
        earlier = self.changes_of(browser)
        inherited = [digest for each in earlier if each.id == follows for digest in each.digests]
        digests = tuple(dict.fromkeys([*change.digests, *inherited]))[:DIGESTS_MAX]
        unfinished = [
            each for each in earlier if each.is_unfinished and set(digests).isdisjoint(each.digests)
        ]
        self._keep(browser, [*unfinished[-UNFINISHED_MAX:], replace(change, digests=digests)])

    def update(self, browser: str, change: Change) -> None:
        """Replace the remembered change that has the same id, if there still is one."""
        self._keep(browser, [change if each.id == change.id else each for each in self.changes_of(browser)])

    def _keep(self, browser: str, changes: list[Change]) -> None:
        self._forget(browser)
        self._changes[browser] = changes
        self._size_bytes += sum(each.size_bytes for each in changes)
        while len(self._changes) > BROWSERS_MAX or (
            self._size_bytes > KEPT_BYTES_MAX and len(self._changes) > 1
        ):
            self._forget(next(iter(self._changes)))

    def _forget(self, browser: str) -> None:
        self._size_bytes -= sum(each.size_bytes for each in self._changes.pop(browser, []))


def digest_of(*parts: object) -> str:
    """Return a short digest of strings, numbers and their lists."""
    return hashlib.blake2b(repr(parts).encode(), digest_size=12).hexdigest()


def request_in(fields: Mapping[str, str], derived: Collection[str]) -> list[tuple[str, str]]:
    """Return the fields that say what a form asks for. `derived` names the fields that a preview computes from those."""
    return sorted(
        (name, value) for name, value in fields.items() if value and name not in (*_INCIDENTAL, *derived)
    )
