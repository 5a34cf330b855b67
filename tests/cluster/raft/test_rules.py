"""The rules of the Raft paper, each tested with a scripted schedule.

Random runs rarely depend on these rules, because the pre-vote stops most unsuitable candidates first. These tests
drop pre-votes and choose the candidates. The `group` fixture starts with broker 0 as the leader.
"""

from __future__ import annotations

import pytest

from kbroker.cluster.raft import followers, machine
from kbroker.cluster.raft import messages as m
from tests.support.raft import Group, ProposalOutcome, create, has_entry

# Long enough for a round trip with its fsyncs, and shorter than any election timeout.
ROUND_TRIP_SECONDS = 0.05


def allow_only(group, *ids, drop=lambda to, message: False):
    """Deliver Raft messages only between these brokers, and prevent all elections that the test does not force."""

    def is_dropped(sender, to, message):
        if isinstance(message, m.Hello):
            return False
        return (
            sender not in ids or to not in ids or isinstance(message, m.RequestPreVote) or drop(to, message)
        )

    group.drop = is_dropped


def deliver(group, sender, to, message, seconds=ROUND_TRIP_SECONDS):
    group.inject(sender, to, message)
    group.run(seconds)


def sent(group, sender, to, kind):
    return [each for *route, each in group.sent if route == [sender, to] and isinstance(each, kind)]


def wait_for_acknowledgement(group, sender, to, index):
    group.until(lambda: any(each.index == index for each in sent(group, sender, to, m.Appended)))


def no_ops(*terms):
    return [(term, machine.NO_OP) for term in terms]


def campaign(group, id):
    group.force_election(id)
    group.run(ROUND_TRIP_SECONDS)
    return group.is_elected(id)


def elect(group, id):
    """Elect a broker. A broker that has missed a term needs a second attempt."""
    assert campaign(group, id) or campaign(group, id)


def create_topics(group, count):
    for number in range(count):
        group.commit(0, create(f"t{number}"))


@pytest.fixture
def last(group):
    """The term and index of the last entry on all brokers. From now on, only injected messages are delivered."""
    allow_only(group)
    group.run(ROUND_TRIP_SECONDS)
    group.sent.clear()
    return group[0].status.term, group[0].status.index


# Elections


@pytest.mark.parametrize("kind", [m.RequestVote, m.RequestPreVote])
@pytest.mark.parametrize(
    ("terms_ahead", "entries_ahead", "granted"),
    [(-1, 5, False), (0, -1, False), (0, 0, True), (0, 1, True), (1, -1, True)],
)
def test_a_voter_compares_logs_by_last_term_and_then_by_length(
    group, last, kind, terms_ahead, entries_ahead, granted
):
    term, index = last

    deliver(group, 2, 1, kind(term + 2, term + terms_ahead, index + entries_ahead))

    if kind is m.RequestVote:
        assert granted == bool(sent(group, 1, 2, m.Vote))
    else:
        assert [m.PreVote(term + 2, granted)] == sent(group, 1, 2, m.PreVote)


@pytest.mark.parametrize("voter", [0, 1], ids=["former leader", "follower"])
def test_a_voter_does_not_vote_twice_in_a_term_after_losing_its_leader(group, last, voter):
    term, index = last
    group.run(4)

    for requested_term in term, term + 1:
        deliver(group, 2, voter, m.RequestVote(requested_term, term, index))

    assert [term + 1] == [vote.term for vote in sent(group, voter, 2, m.Vote)]


@pytest.mark.parametrize(("terms_behind", "elected"), [(1, False), (0, True)])
def test_a_candidate_counts_only_votes_for_its_current_term(group, last, terms_behind, elected):
    campaign(group, 1)
    campaign(group, 1)

    deliver(group, 2, 1, m.Vote(group[1].status.term - terms_behind))

    assert elected == group.is_elected(1)


def test_a_candidate_ignores_votes_after_hearing_from_the_leader_of_its_term(group, last):
    term, index = last
    campaign(group, 1)

    deliver(group, 2, 1, m.Append(term + 1, index, term, [], 0))
    deliver(group, 0, 1, m.Vote(term + 1))

    assert 2 == group[1].leader


def test_a_voter_with_a_higher_term_and_a_shorter_log_does_not_block_elections(group):
    allow_only(group, 0, 1)
    group.commit(0, create("before"))
    for _ in range(5):
        campaign(group, 2)

    group.crash(0)
    group.heal()

    group.commit(2, create("after"), seconds=3)
    assert ["before", "after"] == group.converge()


def test_a_leader_that_stepped_down_is_elected_again_without_an_election_timeout(group):
    group.crash(2)
    group.drop = lambda sender, to, message: sender == 1
    group.until(lambda: group.leader is None)

    group.heal()

    group.commit(1, create("t"), seconds=0.6)
    assert 0 == group.leader


# Commits


