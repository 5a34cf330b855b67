"""Check that the copies of a user's reassignments fit their brokers. Pure, in slices."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kbroker.cluster.commands import NewReplicas
from kbroker.cluster.moves.layout import Aims, Layout
from kbroker.cluster.moves.room import Room, Usage
from kbroker.cluster.state import ClusterState
from kbroker.cooperative import Work
from kbroker.sizes import size_text

# A user may fill a disk further than the controller would: only a copy that cannot fit is refused.
DISK_PERCENT_MAX = 100


def lack_of_room(state: ClusterState, usage: Mapping[int, Usage], moves: Sequence[NewReplicas]) -> Work[str]:
    """Return why these moves do not fit beside those under way, or "". A broker without `usage` is not checked."""
    intents = state.intents
    aims = Aims(intents.balancing, frozenset(intents.leaving), disk_percent_max=DISK_PERCENT_MAX)
    layout, needed = Layout(state, aims, usage), dict.fromkeys(usage, 0)
    yield from layout.read()
    targets = {(each.topic_id, each.partition): each.replicas for each in moves}
    for placed in layout.partitions:
        if (replicas := targets.get((placed.topic.id, placed.index))) is not None:
            for id in (needed.keys() & replicas).difference(placed.held_by):
                needed[id] += placed.size_bytes
            for id in (needed.keys() & placed.view.adding).difference(replicas) if placed.is_moving else ():
                layout.rooms[id].incoming_bytes -= layout.bytes_missing(placed, id)
        yield 2
    full = [id for id, size in sorted(needed.items()) if size > max(0, layout.rooms[id].free_bytes)]
    return _refusal(full[0], needed[full[0]], layout.rooms[full[0]]) if full else ""


def _refusal(broker: int, needed_bytes: int, room: Room) -> str:
    percent, option = room.limit
    has_share = percent < DISK_PERCENT_MAX
    return (
        f"No replica is added: broker {broker} would get {size_text(needed_bytes)}, and its disk has room for "
        f"{size_text(max(0, room.free_bytes))}{f' below {option}={percent}' * has_share}. "
        f"Delete records, enlarge the disk, {'raise that share, ' * has_share}or choose another broker."
    )
