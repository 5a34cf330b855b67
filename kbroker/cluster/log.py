"""`ReplicatedLog`: the interface of the log of commands that change the cluster's state. Knows no files and no network."""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Protocol

from msgspec import Struct

from kbroker.cluster.commands import Command
from kbroker.cluster.state import Change, ClusterState
from kbroker.cooperative import Resume
from kbroker.model import BrokerId

OUT_OF_MEMORY = "the broker ran out of memory while applying the metadata log"


class MemberStatus(Struct, frozen=True):
    """A broker's copy of the log, as the leader last saw it. -1 stands for unknown."""

    id: int
    index: int = -1  # last entry on its disk
    heard_ms_ago: int = -1
    caught_up_ms_ago: int = -1  # since it last held all of the leader's entries


class LogStatus(Struct, frozen=True):
    """Position and size of a `ReplicatedLog`, for metrics and DescribeQuorum."""

    index: int  # last entry applied
    term: int
    pending: int  # commands proposed and not applied yet
    journal_bytes: int
    snapshot_index: int
    failed: str | None  # why commands are refused
    voters: tuple[MemberStatus, ...] = ()  # all of them, by id
    observers: tuple[MemberStatus, ...] = ()  # brokers without a vote that are connected to the leader
    learning: bool = False  # this voter lost entries with its disk, and does not vote until it has caught up
    repairs: int = 0  # times that this broker's journal was found damaged

    @property
    def voter_ids(self) -> list[int]:
        """The ids of the present voters."""
        return [voter.id for voter in self.voters]


class ReplicatedLog(Protocol):
    """A log of commands that every broker applies, in the same order, to its `ClusterState`.

    A MemoryError while an entry is applied or passed to a change listener affects only this broker, and can leave the
    entry partly applied. The log then fails permanently, as it does after a disk error. It applies no more entries,
    takes no snapshot and ends its term, which cancels any backup. The entry is on disk, so a restart applies it.
    """

    @property
    def state(self) -> ClusterState: ...

    @property
    def leader(self) -> BrokerId:
        """The broker that appends the commands; NO_BROKER while there is none."""

    @property
    def status(self) -> LogStatus: ...

    def propose(self, command: Command, done: Resume) -> None:
        """Call `done(result, None)` on the loop once the command is durable and applied, or `done(None, KafkaError)`.

        After REQUEST_TIMED_OUT the command may still be applied.
        """

    def propose_as_leader(self, command: Command, done: Resume) -> None:
        """Propose a decision of the controller. It is never forwarded to another leader.

        NOT_CONTROLLER if this broker does not lead or stops leading; in the second case it may still be applied.
        """

    def barrier(self, done: Resume) -> None:
        """Call `done(None, None)` once all that was proposed before, on any broker, is applied here."""

    def on_change(self, call: Callable[[Change], None]) -> None:
        """Call `call` after each command that changed something, before its `done`. Earlier listeners come first."""

    def on_term(self, begin: Callable[[], None], end: Callable[[], None]) -> None:
        """Call `begin` when this broker becomes `leader`, at once if it is, and `end` when it ceases to be or closes."""

    def close(self) -> None:
        """Refuse new commands and those that wait. What is being written is finished."""


class ControllerCounts(Struct, frozen=True):
    """The events since a broker's start in which it had no controller."""

    elections: int = 0
    leases_lost: int = 0
    isolations: int = 0  # in each it has disconnected its clients


class Terms:
    """Tells the listeners of `ReplicatedLog.on_term` of each beginning and each end, once and in turns."""

    def __init__(self, call: Callable[[Callable[[], None]], None] = operator.call) -> None:
        self._call = call  # runs one listener
        self._listeners: list[tuple[Callable[[], None], Callable[[], None]]] = []
        self._leads = False

    def listen(self, begin: Callable[[], None], end: Callable[[], None]) -> None:
        """Add a listener, and tell it of the term that is under way."""
        self._listeners.append((begin, end))
        if self._leads:
            self._call(begin)

    def announce(self, *, leads: bool) -> None:
        """Tell all listeners, if this broker has begun or ceased to lead."""
        if leads != self._leads:
            self._leads = leads
            for begin, end in list(self._listeners):
                self._call(begin if leads else end)
