"""Changes of the voter set: the rules of decision 0036 in their order, then the refusals."""

from __future__ import annotations

from unittest.mock import ANY

import msgspec
import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.raft import format, machine
from kbroker.cluster.raft import messages as m
from kbroker.cluster.voters import VoterSet
from kbroker.errors import ErrorCode, ProtocolError
from kbroker.model import NO_BROKER
from tests.support.changing_voters import ChangingGroup, endpoint_of
from tests.support.raft import ProposalOutcome, create

pytestmark = pytest.mark.slow


@pytest.fixture
def four():
    """Brokers 0 to 2 vote, and broker 3 does not."""
    return ChangingGroup(4)


def fill(group, id):
    for number in range(30):
        group.commit(id, create(f"t{number}"))


def test_all_founders_are_replaced_and_every_broker_hears_of_each_step(small_journal):
    group = ChangingGroup(6)
    heard = []
    group[5].on_voters(lambda: heard.append(group[5].committed_voters))

    for new in 3, 4, 5:
        group.settle(group.promote(new))
    group.pass_lead(4)
    for founder in 0, 1, 2:
        group.settle(group.demote(founder))
        group.commit(founder, create(f"t{founder}"))
    group.crash(0, 1, 2, 4)
    group.commit(5, create("later"))

    assert ["t0", "t1", "t2", "later"] == group.converge()
    assert [3, 4, 5, 6, 5, 4, 3] == [len(each) for each in dict.fromkeys(heard)]
    assert [3, 4, 5] == [each.id for each in group[3].status.voters]
    assert (endpoint_of(4),) == group.processes[3].voters.endpoints_of(4)


def test_one_voter_grows_to_three_and_shrinks_to_another():
    group = ChangingGroup(3, voters=1)

    group.settle(group.promote(1))
    group.settle(group.promote(2))
    group.pass_lead(2)
    group.settle(group.demote(0))
    group.settle(group.demote(1))
    group.crash(0, 1, 2)
    group.start(2).commit(2, create("t"))

    assert (2,) == group[2].committed_voters


# Rule V1: the set is an entry of its own kind, which only a leader makes.


def test_a_set_of_voters_cannot_be_forwarded(four):
    with pytest.raises(ProtocolError, match="broker 1 proposed a command that this version does not support"):
        four.inject(1, 0, m.Forward(four[0].status.term, format.with_voters(VoterSet((1,)))))


@pytest.mark.parametrize("ids", [(), (1, 0), (1, 1), "text"])
def test_a_malformed_set_ends_the_link_and_is_not_stored(four, ids):
    status = four[0].status
    entry = format.VOTERS_MAGIC + msgspec.msgpack.encode([[ids]])

    with pytest.raises(ProtocolError, match="not a set of voters"):
        four.inject(0, 1, m.Append(status.term, status.index, status.term, [(status.term, entry)], 0))

    four.commit(1, create("t"))
    assert (0, 1, 2) == format.voter_set_of(four.stored(1)).ids


# Rule V2: a set acts when it is appended.


def test_a_promotion_needs_a_majority_of_the_new_set(four):
    four.keep_apart([0, 1])

    outcome = four.promote(3)
    four.run(1)

    assert (False, True) == (outcome.given, four[0].changing_voters)
    assert ((0, 1, 2, 3), (0, 1, 2)) == (four.voters_of(1), four[1].committed_voters)
    four.keep_apart([0, 1, 3])
    four.settle(outcome)


def test_a_change_that_is_cut_off_is_undone_and_not_repeated(four):
    four.silence(0)
    outcome = four.promote(3)
    assert (0, 1, 2, 3) == four.voters_of(0)
    four.commit(3, create("t"))

    four.heal()
    four.converge()

    assert ErrorCode.NOT_CONTROLLER == outcome.error.code
    assert {(0, 1, 2)} == {four.voters_of(id) for id in four.ids}


def test_an_uncommitted_set_acts_after_a_restart(four):
    four.silence(0)
    four.promote(3)
    four.run(0.1)

    four.crash(0)
    four.start(0)

    assert ((0, 1, 2, 3), (0, 1, 2)) == (four.voters_of(0), four[0].committed_voters)


def test_a_snapshot_carries_the_set_to_the_disk_and_to_a_broker_that_was_away(small_journal, four):
    four.crash(2)
    four.settle(four.promote(3))
    fill(four, 0)

    four.crash(1)
    four.start(1, 2).converge()

    assert not any(format.voters_in(data) for _, data in four.stored(1).entries + four.stored(2).entries)
    assert {(0, 1, 2, 3)} == {four.voters_of(id) for id in four.ids} | {four[2].committed_voters}


