"""`BackupParticipant`: a broker's role in the controller's backups, for the partitions that it leads.

A check for changes is a single call, and leaves no state. A backup is a *session* of several calls, which all carry the
ID of its offset snapshot:

1. `CollectOffsets` for `__transaction_state` opens the session, and *holds* (freezes) that topic's high watermarks.
2. Three more `CollectOffsets` calls read the offsets of the other partitions. Each log is *pinned* when its offsets are
   read, which makes compaction wait for its upload.
3. `Release` ends the hold. If it does not arrive within HOLD_SECONDS, the hold expires and `Release` is refused.
4. `Upload` starts the upload. The controller repeats the call until the response contains the new entries. After the
   upload, the archives of tiered partitions are extended (*sealed*), or their lost ranges are repaired.

Invariants
----------
- There is at most one session. It ends when the next one opens, when the broker stops, or when the controller has not
  called for SESSION_TIMEOUT_SECONDS. So a failed controller leaves no hold and no pin behind.
- Every call of a backup gets a response within RESPONSE_SECONDS, however slow the bucket is.
- The controller sends the previous entries for each upload, so a new leader can continue where another one stopped.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from msgspec.structs import replace

from kbroker.bucket import repair
from kbroker.bucket.archive.resealer import Resealer
from kbroker.bucket.archive.sealer import Sealer, Unsealed, seal_limit
from kbroker.bucket.context import BackupContext
from kbroker.bucket.damage import DamageBypass
from kbroker.bucket.layout import Key
from kbroker.bucket.methods import (
    AWAIT_COMMITS,
    COLLECT_OFFSETS,
    COMPARE_URL,
    PUT_BACK,
    RELEASE,
    UPLOAD,
    AwaitCommits,
    Collected,
    CollectOffsets,
    Committed,
    CompareUrl,
    Noted,
    OffsetRange,
    PutBack,
    Release,
    Released,
    Stage,
    Upload,
    Uploaded,
)
from kbroker.bucket.offset_snapshot import STAGES
from kbroker.bucket.pins import PinnedLogs
from kbroker.bucket.sender import Requests, Sender
from kbroker.bucket.unsaved import UnsavedRecords
from kbroker.bucket.uploader import PartitionUploader, Unfinished
from kbroker.cluster.archive import Archive
from kbroker.cluster.commands import Loss
from kbroker.cluster.names import TRANSACTIONS_TOPIC
from kbroker.cluster.state import Topic
from kbroker.cooperative import Job, JobGroup, Steps, sleep
from kbroker.errors import KafkaError
from kbroker.replication.partition import Partition
from kbroker.replication.replicas import Replicas
from kbroker.seams import Threads

# The longest time for which a backup may pause transactions while it collects offsets. The collection usually takes
# five round trips between the controller and the brokers.
HOLD_SECONDS = 1.0
# The longest time before `Upload` or `AwaitCommits` gets a response. If the work has not finished, the response says
# so, and the controller asks again.
RESPONSE_SECONDS = 3.0
COMMIT_POLL_SECONDS = 0.02
SESSION_TIMEOUT_SECONDS = 30.0

_NO_SESSION = "has given the cut up"


class _Session:
    """A broker's state for one backup: its frozen high watermarks, the logs protected from compaction, and the upload."""

    def __init__(self, snapshot_id: bytes, context: BackupContext) -> None:
        self.snapshot_id = snapshot_id
        self.called_at = context.clock.monotonic()
        self.jobs = JobGroup(context.queue)
        self.pins = PinnedLogs(context.clock)
        # The partitions whose high watermarks are frozen, or None once the freeze has ended.
        self.held: list[Partition] | None = []
        # Writes the upload's objects to the bucket. None until the upload begins.
        self.sender: Sender | None = None
        # Extends the archives of tiered partitions. None until the upload reaches that step.
        self.sealer: Sealer | None = None
        # The final response to `Upload`. None until the upload ends.
        self.result: Uploaded | None = None
        # The job that responds to the latest `Upload` request. Waking it sends the response immediately.
        self.responder: Job[None] | None = None

    def end_hold(self) -> None:
        held, self.held = self.held, None
        for partition in held or ():
            partition.hold(held=False)

    def end_upload(self, result: Uploaded) -> None:
        self.pins.keep_only(set())
        self.result = result
        if self.responder is not None:
            self.responder.wake()


