"""`Submissions` remembers each browser's recent changes, so that a form takes effect only once.

A double click, a reload, Back and a second tab all submit the same form again. A one-time token in the form would not
catch the last two, because they fetch the form again. So a submission is identified by a digest of what it asks for. If
a remembered change has the same digest, `Submissions.is_repeat` decides by the time at which the form was opened:

- A form that was opened before the change finished is a repeat, because its user had not seen the result.
- A later form may come from Back. It is a repeat while the change is recent and still in effect (see `effects.py`), if
  its `CONTENT` would be applied twice. For a send, that means any offset that was already sent. Any other form must have
  the same content as the browser's latest change, because a user who makes the changes A, B and A means all three.

A form that deliberately comes after a change has that change's id in `FOLLOWS`. These forms are "Do it again", and the
next step of an unfinished change, which holds back every other form. The new change takes the place of the old one and
gets a new id, so a second click is held back, and so is every earlier step.

A failure is remembered like a success, together with its page, unless it is known to have changed nothing.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from sys import getsizeof

from kbroker.client.cluster import Cluster
from kbroker.console.offset_ranges import OffsetRanges

FOLLOWS, OPENED = "follows", "opened"
# What a preview found for its form's fields: the `OffsetRanges` of a send, or a digest of a reset's offsets.
CONTENT = "content"
# The fields that do not say what a form asks for. `facts` holds the state that a confirmation showed. `partitioner`
# is empty in a form, and set in the answer to that form's question and in the later rounds of a send.
_INCIDENTAL = ("form_token", "facts", "partitioner", CONTENT, FOLLOWS, OPENED)
HOLD_MS = 10 * 60_000  # how long a change is recent
# Above this number of forms, a browser's oldest finished change is forgotten.
FORMS_MAX = 50
# Above either limit, the changes of the browsers that have been idle the longest are forgotten. The second limit counts
# the pages of failed changes, and the fields that are kept for "Do it again".
BROWSERS_MAX, KEPT_BYTES_MAX = 2000, 32 << 20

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
    # For a send: its number of offsets, how many of them were already sent, and the URL of a preview of the newer ones.
    offsets: int = 0
    offsets_sent: int = 0
    newer: str = ""


@dataclass(frozen=True, slots=True)
class Change:
    """A change that a browser has made, as of its latest step."""

    time_ms: int  # when that step ended
    outcome: Done | Failed
    id: str
    content: str = ""  # for a send, this includes the offsets of the earlier sends with the same digest
    in_effect: Check | None = None
    is_unfinished: bool = False  # whether its outcome leads to a form with the next step
    repeat: Repeat | None = None

    def precedes(self, fields: Mapping[str, str], by_ms: int = 0) -> bool:
        """Return whether a form was opened at least `by_ms` after this change's latest step."""
        try:
            return int(fields.get(OPENED, "")) >= self.time_ms + by_ms
        except ValueError:
            return False

    @property
    def size_bytes(self) -> int:
        """The approximate memory of the parts whose size depends on the input."""
        outcome = self.outcome
        texts = [self.content]
        texts += [outcome.target, outcome.sentence, outcome.command] if isinstance(outcome, Done) else []
        if repeat := self.repeat:
            texts += [repeat.action, repeat.newer, *repeat.fields, *repeat.fields.values()]
        return sum(map(getsizeof, texts)) + (len(outcome.body) if isinstance(outcome, Failed) else 0)


class Submissions:
    """The remembered changes of each browser, and the submissions that are running."""

    def __init__(self) -> None:
        # By browser and by the digest of the form. Both have the least recently changed entry first.
        self._changes: dict[str, dict[str, Change]] = {}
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

    def changes_of(self, browser: str) -> Mapping[str, Change]:
        """Return the browser's changes by the digests of their forms, with the latest change last."""
        return self._changes.get(browser, {})

    async def is_repeat(
        self, browser: str, first: Change, fields: Mapping[str, str], run: Callable[[Check], Awaitable[bool]]
    ) -> bool:
        """Return whether a form with the digest of the change `first` must be held back. `run` runs a check."""
        if fields.get(FOLLOWS):
            return fields[FOLLOWS] != first.id
        if first.is_unfinished or not first.precedes(fields):
            return True
        content = fields.get(CONTENT, "")
        if (offsets := OffsetRanges.parse(content)).count:
            is_twice = offsets.count_shared(OffsetRanges.parse(first.content)) > 0
        else:
            *_, latest = self.changes_of(browser).values()
            is_twice = latest.id == first.id and content == first.content
        if not is_twice or first.precedes(fields, HOLD_MS):
            return False
        return first.in_effect is None or await run(first.in_effect)

    def remember(self, browser: str, digest: str, change: Change, follows: str = "") -> None:
        """Make `change` the browser's latest change. It takes the place of the change whose id is `follows`."""
        changes = self._replacing(browser, follows, change)
        changes.pop(digest, None)
        self._keep(browser, changes | {digest: change})

    def update(self, browser: str, change: Change) -> None:
        """Replace the remembered change that has the same id, if there still is one."""
        self._keep(browser, self._replacing(browser, change.id, change))

    def _replacing(self, browser: str, old_id: str, new: Change) -> dict[str, Change]:
        return {
            digest: new if each.id == old_id else each for digest, each in self.changes_of(browser).items()
        }

    def _keep(self, browser: str, changes: dict[str, Change]) -> None:
        self._forget(browser)
        while len(changes) > FORMS_MAX or (len(changes) > 1 and _size_of(changes) > KEPT_BYTES_MAX):
            del changes[min(list(changes)[:-1], key=lambda each: changes[each].is_unfinished)]
        self._changes[browser] = changes
        self._size_bytes += _size_of(changes)
        while len(self._changes) > BROWSERS_MAX or (
            self._size_bytes > KEPT_BYTES_MAX and len(self._changes) > 1
        ):
            self._forget(next(iter(self._changes)))

    def _forget(self, browser: str) -> None:
        self._size_bytes -= _size_of(self._changes.pop(browser, {}))


def _size_of(changes: Mapping[str, Change]) -> int:
    return sum(each.size_bytes for each in changes.values())


def digest_of(*parts: object) -> str:
    """Return a short digest of strings, numbers and their lists."""
    return hashlib.blake2b(repr(parts).encode(), digest_size=12).hexdigest()


def request_in(fields: Mapping[str, str], derived: Collection[str]) -> list[tuple[str, str]]:
    """Return the fields that say what a form asks for. `derived` names the fields that a preview computes from those."""
    return sorted(
        (name, value) for name, value in fields.items() if value and name not in (*_INCIDENTAL, *derived)
    )
