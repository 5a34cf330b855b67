"""`AskedPoint`: a new whole restore point that a client waits for at the controller."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.bucket.methods import AWAIT_COMMITS, AwaitCommits
from kbroker.bucket.store import BucketError, BucketUnavailable
from kbroker.bucket.term import EXPECTED, Term
from kbroker.bucket.waits import answers
from kbroker.cluster import features
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Job, Steps, sleep
from kbroker.coordination.calls import Calls
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import BrokerId
from kbroker.seams import Clock

# The pause after a round without a whole point. It doubles: each such round may store a partial one.
RETRY_SECONDS, RETRY_SECONDS_MAX = 0.25, 8.0


class AskedPoint:
    """Has rounds made until one is whole, the bucket refuses, or the time is over. Then calls `done` once."""

    def __init__(
        self,
        term: Term,
        seconds: float,
        done: Callable[[KafkaError | None], None],
        *,
        state: ClusterState,
        calls: Calls,
        clock: Clock,
    ) -> None:
        self._term = term
        self._done = done
        self._state = state
        self._calls = calls
        self._clock = clock
        self._problem = ""  # of the last try
        self._retry_seconds = RETRY_SECONDS
        self._job = Job(self._make(), term.queue, self._ended, expected=EXPECTED)
        self._timer = clock.call_at(clock.monotonic() + seconds, self._time_out)

    def start(self) -> None:
        """Begin the first try."""
        self._job.start()

    def cancel(self) -> None:
        """Ask for no further round. One that is under way goes on."""
        self._job.cancel()
        self._timer.cancel()

    def _make(self) -> Steps[None]:
        features.check_level(features.POINTS_ON_DEMAND, self._state.brokers.values())
        while problem := (yield from self._await_commits()):
            yield from self._pause_after(problem)
        self._problem = ""
        while problem := (yield from self._round()):
            yield from self._pause_after(problem)

    def _await_commits(self) -> Steps[str]:
        """Wait for the records of `acks=1`, which are acknowledged before they are committed. Return what is amiss."""
        brokers = list(self._state.unfenced)
        found = yield answers(
            self._calls, AWAIT_COMMITS, dict.fromkeys(map(BrokerId, brokers), AwaitCommits())
        )
        for broker in brokers:
            if found[broker] is None or found[broker].refusal:
                return (
                    f"broker {broker} {'does not answer' if found[broker] is None else found[broker].refusal}"
                )
        return ""

    def _round(self) -> Steps[str]:
        """Return why a round has made no whole point. Raise an error that another try would meet again."""
        try:
            problem: str = yield partial(self._term.next_round, is_forced=True)
        except (BucketUnavailable, KafkaError) as error:
            return str(error)
        return problem

    def _pause_after(self, problem: str) -> Steps[None]:
        if self._term.is_over:
            raise KafkaError(ErrorCode.NOT_CONTROLLER)
        self._problem = problem
        yield sleep(self._clock, self._retry_seconds)
        self._retry_seconds = min(2 * self._retry_seconds, RETRY_SECONDS_MAX)

    def _time_out(self) -> None:
        self.cancel()
        self._done(KafkaError(ErrorCode.REQUEST_TIMED_OUT, self._problem or self._term.progress))

    def _ended(self, error: BaseException | None) -> None:
        self._timer.cancel()
        if error is None or isinstance(error, KafkaError):
            return self._done(error)
        if isinstance(error, BucketError):
            return self._done(KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)))
        self._done(KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, repr(error)))
