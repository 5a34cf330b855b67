"""`BackupRunner`: the controller's steps of one backup. `BackupScheduler` decides when a backup runs.

1. Find the newest restore point in the bucket, and commit the next point's token to the metadata log (rules B6).
2. Take an offset snapshot.
3. Send each leader the previous entries of its changed partitions. All leaders upload concurrently, and return new
   entries. If a leader fails, its entries are incomplete and the point is partial. Leaders of tiered partitions also
   return *seals*, which are committed with the point. A seal extends an archive or replaces its lost ranges.
4. Store the point, and commit it as the newest. The point is stored last, so it never refers to an unfinished object.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial

from msgspec.structs import replace

from kbroker import __version__
from kbroker.bucket import planner
from kbroker.bucket.archive.store import retried
from kbroker.bucket.context import BackupContext
from kbroker.bucket.layout import Key, PartitionEntry, Point, Summary
from kbroker.bucket.lost_objects import LostObjects
from kbroker.bucket.methods import UPLOAD, Upload, Uploaded
from kbroker.bucket.offset_snapshot import OffsetCollector, OffsetSnapshot
from kbroker.bucket.points import OwnPoints
from kbroker.bucket.running_time import RunningTime
from kbroker.bucket.store import BucketError, ObjectMissing
from kbroker.cluster.archive import Archive, Seal
from kbroker.cluster.commands import BeginPoint, Loss
from kbroker.cooperative import Steps, fan_out, in_thread, sleep
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import BrokerId

# The controller gives up on a broker after this many consecutive `Upload` calls without a response. It waits
# RETRY_SECONDS after each such call.
CALLS_WITHOUT_RESPONSE_MAX = 3
RETRY_SECONDS = 0.5
# An upload that has stored nothing for this long is abandoned, which makes the restore point partial.
STALL_SECONDS = 300.0
# The text fields of a restore point's summary are truncated to these sizes, so that it fits into SUMMARY_BYTES_MAX.
FLAW_BYTES_MAX = 600
CLUSTER_ID_BYTES_MAX = 200


class BackupRunner:
    """Creates one restore point at a time. The methods raise BucketError or KafkaError if the backup fails."""

    def __init__(
        self,
        context: BackupContext,
        points: OwnPoints,
        collector: OffsetCollector,
        running_time: RunningTime,
        lost: LostObjects,
    ) -> None:
        self._context, self._cluster, self._clock = context, context.cluster, context.clock
        self._node_id = context.settings.node_id
        self._points = points
        self._collector = collector
        self._running_time = running_time
        self._lost = lost
        # The `BeginPoint` command and the entries of a backup whose restore point could not be stored. A retry of the
        # same point builds on these entries, so that their objects are not uploaded again.
        self._unfinished: tuple[BeginPoint | None, list[PartitionEntry]] = None, []
        # The progress in bytes of each broker that is still uploading for the current backup.
        self.stored_bytes: dict[BrokerId, int] = {}
        self._broken: set[Key] = set()

    def upload_anew(self, keys: set[Key]) -> None:
        """Make the next backup upload these partitions from scratch, without reusing any of their objects."""
        self._broken |= keys

    def has_changed(self, check: OffsetSnapshot) -> bool:
        """Return whether a new restore point would differ from the newest one, judging by the offsets in `check`."""
        point = self._points.newest
        if point is None or point.summary.number != self._cluster.state.backup.newest:
            return True
        if self._broken or point.state != check.state or (point.summary.flaw and not check.missing):
            return True
        if self._lost.due(check):
            return True
        before = {entry.key: entry for entry in point.entries}
        return not all(
            planner.is_current(before.get(key) or PartitionEntry(*key), offsets)
            for key, (_, offsets) in check.ranges.items()
        )

    def run(
        self, check: OffsetSnapshot, *, repacks: bool, is_forced: bool, may_seal: bool
    ) -> Steps[OffsetSnapshot]:
        """Take a backup, and return its offset snapshot. `check` is the result of the preceding check for changes.

        With `repacks`, objects that contain deleted records are replaced. With `may_seal`, archives are extended or
        repaired. A restore point that equals the newest one is stored only if it is whole and `is_forced` is set.
        """
        yield from self._points.catch_up()
        begun = yield from self._points.begin()
        snapshot = yield from self._collector.snapshot(check)
        broken, newest = set(self._broken), self._points.newest
        earlier = newest.entries if newest is not None else []
        if self._unfinished[0] == begun:
            earlier = self._unfinished[1]
        before = {entry.key: entry for entry in earlier if entry.key not in broken}
        due = self._lost.due(snapshot) if may_seal else {}
        losses = _assign_losses(snapshot, due)
        after, work = _assign_uploads(snapshot, before, repacks=repacks)
        archives = _archives_to_extend(snapshot) if may_seal else {}
        responses: list[Uploaded] = []
        uploads = (
            self._upload(
                broker,
                Upload(
                    snapshot.id, begun.number, repacks, work[broker], archives.get(broker, []), losses[broker]
                ),
                responses,
            )
            for broker in snapshot.brokers
        )
        yield fan_out(uploads, max(len(snapshot.brokers), 1), self._context.queue)
        if self._cluster.leader != self._node_id:
            raise KafkaError(ErrorCode.NOT_CONTROLLER, "this broker is no longer the controller")
        after |= {entry.key: entry for each in responses for entry in each.entries or ()}
        seals = tuple(seal for each in responses for seal in each.seals)
        entries = (after.get(key, PartitionEntry(*key)) for key in snapshot.names)
        point = self._point(
            begun, snapshot, [each for each in entries if each != PartitionEntry(*each.key)], seals
        )
        self._unfinished, self._broken = (begun, point.entries), self._broken - broken
        self.upload_anew({key for each in responses for key in each.lost})
        if newest is None or _content(newest) != _content(point) or (is_forced and point.summary.is_whole):
            yield from self._points.create(point)
        self._unfinished = None, []
        self._lost.note_seals(snapshot, due)
        self._lost.suspect(key for each in responses for key in each.lost_manifests)
        return snapshot

    def _upload(self, broker: BrokerId, request: Upload, responses: list[Uploaded]) -> Steps[None]:
        """Have a broker upload the partitions in `request`, and append the outcome to `responses`.

        A broker with nothing to upload still gets the request, so that it resumes compaction. Its response is not
        awaited.
        """
        before = request.entries or []
        if not before:
            return self._context.calls.call(broker, UPLOAD, request, lambda response: None)
        response = yield from self._await_entries(broker, request)
        self.stored_bytes.pop(broker, None)
        refusal = response.refusal or (yield from self._check_same_bucket(broker, response.sample_name))
        if refusal:
            response = Uploaded(
                refusal, [replace(entry, lack=f"broker {broker} {refusal}") for entry in before]
            )
        responses.append(response)

    def _await_entries(self, broker: BrokerId, request: Upload) -> Steps[Uploaded]:
        without_response, self.stored_bytes[broker], moved_at = 0, 0, self._clock.monotonic()
        while without_response < CALLS_WITHOUT_RESPONSE_MAX and self._cluster.leader == self._node_id:
            response: Uploaded | None = (yield self._context.call_all(UPLOAD, {broker: request}))[broker]
            if response is None:
                without_response += 1
                yield sleep(self._clock, RETRY_SECONDS)
            elif response.refusal or response.entries is not None:
                return response
            else:
                without_response, request = 0, replace(request, entries=None, archives=[], losses=[])
                if response.stored_bytes != self.stored_bytes[broker]:
                    self.stored_bytes[broker], moved_at = response.stored_bytes, self._clock.monotonic()
                elif self._clock.monotonic() > moved_at + STALL_SECONDS:
                    return Uploaded(
                        f"has stored nothing for {STALL_SECONDS:.0f} s: its bucket or its disk hangs"
                    )
        return Uploaded("does not answer")

    def _check_same_bucket(self, broker: BrokerId, name: str) -> Steps[str]:
        """Return an error message if the controller cannot read the object that `broker` has uploaded.

        The same URL may refer to a different folder or server on that broker.
        """
        if not name or broker == self._node_id:
            return ""
        try:
            yield in_thread(self._context.threads, retried, partial(self._context.bucket.get, name, 0, 1))
        except ObjectMissing:
            return f"writes to another place than broker {self._node_id}: all brokers must share {self._context.bucket.url}"
        except BucketError as error:
            return f"has uploaded an object that cannot be read: {error}"
        return ""

    def _point(
        self,
        begun: BeginPoint,
        snapshot: OffsetSnapshot,
        found: list[PartitionEntry],
        seals: tuple[Seal, ...],
    ) -> Point:
        lacking = [entry for entry in found if entry.lack and entry.key not in snapshot.lost]
        flaw = snapshot.flaw
        if lacking:
            first = lacking[0]
            led = snapshot.ranges.get(first.key)
            why = first.lack if led is None else self._context.at_broker(led[0], first.lack)
            others = f" and {len(lacking) - 1} more lack" if lacking[1:] else " lacks"
            flaw = f"{snapshot.names[first.key]}-{first.partition}{others} records: {why}"
        archives = snapshot.archives | {each.archive.key: each.archive for each in seals}
        summary = Summary(
            begun.number,
            begun.token,
            _shortened(self._cluster.state.cluster_id, CLUSTER_ID_BYTES_MAX),
            snapshot.time_ms,
            _shortened(flaw, FLAW_BYTES_MAX),
            topics=len(set(snapshot.names.values())),
            partitions=len(snapshot.names),
            lacking=len(lacking),
            data_bytes=sum(entry.data_bytes for entry in found),
            brokers=len(self._cluster.state.brokers),
            kbroker_version=__version__,
            running_ms=self._running_time.of_snapshot(snapshot),
            is_consistent=not snapshot.flaw,
            archived_bytes=sum(each.size for each in archives.values()),
        )
        return Point(summary, snapshot.state, found, seals, bool(seals or snapshot.archives))


def _assign_losses(snapshot: OffsetSnapshot, due: dict[Key, list[Loss]]) -> dict[BrokerId, list[Loss]]:
    """Group the lost offset ranges in `due` by the leader that must archive them again.

    This also changes `snapshot`. It sets each affected partition's `seal_to`, so that the leader is sent the archive even
    if there are no new records to add to it.
    """
    losses: dict[BrokerId, list[Loss]] = defaultdict(list)
    for key, parts in due.items():
        broker, offsets = snapshot.ranges[key]
        snapshot.ranges[key] = broker, replace(offsets, seal_to=snapshot.archives[key].end)
        losses[broker] += parts
    return losses


def _assign_uploads(
    snapshot: OffsetSnapshot, before: dict[Key, PartitionEntry], *, repacks: bool
) -> tuple[dict[Key, PartitionEntry], dict[BrokerId, list[PartitionEntry]]]:
    """Return the entries that need no upload or cannot get one, and the entries to upload, grouped by leader."""
    # A lost partition's entry is marked as incomplete too, so that a restore aborts its open transactions, and reports
    # that later records may be missing.
    lacks = dict.fromkeys(snapshot.lost, "its only replica is lost") | snapshot.missing
    after = {key: replace(before.get(key) or PartitionEntry(*key), lack=why) for key, why in lacks.items()}
    work: dict[BrokerId, list[PartitionEntry]] = defaultdict(list)
    for key, (broker, offsets) in snapshot.ranges.items():
        entry = before.get(key)
        if (empty := planner.without_records(offsets)) is not None:
            after[key] = empty
        elif entry is not None and planner.is_current(entry, offsets) and not repacks:
            after[key] = entry
        else:
            work[broker].append(PartitionEntry(*key) if entry is None or entry.is_left_out else entry)
    return after, work


def _archives_to_extend(snapshot: OffsetSnapshot) -> dict[BrokerId, list[Archive]]:
    """Return the archives that can be extended with new records, grouped by partition leader."""
    archives: dict[BrokerId, list[Archive]] = defaultdict(list)
    for key, (broker, offsets) in snapshot.ranges.items():
        if offsets.seal_to:
            archives[broker].append(snapshot.archives.get(key) or Archive(*key))
    return archives


def _content(point: Point) -> tuple[object, ...]:
    return point.state, point.entries, point.seals, point.summary.flaw


def _shortened(text: str, bytes_max: int) -> str:
    return text.encode()[:bytes_max].decode(errors="ignore")
