"""Checks that the new replicas of a user's reassignments fit on their brokers' disks. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kbroker.cluster.commands import NewReplicas
from kbroker.cluster.moves.layout import Aims, Layout
from kbroker.cluster.moves.room import Room, Usage
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Work
from kbroker.text.sizes import size_text

# The disk usage limit for a user's reassignment. Unlike the controller's own moves, such a reassignment is refused only
# if it does not fit on the disk at all.
DISK_PERCENT_MAX = 100


def lack_of_room(state: ClusterState, usage: Mapping[int, Usage], moves: Sequence[NewReplicas]) -> Work[str]:
    """Return a message that says why `moves` do not fit on the disks, or "" if they fit.

    Moves in progress are counted too. A broker that is missing from `usage` is not checked.
    """
    intents = state.intents
    aims = Aims(intents.balancing, frozenset(intents.leaving), disk_percent_max=DISK_PERCENT_MAX)
    layout, needed = Layout(state, aims, usage), dict.fromkeys(usage, 0)
    yield from layout.read()
    targets = {(each.topic_id, each.partition): each.replicas for each in moves}
    for placed in layout.partitions:
        if (replicas := targets.get((placed.topic.id, placed.index))) is not None:
            for id in (needed.keys() & replicas).difference(placed.held_by):
                needed[id] += placed.needed_bytes
            for id in (needed.keys() & placed.view.adding).difference(replicas) if placed.is_moving else ():
                layout.rooms[id].take(-layout.room_missing(placed, id))
        yield 2
    for id, size_bytes in sorted(needed.items()):
        if size_bytes > max(0, layout.rooms[id].free_bytes):
            sharing = [
                each
                for each in needed
                if each < id and needed[each] and usage[each].volume == usage[id].volume != ""
            ]
            return _refusal(id, size_bytes, layout.rooms[id], sharing)
        layout.rooms[id].take(size_bytes)
    return ""


def _refusal(broker: int, needed_bytes: int, room: Room, sharing: list[int]) -> str:
    percent, option = room.limit
    has_threshold = percent < DISK_PERCENT_MAX
    beside = (
        f", in addition to the copies to broker {', '.join(map(str, sharing))} on the same volume"
        * bool(sharing)
    )
    return (
        f"No replica was added: broker {broker} would get {size_text(needed_bytes)}, but its disk only has "
        f"room for {size_text(max(0, room.free_bytes))}{f' below {option}={percent}' * has_threshold}{beside}. "
        f"Delete records, enlarge the disk, {'raise that limit, ' * has_threshold}or choose another broker."
    )
