"""The executable specification of when compaction drops a tombstone. Imports nothing of the broker.

The log has a value, its tombstone and another record, all committed. A transaction's record and its marker behave
alike. Members 0 and 1 have copied all three; the follower is outside the in-sync set. Every order of all steps is tried.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import NamedTuple

from tests.sim.spec.promise import require

VALUE, TOMBSTONE, END = 0, 1, 3
WHOLE = frozenset(range(END))


class State(NamedTuple):
    members: tuple[frozenset[int], ...] = (WHOLE, WHOLE)  # the offsets in their logs
    follower: frozenset[int] = frozenset({VALUE})
    leader: int = 0
    bound: int = 0  # in the cluster state
    proposed: int = 0
    admitted: bool = False  # the leader keeps tombstones for the follower, and lets it fetch
    absent: bool = False  # the leader has stopped waiting for the follower
    excused: bool = False  # the follower was once absent, or has lost its disk

    @property
    def end(self) -> int:
        return max(self.follower, default=-1) + 1


def explore(without: Container[str] = ()) -> set[State]:
    """Return all states that can be reached. Raises Broken."""
    seen, waiting = set(), [State()]
    while waiting:
        state = waiting.pop()
        if state not in seen:
            seen.add(state)
            missed = state.end > TOMBSTONE and VALUE in state.follower and TOMBSTONE not in state.follower
            require(not missed, "a replica has missed a tombstone")
            waiting += [*_leading(state, without), *_compacting(state, without), *_following(state, without)]
    return seen


def _leading(state: State, without: Container[str]) -> Iterator[State]:
    yield state._replace(proposed=END if state.absent or "31b" in without else state.end)
    yield state._replace(bound=max(state.bound, state.proposed))
    yield state._replace(absent=True, admitted=False, excused=True)
    for leader in (0, 1):  # a new epoch
        yield state._replace(
            leader=leader, proposed=0, absent=False, admitted=state.admitted and "31e" in without
        )


def _compacting(state: State, without: Container[str]) -> Iterator[State]:
    for id, log in enumerate(state.members):
        limit = END if "31a" in without else state.bound
        if id == state.leader and state.admitted and "31d" not in without:
            limit = min(limit, state.end)
        left = log - ({VALUE, TOMBSTONE} if limit > TOMBSTONE else {VALUE})
        yield state._replace(members=(*state.members[:id], left, *state.members[id + 1 :]))


def _following(state: State, without: Container[str]) -> Iterator[State]:
    yield state._replace(follower=frozenset(), admitted=False, excused=True)  # a new disk
    if state.admitted:
        lacking = sorted(offset for offset in state.members[state.leader] if offset >= state.end)
        yield state._replace(follower=state.follower.union(lacking[:1]))
    elif state.follower and state.end < state.bound and "31c" not in without:
        require(state.excused, "a replica is copied anew without need")
        yield state._replace(follower=frozenset())
    else:
        yield state._replace(admitted=True, absent=False)
