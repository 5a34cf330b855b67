"""A leader's batches wait for a group that a follower's batches begin, as long as that saves syncs and costs no time."""

from __future__ import annotations

import pytest

from kbroker.storage.flushing.flusher import GATHERING_SECONDS_MAX
from kbroker.storage.journal.journal import SHARED_ENTRIES_MIN
from tests.support.journalled import LARGE, Logs

LED, FOLLOWED = range(SHARED_ENTRIES_MIN), range(SHARED_ENTRIES_MIN, 2 * SHARED_ENTRIES_MIN)


@pytest.fixture
def logs() -> Logs:
    """A broker that leads some busy partitions and follows others."""
    logs = Logs(partitions=len(LED) + len(FOLLOWED)).start(journal_bytes=1 << 20)
    for number in LED:
        logs.logs[number].set_followers(has_followers=True)
    logs.write()
    return logs


def waits(logs: Logs) -> bool:
    return logs.logs[0].flushed < logs.logs[0].end


def test_one_sync_serves_the_batches_of_a_leader_and_the_next_ones_of_a_follower(logs):
    syncs = logs.journal.syncs

    logs.write(*LED)
    logs.write(*FOLLOWED)

    assert (syncs + 1, False) == (logs.journal.syncs, waits(logs))


def test_a_follower_that_is_ahead_ends_the_wait_and_the_next_batches_do_not_wait(logs):
    logs.write(*LED)
    assert waits(logs)

    logs.logs[0].follower_is_ahead(logs.logs[0].end)
    logs.settle()

    assert not waits(logs)
    logs.write(*LED)
    assert not waits(logs)


def test_a_follower_ends_the_wait_of_a_log_that_has_got_a_batch_too_large_for_the_journal(logs):
    logs.write(*LED)
    logs.write(0, size=LARGE)
    assert waits(logs)

    logs.logs[0].follower_is_ahead(logs.logs[0].end)
    logs.settle()

    assert not waits(logs)


def test_batches_that_a_follower_has_reported_during_a_flush_do_not_wait(logs):
    for number in (*LED, *FOLLOWED):
        logs.append(number)
    logs.broker.turn.run()
    logs.append(0)
    logs.broker.turn.run()

    logs.logs[0].follower_is_ahead(logs.logs[0].end)
    logs.settle()

    assert not waits(logs)


def test_the_wait_has_a_limit_where_no_follower_reports(logs):
    logs.write(*LED)

    logs.broker.clock.advance(round(GATHERING_SECONDS_MAX * 1000) + 1)
    logs.settle()

    assert not waits(logs)


def test_under_a_light_load_nothing_waits(logs):
    logs.write(FOLLOWED[0])

    logs.write(0)

    assert not waits(logs)


def test_nothing_waits_on_a_broker_that_follows_nobody():
    logs = Logs(partitions=len(LED)).start(journal_bytes=1 << 20)
    for log in logs.logs:
        log.set_followers(has_followers=True)

    for _ in range(3):
        logs.write()

        assert not waits(logs)