def test_a_snapshot_has_the_set_of_its_index_and_no_later_one(small_journal, four):
    four.silence(0)
    four.promote(3)

    four[0]._store.compact(four[0]._machine.snapshot())
    four.commit(1, create("t"))
    four.heal()
    four.converge()

    assert (0, 1, 2) == four.voters_of(0)


def test_a_candidate_gives_up_when_a_snapshot_brings_another_set():
    """Its one vote of five would otherwise be a part of a majority of three."""
    group = ChangingGroup(6, voters=5)
    status = group[0].status
    group.silence(1)
    group.inject(0, 1, m.TimeoutNow(status.term))
    group.inject(2, 1, m.Vote(status.term + 1))

    snapshot = machine.first_snapshot(group[0].state, status.index + 9, status.term, VoterSet((0, 1, 3, 4)))
    group[1]._take_snapshot(0, snapshot)
    group.inject(3, 1, m.Vote(status.term + 1))
    group.run(0.1)

    assert status.term + 1 not in group.leaders


# Rule V3: one id changes at a time, after an entry of the leader's own term is committed.


def test_a_second_change_waits_for_the_first():
    group = ChangingGroup(5)

    first, second = group.promote(3), group.promote(4)

    assert ErrorCode.REQUEST_TIMED_OUT == second.error.code
    group.settle(first)
    assert (0, 1, 2, 3) == group.voters_of(4)


def test_the_changes_of_two_leaders_never_have_majorities_that_miss_each_other():
    """{0, 3, 4} is a majority of the first leader's set, and {1, 2} would be one of the second's."""
    group = ChangingGroup(5, voters=4)
    term = group[0].status.term
    group.keep_apart([0, 4])
    group.promote(4)
    group.run(0.1)
    group.drop = lambda sender, to, message: (
        bool({0, 4} & {sender, to}) or (to == 3 and isinstance(message, m.Append))
    )
    group.inject(0, 1, m.TimeoutNow(term))
    group.until(lambda: 2 in group[1].ready_brokers)

    change, command = group.demote(0, through=1), group.propose(1, create("t"))
    group.run(0.5)
    group.crash(1, 2)
    group.heal()
    group.commit(0, create("later"))

    assert (ErrorCode.NOT_CONTROLLER, False) == (change.error.code, command.ok)
    assert ["later"] == group.start(1, 2).converge()


# Rule V4: a leader hands over before its demotion.


def test_a_leader_is_demoted_by_the_successor_that_it_names(four):
    assert ErrorCode.INVALID_REQUEST == four.demote(0).error.code

    four[0].hand_over(done := ProposalOutcome(), to=[1, 3])
    assert ErrorCode.NOT_CONTROLLER == four.demote(2).error.code
    four.until(lambda: done.given and four.leader == 1, seconds=1)
    four.run(0.3)
    four.settle(four.demote(0))

    assert (1, 2) == four.voters_of(0)


# Rule V5: a demoted broker gets that entry only once it is committed.


def test_the_loss_of_a_leader_that_has_reached_only_the_demoted_broker_stops_nothing():
    group = ChangingGroup(5, voters=4)
    group.keep_apart([0, 3])
    group.demote(3)
    group.run(0.5)

    group.crash(0)
    group.heal()

    group.commit(1, create("t"), seconds=10)


# Rule V6: everybody is answered, and only members count.


def test_a_broker_that_missed_its_promotion_gives_its_vote(four):
    four.keep_apart([0, 1, 2])
    four.settle(four.promote(3))

    four.crash(0)
    four.heal()

    four.commit(1, create("t"), seconds=10)


def test_a_voter_that_missed_a_promotion_elects_and_follows_the_promoted_broker(four):
    four.keep_apart([0, 3])
    four.promote(3)
    four.run(0.1)
    four.drop = lambda sender, to, message: isinstance(message, m.RequestPreVote) and sender != 3

    four.crash(0)
    four.commit(1, create("t"), seconds=10)

    assert (3, (0, 1, 2, 3)) == (four.leader, four[1].committed_voters)


def test_the_vote_of_an_outsider_is_not_counted(four):
    term = four[0].status.term
    four.silence(1)
    four.inject(0, 1, m.TimeoutNow(term))

    four.inject(3, 1, m.Vote(term + 1))
    four.run(0.1)

    assert term + 1 not in four.leaders


def test_an_outsider_confirms_no_entry_and_no_lease(four):
    four.keep_apart([0, 3])
    four.run(0.01)
    cut_at = four.now

    outcome = four.propose(0, create("t"))
    four.run(1)

    assert (False, True) == (outcome.given, four[0].confirmed_at < cut_at)


