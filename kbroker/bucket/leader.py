"""`Leader`: a broker's part in the rounds of the controller. Marks the partitions that it leads, and uploads them.

Remembers one cut. Rows come with each call, so any broker can go on where another has stopped.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from kbroker.bucket.layout import Row
from kbroker.bucket.marked import MarkedLogs
from kbroker.bucket.methods import (
    AWAIT_COMMITS,
    RELEASE,
    TAKE_MARKS,
    UPLOAD,
    AwaitCommits,
    Committed,
    Mark,
    Marks,
    Release,
    Released,
    Stage,
    TakeMarks,
    Upload,
    Uploaded,
)
from kbroker.bucket.sender import Requests, Sender
from kbroker.bucket.store import Bucket
from kbroker.bucket.unsaved import UnsavedRecords
from kbroker.bucket.uploads import Unfinished, Uploading
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.cluster.state import ClusterState, Topic
from kbroker.config import Settings
from kbroker.cooperative import Job, Steps
from kbroker.coordination.calls import Calls
from kbroker.errors import KafkaError
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.seams import Clock, Random, Threads, Timer

# Transactions wait at most so long for a cut. It usually takes five round trips.
HOLD_SECONDS = 1.0
# An upload or a commit that takes longer is answered "not done yet", and the controller asks again.
ANSWER_SECONDS = 3.0
# The time between two looks at records that are not committed yet.
COMMIT_POLL_SECONDS = 0.02
# A cut is given up when its controller has not called for so long.
FORSAKEN_SECONDS = 30.0

STAGES = {TRANSACTIONS_TOPIC: Stage.TRANSACTIONS, GROUPS_TOPIC: Stage.GROUPS, SHARE_STATE_TOPIC: Stage.SHARES}

_OTHER_CUT = "has given the cut up"


def is_left_out(topic: Topic, state: ClusterState, settings: Settings) -> bool:
    """Tell whether a topic has opted out of the backup."""
    return (
        topic.name not in STAGES
        and settings.topic_config(state.topic_config(topic.name)).remote_log_copy_disable
    )


class _Cut:
    """The marks, the hold and the upload of one cut."""

    def __init__(self, id: bytes, clock: Clock) -> None:
        self.id = id
        self.marked = MarkedLogs(clock)
        self.held: list[Partition] = []
        self.hold: Timer | None = None  # while the hold lasts
        self.upload: Job[None] | None = None
        self.sender: Sender | None = None
        self.uploaded: Uploaded | None = None
        self.asked: tuple[Timer, Callable[[Uploaded], None]] | None = None
        self.forsaken: Timer | None = None

    def end_hold(self) -> None:
        if self.hold is not None:
            self.hold.cancel()
        held, self.held, self.hold = self.held, [], None
        for partition in held:
            partition.hold(held=False)

    def answer(self) -> None:
        """Answer the call that waits for the upload."""
        asked, self.asked = self.asked, None
        if asked is not None:
            asked[0].cancel()
            asked[1](
                self.uploaded or Uploaded("", stored_bytes=self.sender.stored_bytes if self.sender else 0)
            )

    def end(self) -> None:
        self.end_hold()
        for each in (self.upload, self.forsaken):
            if each is not None:
                each.cancel()
        self.marked.keep_only(set())
        self.uploaded = Uploaded(_OTHER_CUT)
        self.answer()


class Leader:
    """Serves the calls of `methods` between `start` and `stop`, and refuses them before and after."""

    def __init__(
        self,
        bucket: Bucket,
        *,
        settings: Settings,
        state: ClusterState,
        partitions: Replicas,
        calls: Calls,
        clock: Clock,
        threads: Threads,
        random: Random,
    ) -> None:
        self._bucket = bucket
        self._settings = settings
        self._state = state
        self._partitions = partitions
        self._queue = partitions.directory.queue
        self._clock = clock
        self._readers = threads.pool("bucket-read", 1, low_priority=True)
        self._requests = Requests(bucket, threads)
        self._unfinished: Unfinished = {}
        self._unsaved = UnsavedRecords(settings=settings, state=state, partitions=partitions, clock=clock)
        self._random = random
        self._is_serving = False  # before that a log that is not open may have records
        self._cut: _Cut | None = None
        self.marked_at = 0.0  # when a controller last asked for marks
        calls.serve(TAKE_MARKS, self._take_marks)
        calls.serve(RELEASE, self._release)
        calls.serve(UPLOAD, self._upload)
        calls.serve(AWAIT_COMMITS, self._await_commits)

    def start(self) -> None:
        """Take part in rounds. The logs are recovered."""
        self._is_serving, self.marked_at = True, self._clock.monotonic()

    def stop(self) -> None:
        """Give up the present cut, and take part in no other."""
        self._is_serving = False
        self._end_cut()

    def compactable_end(self, partition: Partition) -> int:
        """Return the offset below which a round of compaction may begin to work."""
        return self._unsaved.compactable_end(partition)

    def when_free(self, partition: Partition, seconds: float, go_on: Callable[[], None]) -> None:
        """Call `go_on` once compaction may change a partition's log, or after `seconds`."""

        def compacts() -> None:
            self._unfinished.pop((partition.topic_id, partition.tp.partition), None)
            go_on()

        if self._cut is None:
            return compacts()
        self._cut.marked.when_free(partition, seconds, compacts)

    def _end_cut(self) -> None:
        cut, self._cut = self._cut, None
        if cut is not None:
            cut.end()

    def _called(self, id: bytes) -> _Cut | None:
        """Return the cut of a call, unless it has ended."""
        cut = self._cut
        if cut is None or cut.id != id:
            return None
        if cut.forsaken is not None:
            cut.forsaken.cancel()
        cut.forsaken = self._clock.call_at(self._clock.monotonic() + FORSAKEN_SECONDS, self._end_cut)
        return cut

    # -- commits

    def _await_commits(self, request: AwaitCommits, answer: Callable[[Committed], None]) -> None:
        ends = {each: each.log.end for each in self._partitions if each.is_leader}
        self._check_commits(ends, self._clock.monotonic() + ANSWER_SECONDS, answer)

    def _check_commits(
        self, ends: dict[Partition, int], until: float, answer: Callable[[Committed], None]
    ) -> None:
        # A failed write takes records out of a log again.
        left = {
            each: end
            for each, end in ends.items()
            if each.is_leader and each.high_watermark < min(end, each.log.end)
        }
        now = self._clock.monotonic()
        if not left:
            answer(Committed(""))
        elif now >= until:
            tp = next(iter(left)).tp
            answer(
                Committed(
                    f"cannot commit the last records of {tp}: `kbroker cluster status` shows its replicas"
                )
            )
        else:
            self._clock.call_at(now + COMMIT_POLL_SECONDS, partial(self._check_commits, left, until, answer))

    # -- marks

    def _take_marks(self, request: TakeMarks, answer: Callable[[Marks], None]) -> None:
        if not self._is_serving:
            return answer(Marks("is starting or stopping"))
        if request.url != self._bucket.url:
            return answer(Marks(f"has another kbroker.bucket.url, {self._bucket.url}"))
        self.marked_at = self._clock.monotonic()
        if request.stage is Stage.TRANSACTIONS:
            self._end_cut()
            self._unsaved.note_cut()
            self._cut = _Cut(request.cut, self._clock)
            self._cut.hold = self._clock.call_at(self._clock.monotonic() + HOLD_SECONDS, self._cut.end_hold)
        cut = self._called(request.cut)
        if cut is None and request.stage is not Stage.LOOK:
            return answer(Marks(_OTHER_CUT))
        marks: list[Mark] = []
        Job(
            self._mark_all(request.stage, cut, marks),
            self._queue.scheduler.transactions,  # which are held meanwhile
            lambda error: answer(Marks(f"has failed: {error!r}" if error else "", marks)),
        ).start()

    def _mark_all(self, stage: Stage, cut: _Cut | None, marks: list[Mark]) -> Steps[None]:
        node_id = self._settings.node_id
        for topic in list(self._state.topics.values()):
            if stage not in (Stage.LOOK, STAGES.get(topic.name, Stage.RECORDS)):
                continue
            left_out = is_left_out(topic, self._state, self._settings)
            for index, view in enumerate(topic.partitions):
                yield 1
                if not self._is_serving or (cut is not None and cut is not self._cut):
                    return
                if view.leader == node_id and (mark := self._mark(topic, index, cut, left_out=left_out)):
                    marks.append(mark)

    def _mark(self, topic: Topic, index: int, cut: _Cut | None, *, left_out: bool) -> Mark | None:
        """Return a partition's mark, or None if its leader cannot tell what is committed (rule B2d)."""
        partitions, epoch = self._partitions, topic.partitions[index].leader_epoch
        is_held = cut is not None and topic.name == TRANSACTIONS_TOPIC
        if (
            self._state.topics.get(topic.name) is not topic
            or (topic.name, index) in partitions.failed_to_open
        ):
            return None
        if not is_held and partitions.if_open(topic.name, index) is None:
            return Mark(topic.id, index, epoch, 0, 0, left_out)
        try:
            partition = partitions.hosted(topic.name, index)
        except KafkaError:
            return None
        leads = partition.is_leader and partition.leader_epoch == epoch
        if not (leads and partition.is_watermark_current and partition.config.state.is_backed_up):
            return None
        mark = Mark(topic.id, index, epoch, partition.log.start, partition.high_watermark, left_out)
        if cut is not None:
            cut.marked.add(partition, mark)
            if is_held and cut.hold is not None:
                cut.held.append(partition)
                partition.hold(held=True)
        return mark

    def _release(self, request: Release, answer: Callable[[Released], None]) -> None:
        cut = self._called(request.cut)
        if cut is None:
            return answer(Released(_OTHER_CUT))
        has_lasted = cut.hold is not None
        cut.end_hold()
        answer(
            Released("" if has_lasted else f"could not hold transactions for more than {HOLD_SECONDS:g} s")
        )

    # -- uploads

    def _upload(self, request: Upload, answer: Callable[[Uploaded], None]) -> None:
        cut = self._called(request.cut)
        if cut is None or (cut.upload is None and request.rows is None):
            return answer(Uploaded(_OTHER_CUT))
        cut.answer()
        cut.asked = self._clock.call_at(self._clock.monotonic() + ANSWER_SECONDS, cut.answer), answer
        if cut.upload is None:
            cut.upload = Job(
                self._upload_rows(cut, request, request.rows or []), self._queue, partial(self._uploaded, cut)
            )
            cut.upload.start()
        elif cut.uploaded is not None:
            cut.answer()

    def _upload_rows(self, cut: _Cut, request: Upload, before: list[Row]) -> Steps[None]:
        cut.marked.keep_only({row.key for row in before})
        sender = cut.sender = Sender(self._requests, request.number, self._random, self._queue)
        uploading = Uploading(
            cut.marked,
            sender,
            self._unfinished,
            tidies=request.tidies,
            clock=self._clock,
            threads=self._readers,
        )
        rows = yield from uploading.run(before)
        cut.uploaded = Uploaded("", rows, sender.witness, sender.stored_bytes)

    def _uploaded(self, cut: _Cut, error: BaseException | None) -> None:
        cut.marked.keep_only(set())
        cut.uploaded = cut.uploaded or Uploaded(f"has failed to upload: {error!r}")
        cut.answer()
