"""Forming and joining a cluster, replaced and restored disks, and recovery from one disk."""

from __future__ import annotations

import itertools

import pytest

from kbroker.cluster.raft import messages as m
from kbroker.cluster.raft import recovery
from kbroker.errors import StartError
from tests.support.long import long_except
from tests.support.memory_disk import Crashed
from tests.support.raft import FOLDER, Group, create


def recover(group, id):
    recovery.carry_out(group.disks[id], FOLDER, recovery.plan(group.disks[id], FOLDER, id), group.rng)
    group.leaders.clear()
    group.states.clear()


@pytest.mark.parametrize("voters", [1, 2, 3, 5])
def test_a_new_cluster_commits_without_an_election_time_out(voters):
    group = Group(voters).start()

    group.commit(voters - 1, create("t"), seconds=0.1)

    assert {group[0].state.cluster_id} == {process.joined for process in group.processes.values()}


def test_no_cluster_is_formed_before_all_voters_have_answered():
    group = Group().start(0, 1, 3)

    group.run(10)

    assert ([], None) == (group.disks[0].list(FOLDER), group.processes[0].joined)
    assert group[0].waiting_for().endswith("; broker 2 is missing (it refuses connections)")


def test_a_cluster_takes_the_id_that_one_voter_is_configured_with():
    group = Group().start(0, 1).start(2, cluster_id="named")

    group.converge()

    assert "named" == group.processes[0].joined


def test_voters_with_different_cluster_ids_form_nothing():
    group = Group().start(0).start(1, cluster_id="a").start(2, cluster_id="b")

    group.run(1)

    assert "belongs to cluster a, but broker 2 belongs to cluster b" in group.processes[1].refused
    assert [] == group.disks[0].list(FOLDER)


def test_two_spellings_of_one_cluster_id_form_and_join_one_cluster():
    stored, typed = "MkU3OEVBNTcwNTJENDM2Qg", "MkU3OEVBNTcwNTJENDM2Qk"
    group = Group().start(0, cluster_id=stored).start(1, 2, 3, cluster_id=typed)

    group.run(5)

    assert [stored] * 4 == [group.processes[id].log.state.cluster_id for id in range(4)]


def test_a_directory_of_another_cluster_does_not_join(group):
    group.start(3, cluster_id="other").run(1)

    assert "belongs to cluster other" in group.processes[3].refused
    assert [] == group.disks[3].list(FOLDER)


def test_partitions_without_a_log_keep_an_empty_cluster_from_forming():
    group = Group().start(0, 1).start(2, may_form=False)

    group.run(1)

    assert "start this broker once as a standalone broker" in group.processes[2].refused
    assert [] == group.disks[0].list(FOLDER)


def test_a_broker_with_partitions_and_no_log_waits_for_the_log_of_one_that_ran_alone():
    group = Group()
    group.run_alone(2, "old")
    group.start(1, 2).start(0, may_form=False).cut(1, 2)

    group.run(2)

    assert (None, None) == (group.processes[0].refused, group.processes[0].joined)
    group.heal()
    assert ["old"] == group.converge()


def test_a_broker_that_ran_alone_leads_first_and_the_others_get_its_topics():
    group = Group()
    group.run_alone(2, "old")

    assert ["old"] == group.start().converge()
    assert (2, "alone", ["raft.journal", "raft.reserve"]) == (
        group.leader,
        group.processes[0].joined,
        [name for name in group.disks[2].list(FOLDER) if not name.startswith("raft.synced")],
    )


@pytest.mark.slow
@pytest.mark.parametrize("victim", long_except([0, 1], 0))
@pytest.mark.parametrize("topics", [[], ["old"]], ids=["empty", "broker 0 ran alone"])
@pytest.mark.parametrize("everybody", [False, True])
def test_a_power_cut_at_any_step_of_forming_leaves_a_cluster_that_forms(victim, topics, everybody):
    for step in itertools.count(1):
        group = Group(seed=step)
        if topics:
            group.run_alone(0, *topics, journal_bytes_max=1)
        group.disks[victim].crash_at = group.disks[victim].operations + step
        group.start().run(1, until=lambda group=group: victim not in group.processes)
        if victim in group.processes:
            break
        if everybody:
            group.crash(*group.processes)
        group.run(3)

        group.start(*(id for id in group.voters if id not in group.processes))

        assert topics == group.converge()
    assert step > 10