def test_an_outsider_never_stands_for_election(four):
    four.drop = lambda sender, to, message: isinstance(message, m.RequestPreVote) and sender != 3
    term = four[0].status.term

    four.inject(0, 3, m.TimeoutNow(term))
    four.crash(0)
    four.run(5)

    assert (NO_BROKER, term) == (four[3].leader, four[3].status.term)


def test_a_former_voter_that_never_heard_of_its_demotion_deposes_nobody():
    group = ChangingGroup(5, voters=4)
    term = group[0].status.term
    group.drop = lambda sender, to, message: (sender, to) == (0, 3)

    group.settle(group.demote(3))
    group.run(10)

    assert 3 in group.voters_of(3)
    assert (0, term) == (group.leader, group[3].status.term)


# Rule V7: every broker may have forgotten a promotion.


@pytest.mark.parametrize("loss", ["wiped", "restored"])
def test_a_broker_that_has_lost_its_promotion_with_its_disk_elects_nobody_who_lacks_a_commit(four, loss):
    copy = four.copy_of(3)
    four.crash(3)
    four.start(3).converge()
    four.settle(four.promote(3))
    four.settle(four.demote(1))
    four.keep_apart([0, 3])
    four.commit(0, create("acknowledged"))

    four.wipe(3)
    if loss == "restored":
        four.disks[3] = copy
    four.drop = lambda sender, to, message: isinstance(message, m.Append)
    four.start(3).until(lambda: four[3].applied_index, seconds=1)
    four.crash(0)
    four.heal()
    four.run(5)

    assert (None, (0, 1, 2)) == (four.leader, four.voters_of(3))
    assert ["acknowledged"] == four.start(0).converge()


def test_a_wiped_broker_that_nobody_remembers_is_not_promoted_and_gives_no_vote_until_it_has_caught_up(four):
    four.wipe(3)
    four.crash(0, 1, 2)
    four.start(0, 1, 2).converge()
    four.drop = lambda sender, to, message: isinstance(message, m.Forward)
    four.start(3).run(1)

    assert four[0].applied_index == four[3].applied_index
    assert "Broker 3 has not caught up" in four.promote(3).error.message
    four.inject(1, 3, m.RequestVote(99, 98, 1000))
    four.run(0.01)
    assert (3, 1, m.Vote(99, ANY)) not in four.sent


# Refusals.


def test_nothing_new_is_stored_before_the_first_change(small_journal, four):
    fill(four, 0)
    before = four.stored(1)

    four.settle(four.promote(3))

    assert None is format.voters_in(before.snapshot.data)
    assert {features.VOTER_CHANGES} == {four[id].state.level_in_use for id in four.ids}


def test_a_running_voter_without_a_registration_holds_changes_up(four):
    four.commit(0, c.UnregisterBroker(2))
    assert "Voter 2 is running but has not registered" in four.demote(2).error.message

    four.crash(2)
    four.settle(four.demote(2))
    four.settle(four.promote(3))


@pytest.mark.parametrize(
    ("change", "broker", "through", "code"),
    [
        ("promote", 3, 1, ErrorCode.NOT_CONTROLLER),
        ("promote", 1, 0, ErrorCode.DUPLICATE_VOTER),
        ("promote", 9, 0, ErrorCode.BROKER_ID_NOT_REGISTERED),
        ("demote", 3, 0, ErrorCode.VOTER_NOT_FOUND),
    ],
)
def test_a_senseless_change_is_refused_at_once(four, change, broker, through, code):
    assert code == getattr(four, change)(broker, through).error.code
    assert (0, 1, 2) == four.voters_of(0)


@pytest.mark.parametrize("fault", ["crash", "silence", "lag"])
def test_a_broker_that_is_away_or_behind_is_not_promoted(four, fault):
    if fault == "lag":
        four.drop = lambda sender, to, message: to == 3 and bool(getattr(message, "entries", None))
    else:
        getattr(four, fault)(3)
    four.commit(0, create("t"))
    four.run(1.1)

    assert {0, 1, 2} == four[0].ready_brokers
    assert "Broker 3 has not caught up" in four.promote(3).error.message


def test_a_demotion_that_leaves_no_running_majority_is_refused(four):
    four.crash(2)

    refusal = four.demote(1).error

    assert (ErrorCode.NOT_ENOUGH_REPLICAS, True) == (refusal.code, "Start broker 2" in refusal.message)


def test_a_change_is_answered_when_the_log_closes(four):
    outcome = four.promote(3)

    four[0].close()

    assert ErrorCode.BROKER_NOT_AVAILABLE == outcome.error.code
