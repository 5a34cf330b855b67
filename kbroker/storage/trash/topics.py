"""`KeptTopics`: this broker's replicas of deleted topics.

A deleted topic reaches the trash in three steps:

1. `expect` writes the topic's marker, which has the time and the partitions that were empty here. They must be
   recorded, because a missing folder does not prove that a partition was empty.
2. Each replica's folder is renamed to a name that ends with `-trash`, inside the log directory. Like a `-delete` folder,
   it shows that a checkpointed partition was deleted and not lost. Journal replay writes into it.
3. When a `-delete` folder would be removed, `move_in` moves the folder into the trash. It must not stay in the log
   directory, where it would hide the loss of a new partition with the same name.

A folder's name has the replica's offsets and size, so listing the trash reads no file. The marker outlives the replicas,
until the topic leaves the cluster's list. Startup therefore never mistakes a dropped replica for an empty one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from kbroker.cooperative import Steps, Work, in_thread
from kbroker.observe import logs
from kbroker.storage.trash.extent import DeletedLog, Extent
from kbroker.storage.trash.folder import FOLDER_BYTES, MARKERS_FILE, REPLICA, Item
from kbroker.storage.trash.markers import Marker, MarkerFile

if TYPE_CHECKING:
    from kbroker.model import TopicPartition
    from kbroker.storage.files.reserve import Reserve
    from kbroker.storage.trash.folder import TrashFolder

logger = logs.get_logger("storage")

# The limit in `Expected` for a replica that was in sync, and whose records all count.
NO_LIMIT = 1 << 63
NAME_MAX = 255

_EXTENT = r"(?P<extent>\d+(?:\.\d+){5})"
_ARRIVING = re.compile(rf"(?P<topic>.+)-(?P<index>\d+)\.(?P<id>[0-9a-f]{{32}})\.{_EXTENT}-trash")
_REPLICA = re.compile(rf"(?P<id>[0-9a-f]{{32}})-(?P<index>\d+)\.{_EXTENT}{re.escape(REPLICA)}")


class Expected(NamedTuple):
    """The partitions of a deleted topic that the trash is to keep on this broker."""

    topic_id: UUID
    limits: dict[int, int]  # the partitions to keep, each with the offset up to which it is kept
    empty: list[int]  # the in-sync partitions that have never had a record


class Arriving(NamedTuple):
    """The parts of the name of a folder that is on its way into the trash."""

    name: str
    topic: str  # shortened if the name would be too long otherwise
    topic_id: UUID
    partition: int
    extent: Extent

    @classmethod
    def parse(cls, name: str) -> Arriving | None:
        match = _ARRIVING.fullmatch(name)
        return match and cls(name, match["topic"], *_replica_in(match))

    def may_be(self, tp: TopicPartition) -> bool:
        """Return whether the folder may have belonged to a partition."""
        is_shortened = len(self.name) == NAME_MAX and tp.topic.startswith(self.topic)
        return tp.partition == self.partition and (is_shortened or tp.topic == self.topic)


def _replica_in(match: re.Match[str]) -> tuple[UUID, int, Extent]:
    return UUID(match["id"]), int(match["index"]), Extent(*map(int, match["extent"].split(".")))


@dataclass(slots=True)
class KeptReplica:
    """A deleted topic's replica."""

    folder: str
    extent: Extent
    is_ready: bool = True  # false while the journal may have records that the segments lack
    is_inside: bool = False  # whether the folder has been moved into the trash
    # Until the folder is inside: ends the wait for `file.delete.delay.ms`, if that wait has begun.
    hurry: Callable[[], None] | None = None

    def settle(self) -> None:
        """Record that the journal has nothing left for the replica."""
        self.is_ready = True


@dataclass(slots=True)
class KeptTopic:
    """This broker's part of a deleted topic."""

    since_ms: int
    marker: Marker | None = None
    replicas: dict[int, KeptReplica] = field(default_factory=dict)
    # The replicas that have yet to arrive, each with the offset below which its records can be trusted.
    awaited: dict[int, int] = field(default_factory=dict)
    was_expected: bool = False  # whether this run has called `expect`

    @property
    def may_be_outdated(self) -> bool:
        """Whether the replicas may come from an older copy of the disk, and so end early although they were in sync."""
        return self.marker is None or self.marker.may_be_outdated

    def was_empty(self, index: int) -> bool:
        """Return whether a partition's replica here was in sync, and had never had a record."""
        return self.marker is not None and bool(self.marker.empty_bits >> index & 1)