def test_an_entry_from_an_earlier_term_is_not_committed_by_counting_replicas(group, last, monkeypatch):
    """Figure 8 of the paper: an entry that a majority has stored can still be overwritten."""
    monkeypatch.setattr(followers, "BATCH_BYTES_MAX", 1)
    term, index = last

    def has_newer_entry(to, message):
        return isinstance(message, m.Append) and any(each > term for each, _ in message.entries)

    group[0].propose_as_leader(create("overwritten"), ProposalOutcome())
    group.run(ROUND_TRIP_SECONDS)
    allow_only(group, 1, 2, drop=has_newer_entry)
    elect(group, 2)

    allow_only(group, 0, 1, drop=has_newer_entry)
    elect(group, 0)
    group.run(0.6)

    assert [0, 1] == [id for id in group.voters if has_entry(group.stored(id), index + 1, term)]
    assert index == group[0].applied_index
    allow_only(group, 1, 2)
    elect(group, 2)
    group.heal()
    assert [] == group.converge()


def test_a_reelected_leader_does_not_count_acknowledgements_from_its_earlier_term():
    group = Group(voters=5).formed()
    allow_only(group, 0, 1)  # broker 1 acknowledges entries that the next leader overwrites
    for number in range(5):
        group[0].propose_as_leader(create(f"t{number}"), ProposalOutcome())
    group.run(0.1)
    allow_only(group, 0, 2, 3, 4)
    elect(group, 2)
    group.run(0.3)
    committed = group[0].applied_index

    # Three brokers vote, but only two of them store the first entry of the new term.
    allow_only(group, 0, 2, 3, drop=lambda to, message: to == 3 and isinstance(message, m.Append))
    elect(group, 0)
    group.run(0.3)

    assert committed == group[0].applied_index


def test_a_new_leader_does_not_lower_the_commit_index_of_a_follower(group, last):
    term, index = last
    deliver(group, 0, 1, m.Append(term, index, term, no_ops(term), index + 1))

    deliver(group, 2, 1, m.Append(term + 1, index + 1, term, [], index))

    assert index + 1 == group[1]._journal.commit_index


# Log replication


@pytest.mark.parametrize("seconds", [0.001, 0.5], ids=["old entries being written", "old entries synced"])
def test_an_entry_that_replaces_others_is_acknowledged_only_after_its_own_fsync(group, last, seconds):
    term, index = last
    group.sync_seconds = (0.1, 0.1)
    deliver(group, 0, 1, m.Append(term, index, term, no_ops(term, term), index), seconds)
    deliver(group, 2, 1, m.Append(term + 1, index, term, [], index), seconds)

    group.inject(2, 1, m.Append(term + 1, index, term, no_ops(term + 1), index))
    wait_for_acknowledgement(group, 1, 2, index + 1)

    assert has_entry(group.stored(1), index + 1, term + 1)


def test_an_entry_that_arrives_during_an_fsync_is_acknowledged_only_after_the_next_fsync(group, last):
    term, index = last
    group.sync_seconds = (0.1, 0.1)
    deliver(group, 0, 1, m.Append(term, index, term, no_ops(term), index), 0.01)

    group.inject(0, 1, m.Append(term, index + 1, term, no_ops(term), index))
    wait_for_acknowledgement(group, 1, 0, index + 2)

    assert has_entry(group.stored(1), index + 2, term)


@pytest.mark.parametrize(
    "follower_terms",
    [(), (3,), (3, 3, 6), (3, 3, 6, 6, 6), (3, 3, 6, 7, 7), (3, 3, 3, 3), (4, 4, 5, 5, 5, 5)],
    ids=str,
)
def test_a_follower_with_missing_extra_or_conflicting_entries_gets_the_leaders_log(
    group, last, follower_terms
):
    """Figure 7 of the paper."""
    term, index = last
    deliver(group, 0, 1, m.Append(7, index, term, no_ops(3, 3, 6), index))
    deliver(group, 0, 2, m.Append(7, index, term, no_ops(*follower_terms), index))

    allow_only(group, 0, 1, 2)
    elect(group, 1)
    group.run(0.3)

    assert no_ops(term, 3, 3, 6, 8) == group.stored(2).entries


# Snapshots


def test_a_delayed_snapshot_does_not_roll_back_the_state(small_journal, group):
    delayed = group[0]._machine.snapshot()
    create_topics(group, 20)
    allow_only(group)

    group[1]._take_snapshot(0, delayed)
    group.run(0.6)

    assert 20 == len(group[1].state.topics)


def test_a_delayed_snapshot_does_not_discard_acknowledged_entries(group, last):
    term, index = last
    group.inject(0, 1, m.Append(term, index, term, no_ops(term, term), index))
    wait_for_acknowledgement(group, 1, 0, index + 2)

    group[1]._take_snapshot(0, machine.first_snapshot(group[0].state, index + 1, term))
    group.run(0.6)

    assert has_entry(group.stored(1), index + 2, term)


def test_a_new_leader_keeps_its_term_while_its_only_follower_waits_for_a_snapshot(small_journal, group):
    group.crash(2)
    create_topics(group, 20)
    group.crash(0)
    group.drop = lambda sender, to, message: isinstance(message, m.SnapshotPiece)
    group.start(2).until(lambda: group.is_elected(1))
    term = group[1].status.term

    group.run(5)
    group.heal()

    assert (20, term) == (len(group.converge()), group[1].status.term)
