"""The executable specification of a segment's tail, rules J11 to J16 of decision 0030. Imports nothing of the broker.

One log takes up to three batches, and each needs one block of the disk. Another program may take all free blocks, and the
process or the power may go at any moment. Every order of all steps is tried.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import NamedTuple

from tests.sim.spec.promise import require

BATCHES = 3
RESERVE_MAX = 2

# The harm that each rule prevents.
HARMS = {
    "J11": "a reader misses a batch",
    "J12": "a flushed batch is lost",
    "J13": "a kill loses a batch that acks=1 has answered",
    "J14": "a batch is taken back after others have seen it",
    "J15": "a full disk has no room for a flushed batch",
    "J16": "a removed batch lies in a new segment",
}


class State(NamedTuple):
    readable: int = 0  # batches in the file and in the tail
    in_file: int = 0
    synced: int = 0
    journalled: int = 0  # the end of the live entries; 0: there are none
    flushed: int = 0
    acknowledged: int = 0  # with acks=1
    seen: int = 0  # by followers
    retiring: int = 0  # the segment was synced for the entries below; they are not void yet
    reserve: int = 0  # blocks
    full: bool = False
    forgotten: int = 0  # batches in the tail of a removed segment


def explore(without: Container[str] = ()) -> set[State]:
    """Return all states that can be reached. Raises Broken."""
    seen, waiting = set(), [State()]
    while waiting:
        state = waiting.pop()
        if state not in seen:
            seen.add(state)
            require(state.readable >= state.seen, HARMS["J14"])
            for steps in (_appending, _writing, _flushing, _failing):
                waiting += steps(state, without)
    return seen


def _appending(state: State, without: Container[str]) -> Iterator[State]:
    end = state.readable + 1
    if end <= BATCHES and (end - state.in_file <= state.reserve or "J15" in without):
        yield state._replace(readable=end)
    if end <= BATCHES and not state.full:  # written at once, behind the tail
        yield state._replace(readable=end, in_file=end)
    yield state._replace(
        acknowledged=state.readable if "J13" in without else max(state.in_file, state.flushed)
    )
    require("J11" not in without or state.in_file >= state.flushed, HARMS["J11"])
    yield state._replace(seen=state.readable)


def _with_buffer_written(state: State) -> State | None:
    lacking = state.readable - state.in_file
    if not state.full:
        return state._replace(in_file=state.readable)
    if lacking <= state.reserve:
        return state._replace(in_file=state.readable, reserve=state.reserve - lacking)
    require(state.flushed - state.in_file <= state.reserve, HARMS["J15"])
    return None


def _writing(state: State, without: Container[str]) -> Iterator[State]:
    if (written := _with_buffer_written(state)) is not None:
        yield written
    if "J14" in without:  # a write fails for lack of memory or descriptors
        yield state._replace(readable=max(state.in_file, state.flushed))
    require(not state.forgotten, HARMS["J16"])
    if not state.full:
        yield state._replace(reserve=min(state.reserve + 1, RESERVE_MAX))
    if state.in_file == state.readable:
        yield state._replace(reserve=0)


def _flushing(state: State, without: Container[str]) -> Iterator[State]:
    if state.readable > state.flushed:
        yield state._replace(journalled=state.readable, flushed=state.readable)
    if (written := state if "J12" in without else _with_buffer_written(state)) is not None:
        synced = written._replace(synced=written.in_file)
        yield synced._replace(flushed=state.readable)  # the log syncs its own file
        yield synced._replace(retiring=state.journalled)
    if state.retiring:
        yield state._replace(retiring=0, journalled=state.journalled * (state.journalled > state.retiring))
    if not state.journalled:  # rule J4: the log begins anew in a file of the same name
        forgotten = state.readable - state.in_file if "J16" in without else 0
        yield State(reserve=state.reserve, full=state.full, forgotten=forgotten)


def _failing(state: State, without: Container[str]) -> Iterator[State]:
    yield state._replace(full=not state.full)
    for kept in range(state.synced, state.in_file + 1):  # a kill keeps all of the file
        end = max(kept, state.journalled)
        require(end >= state.flushed, HARMS["J12"])
        require(kept < state.in_file or end >= state.acknowledged, HARMS["J13"])
        # The blocks that a power cut has taken from the file are free again.
        require(not state.full or end - state.in_file <= state.reserve, HARMS["J15"])
        yield State(readable=end, in_file=end, synced=end, flushed=end, full=state.full)
