"""Proposals, elections and hand-over, as the users of a `RaftLog` see them. Times are virtual."""

from __future__ import annotations

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.raft import machine, proposals, transfer
from kbroker.cluster.raft import messages as m
from kbroker.cluster.state import ClusterState
from kbroker.errors import ErrorCode, ProtocolError
from tests.support.out_of_memory import fail_once, out_of_memory
from tests.support.raft import PATH, Group, ProposalOutcome, create


@pytest.mark.parametrize("proposer", [0, 1, 3], ids=["leader", "follower", "observer"])
def test_all_live_brokers_have_applied_a_command_when_it_is_answered(group, proposer):
    group.start(3).converge()
    group.pause(2, 0.1)

    [topic] = group.commit(proposer, create("t"), seconds=0.15)

    assert topic is group[proposer].state.topics["t"]
    assert all("t" in group[id].state.topics for id in range(4))


def test_a_silent_broker_delays_answers_briefly_and_then_not_at_all(group):
    group.pause(2, 60)

    group.commit(1, create("a"), seconds=0.3)
    group.run(1)
    group.commit(1, create("b"), seconds=0.03)


def test_proposals_apply_in_their_order_when_the_first_is_lost(group):
    group.drop = lambda sender, to, message: isinstance(message, m.Forward)
    group.propose(1, create("first"))
    group.run(0.1)
    group.heal()

    group.commit(1, create("second"))

    assert ["first", "second"] == group.converge()


def test_a_thousand_proposals_share_their_writes(group):
    group.disks[0].log.clear()

    outcomes = [group.propose(0, create(f"t{number}")) for number in range(1000)]
    group.until(lambda: outcomes[-1].ok)

    assert ["append", "sync"] == [what for what, path in group.disks[0].log if path == PATH]


@pytest.mark.slow
def test_a_snapshot_of_fifty_thousand_partitions_reaches_a_new_broker_in_pieces(
    small_journal, group, monkeypatch
):
    monkeypatch.setattr(transfer, "PIECE_BYTES", 50_000)
    group.commit(1, create("wide", partitions=50_000))

    group.start(3).converge()

    assert 50_000 == len(group[3].state.topics["wide"].partitions)
    assert 5 < sum(isinstance(message, m.SnapshotPiece) for _, to, message in group.sent if to == 3)


def test_a_snapshot_that_is_damaged_on_its_way_is_named_and_fetched_again(group):
    group.drop = lambda sender, to, message: isinstance(message, m.SnapshotPiece)
    group.start(3).run(0.1)

    with pytest.raises(ProtocolError, match="the snapshot of broker 0 arrived damaged"):
        group.inject(0, 3, m.SnapshotPiece(1, 1, size=3, crc=7, offset=0, data=b"abc"))

    group.heal()
    assert [] == group.converge()


def test_too_large_and_too_many_proposals_are_refused_at_once(group, monkeypatch):
    monkeypatch.setattr(proposals, "WAITING_MAX", 1)

    large = group.propose(1, create("large", configs={"key": "x" * proposals.COMMAND_BYTES_MAX}))
    group.propose(1, create("a"))
    further = group.propose(1, create("b"))

    assert (ErrorCode.POLICY_VIOLATION, ErrorCode.REQUEST_TIMED_OUT) == (large.error.code, further.error.code)


