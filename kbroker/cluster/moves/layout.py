"""`Layout`: a working copy of the replica assignment, in which the planner moves replicas.

Changing a layout never changes the cluster state.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from kbroker.cluster.entities import PartitionState, Topic
from kbroker.cluster.internal_topics import InternalTopic
from kbroker.cluster.moves.crowding import crowding, racks_of
from kbroker.cluster.moves.room import Usage, rooms_of
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Work
from kbroker.model import NO_BROKER


@dataclass(frozen=True, slots=True)
class Aims:
    """The goals and limits of a plan for replica moves."""

    balance: bool = False
    leaving: frozenset[int] = frozenset()
    gone: frozenset[int] = frozenset()  # brokers absent for so long that their replicas are rebuilt
    away: frozenset[int] = frozenset()  # brokers absent for so long that moves to them are abandoned

    # The brokers to which replicas may be moved to improve their spread across racks.
    spread_to: frozenset[int] = frozenset()
    # Topics whose replicas are not moved for balancing or for spreading across racks.
    excluded_topics: frozenset[str] = frozenset()
    # The replication factor to which topics that follow the cluster are raised.
    default_factor: int = 1
    disk_percent_max: int = 80
    # The options of the internal topics, which drop replicas if only two brokers remain after a removal.
    internal_topics: Mapping[str, InternalTopic] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Placed:
    """One partition's current and planned replicas in a `Layout`."""

    topic: Topic
    index: int
    # The partition's state in the cluster metadata, which may change while the planner yields. A move therefore carries
    # the `version` that the planner read, and is refused if the partition has changed since.
    view: PartitionState
    version: int
    held_by: tuple[int, ...]  # the current replicas, including both old and new ones during a move

    # The replicas from which planning starts. During a move, these are the move's target replicas. If the move must be
    # redirected or reverted (`is_misdirected`), they are the original replicas.
    start: tuple[int, ...]
    planned: tuple[int, ...]
    size_bytes: int
    # The disk space that a new replica needs. It excludes the segments that are archived in the bucket.
    needed_bytes: int

    # True if a move is in progress, and the plan lets it continue.
    is_moving: bool = False
    # True if a move that the controller started is in progress, and must be redirected or reverted.
    is_misdirected: bool = False
    is_manual: bool = False  # a user started the move in progress

    @property
    def name(self) -> str:
        """The partition's name in log messages, as `topic-index`."""
        return f"{self.topic.name}-{self.index}"


