"""The simulation's check that a broker acknowledges only Raft entries that it has synced."""

from contextlib import nullcontext

import pytest

from kbroker.cluster.raft import machine
from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft.journal import Journal
from tests.sim.checks.cluster_log import checking_raft_messages
from tests.sim.world.scheduler import Violation


@pytest.mark.parametrize("has_defect", [False, True])
def test_the_check_notices_when_only_the_replaced_entry_is_on_disk(sim, monkeypatch, has_defect):
    truncate_from = Journal.truncate_from

    def truncate_but_keep_the_synced_index(journal, index):
        synced_index = journal.synced_index
        truncate_from(journal, index)
        journal.synced_index = synced_index

    if has_defect:
        monkeypatch.setattr(Journal, "truncate_from", truncate_but_keep_the_synced_index)
    sim.run(1)
    leader = sim.controller()
    follower, successor = sim.others(leader)
    leader.pause()
    successor.pause()
    log = follower.node.cluster
    term, index = log.status.term, log.status.index

    def append(sender, sender_term, count):
        message = m.Append(sender_term, index, term, [(sender_term, machine.NO_OP)] * count, index)
        follower.process.call_later(0, log._receive, sender.id, m.encode(message))
        sim.run(0.1)

    with checking_raft_messages(sim):
        append(leader, term, 1)
        append(successor, term + 1, 0)
        with pytest.raises(Violation, match="before its fsync: Appended") if has_defect else nullcontext():
            append(successor, term + 1, 1)
