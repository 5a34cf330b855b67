"""A model of Raft's heartbeats and of lease grants beside slow syncs. Neither waits for entries that it does not name.

A leader has one follower that answers; the third voter is away. Each keeps the log in memory and syncs it later, and a
power cut leaves what is synced. The leader may hand a partition from the follower to another broker, and append
entries that concern no leader. `violation` visits every state. H4 only drops messages, which the model may do anyway;
`test_overload.py` shows on real brokers that it is needed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import NamedTuple

RULES = {
    "H1": (
        "A leader sends only entries that it has synced. An Append therefore waits only for its term to be "
        "synced."
    ),
    "H2": (
        "A follower acknowledges only entries that it has synced, and responds to each Append immediately, "
        "acknowledging what it has synced so far."
    ),
    "H3": (
        "A lease grant counts once its broker has applied the last entry that changed a broker or a leader, or "
        "deleted a topic. It waits for no later entry."
    ),
    "H4": (
        "A voter sends no Append and no acknowledgement while its Raft journal is stalled, so a leader whose disk "
        "hangs is replaced."
    ),
}
ENTRIES_MAX = 3


class State(NamedTuple):
    """All numbers are indexes of the log."""

    appended: int = 0  # by the leader
    leader_synced: int = 0
    received: int = 0  # by the follower
    follower_synced: int = 0
    committed: int = 0  # and applied by the leader
    applied: int = 0  # by the follower
    deposed_by: int = 0  # the entry that takes the partition from the follower; 0: none so far
    has_stale_lease: bool = False  # granted after that entry was committed, and counted before it was applied


def violation(without: Collection[str] = ()) -> str | None:
    """Return the harm that some state shows."""
    for state in _states(without):
        if state.committed > min(state.leader_synced, state.follower_synced):
            return "a power cut loses a committed entry"
        if state.has_stale_lease:
            return "a deposed leader gets a lease"
    return None


def is_leased_beside_unsynced_entries() -> bool:
    """Tell whether a grant counts in every state in which the follower knows that it leads or does not."""
    return all(_counts(state, ()) for state in _states(()) if state.applied >= state.deposed_by)


def _states(without: Collection[str]) -> list[State]:
    queue = [State()]
    seen = set(queue)
    for state in queue:
        found = set(_steps(state, without)) - seen
        seen |= found
        queue += found
    return queue


def _steps(state: State, without: Collection[str]) -> Iterator[State]:
    if state.appended < ENTRIES_MAX:
        yield state._replace(appended=state.appended + 1)
        yield state._replace(appended=state.appended + 1, deposed_by=state.deposed_by or state.appended + 1)
    yield state._replace(leader_synced=state.appended)
    yield state._replace(follower_synced=state.received)
    yield state._replace(received=state.appended if "H1" in without else state.leader_synced)
    # The leader counts itself as holding every entry that it has sent.
    acknowledged = state.received if "H2" in without else state.follower_synced
    yield state._replace(committed=max(state.committed, acknowledged))
    yield state._replace(applied=min(state.committed, state.follower_synced))
    if _counts(state, without) and state.applied < state.deposed_by <= state.committed:
        yield state._replace(has_stale_lease=True)


def _counts(state: State, without: Collection[str]) -> bool:
    """Tell whether a grant that is made now counts at once."""
    needed = state.deposed_by if state.deposed_by <= state.committed and "H3" not in without else 0
    return state.applied >= needed
