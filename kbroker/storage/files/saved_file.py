"""`SavedFile`: a small file that a thread rewrites after the state in memory has changed."""

from __future__ import annotations

from _thread import allocate_lock
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from kbroker.observe import logs

if TYPE_CHECKING:
    from kbroker.cooperative import Done
    from kbroker.seams import Threads

logger = logs.get_logger("storage")


class SavedFile:
    """Saves `content()` as JSON. All changes made during one write share the next write, and a failure is only logged."""

    def __init__(
        self, path: str, threads: Threads, content: Callable[[], object], replace: Callable[[bytes], None]
    ) -> None:
        """`replace` replaces the file at `path` atomically. It may block, and may raise OSError."""
        self.path = path
        self._threads = threads
        self._content = content
        self._replace = replace
        self._changes = 0
        self._saved = 0  # the value of `_changes` that the file has
        self._lock = allocate_lock()  # `save_now` may overtake a write in a thread
        self._is_writing = self._has_failed = False
        self._waiting: list[Done] = []

    @property
    def is_behind(self) -> bool:
        return self._saved < self._changes

    def changed(self) -> None:
        """Record that the content has changed, without saving it."""
        self._changes += 1

    def save(self, done: Done | None = None) -> None:
        """Save the changes in a thread, and then call `done(None)`. After a failure, `is_behind` stays true."""
        if done is not None:
            self._waiting.append(done)
        if self._is_writing:
            return
        waiting, self._waiting, self._is_writing = self._waiting, [], True
        if self.is_behind:
            write = partial(self._write, self._changes, msgspec.json.encode(self._content()))
            self._threads.run(write, partial(self._written, waiting))
        else:
            self._written(waiting, None, None)

    def save_now(self) -> None:
        """Save the changes at shutdown. This blocks the event loop."""
        if self.is_behind:
            with suppress(OSError):
                self._write(self._changes, msgspec.json.encode(self._content()))

    def _write(self, changes: int, data: bytes) -> None:
        with self._lock:
            if changes > self._saved:
                self._replace(data)
                self._saved = changes

    def _written(self, waiting: list[Done], _: None, error: BaseException | None) -> None:
        if error is not None and not self._has_failed:
            logger.warning("file not saved", file=self.path, error=str(error))
        self._is_writing, self._has_failed = False, error is not None
        if self._waiting:
            self.save()
        for done in waiting:
            done(None)
