"""The moments at which the controller begins a backup, with the default interval of a minute."""

from itertools import pairwise
from unittest.mock import patch

import pytest

from kbroker.config import ResourceType
from tests.sim.backups import OPTIONS, ask, backed_up, saved, status, write
from tests.sim.cluster import SimCluster

MINUTE = {"kbroker.bucket.interval.ms": "60000"}


def note_backups(sim):
    """Return the growing list of the times at which backups begin: each first lists the points."""
    times = []

    def note(broker, operation, name):
        if (operation, name) == ("list", "points"):
            times.append(sim.now)

    sim.store.on_request.append(note)
    return times


def about(*seconds):
    """Allow for the second that the scheduler may sleep."""
    return pytest.approx([each + 0.5 for each in seconds], abs=0.6)


def gaps(times):
    return [later - earlier for earlier, later in pairwise(times)]


def test_a_busy_cluster_begins_a_backup_every_interval_however_long_each_takes():
    with backed_up(1, MINUTE) as sim:
        ask(sim)
        times = note_backups(sim)
        sim[0].threads.pools["bucket-send"].delay = lambda: 8

        for _ in range(40):
            write(sim, b"more")
            sim.run(5)

        assert about(60, 60) == gaps(times)


def test_an_idle_cluster_begins_a_backup_at_the_first_check_after_a_write():
    with backed_up(1, MINUTE) as sim:
        ask(sim)
        times = note_backups(sim)
        sim.run(75)
        assert [] == times

        write(sim, b"one")
        sim.run(11)

        assert 1 == len(times)


def test_failed_backups_are_retried_after_a_backoff_that_a_whole_point_resets():
    with backed_up(1, MINUTE) as sim:
        times = note_backups(sim)
        for _ in range(2):
            ask(sim)
            sim.store.faults["down"] = 1
            write(sim, b"one")
            times.clear()

            sim.until(lambda: len(times) == 8, 300)

            assert about(10, 10, 10, 16, 32, 60, 60) == gaps(times)
            sim.store.faults.clear()


def test_a_shorter_interval_takes_effect_before_the_longer_one_has_passed():
    with backed_up(1, MINUTE) as sim:
        ask(sim)
        times = note_backups(sim)
        write(sim, b"one")
        sim.run(15)
        assert [] == times

        sim.wait(sim.client.set_config("", "kbroker.bucket.interval.ms", "6000", kind=ResourceType.BROKER))
        sim.run(1.1)

        assert 1 == len(times)


def test_a_new_controller_waits_for_no_interval():
    with backed_up(3, MINUTE) as sim:
        ask(sim)
        times, former = note_backups(sim), sim.controller()

        former.process.inside(lambda: former.node.cluster.hand_over(lambda: None))
        sim.until(lambda: sim.controller_now() not in (None, former))
        sim.run(1.2)

        assert 1 == len(times)


def test_a_slow_backup_logs_its_progress_twice_a_minute_until_it_ends():
    with backed_up() as sim:
        saved(sim)
        gate = sim[0].threads.pools["bucket-send"].work
        gate.hold()
        write(sim, b"one")
        sim.run(65)

        gate.release()
        sim.run(40)

        assert (2, "") == (len(sim[0].lines("backup takes long")), status(sim).problem)


def test_an_unexpected_error_fails_one_backup_and_the_next_succeeds():
    def break_once(broker, operation, name):
        if sim[0].serving:  # the first startup lists the bucket too
            sim.store.on_request.clear()
            raise RuntimeError("a bug")

    with SimCluster(1, voters=0, options=OPTIONS) as sim, patch.object(sim.scheduler, "fail") as logged:
        sim.store.on_request.append(break_once)
        sim.start()

        assert saved(sim).point.summary.is_whole
        assert "RuntimeError('a bug')" in sim[0].lines("no whole restore point")[0]
        assert 1 == logged.call_count  # the traceback
