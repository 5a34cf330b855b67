"""The executable specification of an offset snapshot. Imports nothing of the broker. Tries every order of steps.

Five partitions may lie on five brokers, so each is read at its own moment: two of `__transaction_state`, one of
offsets, and A and B. A producer commits a transaction on A and B, and begins another. A copier with the other
coordinator reads the first from A, and commits its output and its offset. A plain consumer commits what it has read.
A step is a record that becomes committed. A's leader may be replaced.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from functools import partial
from typing import NamedTuple

from tests.sim.spec.backup import reachable
from tests.sim.spec.promise import require

T0, T1, OFFSETS, A, B = range(5)
ONGOING, PREPARED, COMPLETE, DATA, MARKER, OFFSET = (
    "ongoing",
    "prepared",
    "complete",
    "data",
    "marker",
    "offset",
)
FIRST, SECOND, COPY = "first", "second", "copy"
COORDINATOR = {FIRST: T0, SECOND: T0, COPY: T1}
WRITES = {FIRST: (A, B), SECOND: (A,), COPY: (B, OFFSETS)}

Entry = tuple[int, str, str]  # the partition, the kind of record, and its transaction


def _entries() -> dict[Entry, tuple[Entry, ...]]:
    """Return each record with those that are committed before it is written."""
    needs: dict[Entry, tuple[Entry, ...]] = {}
    for name, before in ((FIRST, ()), (COPY, ((A, MARKER, FIRST),))):
        begun, decided = (COORDINATOR[name], ONGOING, name), (COORDINATOR[name], PREPARED, name)
        needs[begun] = before
        needs |= {(each, DATA, name): (begun,) for each in WRITES[name]}
        needs[decided] = tuple((each, DATA, name) for each in WRITES[name])
        needs |= {(each, MARKER, name): (decided,) for each in WRITES[name]}
    markers = tuple((each, MARKER, FIRST) for each in WRITES[FIRST])
    # The record of the completed state is left out where the next transaction replaces it.
    needs |= {(T0, COMPLETE, FIRST): markers, (T0, ONGOING, SECOND): markers}
    return needs | {
        (A, DATA, SECOND): ((T0, ONGOING, SECOND),),
        (OFFSETS, OFFSET, "plain"): ((A, DATA, FIRST),),
    }


NEEDS = _entries()


class State(NamedTuple):
    committed: frozenset[Entry] = frozenset()
    read: frozenset[int] = frozenset()
    snapshot: frozenset[Entry] = frozenset()
    held: frozenset[int] = frozenset()
    former: frozenset[Entry] | None = (
        None  # A at its former leader, and below the first watermark of the next
    )
    is_spoiled: bool = False  # the controller will learn that the snapshot is not consistent


def explore(version: int, without: Container[str] = ()) -> set[frozenset[str]]:
    """Return the sets of transactions that whole points restore, at this transaction.version. Raises Broken."""
    outcomes: set[frozenset[str]] = set()
    reachable(State(), partial(_steps, version, without, outcomes))
    return outcomes


def _steps(
    version: int, without: Container[str], outcomes: set[frozenset[str]], state: State
) -> Iterator[State]:
    if state.is_spoiled:
        return
    if len(state.read) == 5:
        outcomes.add(_restore(state.snapshot, version))
        return
    for entry, needs in NEEDS.items():
        is_replaced = entry[1] == COMPLETE and (T0, ONGOING, SECOND) in state.committed
        if entry[0] not in state.held and not is_replaced and state.committed.issuperset(needs):
            yield state._replace(committed=state.committed | {entry})
    for partition in state.held:
        yield state._replace(held=state.held - {partition}, is_spoiled="B2b" not in without)
    if state.former is None and A not in state.read:
        yield state._replace(former=_of(A, state.committed))
    yield from _reads(state, without)


def _reads(state: State, without: Container[str]) -> Iterator[State]:
    stages = [{T0, T1}, {OFFSETS, A, B}] if "B2c" in without else [{T0, T1}, {OFFSETS}, {A, B}]
    for partition in next(left for each in stages if (left := each - state.read)):
        held = state.held | {partition} if partition in (T0, T1) and "B2a" not in without else state.held
        read = state._replace(read=state.read | {partition}, held=held)
        if partition != A:
            yield read._replace(snapshot=state.snapshot | _of(partition, state.committed))
            continue
        yield read._replace(snapshot=state.snapshot | _of(A, state.committed), former=None)
        if state.former is not None:
            stale = read._replace(snapshot=state.snapshot | state.former, former=None)
            yield stale._replace(is_spoiled="B2e" not in without)  # by the former leader
            if "B2d" in without:  # by the new one, too early
                yield stale


def _of(partition: int, entries: frozenset[Entry]) -> frozenset[Entry]:
    return frozenset(each for each in entries if each[0] == partition)


def _restore(snapshot: frozenset[Entry], version: int) -> frozenset[str]:
    """Send the markers of prepared transactions again, abort all others, and check what readers see."""
    seen = {
        (each, name) for name in WRITES for each in WRITES[name] if _is_visible(snapshot, each, name, version)
    }
    whole = frozenset(name for name in WRITES if all((each, name) in seen for each in WRITES[name]))
    require(all(name != SECOND for _, name in seen), "an undecided transaction is committed")
    require(all(name in whole for _, name in seen), "a transaction is torn")
    require(COPY not in whole or FIRST in whole, "a copy is there without its input")
    require(
        (OFFSETS, OFFSET, "plain") not in snapshot or (A, DATA, FIRST) in snapshot,
        "a group is ahead of its log",
    )
    return whole


def _is_visible(snapshot: frozenset[Entry], partition: int, name: str, version: int) -> bool:
    if (partition, DATA, name) not in snapshot:
        return False
    # At version 1 both transactions of a producer have one epoch, so the marker of the first can end the second.
    decided = FIRST if name == SECOND and version == 1 else name
    has_moved_on = decided == FIRST and {(T0, COMPLETE, FIRST), (T0, ONGOING, SECOND)} & snapshot
    is_sent_again = (COORDINATOR[name], PREPARED, decided) in snapshot and not has_moved_on
    return is_sent_again or (partition, MARKER, name) in snapshot
