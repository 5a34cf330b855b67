"""`Rounds`: the controller's way from a cut to a restore point. Knows no timers: its caller says when."""

from __future__ import annotations

from collections import defaultdict

from msgspec.structs import replace

from kbroker import __version__
from kbroker.bucket import rows
from kbroker.bucket.cuts import Cut, Cutter
from kbroker.bucket.layout import Key, Point, Row, Summary
from kbroker.bucket.methods import UPLOAD, Upload, Uploaded
from kbroker.bucket.points import OwnPoints
from kbroker.bucket.running_time import RunningTime
from kbroker.bucket.store import Bucket, BucketError, ObjectMissing
from kbroker.bucket.waits import answers
from kbroker.cluster.commands import BeginPoint
from kbroker.cluster.log import ReplicatedLog
from kbroker.cooperative import Queue, Steps, fan_out, in_thread, sleep
from kbroker.coordination.calls import Calls
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import BrokerId
from kbroker.seams import Clock, Threads

# Calls in a row that a broker may leave unanswered during its upload, and the pause after each.
UNANSWERED_MAX = 3
RETRY_SECONDS = 0.5
# An upload that has stored nothing for so long is given up. The point is partial then.
STALL_SECONDS = 300.0
# The texts of a summary are cut to so many bytes: it has a fixed room.
FLAW_BYTES_MAX = 600
CLUSTER_ID_BYTES_MAX = 200


