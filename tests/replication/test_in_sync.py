"""The leader's view of its followers: what is committed, who joins, who leaves."""

from __future__ import annotations

import pytest

from kbroker.replication.leader.in_sync import (
    NOTHING,
    REVIEW_SECONDS,
    InSyncSet,
    InSyncView,
    Proposal,
    Review,
)

EPOCH = 7  # of every broker's registration
SLOW, LAG = 5, 20


def membership(*members: int, replicas: int = 3, **other: int) -> InSyncView:
    majority = replicas // 2 + 1
    return InSyncView(
        0, tuple(range(replicas)), members, len(members), majority, majority, majority
    )._replace(**other)


def led(view: InSyncView, *flushed: int, epoch_start: int = 0) -> InSyncSet:
    """Broker 0 leads; its followers have flushed so far."""
    in_sync = InSyncSet(0, view, epoch_start=epoch_start)
    for broker, end in enumerate(flushed, 1):
        in_sync.positions[broker].report(EPOCH, end, 0)
    return in_sync


def review(
    in_sync: InSyncSet, times: int = 1, *, watermark=10, flushed=10, start=0, **other
) -> Proposal | None:
    facts = Review(0.0, range(5), dict.fromkeys(range(5), EPOCH), (), SLOW, LAG)._replace(**other)
    for _ in range(times):
        in_sync.review(facts, start=start, watermark=watermark, flushed=flushed)
    return in_sync.proposal


def test_the_slowest_member_decides_what_is_committed_and_no_other_replica():
    assert 4 == led(membership(0, 1, 2), 9, 4).committed(10)
    assert 3 == led(membership(0, 1, 2), 9, 4).committed(3)
    assert 9 == led(membership(0, 1), 9, 4).committed(10)


def test_a_set_that_is_too_small_commits_nothing():
    assert NOTHING == led(membership(0), 10, 10).committed(10)


def test_a_proposed_member_counts_until_the_version_moves():
    in_sync = led(membership(0, 1), 20, 10)
    assert Proposal(0, (0, 1, 2), ((2, EPOCH),)) == review(in_sync)

    in_sync.update(membership(0, 1))
    assert 10 == in_sync.committed(20)
    in_sync.update(membership(0, 1, version=1))
    assert 20 == in_sync.committed(20)


def test_a_member_counts_until_its_removal_is_decided():
    in_sync = led(membership(0, 1, 2), 10, 4)

    assert None is review(in_sync, SLOW)
    assert (0, 1) == review(in_sync).members
    assert 4 == in_sync.committed(10)


@pytest.mark.parametrize(
    ("epoch_start", "facts"),
    [
        (0, {"watermark": 11}),
        (11, {"watermark": 0}),
        (0, {"start": 1}),
        (0, {"connected": {2: EPOCH + 1}}),
        (0, {"connected": {}}),
        (0, {"barred": [2]}),
    ],
)
def test_a_follower_that_is_behind_restarted_gone_or_barred_does_not_join(epoch_start, facts):
    assert None is review(led(membership(0, 1), 11, 10, epoch_start=epoch_start), **facts)


def test_a_follower_that_joins_before_any_commit_does_not_count_with_the_end_of_its_earlier_life():
    in_sync = led(membership(0, 1), 10, 10)

    assert (0, 1, 2) == review(in_sync, watermark=0, connected={2: EPOCH + 1}).members
    assert 0 == in_sync.committed(10)


def test_a_barred_follower_takes_the_place_of_a_fenced_member():
    in_sync = led(membership(0, 1, serving=1), 10, 10)
    assert (0, 2) == review(in_sync, barred=[2], unfenced=[0, 2]).members


def test_the_watermark_waits_one_review_for_a_follower_that_is_near():
    in_sync = led(membership(0, 1), 30, 5)
    review(in_sync)
    in_sync.positions[2].report(EPOCH, 15, 0)
    assert 30 == in_sync.committed(30)

    review(in_sync, watermark=20, now=REVIEW_SECONDS)
    assert 15 == in_sync.committed(30)
    review(in_sync, watermark=20, now=2 * REVIEW_SECONDS)
    assert 30 == in_sync.committed(30)


def test_a_member_that_keeps_up_at_a_distance_stays():
    in_sync = led(membership(0, 1, 2))
    for end in range(SLOW, 100):
        in_sync.positions[1].report(EPOCH, end, 0)
        in_sync.positions[2].report(EPOCH, end - SLOW, 0)
        assert None is review(in_sync, flushed=end)


def test_a_member_that_flushes_other_records_gets_ten_times_as_long():
    in_sync = led(membership(0, 1, 2), 10, 4)

    assert None is review(in_sync, 10 * SLOW, busy=[2], lag_reviews=300)
    assert (0, 1) == review(in_sync, busy=[2], lag_reviews=300).members


def test_no_member_leaves_early_while_no_majority_has_the_records():
    in_sync = led(membership(0, 1, 2), 4, 4)

    assert None is review(in_sync, LAG)
    assert 2 == len(review(in_sync).members)


def test_two_slow_members_of_five_leave_together():
    in_sync = led(membership(0, 1, 2, 3, 4, replicas=5), 4, 10, 5, 10)
    assert (0, 2, 4) == review(in_sync, SLOW + 1).members


def test_no_member_leaves_early_that_min_insync_replicas_needs():
    assert None is review(led(membership(0, 1, 2, needed=3), 10, 4), LAG)


def test_only_a_lower_min_insync_replicas_lets_the_set_shrink_below_a_majority():
    assert None is review(led(membership(0, 1), 4), 2 * LAG, watermark=4)

    weaker = led(membership(0, 1, floor=1, needed=1), 4)
    assert None is review(weaker, LAG, watermark=4)
    assert (0,) == review(weaker, watermark=4).members
