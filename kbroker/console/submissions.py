"""`Submissions` remembers each browser's latest change, so that a form takes effect only once.

A double click, a reload, Back and a second tab all submit the same form again. A one-time token in the form would not
catch the last two, because they fetch the form again. So a submission is identified by a digest of what it asks for,
and is held back if the browser's latest change has the same digest. Earlier changes are forgotten, so that a user can
set a value, change it and set it back.

- A submission waits while an identical one is running, and then sees its outcome.
- A submission that is known to have changed nothing is not remembered. One that failed with a partial or an unknown
  outcome is, together with its page.
- "Do it again" submits the fields with `AGAIN`, which holds the id of the change that it repeats. The new change gets a
  new id, so a second click on that button is held back too.
- A form that continues a failed change lists the digests of the earlier attempts in `CONTINUES`. They count as the same
  change, so going Back from the result does not start over.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from sys import getsizeof

AGAIN, CONTINUES = "again", "continues"
# The fields that do not say what a form asks for. `facts` holds the state that a confirmation showed.
_INCIDENTAL = ("form_token", "facts", AGAIN)
# Above either limit, the changes of the browsers that have been idle the longest are forgotten. The second limit counts
# the pages of failed changes, and the fields that are kept for "Do it again".
BROWSERS_MAX, KEPT_BYTES_MAX = 2000, 32 << 20
ATTEMPTS_MAX = 50  # the number of earlier attempts that a form in `CONTINUES` stays linked to


@dataclass(frozen=True, slots=True)
class Done:
    """A successful change: the page that it leads to, and the notice on that page."""

    target: str
    sentence: str
    command: str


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
    """A browser's latest change."""

    digests: Collection[str]
    time_ms: int
    outcome: Done | Failed
    id: str = field(default_factory=lambda: secrets.token_hex(8))
    repeat: Repeat | None = None

    def is_repeated_by(self, digest: str, fields: Mapping[str, str]) -> bool:
        """Return whether a submission asks for this change again, other than through its "Do it again" button."""
        return digest in self.digests and fields.get(AGAIN) != self.id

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
    """The latest change of each browser, and the submissions that are running."""

    def __init__(self) -> None:
        self._latest: dict[str, Change] = {}  # the least recently used first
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

    def latest(self, browser: str) -> Change | None:
        return self._latest.get(browser)

    def remember(self, browser: str, change: Change) -> None:
        """Replace the browser's latest change."""
        self._forget(browser)
        self._latest[browser] = change
        self._size_bytes += change.size_bytes
        while len(self._latest) > BROWSERS_MAX or (
            self._size_bytes > KEPT_BYTES_MAX and len(self._latest) > 1
        ):
            self._forget(next(iter(self._latest)))

    def _forget(self, browser: str) -> None:
        if change := self._latest.pop(browser, None):
            self._size_bytes -= change.size_bytes


def digest_of(*parts: object) -> str:
    """Return a short digest of strings, numbers and their lists."""
    return hashlib.blake2b(repr(parts).encode(), digest_size=12).hexdigest()


def request_in(fields: Mapping[str, str], derived: Collection[str]) -> list[tuple[str, str]]:
    """Return the fields that say what a form asks for. `derived` names the fields that a preview computes from those."""
    return sorted(
        (name, value) for name, value in fields.items() if value and name not in (*_INCIDENTAL, *derived)
    )


def attempts_in(fields: Mapping[str, str], digest: str) -> list[str]:
    """Return the digests of the attempts that a submission continues, followed by its own `digest`."""
    return [*fields.get(CONTINUES, "").split()[-ATTEMPTS_MAX:], digest]
