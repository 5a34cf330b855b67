"""Seeded runs in which the voters change. More of them: python -m tests.cluster.raft.test_random_changes FIRST LAST

`ChangingGroup` checks after each event: one leader a term, one entry at a committed index, no lease beyond an election.
"""

from __future__ import annotations

import logging
import sys
from collections import Counter
from unittest.mock import patch

import pytest

from kbroker.cluster.raft import followers, format, log, transfer
from tests.support.changing_voters import ChangingGroup
from tests.support.long import long_except
from tests.support.raft import create, repair, strike

pytestmark = pytest.mark.slow

FAULTS = ("crash", "power cut in a write", "isolate", "silence", "cut", "pause", "hand over")
LOSSES = ("lose one", "wipe", "restore")


class Run:
    """One seed."""

    def __init__(self, seed):
        self.group = group = ChangingGroup(5 + seed % 2, voters=(3, 4, 1)[seed % 3], seed=seed)
        group.voters = ()  # from now on, an empty disk only joins
        self.rng = rng = group.rng
        group.latency = (0.0005, rng.choice([0.002, 0.02, 0.1]))
        group.sync_seconds = (0.0005, rng.choice([0.002, 0.05]))
        self.disorder = rng.choice([0, 0.1])
        self.counts, self.topics, self.changes = Counter(), {}, []

    def step(self):
        group, rng = self.group, self.rng
        group.disorder = self.disorder
        chance = rng.random()
        if not group.processes or chance < 0.25:
            repair(group, group.ids)
        elif chance < 0.33:
            self.lose(rng.choice(LOSSES))
        else:
            self.propose()
            self.change()
            group.run(rng.choice([0.002, 0.02, 0.2, 2]) * rng.random())
            if group.processes and rng.random() < 0.3:
                self.strike(rng.choice(FAULTS))

    def propose(self):
        name = f"t{len(self.topics)}"
        self.topics[name] = self.group.propose(self.rng.choice(list(self.group.processes)), create(name))
        return self.topics[name]

    def change(self):
        """Ask every broker for a change: a deposed or a new leader must know when to refuse."""
        group, rng = self.group, self.rng
        for asked, process in list(group.processes.items()):
            id = rng.choice(group.ids)
            if id not in group.voters_of(asked):
                self.changes.append(("promoted", process, group.promote(id, asked)))
            elif len(group.voters_of(asked)) > 3 or rng.random() < 0.3:
                self.changes.append(("demoted", process, group.demote(id, asked)))

    def strike(self, fault):
        group = self.group
        leader = group.leader if self.rng.random() < 0.5 else None
        id = self.rng.choice(list(group.processes)) if leader is None else leader
        self.counts[fault] += strike(group, fault, id)

    def calm(self):
        group = self.group
        for disk in group.disks.values():
            disk.crash_at = None
        group.disorder = 0
        repair(group, group.ids)
        group.run(5)
        return group.converge()

    def lose(self, loss):
        """Lose one broker of a healthy cluster in the middle of a change. With three or more voters, it must go on."""
        group, rng = self.group, self.rng
        self.calm()
        id = rng.choice([group.leader, rng.choice(group.ids)])
        copy = group.copy_of(id)
        if loss == "restore":  # every peer then knows of a later start
            group.crash(id)
            self.calm()
        reached = [group.leader, *rng.sample(group.ids, rng.randint(1, 3))]
        group.drop = lambda sender, to, message: to not in reached
        self.change()
        group.run(0.3 * rng.random())
        sets = [group.voters_of(each) for each in group.ids] + [group[group.leader].committed_voters]
        if min(map(len, sets)) < 3:
            return
        group.crash(id)
        group.heal()
        if loss != "lose one":
            del group.disks[id]
            if loss == "restore":
                group.disks[id] = copy
            group.start(id)
            if rng.random() < 0.5:
                group.isolate(id)
        name = f"after loss {self.counts.total()}"
        self.topics[name] = outcome = group.propose(
            rng.choice([each for each in group.ids if each != id]), create(name)
        )
        group.until(lambda: outcome.given, seconds=20)
        assert outcome.ok or "was applied" in outcome.error.message, "one loss has stopped the cluster"
        self.counts[loss] += 1


@patch.object(log, "JOURNAL_BYTES_MAX", 500)
@patch.object(followers, "BATCH_BYTES_MAX", 300)
@patch.object(transfer, "PIECE_BYTES", 700)
def run(seed):
    """Run one seed, and return how often each fault struck and each kind of change succeeded."""
    each = Run(seed)
    for _ in range(60):
        each.step()

    kept = each.calm()

    group = each.group
    assert {name for name, outcome in each.topics.items() if outcome.ok} <= set(kept)
    assert all(outcome.given for _, process, outcome in each.changes if process in group.processes.values())
    latest = {group.voters_of(id) for id in group.ids}
    stored = {format.voter_set_of(group.stored(id)).ids for id in group.ids}
    assert {group[0].committed_voters} == latest == stored
    return each.counts + Counter(kind for kind, _, outcome in each.changes if outcome.ok)


@pytest.mark.parametrize("first", long_except(range(0, 24, 3), 0))
def test_changes_of_voters_lose_no_command_and_survive_any_single_loss(first):
    counts = sum((run(seed) for seed in range(first, first + 3)), Counter())

    assert {"promoted", "demoted"} <= counts.keys()
    assert counts.keys() & set(FAULTS)
    assert counts.keys() & set(LOSSES)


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
