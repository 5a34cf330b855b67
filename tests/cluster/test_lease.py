"""A broker is behind if its disk hangs or it lags for long, and not if each write is merely slow."""

from kbroker.cluster.lease import Lease

LIMIT_TICKS = 9


def lease_that_awaits(log_index):
    lease = Lease(behind_ticks=LIMIT_TICKS)
    lease.granted(100.0, log_index=log_index, leaders_index=log_index)
    return lease


def is_behind_after(lease, ticks, *, applied):
    for _ in range(ticks):
        lease.applied(applied)
        lease.tick()
    return lease.is_behind


def test_a_broker_that_applies_nothing_is_behind_after_the_limit():
    lease = lease_that_awaits(10)

    assert not is_behind_after(lease, LIMIT_TICKS, applied=1)
    assert is_behind_after(lease, 1, applied=1)


def test_a_grant_may_wait_for_two_writes_that_each_keep_the_limit():
    lease = lease_that_awaits(10)

    assert not is_behind_after(lease, LIMIT_TICKS, applied=1)
    assert not is_behind_after(lease, LIMIT_TICKS, applied=2)
    assert 100.0 == lease.granted_until > lease.until
    assert lease.applied(10)


def test_a_broker_that_applies_entries_and_still_lags_is_behind_after_twice_the_limit():
    lease = lease_that_awaits(100)

    found = [is_behind_after(lease, 1, applied=index) for index in range(2 * LIMIT_TICKS + 1)]

    assert [False] * (2 * LIMIT_TICKS) + [True] == found


def test_the_time_without_new_entries_before_a_grant_does_not_count():
    lease = Lease(behind_ticks=LIMIT_TICKS)
    is_behind_after(lease, 100, applied=1)

    lease.granted(100.0, log_index=2, leaders_index=1)

    assert not is_behind_after(lease, LIMIT_TICKS, applied=1)
