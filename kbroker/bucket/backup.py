"""`Backup`: the continuous backup of one broker. Every broker uploads; the controller also says when, and sweeps.

Only a stop waits for it, and only its own threads call the bucket.
"""

from __future__ import annotations

from collections.abc import Callable

from kbroker.bucket.asked import AskedPoint
from kbroker.bucket.departure import Departure
from kbroker.bucket.layout import Key
from kbroker.bucket.leader import Leader
from kbroker.bucket.methods import ASK_SAVED, REPORT, Advice, AskSaved, Report, Saved, Step
from kbroker.bucket.stops import Stops
from kbroker.bucket.store import Bucket
from kbroker.bucket.term import BackupStatus, Term, newest_whole
from kbroker.bucket.waits import answers
from kbroker.cluster.log import ReplicatedLog
from kbroker.config import Settings
from kbroker.cooperative import Steps
from kbroker.coordination.calls import Calls
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe.health import Health
from kbroker.replication.replicas import Replicas
from kbroker.seams import Clock, Random, Threads


class Backup:
    """Works from `start` until `stop`."""

    def __init__(
        self,
        bucket: Bucket,
        *,
        settings: Settings,
        cluster: ReplicatedLog,
        partitions: Replicas,
        calls: Calls,
        health: Health,
        clock: Clock,
        threads: Threads,
        random: Random,
    ) -> None:
        self.url = bucket.url
        self.leader = Leader(
            bucket,
            settings=settings,
            state=cluster.state,
            partitions=partitions,
            calls=calls,
            clock=clock,
            threads=threads,
            random=random,
        )
        self.departure = Departure(
            settings=settings, cluster=cluster, calls=calls, health=health, clock=clock
        )
        self._bucket = bucket
        self._settings = settings
        self._cluster = cluster
        self._calls = calls
        self._clock = clock
        self._queue = partitions.directory.queue
        self._threads = threads.pool("bucket-points", 2, low_priority=True)  # a round's and a sweep's
        self._random = random
        self._started_at = 0.0
        self._is_stopped = False
        self._term: Term | None = None
        self._stops: Stops | None = None  # with the term
        calls.serve(REPORT, self._advise)
        calls.serve(ASK_SAVED, self._tell_saved)

    @property
    def status(self) -> BackupStatus:
        """The state of the backup. Other brokers than the controller count the time since it has asked for changes."""
        if self._term is not None:
            return self._term.status
        return BackupStatus(
            self._clock.monotonic() - self.leader.marked_at, *newest_whole(self._cluster, self.url)
        )

    def start(self) -> None:
        """Take part in rounds, and make them whenever this broker is the controller. Returns at once."""
        self.leader.start()
        self._started_at = self._clock.monotonic()
        self._cluster.on_term(self._begin_term, self._end_term)
        self.departure.start()

    def stop(self) -> None:
        """Give up what is under way. Requests that were sent may still take effect."""
        self._is_stopped = True
        self.departure.stop()
        self._end_term()
        self.leader.stop()

    def create_point(self, seconds: float, done: Callable[[KafkaError | None], None]) -> AskedPoint:
        """Return the work for a new whole point, not started. Raise NOT_CONTROLLER on any other broker."""
        if self._term is None:
            raise KafkaError(ErrorCode.NOT_CONTROLLER)
        return AskedPoint(
            self._term, seconds, done, state=self._cluster.state, calls=self._calls, clock=self._clock
        )

    def saved_ends(self) -> Steps[dict[Key, int]]:
        """Return the offsets up to which the bucket has the logs. Without the controller's answer it has none."""
        controller = self._cluster.leader
        if controller not in self._cluster.state.brokers:
            return {}
        saved = (yield answers(self._calls, ASK_SAVED, {controller: AskSaved(self.url)}))[controller]
        return {} if saved is None else dict(saved.ends)

    def _tell_saved(self, request: AskSaved, answer: Callable[[Saved], None]) -> None:
        if self._term is None or request.url != self.url:
            return answer(Saved("is not the controller of this backup"))
        answer(Saved("", self._term.saved_ends))

    def _advise(self, report: Report, answer: Callable[[Advice], None]) -> None:
        stops = self._stops
        answer(Advice("no controller answers", Step.WAIT) if stops is None else stops.advise(report))

    def _begin_term(self) -> None:
        if not self._is_stopped:
            self._term = Term(
                self._bucket,
                self._started_at,
                settings=self._settings,
                cluster=self._cluster,
                calls=self._calls,
                clock=self._clock,
                threads=self._threads,
                queue=self._queue,
                random=self._random,
            )
            self._stops = Stops(self._term, settings=self._settings, cluster=self._cluster, clock=self._clock)

    def _end_term(self) -> None:
        parts = self._stops, self._term
        self._stops = self._term = None
        for each in parts:
            if each is not None:
                each.end()