class Rounds:
    """Makes one point at a time. The methods raise BucketError and KafkaError."""

    def __init__(
        self,
        bucket: Bucket,
        points: OwnPoints,
        cutter: Cutter,
        running_time: RunningTime,
        *,
        node_id: BrokerId,
        cluster: ReplicatedLog,
        calls: Calls,
        clock: Clock,
        threads: Threads,
        queue: Queue,
    ) -> None:
        self._bucket = bucket
        self._points = points
        self._cutter = cutter
        self._running_time = running_time
        self._node_id = node_id
        self._cluster = cluster
        self._calls = calls
        self._clock = clock
        self._threads = threads
        self._queue = queue
        # The rows of a round whose point was not stored, with its command: their objects need no second upload.
        self._unfinished: tuple[BeginPoint | None, list[Row]] = None, []
        self.stored_bytes: dict[BrokerId, int] = {}  # in the present round, by the brokers that still upload
        self._broken: set[Key] = set()
        self._seen: dict[BrokerId, int] = {}  # brokers whose objects this broker has found, with their epochs

    def upload_anew(self, keys: set[Key]) -> None:
        """Let the next point build on no object of these partitions."""
        self._broken |= keys

    def has_changed(self, look: Cut) -> bool:
        """Tell whether a new point would differ from the newest one."""
        point = self._points.newest
        if point is None or point.summary.number != self._cluster.state.backup.newest:
            return True
        if self._broken or point.state != look.state or (point.summary.flaw and not look.lacks):
            return True
        before = {row.key: row for row in point.rows}
        return not all(
            rows.is_current(before.get(key) or Row(*key), mark) for key, (_, mark) in look.marks.items()
        )

    def run(self, look: Cut, *, tidies: bool, is_forced: bool) -> Steps[Cut]:
        """Make a point, and return its cut. One that equals the newest is stored only if it is whole and `is_forced`."""
        yield from self._points.catch_up()
        begun = yield from self._points.begin()
        cut = yield from self._cutter.cut(look)
        broken, newest = set(self._broken), self._points.newest
        earlier = newest.rows if newest is not None else []
        if self._unfinished[0] == begun:
            earlier = self._unfinished[1]
        before = {row.key: row for row in earlier if row.key not in broken}
        after, work = _divided(cut, before, tidies=tidies)
        uploads = (
            self._upload(broker, Upload(cut.id, begun.number, tidies, work[broker]), after)
            for broker in cut.brokers
        )
        yield fan_out(uploads, max(len(cut.brokers), 1), self._queue)
        self._check_controller()
        point = self._point(
            begun, cut, [row for key in cut.names if (row := after.get(key, Row(*key))) != Row(*key)]
        )
        self._unfinished, self._broken = (begun, point.rows), self._broken - broken
        if newest is None or _content(newest) != _content(point) or (is_forced and point.summary.is_whole):
            yield from self._points.create(point)
        self._unfinished = None, []
        return cut

    def _check_controller(self) -> None:
        if self._cluster.leader != self._node_id:
            raise KafkaError(ErrorCode.NOT_CONTROLLER, "this broker is no longer the controller")

    def _upload(self, broker: BrokerId, request: Upload, after: dict[Key, Row]) -> Steps[None]:
        """Have a broker upload its rows, and put the outcome into `after`. Without rows it only ends its cut."""
        before = request.rows or []
        if not before:
            return self._calls.call(broker, UPLOAD, request, lambda answer: None)
        answer = yield from self._await_rows(broker, request)
        self.stored_bytes.pop(broker, None)
        refusal = answer.refusal or (yield from self._check_witness(broker, answer.witness))
        lacking = [replace(row, lack=f"broker {broker} {refusal}") for row in before] if refusal else None
        after |= {row.key: row for row in lacking or answer.rows or ()}

    def _await_rows(self, broker: BrokerId, request: Upload) -> Steps[Uploaded]:
        unanswered, self.stored_bytes[broker], moved_at = 0, 0, self._clock.monotonic()
        while unanswered < UNANSWERED_MAX and self._cluster.leader == self._node_id:
            answer: Uploaded | None = (yield answers(self._calls, UPLOAD, {broker: request}))[broker]
            if answer is None:
                unanswered += 1
                yield sleep(self._clock, RETRY_SECONDS)
            elif answer.refusal or answer.rows is not None:
                return answer
            else:
                unanswered, request = 0, replace(request, rows=None)
                if answer.stored_bytes != self.stored_bytes[broker]:
                    self.stored_bytes[broker], moved_at = answer.stored_bytes, self._clock.monotonic()
                elif self._clock.monotonic() > moved_at + STALL_SECONDS:
                    return Uploaded(
                        f"has stored nothing for {STALL_SECONDS:.0f} s: its bucket or its disk hangs"
                    )
        return Uploaded("does not answer")

    def _check_witness(self, broker: BrokerId, name: str) -> Steps[str]:
        """Return a refusal unless a broker's object is found here: one URL may name another folder or server there."""
        known = self._cluster.state.brokers.get(broker)
        if not name or broker == self._node_id or known is None or self._seen.get(broker) == known.epoch:
            return ""
        try:
            yield in_thread(self._threads, self._bucket.get, name, 0, 1)
        except ObjectMissing:
            return f"writes to another place than broker {self._node_id}: all brokers must share {self._bucket.url}"
        except BucketError as error:
            return f"has uploaded an object that cannot be read: {error}"
        self._seen[broker] = known.epoch
        return ""

    def _point(self, begun: BeginPoint, cut: Cut, found: list[Row]) -> Point:
        lacking = [row for row in found if row.lack]
        flaw = cut.flaw
        if lacking:
            first = lacking[0]
            others = f" and {len(lacking) - 1} more lack" if lacking[1:] else " lacks"
            flaw = f"{cut.names[first.key]}-{first.partition}{others} records: {first.lack}"
        summary = Summary(
            begun.number,
            begun.token,
            _shortened(self._cluster.state.cluster_id, CLUSTER_ID_BYTES_MAX),
            cut.time_ms,
            _shortened(flaw, FLAW_BYTES_MAX),
            topics=len(set(cut.names.values())),
            partitions=len(cut.names),
            lacking=len(lacking),
            data_bytes=sum(row.data_bytes for row in found),
            brokers=len(self._cluster.state.brokers),
            kbroker_version=__version__,
            running_ms=self._running_time.of_cut(cut),
            is_consistent=not cut.flaw,
        )
        return Point(summary, cut.state, found)


def _divided(
    cut: Cut, before: dict[Key, Row], *, tidies: bool
) -> tuple[dict[Key, Row], dict[BrokerId, list[Row]]]:
    """Return the rows that are complete without an upload, and the others by their leader."""
    after = {key: replace(before.get(key) or Row(*key), lack=why) for key, why in cut.lacks.items()}
    work: dict[BrokerId, list[Row]] = defaultdict(list)
    for key, (broker, mark) in cut.marks.items():
        row = before.get(key)
        if (empty := rows.without_records(mark)) is not None:
            after[key] = empty
        elif row is not None and rows.is_current(row, mark) and not tidies:
            after[key] = row
        else:
            work[broker].append(Row(*key) if row is None or row.is_left_out else row)
    return after, work


def _content(point: Point) -> tuple[bytes, list[Row], str]:
    return point.state, point.rows, point.summary.flaw


def _shortened(text: str, bytes_max: int) -> str:
    return text.encode()[:bytes_max].decode(errors="ignore")
