"""Which fetches and commits count for a reset that is written. No group runs here."""

import pytest

from kbroker.errors import ErrorCode
from kbroker.groups.events import Commit, FetchedOffsets, Fetcher, Offset
from kbroker.groups.running_reset.members import Holding
from kbroker.groups.running_reset.outcomes import Outcomes
from kbroker.protocol.messages.own import ResetMember, ResetPartition
from kbroker.replication.transaction_rules import Permit

NEW = 8
FIRST, SECOND, OF_B, OUTSIDE = ("t", 0), ("t", 1), ("u", 0), ("v", 0)
TPS = [FIRST, SECOND, OF_B]
A = Fetcher("a", 1, "client", "/host")


@pytest.fixture
def outcomes():
    """A reset of `TPS`, whose holders "a" and "b" differ only in their member ids."""
    members = [
        Holding(ResetMember(member_id=name, client_id="client", client_host="/host"), held)
        for name, held in {"a": [OUTSIDE, FIRST, SECOND], "b": [OF_B]}.items()
    ]
    partitions = [ResetPartition(topic=topic, partition=at, offset=NEW) for topic, at in TPS]
    return Outcomes(partitions, lambda: members)


def stored(offset):
    return Offset(offset, -1, "", 0, -1, bytes(16))


def fetch(outcomes, fetcher, offsets, unstable=()):
    found = {tp: stored(offset) for tp, offset in offsets.items()}
    outcomes.note_fetch(fetcher, FetchedOffsets(ErrorCode.NONE, found, frozenset(unstable)))


def commit(outcomes, offsets, producer_id=None):
    entries = tuple((*tp, stored(offset)) for tp, offset in offsets.items())
    permit = None if producer_id is None else Permit(producer_id, 0, None)
    outcomes.note_commit(Commit(None, 1, "a", None, entries, permit))


def conflicts(outcomes):
    return [each.conflicting_commit for each in outcomes.report()]


@pytest.mark.parametrize(
    ("fetcher", "offsets", "unstable", "counted"),
    [
        (A, dict.fromkeys([OUTSIDE, *TPS], NEW), [], [FIRST, SECOND]),
        (A._replace(member_id="b"), dict.fromkeys(TPS, NEW), [], [OF_B]),
        (A, {SECOND: NEW}, [], [SECOND]),
        (A, {FIRST: NEW - 1, SECOND: NEW + 1}, [], []),
        (A, {FIRST: NEW, SECOND: NEW}, [FIRST], [FIRST, SECOND]),
        (A._replace(needs_stable=True), {FIRST: NEW, SECOND: NEW}, [FIRST], [SECOND]),
    ],
)
def test_a_fetch_counts_only_where_the_holder_receives_the_new_offset(
    outcomes, fetcher, offsets, unstable, counted
):
    fetch(outcomes, fetcher, offsets, unstable)

    assert counted == [(each.topic, each.partition) for each in outcomes.report() if each.is_fetched]


@pytest.mark.parametrize(
    ("is_fetched", "offsets", "first", "conflict"),
    [
        (False, [NEW], -1, -1),
        (False, [NEW + 1], NEW + 1, NEW + 1),
        (True, [NEW + 1, NEW + 2], NEW + 1, -1),
        (True, [NEW + 1, 2, 3, NEW + 2], NEW + 1, 2),
        (True, [0, 3], 0, 0),
        (True, [-1], 0, 0),
    ],
)
def test_the_first_other_commit_and_the_first_conflict_are_kept(
    outcomes, is_fetched, offsets, first, conflict
):
    fetch(outcomes, A, {FIRST: NEW, SECOND: NEW} if is_fetched else {FIRST: NEW})

    for offset in offsets:
        commit(outcomes, {OUTSIDE: 1, FIRST: 1, SECOND: offset})

    assert (first, [1, conflict, -1]) == (outcomes.report()[1].first_commit, conflicts(outcomes))


def test_a_marker_applies_all_commits_of_its_own_producer_once(outcomes):
    commit(outcomes, {FIRST: 1, SECOND: 2}, producer_id=1)
    commit(outcomes, {OF_B: 3}, producer_id=1)
    commit(outcomes, {FIRST: 4}, producer_id=2)
    commit(outcomes, {SECOND: 5}, producer_id=3)

    outcomes.note_marker(3, is_commit=False)
    outcomes.note_marker(3, is_commit=True)
    assert [-1, -1, -1] == conflicts(outcomes)
    outcomes.note_marker(2, is_commit=True)
    assert [4, -1, -1] == conflicts(outcomes)
    outcomes.note_marker(1, is_commit=True)
    assert [4, 2, 3] == conflicts(outcomes)
