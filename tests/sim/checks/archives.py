"""The checks of tiered partitions. Each violation begins with the promise of `spec/tiering.py` that it breaks.

A `Ledger` holds the records that one partition owes its clients. It learns them from the leader's disk as the watermark
rises. Unlike a `History` it can fork, since an unclean election may replace the records that are not sealed.
`ArchiveCheck` compares the ledgers with each leader after every event, and with each archive and point in the bucket.
"""

from __future__ import annotations

from collections import ChainMap, Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from typing import NamedTuple

from kbroker.bucket import layout
from kbroker.bucket.archive import manifest
from kbroker.bucket.archive.manifest import Block
from kbroker.bucket.layout import PartitionEntry
from kbroker.cluster.archive import Archive, ObjectRef
from kbroker.cluster.backup import BackupProgress
from kbroker.cluster.state import ClusterState
from kbroker.protocol.markers import ABORT, marker_in
from kbroker.protocol.records import decode_records, split_batches
from kbroker.replication.partition import Partition
from tests.sim.broker import SimBroker
from tests.sim.checks.files import batches_in
from tests.sim.checks.points import point_in, point_numbers
from tests.sim.checks.replicas import open_segments
from tests.sim.cluster import SimCluster
from tests.sim.world.scheduler import require

# No record of a run is larger, with its batch's header.
RECORD_BYTES_MAX = 180

Objects = Mapping[str, bytes]


class Stored(NamedTuple):
    """A record or a marker."""

    offset: int
    epoch: int
    value: bytes | None
    timestamp: int
    size: float  # its share of its batch
    producer: int | None  # None outside a transaction
    aborts: bool | None  # None unless it is a marker

    @property
    def needs_marker(self) -> bool:
        return self.producer is not None and self.aborts is None


@lru_cache(maxsize=4096)
def stored_in(data: bytes) -> list[Stored]:
    found = []
    for batch in split_batches(memoryview(data), cut_tail=True):
        require(batch.crc_ok, f"kept: the batch at {batch.base_offset} has a wrong CRC")
        records = list(decode_records(batch))
        producer = batch.producer_id if batch.is_transactional else None
        aborts = marker_in(batch.view).kind == ABORT if batch.is_control else None
        size = len(batch.view) / max(1, len(records))
        found += [
            Stored(each.offset, batch.epoch, each.value, each.timestamp, size, producer, aborts)
            for each in records
        ]
    return found


def parts_of(objects: Objects, archive: Archive) -> Iterator[ObjectRef | Block]:
    """Yield the manifest, the indexes and the blocks that an archive needs. Shares no code with the sweep."""

    def below(part: ObjectRef | Block) -> Iterator[ObjectRef | Block]:
        require(part.name in objects, f"kept: the bucket lacks {part.name} of {archive}")
        yield part
        if isinstance(part, ObjectRef):
            content = manifest.decode(part.name, objects[part.name])
            for each in (*content.indexes, *content.blocks):
                if each.end > archive.start:
                    yield from below(getattr(each, "ref", each))

    return iter(()) if archive.manifest is None else below(archive.manifest)


def sealed_in(objects: Objects, archive: Archive) -> dict[Stored, bool]:
    """Return an archive's records, each with whether its block calls it aborted."""
    return {
        each: any(id == each.producer and first <= each.offset < last for id, first, last in block.aborted)
        for block in parts_of(objects, archive)
        if isinstance(block, Block)
        for each in stored_in(objects[block.name][block.at : block.at + block.size])
        if each.offset >= archive.start
    }


def local_records(broker: SimBroker, partition: Partition, start: int, end: int) -> list[Stored]:
    start = max(start, partition.log.start)
    batches = batches_in(open_segments(broker, partition, start), start, end)
    return [each for batch in batches for each in stored_in(batch) if start <= each.offset < end]


def skipped_offsets(broker: SimBroker, partition: Partition) -> list[int]:
    """Return the offsets of a log's batches without records (rule T32)."""
    log = partition.log
    found = batches_in(open_segments(broker, partition, log.start), log.start, log.end)
    batches = (batch for data in found for batch in split_batches(memoryview(data)) if not batch.count)
    return [each for batch in batches for each in range(max(batch.base_offset, log.start), batch.next_offset)]


