"""Checks of the cluster's Raft log and of the state that it carries, made after every event of every broker."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from unittest.mock import patch
from uuid import UUID

from kbroker.cluster.raft import format, messages
from kbroker.cluster.raft.journal import Journal
from kbroker.cluster.raft.outbox import Outbox
from kbroker.cluster.state import ClusterState
from kbroker.model import NO_BROKER
from tests.sim.broker import DATA_DIR, SimBroker
from tests.sim.checks.demotions import DemotionCheck
from tests.sim.cluster import SimCluster
from tests.sim.world.scheduler import Violation, require
from tests.support.raft import has_entry

JOURNAL_FOLDER, JOURNAL = "cluster", "raft.journal"
JOURNAL_PATH = f"{JOURNAL_FOLDER}/{JOURNAL}"


class StateCheck:
    """Equal states and voters at an equal index, one leader per term and per leader epoch, no epoch that goes back."""

    def __init__(self, sim: SimCluster) -> None:
        self.index = 0  # the highest that any broker has applied
        self.state = ClusterState()  # at that index
        self.controllers: dict[int, int] = {}  # by term
        self.voters: tuple[int, ...] = ()  # at that index
        self.ever_voters: set[int] = set()
        self.on_changing_voters: Callable[[SimBroker], None] = lambda leader: None  # has appended a set
        self._sim = sim
        self._demotions = DemotionCheck()
        self._changing: set[SimBroker] = set()
        self._snapshots: dict[int, tuple[bytes, tuple[int, ...]]] = {}
        self._leaders: dict[tuple[UUID, int, int], int] = {}
        self._epochs: dict[tuple[UUID, int], int] = {}
        self._seen: dict[SimBroker, object] = {}
        for broker in sim.brokers:
            broker.observers.append(self._observe)

    def _observe(self, broker: SimBroker) -> None:
        if not broker.opened:
            return
        log = broker.node.cluster
        if log.leader != broker.id or not log.changing_voters:
            self._changing.discard(broker)
        elif broker not in self._changing:
            self._changing.add(broker)
            self.on_changing_voters(broker)
        index = log._machine.index  # `status` costs too much for every event
        if self._seen.get(broker) == (log, index, log.leader) or not index:
            return
        self._seen[broker] = (log, index, log.leader)
        if log.leader == broker.id:
            term = log._leader_term
            first = self.controllers.setdefault(term, broker.id)
            require(first == broker.id, f"two controllers: {first} and {broker.id} lead term {term}")
        snapshot, voters = log.state.snapshot(), log.committed_voters
        require(
            self._snapshots.setdefault(index, (snapshot, voters)) == (snapshot, voters),
            f"states differ: {broker} at index {index}",
        )
        if index > self.index:
            self.index, self.state = index, ClusterState.restore(snapshot)
            self.voters = voters
            self.ever_voters.update(voters)
            self._check_leaders()
            self._demotions.observe(self.state, self._sim.now)

    def _check_leaders(self) -> None:
        for topic, index, partition in self.state.partitions():
            epoch, name = partition.leader_epoch, f"{topic.name}-{index}"
            require(
                epoch >= self._epochs.get((topic.id, index), 0), f"leader epoch went back: {name} to {epoch}"
            )
            self._epochs[topic.id, index] = epoch
            if partition.leader != NO_BROKER:
                first = self._leaders.setdefault((topic.id, index, epoch), partition.leader)
                require(first == partition.leader, f"two leaders: {name} in epoch {epoch}")


@contextmanager
def checking_raft_messages(sim: SimCluster) -> Iterator[None]:
    """Check that a vote, or the acknowledgement of entries, is on the sender's disk at the moment when it is sent.

    The synced entry must have the term of the acknowledged entry, because the disk may still have an entry that was
    replaced in memory. The check only reads, so it does not change the schedule of a seed.
    """
    transmit = Outbox.transmit

    def checked_transmit(outbox: Outbox, to: int, message: messages.Message) -> None:
        if isinstance(message, messages.Vote | messages.Appended) and sim.scheduler.current.alive:
            sender = next(each for each in sim.brokers if each.name == sim.scheduler.current.name)
            journal = outbox._store.journal
            if JOURNAL_PATH not in sender.damaged and not _is_on_disk(sender, journal, to, message):
                sim.scheduler.fail(Violation(f"sent before its fsync: {message} of {sender}"))
        transmit(outbox, to, message)

    with patch.object(Outbox, "transmit", checked_transmit):
        yield


def _is_on_disk(
    sender: SimBroker, journal: Journal, to: int, message: messages.Vote | messages.Appended
) -> bool:
    stored = synced_journal(sender)
    if stored is None:
        return False
    if stored.ballot.term != message.term:
        return stored.ballot.term > message.term
    if isinstance(message, messages.Vote):
        return stored.ballot.voted_for == to
    entry_term = journal.term_at(message.index)
    if entry_term is None or journal.ballot.term != message.term:
        # A snapshot or a later leader may have replaced the entry in memory while the message was queued.
        return stored.snapshot.index + len(stored.entries) >= message.index
    return has_entry(stored, message.index, entry_term)


def synced_journal(broker: SimBroker) -> format.Stored | None:
    data = broker.disk.synced_files(f"{DATA_DIR}/{JOURNAL_FOLDER}").get(JOURNAL)
    return None if data is None else _read_journal(data)


@lru_cache(maxsize=16)
def _read_journal(data: bytes) -> format.Stored:
    return format.read(data, JOURNAL)
