"""The executable specification of one partition's entry. Imports nothing of the broker. Tries every order of steps.

The log gets values and tombstones of one key, and records of other keys. Compaction and an unclean election change it
between backups and during them. An upload reads one record at a time, and may begin within the entry, to merge its tail.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from functools import partial
from typing import NamedTuple

from tests.sim.spec.backup import reachable
from tests.sim.spec.promise import require

VALUE, TOMBSTONE, OTHER = "value", "tombstone", "other"
END_MAX = 3


class Record(NamedTuple):
    offset: int
    epoch: int
    kind: str


class Entry(NamedTuple):
    records: tuple[Record, ...] = ()
    end: int = 0
    last_epoch: int = -1


class State(NamedTuple):
    history: tuple[Record, ...] = ()  # the log without compaction
    log: tuple[Record, ...] = ()
    epoch: int = 0
    entry: Entry = Entry()  # of the newest point
    target: int | None = None  # the end offset of the running backup
    upload: Entry = Entry()
    is_anew: bool = False


def explore(without: Container[str] = ()) -> set[State]:
    """Return all states that can be reached. Raises Broken."""
    return reachable(State(), partial(_steps, without))


def _steps(without: Container[str], state: State) -> Iterator[State]:
    end = len(state.history)
    for kind in (VALUE, TOMBSTONE, OTHER) if end < END_MAX else ():
        new = Record(end, state.epoch, kind)
        yield state._replace(history=(*state.history, new), log=(*state.log, new))
    given_up = state._replace(target=None, upload=Entry(), is_anew=False)
    for kept in (
        range(end) if not state.epoch else ()
    ):  # an unclean election, of a replica that has not compacted
        yield given_up._replace(history=state.history[:kept], log=state.history[:kept], epoch=1)
    for log in _compacted(state.log):
        yield (state if "B3" in without else given_up)._replace(log=log)
    if state.target is not None:
        yield _uploaded(state, without)
        return
    yield (begun := _begun(state, without))
    records = begun.upload.records
    if records and records[-1].offset == begun.upload.end - 1:
        yield begun._replace(upload=Entry(records[:-1], begun.upload.end - 1))


def _compacted(log: tuple[Record, ...]) -> Iterator[tuple[Record, ...]]:
    """Yield the log without its oldest record of the key, if that is replaced or a tombstone."""
    own = [each for each in log if each.kind != OTHER]
    if own[1:] or (own and own[0].kind == TOMBSTONE):
        yield tuple(each for each in log if each != own[0])


def _begun(state: State, without: Container[str]) -> State:
    entry, end = state.entry, len(state.history)
    agrees = 0 < entry.end <= end and (
        state.history[entry.end - 1].epoch == entry.last_epoch or "B5" in without
    )
    return state._replace(target=end, upload=entry if agrees else Entry(), is_anew=not agrees)


def _uploaded(state: State, without: Container[str]) -> State:
    upload = state.upload
    if upload.end == state.target:
        history = state.history[: state.target]
        require(set(upload.records) <= set(history), "a point has a record that the log never had")
        require(
            {each for each in history if each.kind == OTHER} <= set(upload.records), "a point lacks a record"
        )
        require(_value(upload.records) == _value(history), "a key has the wrong value in a point")
        return state._replace(entry=upload, target=None, upload=Entry(), is_anew=False)
    found = tuple(each for each in state.log if each.offset == upload.end)
    if not (found or state.is_anew or "B4" in without):
        is_in_tail = upload.end < state.entry.end
        return (
            state._replace(upload=state.entry) if is_in_tail else state._replace(upload=Entry(), is_anew=True)
        )
    return state._replace(
        upload=Entry(upload.records + found, upload.end + 1, state.history[upload.end].epoch)
    )


def _value(records: tuple[Record, ...]) -> Record | None:
    last = next((each for each in reversed(records) if each.kind != OTHER), None)
    return last if last is not None and last.kind == VALUE else None