class Layout:
    """All partitions, and each broker's replica count and free disk space under the plan so far."""

    def __init__(self, state: ClusterState, aims: Aims, usage: Mapping[int, Usage]) -> None:
        self.state = state
        self.aims = aims
        self.usage = usage
        self.vacating = aims.leaving | aims.gone
        self.staying = [id for id in state.brokers if id not in self.vacating]
        self.uncordoned = [id for id in self.staying if not state.is_cordoned(id)]
        # The brokers that can receive replicas now.
        self.open = [id for id in self.uncordoned if id in state.unfenced and id in usage]
        self.racks = racks_of(state)
        self.rooms = rooms_of(usage, aims.disk_percent_max)
        self.topics: list[list[Placed]] = []
        self.partitions: list[Placed] = []
        self.counts: Counter[int] = Counter()  # the number of planned replicas on each broker
        self._lowest_factors: dict[Topic, int] = {}

    def read(self) -> Work[None]:
        """Load all partitions from the cluster state into this layout."""
        for topic in list(self.state.topics.values()):
            self.topics.append(of_topic := [])
            for index, view in enumerate(topic.partitions):
                of_topic.append(self._placed(topic, index, view))
                yield 4
            self.partitions += of_topic

    def _placed(self, topic: Topic, index: int, view: PartitionState) -> Placed:
        size = max(self._size_on(id, topic.name, index) for id in view.replicas)
        needed = max(self._unsealed_on(id, topic.name, index) for id in view.replicas) if size else 0
        placed = Placed(topic, index, view, view.version, view.replicas, view.replicas, (), size, needed)
        if (move := view.reassignment) is not None:
            placed.is_manual = not move.planned
            placed.is_moving = placed.is_manual or self._is_wanted(placed)
            placed.is_misdirected = not placed.is_moving
            placed.start = move.target if placed.is_moving else move.original
            for id in self.rooms.keys() & view.adding if placed.is_moving else ():
                self.rooms[id].take(self.room_missing(placed, id))
        placed.planned = placed.start
        for id in placed.start:
            self.counts[id] += 1
        return placed

    def _is_wanted(self, placed: Placed) -> bool:
        """Return whether a move that the controller started is still needed, and its target is still usable."""
        aims, state, view = self.aims, self.state, placed.view
        if view.leader == NO_BROKER:
            # Keep the move of a leaderless partition. The old leader may have lost its disk, and the new replica may be
            # the best copy.
            return True
        if any(id in aims.away or id not in self.uncordoned for id in view.adding):
            return False
        copying = (self.rooms.keys() & view.adding).difference(view.isr)
        if any(self.room_missing(placed, id) > max(0, self.rooms[id].bytes_until_full) for id in copying):
            # Abandon the move, because the rest of the replica no longer fits on the target broker's disk.
            return False
        if view.reassignment is not None and view.reassignment.target == view.reassignment.original:
            # The move is being reverted. Treat it as unwanted, so that the planner may give it a new target.
            return False
        target = () if view.reassignment is None else view.reassignment.target
        if 2 * sum(id in self.vacating and id not in state.unfenced for id in target) >= len(target) > 0:
            # Abandon the move. It cannot complete, because at least half of its target replicas will not come back.
            return False
        original = () if view.reassignment is None else view.reassignment.original
        if len(target) > len(original):
            # A user who has specified a factor since the move began may have asked for the same number of replicas.
            return placed.topic.follows_cluster or len(target) <= self._lowest_factor(placed.topic)
        if view.is_crowded and crowding(self.racks, target) < crowding(self.racks, original):
            return True
        return aims.balance or any(id in aims.leaving or id not in state.unfenced for id in view.removing)

    def _lowest_factor(self, topic: Topic) -> int:
        if topic not in self._lowest_factors:
            self._lowest_factors[topic] = min(each.replication_factor for each in topic.partitions)
        return self._lowest_factors[topic]

    def _size_on(self, broker: int, topic: str, index: int) -> int:
        usage = self.usage.get(broker)
        sizes = None if usage is None else usage.sizes.get(topic)
        return 0 if sizes is None else sizes.get(index, 0)

    def _unsealed_on(self, broker: int, topic: str, index: int) -> int:
        size = self._size_on(broker, topic, index)
        return size and size - self.usage[broker].sealed.get(topic, {}).get(index, 0)

    def room_missing(self, placed: Placed, broker: int) -> int:
        """Return the disk space that `broker` still needs to finish copying the partition."""
        return max(placed.needed_bytes - self._unsealed_on(broker, placed.topic.name, placed.index), 0)

    def bytes_missing(self, placed: Placed, broker: int) -> int:
        """Return the bytes that a broker has yet to copy to hold a partition."""
        return max(placed.size_bytes - self._size_on(broker, placed.topic.name, placed.index), 0)

    def has_room(self, placed: Placed, broker: int) -> bool:
        """Return whether the partition is already on `broker`, or fits there without deleting records."""
        return broker in placed.start or self.rooms[broker].free_bytes >= placed.needed_bytes

    def can_make_room(self, placed: Placed, broker: int) -> bool:
        """Return whether the partition fits on `broker` if the broker deletes its oldest records."""
        return self.rooms[broker].bytes_with_deletion >= placed.needed_bytes

    def rack_mates(self, replicas: tuple[int, ...], broker: int, *, without: int) -> int:
        """Return how many of `replicas` are in the rack of `broker`, not counting the replica on `without`."""
        racks, rack = self.racks, self.racks.get(broker)
        return sum([id != without and racks.get(id) == rack for id in replicas])

    def replace(self, placed: Placed, old: int, new: int) -> None:
        """Plan to move a replica from `old` to `new`, keeping its position in the replica list."""
        self.plan(placed, tuple([new if id == old else id for id in placed.planned]))

    def plan(self, placed: Placed, replicas: tuple[int, ...]) -> None:
        """Set a partition's planned replicas, and reserve disk space for the new ones.

        The space of an existing replica is not counted as free until the replica has actually been removed.
        """
        for change, these, others in ((-1, placed.planned, replicas), (1, replicas, placed.planned)):
            for id in these:
                if id not in others:
                    self.counts[id] += change
                    if id not in placed.start:
                        self.rooms[id].take(change * placed.needed_bytes)
        placed.planned = replicas