class KeptTopics:
    """The replicas of deleted topics. No method raises OSError."""

    def __init__(self, folder: TrashFolder) -> None:
        self._folder = folder
        self._disk = folder.disk
        self.topics: dict[UUID, KeptTopic] = {}
        self._markers = MarkerFile(folder)
        self._is_unsynced = False

    def partitions_of(self, topic_id: UUID) -> list[int]:
        """Return the partitions of a topic that have a replica here."""
        topic = self.topics.get(topic_id)
        return [] if topic is None else list(topic.replicas)

    def replica(self, topic_id: UUID, index: int) -> KeptReplica | None:
        """Return a partition's replica, or None if the trash does not have it."""
        topic = self.topics.get(topic_id)
        return None if topic is None else topic.replicas.get(index)

    # -- startup

    def load(self, name: str, path: str) -> None:
        if name == MARKERS_FILE:
            for marker in self._markers.read():
                topic = self._topic(marker.topic_id)
                topic.marker, topic.since_ms = marker, marker.since_ms
        elif match := _REPLICA.fullmatch(name):
            self._add(*_replica_in(match), path).is_inside = True

    def load_arriving(self, found: Arriving, path: str) -> KeptReplica:
        """Record an arriving folder at startup. Call this after the journal has been replayed."""
        with suppress(OSError):
            self._folder.create()  # an operator may have removed it
        replica = self._add(found.topic_id, found.partition, found.extent, path)
        if replica.extent.synced < replica.extent.end:
            from kbroker.storage.trash import reading

            end = reading.intact_end(self._disk, path, replica.extent.synced, replica.extent.end)
            replica.extent = replica.extent._replace(end=end)
        return replica

    def _topic(self, topic_id: UUID) -> KeptTopic:
        if topic_id not in self.topics:
            self.topics[topic_id] = KeptTopic(self._folder.now_ms())
            self._folder.changed()
        return self.topics[topic_id]

    def _add(self, topic_id: UUID, index: int, extent: Extent, path: str) -> KeptReplica:
        replica = self._topic(topic_id).replicas[index] = KeptReplica(path, extent)
        self._folder.changed()
        return replica

    # -- arriving

    def was_expected(self, topic_id: UUID) -> bool:
        """Return whether `expect` has been called for a topic since startup."""
        return topic_id in self.topics and self.topics[topic_id].was_expected

    def expect(self, deleted: Iterable[Expected], reserve: Reserve, *, at_startup: bool) -> None:
        """Write the markers of deleted topics in one call, and keep their partitions when those are deleted.

        A topic's `empty` is ignored if it already has a marker. The markers may use the `reserve`, because they matter most
        on a full disk, where the first folders are removed while others still have to be renamed.
        """
        new: list[tuple[KeptTopic, Marker, dict[int, int]]] = []
        for topic_id, limits, empty in deleted:
            topic = self._topic(topic_id)
            if topic.was_expected:  # startup has handled the deletion
                continue
            topic.was_expected = True
            if topic.marker is None:
                bits = sum(1 << index for index in empty)
                new.append((topic, Marker(topic_id, topic.since_ms, bits, at_startup), limits))
            else:
                topic.awaited = limits
        if not new:
            return
        try:
            reserve.spend(partial(self._markers.append, [marker for _, marker, _ in new]))
        except OSError as error:
            for topic_id in (marker.topic_id for _, marker, limits in new if limits):
                logger.warning("deleted topic not kept in the trash", topic_id=topic_id.hex, error=str(error))
        else:
            self._is_unsynced = True
            for topic, marker, limits in new:
                topic.marker, topic.awaited = marker, limits

    def refuse(self, topic_id: UUID, index: int) -> None:
        """Do not keep an expected replica after all, because it has lost records."""
        if (topic := self.topics.get(topic_id)) is not None:
            topic.awaited.pop(index, None)

    def arriving_name(self, tp: TopicPartition, topic_id: UUID, log: DeletedLog) -> str | None:
        """Return the name to which a deleted log's folder must be renamed, or None if the log is not kept."""
        topic, (name, index) = self.topics.get(topic_id), tp
        if topic is None or index not in topic.awaited:
            return None
        suffix = f"-{index}.{topic_id.hex}.{Extent.of(log, topic.awaited[index])}-trash"
        return name[: NAME_MAX - len(suffix)] + suffix

    def arrive(self, name: str, path: str) -> KeptReplica:
        """Record a folder that has just been given its `arriving_name`. It is not ready until `settle` is called."""
        found = Arriving.parse(name)
        assert found is not None, name
        replica = self._add(found.topic_id, found.partition, found.extent, path)
        replica.is_ready = False
        del self.topics[found.topic_id].awaited[found.partition]
        return replica

    def wait(self, topic_id: UUID, index: int, replica: KeptReplica, end_delay: Callable[[], None]) -> None:
        """Record that an arriving folder waits for `file.delete.delay.ms`. The wait ends if the replica is dropped."""
        if self.replica(topic_id, index) is not replica:
            end_delay()
        elif not replica.is_inside:
            replica.hurry = end_delay

    def move_in(self, topic_id: UUID, index: int, replica: KeptReplica) -> None:
        """Move an arriving folder into the trash. Leave it to its removal if it was dropped, or cannot be moved."""
        replica.hurry = None
        if self.replica(topic_id, index) is replica and not replica.is_inside:
            try:
                self._rename(topic_id, index, replica, replica.extent)
            except OSError as error:
                logger.warning(
                    "deleted partition not kept in the trash", what=replica.folder, error=str(error)
                )
                del self.topics[topic_id].replicas[index]
                self._folder.changed()

    def _rename(self, topic_id: UUID, index: int, replica: KeptReplica, extent: Extent) -> None:
        path = f"{self._folder.path}/{topic_id.hex}-{index}.{extent}{REPLICA}"
        self._disk.rename(replica.folder, path)
        replica.folder, replica.extent, replica.is_inside, self._is_unsynced = path, extent, True, True

    def sync(self) -> Steps[None]:
        """Make the markers and the new names in the trash durable."""
        if self._is_unsynced:
            self._is_unsynced = False
            for path in (self._markers.path, self._folder.path):
                with suppress(OSError):
                    yield in_thread(self._folder.threads, self._disk.sync_path, path)

    # -- leaving

    def items(self) -> Iterator[Item]:
        for topic_id, topic in self.topics.items():
            if topic.replicas:
                size_bytes = sum(each.extent.size_bytes + FOLDER_BYTES for each in topic.replicas.values())
                yield Item(topic_id, topic.since_ms, size_bytes, partial(self._drop, topic))

    def _drop(self, topic: KeptTopic) -> None:
        replicas, topic.replicas, topic.awaited = topic.replicas, {}, {}
        self._folder.changed()
        for replica in replicas.values():
            if replica.is_inside:
                self._folder.removals.add_folder(replica.folder, None, lambda: None)
            elif replica.hurry is not None:
                replica.hurry()

    def forget_unlisted(self, is_listed: Callable[[UUID], bool]) -> Work[None]:
        """Remove everything of the topics that have left the cluster's list."""
        for topic_id in list(self.topics):
            if not is_listed(topic_id):
                self._drop(self.topics.pop(topic_id))
            yield 1
        if self._markers.is_mostly_obsolete(len(self.topics)):
            self._markers.rewrite([each.marker for each in self.topics.values() if each.marker is not None])
            self._is_unsynced = True

    def drop_below(self, topic_id: UUID, index: int, offset: int) -> Steps[int]:
        """Remove a replica's closed segments that have no record from `offset` on. Return their size."""
        from kbroker.storage.trash import reading

        replica = self.replica(topic_id, index)
        if replica is not None and replica.hurry is not None:
            replica.hurry()
        if replica is None or not replica.is_inside:
            return 0
        try:
            old = replica.extent
            names, size_bytes, first = yield in_thread(
                self._folder.threads, reading.segments_below, self._disk, replica.folder, offset
            )
            if first <= old.first or self.replica(topic_id, index) is not replica:
                return 0
            new = old._replace(
                first=first,
                closed_bytes=max(0, old.closed_bytes - size_bytes),
                size_bytes=max(0, old.size_bytes - size_bytes),
            )
            self._rename(topic_id, index, replica, new)
        except OSError:
            return 0
        self._folder.changed()
        self._folder.removals.add_files([f"{replica.folder}/{name}" for name in names], 0, ())
        return old.size_bytes - new.size_bytes