def test_a_command_that_raises_fails_alone(group, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(ClusterState, "apply", lambda *_: 1 / 0)
        outcome = group.propose(1, create("a"))
        group.run(1)
    group.commit(1, create("b"))

    assert (ErrorCode.UNKNOWN_SERVER_ERROR, ["b"]) == (outcome.error.code, group.converge())


@pytest.mark.parametrize("id", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize(("where", "applied"), [("command", []), ("listener", ["t0"])])
def test_a_memory_error_stops_the_log_and_a_restart_applies_the_entry(
    small_journal, group, id, where, applied
):
    names, snapshot = [f"t{number}" for number in range(10)], group.stored(id).snapshot
    if where == "command":
        fail_once(group[id].state, c.CreateTopics)
    else:
        group[id].on_change(out_of_memory)

    for name in names:
        group.propose(2, create(name))
    group.run(5)

    assert "ran out of memory" in group.processes[id].failed
    assert applied == list(group[id].state.topics)
    assert snapshot == group.stored(id).snapshot != group.stored(2).snapshot
    group.crash(id)
    assert names == group.start(id).converge()


def test_a_memory_error_while_installing_a_snapshot_stops_the_log(small_journal, group, monkeypatch):
    group.isolate(2)
    for number in range(20):
        group.commit(0, create(f"t{number}"))

    with monkeypatch.context() as patch:
        patch.setattr(ClusterState, "install", out_of_memory)
        group.heal()
        group.until(lambda: group.processes[2].failed)
    group.commit(0, create("later"))

    assert not group[2].state.topics
    group.crash(2)
    assert 21 == len(group.start(2).converge())


def test_a_memory_error_while_replaying_the_journal_fails_the_startup(group, monkeypatch):
    for name in "ab":
        group.commit(0, create(name))
    group.crash(1)

    with monkeypatch.context() as patch:
        patch.setattr(ClusterState, "apply", out_of_memory)
        with pytest.raises(MemoryError):
            group.start(1)

    assert ["a", "b"] == group.start(1).converge()


def test_a_committed_command_of_a_newer_version_is_not_skipped(group):
    term, index = group[0].status.term, group[0].status.index
    entry = machine.encode(machine.Proposal(0, 1, 1, 0, b"\x91\xa6future"))
    group.silence(1)

    group.inject(0, 1, m.Append(term, index, term, [(term, entry)], index + 1))
    group.run(0.1)

    assert group.processes[1].refused.endswith("Upgrade this broker")
    assert index == group[1].status.index


def test_closing_ends_all_waits(group):
    waiting = group.propose(1, create("a"))

    group[1].close()

    assert {ErrorCode.BROKER_NOT_AVAILABLE} == {waiting.error.code, group.propose(1, create("b")).error.code}


def test_a_follower_does_not_forward_a_controllers_decision(group):
    group[1].propose_as_leader(create("t"), outcome := ProposalOutcome())

    assert ErrorCode.NOT_CONTROLLER == outcome.error.code


def test_a_new_leader_has_applied_all_earlier_commands_when_it_is_announced(group):
    group.propose(0, c.AllocateProducerIds(0, 10))
    group.until(lambda: group[0].state.next_producer_id)
    seen = []
    for id in 1, 2:
        group[id].on_leader(
            lambda id=id: group[id].leader == id and seen.append(group[id].state.next_producer_id)
        )

    group.crash(0)
    group.run(1)

    assert [10] == seen


def test_a_term_is_announced_once_at_its_beginning_and_once_at_its_end(group):
    seen = []
    for id in 0, 1, 2:
        group[id].on_term(lambda id=id: seen.append(f"{id} begins"), lambda id=id: seen.append(f"{id} ends"))
    assert ["0 begins"] == seen

    group[0].hand_over(lambda: None, to=[1])
    group.until(lambda: all(group[id].leader == 1 for id in (0, 1, 2)))
    group[1].close()

    assert ["0 begins", "0 ends", "1 begins", "1 ends"] == seen


@pytest.mark.parametrize("voters", [3, 5])
def test_no_election_time_out_passes_after_a_leaders_connection_is_closed(voters):
    group = Group(voters).formed()
    for number in range(20):
        group.crash(leader := group.leader)
        group.commit((leader + 1) % voters, create(f"t{number}"), seconds=0.3)
        group.start(leader).run(0.5)


def test_no_election_time_out_passes_at_a_restart_of_all(group):
    for number in range(20):
        group.crash(0, 1, 2)
        group.start().commit(2, create(f"t{number}"), seconds=0.8)


def test_a_silent_leader_is_replaced(group):
    group.pause(0, 60)

    group.commit(1, create("t"), seconds=2.5)


def test_a_pause_of_the_whole_machine_causes_no_election(group):
    term = group[0].status.term
    for id in group.voters:
        group.pause(id, 10.2 - id / 10)

    group.run(15)

    assert (0, term) == (group.leader, group[0].status.term)


def test_disks_slower_than_the_election_time_out_still_elect_and_commit(group):
    group.sync_seconds = (1.5, 2.5)
    group.crash(0)
    group.until(lambda: group.leader is not None)
    term = group[1].status.term

    for number in range(5):
        group.commit(1, create(f"t{number}"))

    assert term == group[1].status.term


def test_a_stopping_leader_hands_over_under_load(group):
    outcomes, done = [], ProposalOutcome()
    for number in range(200):
        outcomes.append(group.propose(number % 3, create(f"t{number}")))
        group.run(0.001)
        if number == 50:
            group[0].hand_over(done)

    assert (True, True) == (done.given, group.leader in (1, 2))
    assert 200 == len(group.converge())
    assert all(outcome.ok for outcome in outcomes)


def test_a_hand_over_ends_where_nobody_takes_over(group):
    group.silence(0)

    group[0].hand_over(done := ProposalOutcome())

    group.until(lambda: done.given, seconds=1.5)


def test_an_idle_cluster_writes_nothing_and_wakes_only_for_heartbeats(group):
    group.calls.clear()
    operations = [group.disks[id].operations for id in group.voters]

    group.run(10)

    assert operations == [group.disks[id].operations for id in group.voters]
    assert group.calls[0] <= 200
    assert group.calls[1] <= 80


def test_every_broker_reports_the_progress_of_all(group):
    group.start(3).converge()
    behind = group[2].status.index
    group.crash(2)
    group.commit(0, create("t"))
    group.run(5)

    for id in 0, 1, 3:
        status = group[id].status
        assert [(0, behind + 1), (1, behind + 1), (2, behind)] == [
            (each.id, each.index) for each in status.voters
        ]
        assert [3] == [each.id for each in status.observers]
        assert status.voters[1].heard_ms_ago < 1000 < status.voters[2].heard_ms_ago
