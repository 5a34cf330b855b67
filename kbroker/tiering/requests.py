"""`Requests`: runs the checks of `evidence` in threads, and tells a bucket that hangs from a queue that is long.

A request that hangs fails only after minutes, and a disk above its share may be full by then. But a time limit for
each check would also end those that only wait for a thread. So the limit is on the bucket: it *hangs* once it has
responded to no request of any check for HANG_TICKS ticks. The threads do nothing else, so a request was under way all
that time. Ticks are counted in place of seconds, so that a pause of this process counts as one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.bucket.store import LOSSES, BucketUnavailable
from kbroker.cooperative import Job, JobGroup, Queue, Resume, Steps, Wait, sleep
from kbroker.seams import Clock, Threads

TICK_SECONDS, HANG_TICKS = 0.25, 8
HANGS = "the bucket is not responding"


class Requests:
    """The checks of one broker that are queued or running."""

    def __init__(self, threads: Threads, clock: Clock, jobs: JobGroup, queue: Queue) -> None:
        self._threads, self._clock = threads, clock
        self._jobs, self._queue = jobs, queue
        self._open = 0
        self._has_response = False  # since the last tick; threads set it
        self._silent_ticks = 0
        self._watcher: Job[None] | None = None
        self._waiting: dict[object, Resume] = {}  # in `unless_hanging`

    @property
    def is_hanging(self) -> bool:
        """Whether checks are under way, and none has had a response for HANG_TICKS."""
        return self._silent_ticks >= HANG_TICKS and not self._has_response

    def run(self, check: Callable[[], object], resume: Resume) -> None:
        """Run a check in a thread. One with many requests calls `note_response` after each."""

        def ended(value: object, error: BaseException | None) -> None:
            self._open -= 1
            if error is None or isinstance(error, LOSSES) or not self._open:
                self._silent_ticks = 0
            resume(value, error)

        self._open += 1
        self._threads.run(check, ended)
        if self._watcher is None or self._watcher.ended:
            self._watcher = self._jobs.start(self._watch())

    def note_response(self) -> None:
        """Take note that the bucket responds. Any thread may call this."""
        self._has_response = True

    def unless_hanging(self, check: Callable[[Resume], None]) -> Wait:
        """Return a wait for a check that raises BucketUnavailable once the bucket hangs. The check itself goes on."""
        ticket = object()

        def ended(value: object, error: BaseException | None) -> None:
            if resume := self._waiting.pop(ticket, None):
                resume(value, error)

        def begin(resume: Resume) -> None:
            if self.is_hanging:  # further checks would only queue up
                return resume(None, BucketUnavailable(HANGS))
            self._waiting[ticket] = resume
            check(ended)

        return begin

    def _watch(self) -> Steps[None]:
        while self._open:
            yield sleep(self._clock, TICK_SECONDS)
            self._silent_ticks += 1
            if self._has_response or not self._open:
                self._has_response, self._silent_ticks = False, 0
            if self.is_hanging:
                waiting, self._waiting = self._waiting, {}
                for resume in waiting.values():
                    self._queue.later(partial(resume, None, BucketUnavailable(HANGS)))
