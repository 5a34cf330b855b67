"""Seeded runs with frequent forced elections, in which Raft's invariants are checked after every event.

A broken rule rarely loses an entry in a random run, because that also takes an unlucky election. These runs inspect
the synced journals instead, and fail as soon as a committed entry could be lost. Voters become candidates without a
pre-vote, messages are delayed across terms, brokers lose power, and odd seeds also change the voters.

The election invariant does not cover learners, or wiped, damaged or restored disks, so no disk is lost here.
To run more seeds: python -m tests.cluster.raft.test_forced_elections FIRST LAST
"""

from __future__ import annotations

import logging
import sys
from collections import Counter
from functools import lru_cache
from unittest.mock import patch

import pytest

from kbroker.cluster.raft import followers, format, log, transfer
from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft.engine import Engine
from tests.support.changing_voters import ChangingGroup
from tests.support.long import long_except
from tests.support.raft import PATH, create, has_entry, repair, strike

STEPS = 250


@lru_cache(maxsize=32)
def read_journal(data):
    return format.read(data, PATH)


def last_entry(stored):
    """Return the term and index by which voters compare logs."""
    term = stored.entries[-1][0] if stored.entries else stored.snapshot.term
    return term, stored.snapshot.index + len(stored.entries)


class CheckedGroup(ChangingGroup):
    """A group that checks every vote, acknowledgement, election and commit."""

    def __init__(self, brokers, voters, seed):
        self.committed = (0, 0)  # index and term of the last entry that any broker has applied
        self.votes = {}  # (voter, term) -> candidate
        self.applied = {}  # process -> index
        self.won_terms = set()
        self._checked = None
        super().__init__(brokers, voters, seed)

    def stored(self, id):
        return read_journal(bytes(self.disks[id].find(PATH).stable))

    def note(self, sender, to, message):
        super().note(sender, to, message)
        journal = self[sender]._journal
        if isinstance(message, m.Vote | m.RequestVote):
            candidate = to if isinstance(message, m.Vote) else sender
            assert candidate == self.votes.setdefault((sender, message.term), candidate), (
                "two votes in one term"
            )
        elif isinstance(message, m.Appended) and message.term == journal.ballot.term:
            term = journal.term_at(message.index)
            assert term is None or has_entry(self.stored(sender), message.index, term), "entry not synced"

    def _happen(self, event):
        super()._happen(event)
        process = event.process
        if self.processes.get(process.node_id) is not process or process.log._core is None:
            return
        machine = process.log._machine
        assert machine.index >= self.applied.get(process, 0), "the state was rolled back"
        self.applied[process] = machine.index
        self.committed = max(self.committed, (machine.index, machine.term))
        self._check_winner(process)
        inputs = self.committed, [disk.operations for disk in self.disks.values()]
        if inputs != self._checked:
            self._checked = inputs
            self._check_possible_winners()

    def _check_winner(self, process):
        id, term = process.node_id, process.log._journal.ballot.term
        if self.is_elected(id) and term not in self.won_terms:
            self.won_terms.add(term)
            voters = self.voters_of(id)
            votes = sum(voter == id or self.votes.get((voter, term)) == id for voter in voters)
            assert 2 * votes > len(voters), f"broker {id} leads term {term} without a majority"
            assert has_entry(self.stored(id), *self.committed) or term < self.committed[1], (
                f"broker {id} was elected without a committed entry"
            )

    def _check_possible_winners(self):
        """Check that only voters with all committed entries could win an election if every broker lost power now."""
        journals = {id: self.stored(id) for id, disk in self.disks.items() if disk.exists(PATH)}
        ends = {id: last_entry(stored) for id, stored in journals.items() if not stored.ballot.learning}
        for id, end in ends.items():
            if not has_entry(journals[id], *self.committed):
                voters = format.voter_set_of(journals[id]).ids
                votes = sum(voter in ends and ends[voter] <= end for voter in voters)
                assert id not in voters or 2 * votes <= len(voters), (
                    f"broker {id} could be elected without committed entry {self.committed[0]}"
                )