def test_the_first_election_waits_until_every_voter_has_its_journal():
    """A voter that came later would be a learner, and the young cluster would not survive the loss of another."""
    group = Group()
    group.drop = lambda sender, to, message: to == 2 and isinstance(message, m.SnapshotPiece)

    group.start().run(5)

    assert group.leader is None
    group.heal()
    assert [] == group.converge()


def test_two_brokers_that_ran_alone_are_both_refused_and_keep_their_data():
    group = Group()
    group.run_alone(0, "a", cluster_id="first")
    group.run_alone(1, "b", cluster_id="second")

    group.start().run(1)

    for id, topic in enumerate("ab"):
        assert "Keep one, and start the other voters on empty data directories" in group.processes[id].refused
        assert [topic] == list(group.run_alone(id).state.topics)


@pytest.mark.parametrize("id, words", [(2, "a cluster exists on broker"), (3, "broker 3 is not a voter")])
def test_a_broker_that_ran_alone_does_not_join_a_cluster_that_exists(group, id, words):
    group.wipe(2)
    group.run_alone(id, "mine")

    group.start(id).run(1)

    assert words in group.processes[id].refused
    assert ["mine"] == list(group.run_alone(id).state.topics)


def test_a_member_of_a_cluster_does_not_start_alone(group):
    group.crash(0)

    with pytest.raises(
        StartError, match=r"Start this broker with kbroker\.cluster\.voters, .* see docs/lost-majority\.md$"
    ):
        group.run_alone(0)


def test_brokers_without_a_vote_make_no_majority(group):
    group.start(3, 4).converge()
    group.crash(1, 2)

    outcome = group.propose(3, create("t"))
    group.run(10)

    assert (False, None) == (outcome.given, group.leader)


def test_all_disks_can_be_replaced_one_after_the_other(group):
    group.commit(0, create("t"))

    for id in group.voters:
        group.wipe(id)

        assert ["t"] == group.start(id, may_form=False).converge()


@pytest.mark.parametrize("restarts", [False, True])
def test_a_replaced_voter_does_not_elect_a_broker_that_lacks_acknowledged_commands(group, restarts):
    group.isolate(2)
    group.commit(0, create("acknowledged"))
    group.wipe(1)
    group.drop = lambda sender, to, message: isinstance(message, m.Append)
    group.start(1).until(lambda: group.processes[1].joined)
    group.crash(0)
    if restarts:
        group.crash(1, keep="none")
        group.start(1)

    group.heal()
    group.run(10)

    assert group.leader is None
    assert "not counting broker 1" in group[2].waiting_for()
    assert ["acknowledged"] == group.start(0).converge()


def test_a_replaced_voter_does_not_help_a_deposed_leader_to_commit(group):
    group.pause(0, 1)
    group.isolate(0)
    group.commit(2, create("acknowledged"))
    group.wipe(1)
    group.isolate(2)
    group.isolated.remove(0)

    outcome = group.start(1).propose(0, create("late"))
    group.run(5)

    assert (False, True) == (outcome.given, group[1].status.learning)
    group.heal()
    assert ["acknowledged", "late"] == group.converge()


def test_a_voter_restored_from_a_copy_of_an_earlier_start_does_not_vote(group):
    """Broker 2 has seen only that broker 1 started again, and has restarted since."""
    group.crash(1)
    copy = group.copy_of(1)
    group.start(1).until(lambda: group.stored(2).ballot.starts[1].number == 2)
    group.crash(2)
    group.commit(0, create("acknowledged"))
    group.crash(0, 1)
    group.disks[1] = copy

    group.start(1, 2).run(10)

    assert (None, True) == (group.leader, group[1].went_back)
    assert ["acknowledged"] == group.start(0).converge()


def test_a_voter_restored_from_a_copy_made_while_it_ran_is_recognised_by_what_it_acknowledged(group):
    copy = group.copy_of(1)
    group.commit(0, create("t"))
    group.crash(1)
    group.disks[1] = copy

    group.start(1).until(lambda: group[1].status.learning)

    assert (["t"], True) == (group.converge(), group[1].went_back)