class BackupParticipant:
    """Serves the controller's calls between `start` and `stop`, and refuses them before and after."""

    def __init__(self, context: BackupContext, partitions: Replicas, threads: Threads) -> None:
        self._context, self._state, self._clock = context, context.cluster.state, context.clock
        self._partitions = partitions
        self._readers = threads.pool("bucket-read", 1, low_priority=True)
        self._requests = Requests(context.bucket, threads)
        self._unfinished: Unfinished = {}
        self._bypass = DamageBypass(context, self._requests.threads)
        self._unsaved = UnsavedRecords(context, partitions)
        # Whether the broker takes part in backups. It is False until log recovery has finished, because a log that is
        # not open yet would be mistaken for an empty log.
        self._is_serving = False
        self._session: _Session | None = None
        self.checked_at = 0.0  # when a controller last asked for offsets
        context.calls.serve(COLLECT_OFFSETS, self._collect_offsets)
        context.calls.serve(COMPARE_URL, self._compare_url)
        context.calls.serve(RELEASE, self._release)
        context.calls.serve(UPLOAD, self._upload)
        context.calls.serve(AWAIT_COMMITS, lambda *call: context.queue.add(self._await_commits(*call)))
        context.calls.serve(PUT_BACK, lambda *call: context.queue.add(self._put_back(*call)))

    def start(self) -> None:
        """Begin to take part in backups. Call this only after log recovery has finished."""
        self._is_serving, self.checked_at = True, self._clock.monotonic()

    def stop(self) -> None:
        """End the current backup session, and refuse to open new ones."""
        self._is_serving = False
        self._end_session()

    def compactable_end(self, partition: Partition) -> int:
        """Return the offset below which compaction may run without removing records that still await their backup."""
        return self._unsaved.compactable_end(partition)

    def when_free(self, partition: Partition, seconds: float, go_on: Callable[[], None]) -> None:
        """Call `go_on` once the running backup allows this log to be compacted, or after `seconds` at the latest."""

        def compacts() -> None:
            self._unfinished.pop((partition.topic_id, partition.tp.partition), None)
            go_on()

        if self._session is None:
            return compacts()
        self._session.pins.when_free(partition, seconds, compacts)

    # -- The session, which is this broker's state during one backup

    def _open_session(self, snapshot_id: bytes) -> None:
        self._end_session()
        self._unsaved.note_snapshot()
        self._session = session = _Session(snapshot_id, self._context)
        session.jobs.start(self._expire(session))

    def _expire(self, session: _Session) -> Steps[None]:
        """Unfreeze the high watermarks, and later end the session, if the controller does not do so in time."""
        yield sleep(self._clock, HOLD_SECONDS)
        session.end_hold()
        called_at = None
        while called_at != session.called_at:
            called_at = session.called_at
            yield sleep(self._clock, called_at + SESSION_TIMEOUT_SECONDS - self._clock.monotonic())
        self._end_session()

    def _end_session(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            session.end_hold()
            session.jobs.cancel()
            session.end_upload(Uploaded(_NO_SESSION))

    def _renew_session(self, snapshot_id: bytes) -> _Session | None:
        """Return the session for `snapshot_id` and extend its timeout, or return None if that session has ended."""
        if self._session is None or self._session.snapshot_id != snapshot_id:
            return None
        self._session.called_at = self._clock.monotonic()
        return self._session

    # -- Waiting until appended records are committed

    def _await_commits(self, request: AwaitCommits, respond: Callable[[Committed], None]) -> Steps[None]:
        deadline = self._clock.monotonic() + RESPONSE_SECONDS
        ends = {each: each.log.end for each in self._partitions if each.is_leader}
        # Wait until each high watermark reaches the log end offset saved above. If a failed write has truncated a log
        # since, wait only for its current end, because the saved offset might never be reached.
        while ends := {
            each: end
            for each, end in ends.items()
            if each.is_leader and each.high_watermark < min(end, each.log.end)
        }:
            if self._clock.monotonic() >= deadline:
                tp, hint = next(iter(ends)).tp, "`kbroker cluster status` shows its replicas"
                return respond(Committed(f"cannot commit the last records of {tp}: {hint}"))
            yield sleep(self._clock, COMMIT_POLL_SECONDS)
        respond(Committed(""))

    # -- Rebuilding an archive's lost chunk objects from the local log

    def _put_back(self, request: PutBack, respond: Callable[[Noted], None]) -> Steps[None]:
        topic = self._state.topics_by_id.get(request.topic_id)
        if topic is None or not self._is_serving or request.url != self._context.bucket.url:
            return respond(Noted("takes no part in this backup"))
        partition = self._partitions.if_open(topic.name, request.partition)
        if partition is None or not partition.is_leader or request.blocks[-1].end <= partition.log.start:
            return respond(Noted("does not have the records"))
        yield from repair.put_back(self._context, partition, request.blocks, self._requests.threads)
        respond(Noted(""))

    # -- Checking the bucket URL, and reporting partition offsets to the controller

    def _compare_url(self, request: CompareUrl, respond: Callable[[Noted], None]) -> None:
        respond(Noted(self._refusal_of(request.url), self._context.settings.forbids_tiering))

    def _refusal_of(self, url: str) -> str:
        own = self._context.bucket.url
        return "" if url == own else f"has another kbroker.bucket.url, {own}"

    def _collect_offsets(self, request: CollectOffsets, respond: Callable[[Collected], None]) -> None:
        if not self._is_serving:
            return respond(Collected("is starting or stopping"))
        if refusal := self._refusal_of(request.url):
            return respond(Collected(refusal))
        self.checked_at = self._clock.monotonic()
        if request.stage is Stage.TRANSACTIONS:
            self._open_session(request.snapshot_id)
        session = self._renew_session(request.snapshot_id)
        if session is None and request.stage is not Stage.CHECK:
            return respond(Collected(_NO_SESSION))
        ranges: list[OffsetRange] = []
        Job(
            self._read_stage(request.stage, session, ranges),
            # Run at the priority of transaction work, because transactions are paused until the offsets have been read.
            self._context.queue.scheduler.transactions,
            lambda error: respond(Collected(f"has failed: {error!r}" if error else "", ranges)),
        ).start()

    def _read_stage(self, stage: Stage, session: _Session | None, ranges: list[OffsetRange]) -> Steps[None]:
        node_id = self._context.settings.node_id
        for topic in list(self._state.topics.values()):
            if stage not in (Stage.CHECK, STAGES.get(topic.name, Stage.RECORDS)):
                continue
            left_out = self._state.is_left_out(topic.name)
            for index, view in enumerate(topic.partitions):
                yield 1
                if not self._is_serving or (session is not None and session is not self._session):
                    return
                if view.leader == node_id and (found := self._read(topic, index, session, left_out)):
                    ranges.append(found)

    def _read(self, topic: Topic, index: int, session: _Session | None, left_out: bool) -> OffsetRange | None:
        """Return a partition's offsets, or None if this broker has no reliable high watermark for it (rule B2d).

        Within a `session`, also pause compaction of the log, and freeze the high watermark of a transaction state
        partition.
        """
        partitions, epoch = self._partitions, topic.partitions[index].leader_epoch
        key, is_held = (topic.id, index), session is not None and topic.name == TRANSACTIONS_TOPIC
        if (
            self._state.topics.get(topic.name) is not topic
            or (topic.name, index) in partitions.failed_to_open
        ):
            return None
        must_open = is_held or key in self._state.archives or key in self._state.point_ends
        if not must_open and partitions.if_open(topic.name, index) is None:
            return OffsetRange(topic.id, index, epoch, 0, 0, left_out)
        try:
            partition = partitions.hosted(topic.name, index)
        except KafkaError:
            return None
        leads = partition.is_leader and partition.leader_epoch == epoch
        if not (leads and partition.is_watermark_current and partition.config.state.is_backed_up):
            return None
        offsets = OffsetRange(topic.id, index, epoch, partition.log.start, partition.high_watermark, left_out)
        if partition.tier is not None:
            archive = partition.tier.archive
            sealed_to = 0 if archive.manifest is None else archive.end
            offsets = replace(offsets, sealed_to=sealed_to, seal_to=seal_limit(partition, archive))
        if session is not None:
            session.pins.add(partition, offsets)
            if is_held and session.held is not None:
                session.held.append(partition)
                partition.hold(held=True)
        return offsets

    def _release(self, request: Release, respond: Callable[[Released], None]) -> None:
        session = self._renew_session(request.snapshot_id)
        if session is None:
            return respond(Released(_NO_SESSION))
        if session.held is None:
            return respond(Released(f"could not hold transactions for more than {HOLD_SECONDS:g} s"))
        session.end_hold()
        respond(Released(""))

    # -- Uploading logs and extending archives

    def _upload(self, request: Upload, respond: Callable[[Uploaded], None]) -> None:
        session = self._renew_session(request.snapshot_id)
        if session is None or (session.sender is None and request.entries is None):
            return respond(Uploaded(_NO_SESSION))
        if session.responder is not None:
            session.responder.wake()
        if session.sender is None:
            session.sender = Sender(self._requests, request.number, self._context.random, self._context.queue)
            session.jobs.start(self._upload_entries(session, session.sender, request))
        # The responder is not in `session.jobs`, because it must still respond after those jobs are cancelled.
        session.responder = Job(self._respond(session, session.sender, respond), self._context.queue)
        session.responder.start()

    def _respond(self, session: _Session, sender: Sender, respond: Callable[[Uploaded], None]) -> Steps[None]:
        if session.result is None:
            yield sleep(self._clock, RESPONSE_SECONDS)
        # Count the bytes that are read back for an archive's repair as progress, or the controller would conclude that
        # the upload hangs.
        read_bytes = 0 if session.sealer is None else session.sealer.untimed_bytes
        respond(session.result or Uploaded("", stored_bytes=sender.stored_bytes + read_bytes))

    def _upload_entries(self, session: _Session, sender: Sender, request: Upload) -> Steps[None]:
        before, pins = request.entries or [], session.pins
        uploader = PartitionUploader(
            pins,
            sender,
            self._unfinished,
            self._bypass,
            repacks=request.repacks,
            clock=self._clock,
            threads=self._readers,
        )
        losses: dict[Key, list[Loss]] = defaultdict(list)
        for loss in request.losses:
            losses[loss[:2]].append(loss)
        try:
            pins.keep_only({entry.key for entry in before})
            for archive in request.archives:
                if archive.key in losses and (pin := pins.get(archive.key)):
                    # To repair an archive, plan the upload as if nothing were archived yet. The records are then uploaded
                    # again into chunk objects, from which the lost parts can be replaced.
                    pins.add(pin[0], replace(pin[1], sealed_to=0, seal_to=archive.end))
            tiered = {each.key: (*pin, each) for each in request.archives if (pin := pins.get(each.key))}
            entries = yield from uploader.run(before)
            result = Uploaded("", entries, sender.sample_name, sender.stored_bytes)
            if due := [
                Unsealed(*tiered[each.key], each) for each in entries if each.key in tiered and not each.lack
            ]:
                result = yield from self._with_seals(session, result, due, losses, request.number)
        except Exception as error:  # noqa: BLE001 - an error boundary: the controller gets the error
            if not isinstance(error, OSError):
                self._context.queue.report(error)
            return session.end_upload(Uploaded(f"has failed to upload: {error!r}"))
        session.end_upload(result)

    def _with_seals(
        self,
        session: _Session,
        result: Uploaded,
        due: list[Unsealed],
        losses: dict[Key, list[Loss]],
        number: int,
    ) -> Steps[Uploaded]:
        context = self._context
        sealer = session.sealer = Sealer(
            context.bucket,
            context.archives,
            number,
            clock=self._clock,
            threads=self._requests.threads,
            queue=context.queue,
            random=context.random,
        )

        def seal(each: Unsealed) -> Steps[Archive | None]:
            lost = losses.get(each.archive.key)
            return Resealer(sealer, each, lost).run() if lost else sealer.extend(each)

        yield from sealer.run(due, seal)
        entries = [replace(each, lack=sealer.lost.get(each.key, each.lack)) for each in result.entries or ()]
        sample_name = sealer.sample_name or result.sample_name
        return Uploaded(
            "",
            entries,
            sample_name,
            result.stored_bytes,
            sealer.seals,
            list(sealer.lost),
            sealer.lost_manifests,
        )