class Run:
    """The random actions of one seed. Each action takes the id of a running broker."""

    def __init__(self, seed):
        brokers, changes_voters = (4, 4, 4, 5, 6, 5)[seed % 6], seed % 2
        self.group = group = CheckedGroup(brokers, 3 if changes_voters else brokers - 1, seed)
        self.rng = group.rng
        group.sync_seconds = (0.0005, self.rng.choice([0.002, 0.01, 0.03]))
        self.topics, self.changes = {}, []
        self.weights = {
            self.force_election: 20,
            self.propose: 25,
            self.delay_messages: 20,
            self.crash: 5,
            lambda id: strike(group, "cut", id): 4,
            lambda id: repair(group, group.ids): 13,
            self.change_voters: 13 if changes_voters else 0,
        }

    @property
    def leaders(self):
        return [id for id in self.group.processes if self.group.is_elected(id)]

    def step(self):
        [action] = self.rng.choices(list(self.weights), self.weights.values())
        action(self.rng.choice(list(self.group.processes)))
        self.group.run(self.rng.choice([0.003, 0.02, 0.08]) * self.rng.random())

    def force_election(self, id):
        group = self.group
        if id in group.voters_of(id) and not group.is_elected(id) and not group[id].status.learning:
            group.force_election(id)

    def propose(self, id):
        name = f"t{len(self.topics)}"
        self.topics[name] = self.group.propose(self.rng.choice([id, *self.leaders * 2]), create(name))

    def delay_messages(self, id):
        """Delay a broker's next messages on some of its links. Each link keeps its order, as TCP does."""
        group, rng = self.group, self.rng
        for to, link in group.processes[rng.choice([id, *self.leaders])].connected.items():
            if rng.random() < 0.6:
                link[to] = max(link[to], group.now + rng.choice([0.02, 0.1, 0.4]) * rng.random())

    def crash(self, id):
        if len(self.group.processes) > 1:
            strike(self.group, "crash", id)

    def change_voters(self, id):
        for leader in self.leaders:
            change = self.group.demote if id in self.group.voters_of(leader) else self.group.promote
            self.changes.append(change(id, leader))


def run(seed):
    """Run one seed, and return how many elections, commands and voter changes succeeded."""
    with (
        patch.object(log, "JOURNAL_BYTES_MAX", (300, 3000)[seed // 2 % 2]),
        patch.object(followers, "BATCH_BYTES_MAX", 300 if seed % 5 == 4 else 1),
        patch.object(transfer, "PIECE_BYTES", 2000),
    ):
        each = Run(seed)
        for _ in range(STEPS):
            each.step()
        group = each.group
        repair(group, group.ids)
        group.run(5)
        acknowledged = {name for name, outcome in each.topics.items() if outcome.ok}
        assert acknowledged <= set(group.converge())
    changes = sum(outcome.ok for outcome in each.changes)
    return Counter(elections=len(group.won_terms), commands=len(acknowledged), changes=changes)


@pytest.mark.slow
@pytest.mark.parametrize("first", long_except(range(0, 24, 3), 0))
def test_no_voter_that_is_missing_a_committed_entry_could_win_an_election(first):
    counts = sum((run(seed) for seed in range(first, first + 3)), Counter())

    assert counts["elections"] >= 15
    assert counts["commands"] >= 15
    assert counts["changes"]


def test_the_check_notices_an_entry_that_is_committed_without_a_majority(monkeypatch):
    group = CheckedGroup(6, 5, seed=0)
    count_response = Engine.count_response

    def count_for_two_voters(engine, voter, index):
        count_response(engine, voter, index)
        count_response(engine, 2, index)

    group.keep_apart([0, 1])
    monkeypatch.setattr(Engine, "count_response", count_for_two_voters)

    with pytest.raises(AssertionError, match="could be elected without committed entry"):
        group.commit(0, create("t"))


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    total = Counter()
    for seed in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        try:
            total += run(seed)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    print(dict(total))
