"""Seeded runs with every kind of fault. More of them: python -m tests.cluster.raft.test_random_runs FIRST LAST"""

from __future__ import annotations

import logging
import sys
from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.raft import followers, log, transfer
from kbroker.cluster.raft.enrollment import Enrollment
from kbroker.cluster.state import Topic
from tests.support.long import long_except
from tests.support.raft import Group, create, repair, strike

pytestmark = pytest.mark.slow

FAULTS = ("crash", "power cut in a write", "wipe", "isolate", "silence", "cut", "pause", "hand over")


@contextmanager
def learners():
    """Yield the ids of the brokers that join as learners. The set grows during the run."""
    ids, join = set(), Enrollment.join

    def join_and_note(enrollment, sender, snapshot):
        joined = join(enrollment, sender, snapshot)
        if joined and enrollment._journal.ballot.learning:
            ids.add(enrollment._peers.node_id)
        return joined

    with patch.object(Enrollment, "join", join_and_note):
        yield ids


@patch.object(log, "JOURNAL_BYTES_MAX", 500)
@patch.object(followers, "BATCH_BYTES_MAX", 300)
@patch.object(transfer, "PIECE_BYTES", 700)
def run(seed):
    """Run one seed, and return how often each fault struck and how many commands were acknowledged."""
    with learners() as joined_late:
        return run_faults(seed, joined_late)


def run_faults(seed, joined_late):
    group = Group(voters=5 if seed % 3 == 0 else 3, seed=seed)
    rng, ids = group.rng, range(len(group.voters) + 1)  # the last has no vote
    group.latency = (0.0005, rng.choice([0.002, 0.02, 0.15]))
    group.sync_seconds = (0.0005, rng.choice([0.002, 0.1]))
    group.disorder = rng.choice([0, 0.1])
    counts, topics, blocks = Counter(), {}, []
    group.start(*ids)
    for step in range(100):
        if not group.processes or rng.random() < 0.2:
            repair(group, ids)
            continue
        id = rng.choice(list(group.processes))
        topics[f"t{step}"] = group.propose(id, create(f"t{step}"))
        blocks.append(group.propose(id, c.AllocateProducerIds(id, 1)))
        group.run(rng.choice([0.002, 0.02, 0.2, 1]) * rng.random())
        if group.processes and rng.random() < 0.3:
            fault = rng.choice(FAULTS)
            leader = group.leader if rng.random() < 0.5 else None
            counts[fault] += strike(
                group, fault, rng.choice(list(group.processes)) if leader is None else leader
            )
    for disk in group.disks.values():
        disk.crash_at = None
    group.disorder = 0
    repair(group, ids)
    group.run(5)

    kept = group.converge()

    # A broker that first joins after an election cannot tell its disk from a wiped one.
    assert counts["wipe"] or {id for id in ids if group[id].went_back} <= joined_late
    acknowledged = {name: outcome.result[0] for name, outcome in topics.items() if outcome.ok}
    assert acknowledged.keys() <= set(kept)
    assert all(isinstance(result, Topic) for result in acknowledged.values())
    firsts = [outcome.result for outcome in blocks if outcome.ok]
    assert len(set(firsts)) == len(firsts) <= group[0].state.next_producer_id <= len(blocks)
    return counts + Counter(acknowledged=len(acknowledged) + len(firsts))


@pytest.mark.parametrize("first", long_except([0, 10, 20], 0))
def test_no_acknowledged_command_is_lost_or_applied_twice_and_no_broker_is_stuck(first):
    counts = sum((run(seed) for seed in range(first, first + 10)), Counter())

    assert {*FAULTS, "acknowledged"} == counts.keys()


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
