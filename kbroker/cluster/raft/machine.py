"""`StateMachine`: applies committed entries to the `ClusterState`, each proposal once and in its broker's order.

An entry is PySyncObj's no-op, a set of voters, or a zero byte and a `Proposal`. A snapshot is the state with the number
of the last proposal that was applied for each broker, and with the voters once they have changed. Knows no Raft.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec

from kbroker.cluster import commands, features, journal
from kbroker.cluster.raft.format import UNDECODABLE, Count, Snapshot, voters_in, with_voters
from kbroker.cluster.state import Change, ClusterState
from kbroker.cluster.voters import VoterSet
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.observe import logs

logger = logs.get_logger("cluster")

NO_OP = b"\x01"  # the first entry of each leader
_PROPOSAL = b"\x00"
# Starts of one broker whose proposals are recognised. A proposal is repeated only by the process that made it.
STARTS_MAX = 4


class Unreadable(Exception):
    """An entry or a snapshot is not one that this version knows."""


class Proposal(msgspec.Struct, frozen=True, array_like=True):
    """A command with its identity."""

    broker: int
    start_id: Count
    number: Count
    after: Count  # the proposal of the same start that must be applied first, or 0
    command: bytes  # empty for a barrier


class Outcome(NamedTuple):
    """The result of a proposal, or its error, and what it changed."""

    proposal: Proposal | None  # None for a change of voters
    result: Any
    error: KafkaError | None
    change: Change


class _Saved(msgspec.Struct, array_like=True):
    """The data of a snapshot."""

    state: bytes
    applied: dict[int, dict[int, int]]


def encode(proposal: Proposal) -> bytes:
    """Return the entry of a proposal."""
    return _PROPOSAL + msgspec.msgpack.encode(proposal)


def decode(entry: bytes) -> tuple[Proposal, commands.Command | None]:
    """Return the proposal of `encode` and its command; Unreadable on other bytes."""
    if not entry.startswith(_PROPOSAL):
        raise Unreadable("an unknown kind of entry")
    try:
        proposal = msgspec.msgpack.decode(memoryview(entry)[1:], type=Proposal)
        return proposal, commands.decode(proposal.command) if proposal.command else None
    except UNDECODABLE as error:
        raise Unreadable(str(error)) from error


def first_snapshot(state: ClusterState, index: int, term: int, voters: VoterSet | None = None) -> Snapshot:
    """Return the snapshot with which a cluster begins. Without `voters`, those of the log's origin vote."""
    return Snapshot(index, term, _snapshot_data(_Saved(state.snapshot(), {}), voters))


def _snapshot_data(saved: _Saved, voters: VoterSet | None) -> bytes:
    data = msgspec.msgpack.encode(saved)
    return data if voters is None else with_voters(voters, data)


class StateMachine:
    """The cluster's state after the entry `index`, which is of `term`."""

    def __init__(self) -> None:
        self.state = ClusterState()
        self.index = 0
        self.term = 0
        self.voters: VoterSet | None = None  # None: those of the log's origin
        self._applied: dict[int, dict[int, int]] = {}  # broker -> start id, oldest first -> last number

    def load(self, snapshot: Snapshot, entries: Iterable[tuple[int, bytes]], path: str) -> None:
        """Apply what the file `path` holds; StartError if a later version wrote it."""
        try:
            self.install(snapshot)
            for term, entry in entries:
                self.apply(term, entry)
        except Unreadable as error:
            raise journal.newer(path, str(error)) from error

    def last_applied(self, broker: int, start_id: int) -> int:
        """Return the number of the last proposal of a broker's start that was applied."""
        return self._applied.get(broker, {}).get(start_id, 0)

    def apply(self, term: int, entry: bytes) -> Outcome | None:
        """Apply the next entry. Return None for a no-op, a repeated proposal, and one that has overtaken another."""
        try:
            found = voters_in(entry)
        except ProtocolError as error:
            raise Unreadable(str(error)) from error
        if found:
            self.index, self.term, self.voters = self.index + 1, term, found.voters
            return Outcome(None, None, None, self.state.apply(commands.UseLevel(features.VOTER_CHANGES))[1])
        proposal, command = (None, None) if entry == NO_OP else decode(entry)
        self.index += 1
        self.term = term
        if proposal is None or not self._admit(proposal):
            return None
        if command is None:
            return Outcome(proposal, None, None, Change())
        try:
            result, change = self.state.apply(command)
        except MemoryError:  # the other brokers apply this entry, so it must not be skipped
            raise
        except Exception as error:  # it fails alike on all brokers, and would stop all of them at every start
            logger.exception("command failed", error, command=type(command).__name__, index=self.index)
            return Outcome(proposal, None, KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR), Change())
        return Outcome(proposal, result, None, change)

    def _admit(self, proposal: Proposal) -> bool:
        if not proposal.after <= self.last_applied(proposal.broker, proposal.start_id) < proposal.number:
            return False
        starts = self._applied.setdefault(proposal.broker, {})
        starts[proposal.start_id] = proposal.number
        if len(starts) > STARTS_MAX:
            del starts[next(iter(starts))]
        return True

    def snapshot(self) -> Snapshot:
        """Return the state as a snapshot."""
        saved = _Saved(self.state.snapshot(), self._applied)
        return Snapshot(self.index, self.term, _snapshot_data(saved, self.voters))

    def install(self, snapshot: Snapshot) -> Change:
        """Change the state in place to that of a snapshot; Unreadable on other bytes."""
        try:
            found = voters_in(snapshot.data)
            saved = msgspec.msgpack.decode(found.state if found else snapshot.data, type=_Saved)
            change = self.state.install(saved.state)
        except (ProtocolError, *UNDECODABLE) as error:
            raise Unreadable(str(error)) from error
        self.voters = found.voters if found else None
        self.index, self.term, self._applied = snapshot.index, snapshot.term, saved.applied
        return change