def test_copies_of_all_voters_from_one_stop_start_as_they_are(group):
    group.commit(0, create("t"))
    group.crash(0, 1, 2)
    copies = {id: group.copy_of(id) for id in group.voters}
    group.start().commit(0, create("later"))
    restored = Group(seed=1)
    restored.disks.update(copies)

    assert ["t"] == restored.start().converge()


def test_a_journal_beside_empty_disks_waits_until_it_is_recovered(group):
    group.commit(0, create("t"))
    cluster_id = group[2].state.cluster_id
    group.wipe(0, 1)
    group.start(0, 1).run(30)
    assert (None, []) == (group.leader, group.disks[0].list(FOLDER))
    assert all("`kbroker recover --data-dir DIR`" in group[id].waiting_for() for id in group.voters)

    group.crash(2)
    recover(group, 2)

    assert (["t"], cluster_id) == (group.start(2).converge(), group.processes[0].joined)
    assert recovery.PRODUCER_IDS_SKIPPED == group[0].state.next_producer_id
    assert recovery.LEADER_EPOCHS_SKIPPED == group[0].state.topics["t"].partitions[0].leader_epoch


def test_a_disk_from_before_a_recovery_has_no_part_in_the_new_log(group):
    for _ in range(3):
        group.crash(leader := group.leader)
        group.start(leader).converge()
    old = group.copy_of(0)
    group.wipe(0, 1)
    group.crash(2)
    recover(group, 2)
    group.start().commit(2, create("new"))
    term = group[2].status.term
    group.crash(0)
    group.disks[0] = old

    group.start(0).run(5)

    assert "new" not in group[0].state.topics
    assert (2, term) == (group.leader, group[2].status.term)


def test_a_broker_without_a_vote_is_recovered_and_the_founders_join_it(group):
    group.start(3).commit(3, create("t"))
    group.wipe(0, 1, 2)
    group.start(0, 1, 2).run(5)
    assert (None, []) == (group.leader, group.disks[0].list(FOLDER))

    group.crash(3)
    recover(group, 3)

    assert (["t"], 3) == (group.start(3).converge(), group.leader)


def test_a_founder_without_a_link_to_the_last_log_hears_of_it_from_another(group):
    group.start(3).converge()
    group.wipe(0, 1, 2)

    group.start(1, 2).run(1)
    group.start(0).cut(0, 3)
    group.run(5)

    assert [] == group.disks[0].list(FOLDER)
    assert "while brokers 1, 2 can reach an earlier cluster or may have its data" in group[0].waiting_for()


def test_a_broker_without_a_vote_is_a_learner_on_a_new_or_restored_disk(group):
    """It may have forgotten its promotion, and the votes that it gave afterwards."""
    group.start(3).until(lambda: group.processes[3].joined)
    assert group[3].status.learning
    group.converge()
    group.crash(3)
    copy = group.copy_of(3)
    group.start(3).converge()
    group.crash(3)
    group.disks[3] = copy

    group.start(3).until(lambda: group[3].status.learning)


def test_a_directory_from_before_a_recovery_shows_a_lower_term_than_any_later_one(group):
    group.start(3).converge()
    group.crash(3)
    for _ in range(3):
        group.crash(leader := group.leader)
        group.start(leader).converge()
    group.crash(0, 1, 2)
    recover(group, 3)

    group.start(3).commit(3, create("new"))

    before, after = (recovery.plan(group.disks[id], FOLDER, id).term for id in (0, 3))
    assert before < after


def test_a_recovery_that_is_cut_off_at_any_step_is_done_or_can_be_repeated():
    for step in itertools.count(1):
        group = Group(seed=step).formed()
        group.commit(0, create("t"))
        group.crash(0, 1, 2)
        disk = group.disks[1]
        disk.crash_at = disk.operations + step
        try:
            recover(group, 1)
            break
        except Crashed:
            disk.crash("torn")
        if group.stored(1).origin == group.stored(0).origin:
            recover(group, 1)
        recovery.go_on_alone(disk, FOLDER, 1)

        assert ["t"] == list(group.run_alone(1).state.topics)
    assert step > 8