class Ledger:
    """Of partition 0 of a topic."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.records: dict[int, Stored] = {}
        self.end = 0
        self.deletable = 0  # a client or a config allows the loss of the records below
        self.deleted = 0  # an acknowledged DeleteRecords forbids the records below
        self.sealed = 0  # the highest end of an archive
        self.uncommitted_max = 0  # records above a watermark, which retention by size counts
        self.is_aborted: dict[Stored, bool] = {}  # for the records of decided transactions
        self.in_doubt: set[Stored] = set()  # an unclean election has come between them and their marker
        self.ever: set[Stored] = set()  # of all forks
        self.gaps: set[int] = set()  # a log that has lost records goes on behind its last checkpoint or point
        self.taken_end = 0  # the next leader of an only replica must go on from here
        self.unmarked_end = 0  # an operator has let a leader go on without the markers of the records below
        self.may_fork = False  # the next leader is elected uncleanly
        self._open: dict[int, list[Stored]] = {}

    def require(self, holds: object, promise: str, details: str) -> None:
        require(holds, f"{promise}: {self.topic}: {details}")

    def successor(self, records: Iterable[Stored], end: int, deleted: int) -> Ledger:
        """Return the ledger of another cluster, which begins with these records."""
        other = Ledger(self.topic)
        other.commit(records)
        other.end, other.deleted = end, deleted
        other.deletable, other.sealed = min(end, self.deletable), min(end, self.sealed)
        other.in_doubt, other.uncommitted_max = set(self.in_doubt), self.uncommitted_max
        other.gaps = {each for each in self.gaps if each < end and each not in other.records}
        other.ever |= self.ever
        other.unmarked_end = self.unmarked_end
        return other

    def owed(self, start: int, end: int) -> list[int]:
        """Return the offsets in this range that must have a record."""
        return [each for each in range(max(start, self.deletable), end) if each not in self.gaps]

    def commit(self, records: Iterable[Stored]) -> None:
        for each in records:
            if (known := self.records.get(each.offset)) is not None:
                self.require(known == each, "kept", f"{each} has the offset of {known}")
                continue
            self.records[each.offset], self.end = each, max(self.end, each.offset + 1)
            self.ever.add(each)
            if each.needs_marker:
                self._open.setdefault(each.producer, []).append(each)
            elif each.aborts is not None:
                ended = self._open.pop(each.producer, ())
                if inverted := [record for record in ended if self._is_sealed_as(record, not each.aborts)]:
                    self.require(False, "isolated", f"{each} inverts the sealed {inverted[0]}")
                self.is_aborted |= dict.fromkeys(ended, each.aborts)

    def _is_sealed_as(self, record: Stored, is_aborted: bool) -> bool:
        first = max(self.deletable, self.unmarked_end)
        return first <= record.offset < self.sealed and self.is_aborted.get(record) is is_aborted

    def fork(self, end: int) -> None:
        """Give up the records from `end` on."""
        kept = [each for offset, each in sorted(self.records.items()) if offset < end]
        self.records, self._open, self.end, self.may_fork = {}, {}, end, False
        self.commit(kept)
        self.in_doubt.update(*self._open.values())

    def expire(self, now_ms: int, retention_ms: int, retention_bytes: int) -> None:
        """Allow the loss of the records that retention may delete."""
        newer_bytes = self.uncommitted_max * RECORD_BYTES_MAX
        for offset in reversed(range(self.deletable, self.end)):
            if 0 <= retention_bytes <= round(newer_bytes):
                self.deletable = offset + 1
                break
            newer_bytes += self.records[offset].size
        while retention_ms >= 0 and (first := self.records.get(self.deletable)):
            if first.timestamp >= now_ms - retention_ms:
                break
            self.deletable += 1

    def check_read(self, reader: object, records: Sequence[Stored], start: int, end: int) -> None:
        """Check all that was read from offset `start` to below `end`."""
        offsets = [each.offset for each in records]
        self.require(offsets == sorted(set(offsets)), "kept", f"{reader} has the offsets {offsets}")
        for each in records:
            if (known := self.records.get(each.offset)) != each:
                self.require(
                    known is None and each.offset < self.deletable,
                    "kept",
                    f"{reader} has {each}, not {known}",
                )
        lacking = set(self.owed(start, end)).difference(offsets)
        self.require(not lacking, "kept", f"{reader} lacks the offsets {sorted(lacking)}")

    def check_aborted(self, reader: object, flags: Mapping[Stored, bool], promise: str = "isolated") -> None:
        """Check that exactly the aborted records are flagged, and that none is undecided."""
        for each, flag in flags.items():
            expected = self.is_aborted.get(each) if each.needs_marker else False
            if flag != expected and each.aborts is None and each not in self.in_doubt:
                truth = {None: "undecided", True: "aborted", False: "committed"}[expected]
                self.require(False, promise, f"{reader} {'hides' if flag else 'shows'} the {truth} {each}")


class _Seen(NamedTuple):
    epoch: int
    watermark: int
    start: int
    end: int
    archive: Archive | None


class ArchiveCheck:
    """Watches a cluster that backs up to `url`."""

    def __init__(self, sim: SimCluster, url: str, ledgers: dict[str, Ledger], counts: Counter[str]) -> None:
        self._sim, self.url, self.ledgers, self._counts = sim, url, ledgers, counts
        self.away: dict[str, bytes] = {}  # the true bytes of objects that are lost or damaged for a while
        self.leaders: dict[str, tuple[int, SimBroker]] = {}  # the latest, with their epochs
        self.owns_prefix = True  # else a copy of the cluster sweeps it
        self._latest = BackupProgress()
        self._swept: dict[str, bytes] = {}
        self._seen: dict[Partition, _Seen] = {}
        self._needs: dict[int, set[str]] = {}  # the objects of each point's archives
        for broker in sim.brokers:
            broker.observers.append(self._observe)
        sim.store.on_request.append(partial(self._ending_the_run, self._requested))
        sim.store.on_stored.append(partial(self._ending_the_run, self._stored))

    @property
    def own_objects(self) -> dict[str, bytes]:
        return self._sim.store.places.setdefault(self.url, {})

    @property
    def objects(self) -> Objects:
        """The objects under all prefixes."""
        return ChainMap(self.away, self.own_objects, *self._sim.store.places.values())

    # -- leaders

    def _observe(self, broker: SimBroker) -> None:
        for topic, ledger in self.ledgers.items() if broker.opened else ():
            partition = broker.node.partitions._by_name.get((topic, 0))
            if partition is None or not partition.is_leader:
                continue
            log, archive = partition.log, broker.state.archives.get((partition.topic_id, 0))
            now = partition.leader_epoch, partition.high_watermark, log.start, log.end, archive
            if now != (before := self._seen.get(partition)):
                self._seen[partition] = _Seen(*now)
                self._check_leader(
                    broker, partition, ledger, before if before and before.epoch == now[0] else None
                )

    def _check_leader(
        self, broker: SimBroker, partition: Partition, ledger: Ledger, before: _Seen | None
    ) -> None:
        now, config = self._seen[partition], partition.config
        archive = now.archive or Archive(partition.topic_id, 0)
        is_latest = now.epoch >= self.leaders.get(ledger.topic, (-1,))[0]
        if is_latest and before is None:
            self.leaders[ledger.topic] = now.epoch, broker
            self._check_new_leader(broker, partition, ledger, archive)
        # An unclean leader's log may have other records at deleted offsets, where no client can read.
        first = max(before.watermark if before else 0, min(ledger.deleted, partition.start))
        ledger.commit(local_records(broker, partition, first, now.watermark))
        ledger.uncommitted_max = max(ledger.uncommitted_max, now.end - ledger.end)
        ledger.sealed = max(ledger.sealed, archive.end)
        if config.remote_log_delete_on_disable and archive.manifest is None:
            ledger.deletable = max(ledger.deletable, ledger.sealed)
        if max(config.retention_ms, config.retention_bytes) >= 0:
            ledger.expire(self._sim.client.now_ms, config.retention_ms, config.retention_bytes)
        if not is_latest:
            return
        ledger.require(
            not ledger.owed(0, partition.start),
            "kept",
            f"{broker} starts at {partition.start}, above {ledger.deletable}",
        )
        ledger.require(
            partition.start >= ledger.deleted,
            "deleted",
            f"{broker} starts at {partition.start}, below {ledger.deleted}",
        )
        ledger.require(
            not ledger.owed(archive.end, now.start),
            "kept",
            f"the archive ends at {archive.end}, and the log of {broker} starts at {now.start}",
        )
        if before and before.archive != now.archive and self.owns_prefix:
            self._counts["changes of archives"] += 1
            # A leader whose state is behind may have an archive that is swept.
            sealed = sealed_in(ChainMap(self.objects, self._swept), archive)
            ledger.check_read("the archive", list(sealed), archive.start, archive.end)
            ledger.check_aborted("the archive", sealed)

    def _check_new_leader(
        self, broker: SimBroker, partition: Partition, ledger: Ledger, archive: Archive
    ) -> None:
        end = partition.log.end
        if ledger.may_fork:
            local = local_records(broker, partition, 0, end)
            skipped = skipped_offsets(broker, partition)
            # A first batch of its own may not be in the file yet.
            written = partition.log.start + len(local) + len(skipped)
            differing = [each.offset for each in local if each != ledger.records.get(each.offset)]
            common = min([*differing, *filter(ledger.records.__contains__, skipped)], default=written)
            sealed = max(archive.end, ledger.sealed)
            gap = range(sealed, partition.log.start if len(self._sim.brokers) == 1 else 0)
            ledger.fork(sealed if gap else max(common, sealed))
            ledger.gaps.update(gap, (each for each in skipped if each not in ledger.records))
            ledger.require(
                end >= ledger.taken_end, "kept", f"{broker} gives out {end} again, which a point has"
            )
        ledger.require(end >= ledger.end, "kept", f"{broker} leads with the end {end}, below {ledger.end}")

    # -- the bucket

    def kept_points(self) -> list[int]:
        """Return the numbers of the whole points that no sweep has given up."""
        progress, objects = self._progress(), self.own_objects
        numbers = (each for each in point_numbers(objects) if progress.may_have(self.url, each))
        return [each for each in numbers if point_in(objects, each).summary.is_whole]

    def saved_end(self, topic: str) -> int:
        """Return the end of a topic's log in the newest point."""
        point = point_in(self.own_objects, point_numbers(self.own_objects)[-1])
        found = ClusterState.restore(point.state).topics.get(topic)
        return next((each.end for each in point.entries if found and each.key == (found.id, 0)), 0)

    def restored(self, number: int) -> dict[str, Ledger]:
        """Check a whole point, and return the ledgers of a cluster that is restored from it."""
        point = point_in(self.own_objects, number)
        state, ledgers = ClusterState.restore(point.state), {}
        archives = dict(state.archives) | {each.archive.key: each.archive for each in point.seals}
        entries = {each.key: each for each in point.entries}
        for topic in filter(state.topics.__contains__, self.ledgers):
            key = state.topics[topic].id, 0
            parts = archives.get(key) or Archive(*key), entries.get(key) or PartitionEntry(*key)
            if parts[1].is_left_out:
                flags = {name for name, value in state.topic_config(topic).items() if value == "true"}
                require(
                    flags == {"remote.log.copy.disable"},
                    f"restorable: point {number} leaves out {topic}: {flags}",
                )
                continue
            ledgers[topic] = self._restored(self.ledgers[topic], *parts, f"point {number}")
        return ledgers

    def _restored(self, ledger: Ledger, archive: Archive, entry: PartitionEntry, name: str) -> Ledger:
        sealed, objects = sealed_in(self.objects, archive), ChainMap(self.objects, self._sim.store.lost)
        extents = layout.extents_of(entry, objects.__getitem__)
        local = (
            each for part in extents for each in stored_in(objects[part.name][part.at : part.at + part.size])
        )
        records = [*sealed, *(each for each in local if each.offset >= max(entry.start, archive.start))]
        restored = ledger.successor(records, max(entry.end, archive.end), archive.start)
        lacking = set(ledger.owed(0, restored.end)) - restored.records.keys()
        ledger.require(not lacking, "restorable", f"{name} lacks the offsets {sorted(lacking)}")
        strange = [each for each in records if each not in ledger.ever and each.offset >= ledger.deletable]
        ledger.require(not strange, "restorable", f"{name} has the uncommitted {strange}")
        restored.check_aborted(name, sealed, "restorable")
        return restored

    def _progress(self) -> BackupProgress:
        known = [self._latest, *(each.state.backup for each in self._sim.brokers if each.opened)]
        self._latest = max(
            known, key=lambda each: (each.url == self.url, each.newest, each.floor, each.spared)
        )
        return self._latest

    def _ending_the_run(self, check: Callable[..., None], *arguments: str) -> None:
        """Run a check within a request. The broker would take its error for one of the bucket."""
        try:
            if self.owns_prefix:
                check(*arguments)
        except Exception as error:
            self._sim.scheduler.fail(error)

    def _requested(self, broker: str, operation: str, name: str) -> None:
        if operation == "delete" and name in self.objects:
            self._swept[name] = self.objects[name]
        if operation == "delete" and name in self.own_objects:
            progress = self._progress()
            self._counts["manifests swept"] += name.endswith(".manifest")
            for number, names in self._needs.items():
                if name in names and layout.point_name(number) in self.own_objects:
                    require(
                        not progress.may_have(self.url, number),
                        f"restorable: {broker} sweeps {name} of point {number}",
                    )

    def _stored(self, broker: str, name: str) -> None:
        number = layout.point_number(name)
        if number is None or name not in self.own_objects or number <= self._progress().newest:
            return  # a delayed write may take the number of a swept point
        point = point_in(self.own_objects, number)
        ends = [each.archive.end for each in point.seals]
        self._sim.log.note(
            "bucket", f"point {number} of {broker}, seals to {ends}: {point.summary.flaw or 'whole'}"
        )
        archives = [
            *ClusterState.restore(point.state).archives.values(),
            *(each.archive for each in point.seals),
        ]
        self._needs[number] = {part.name for each in archives for part in parts_of(self.objects, each)}
        if point.summary.is_whole:
            self.restored(number)
            self._counts["points checked"] += 1
