"""A disk above `kbroker.retention.disk.percent` loses its oldest segments, and only those that may go."""

from contextlib import contextmanager

import pytest

from kbroker.config import Settings
from kbroker.coordination import other_bytes
from kbroker.coordination.disk_retention import may_lose_records
from tests.sim.cluster import SimCluster
from tests.sim.test_backup import saved
from tests.sim.test_replication import create, move, replica, set_for_brokers, until_in_sync, view, write
from tests.sim.world.bucket import URL

PERCENT, MIN_AGE = "kbroker.retention.disk.percent", "kbroker.retention.disk.min.age.ms"
VALUE = bytes(200_000)  # a segment
SEGMENTS = {"internal.segment.bytes": "250000"}


@contextmanager
def loaded(size=1, options=None, replicas=None, **config):
    """Yield a cluster whose topic "t" has ten segments of one record."""
    with SimCluster(
        size, voters=size if size > 1 else 0, options={PERCENT: "50", MIN_AGE: "0"} | (options or {})
    ) as sim:
        for broker in sim.brokers:
            broker.disk.capacity = 1 << 40  # without one, the disk shows no used bytes
        sim.start()
        create(sim, replicas or range(size), **SEGMENTS, **config)
        for _ in range(10):
            write(sim, VALUE)
        sim.run(1)
        yield sim
        assert not [line.text for line in sim.log.lines if "Traceback" in line.text]


def exceed(broker, segments):
    """Shrink a disk, so that it is above half of its size until so many segments are gone."""
    broker.disk.capacity = 2 * (broker.disk.used() - segments * len(VALUE) + len(VALUE) // 2)


def starts(sim):
    return [replica(each).log.start for each in sim.brokers]


@pytest.mark.parametrize("size, short", [(1, [0]), (3, [0]), (3, [2]), (3, [0, 1, 2])])
def test_all_replicas_lose_what_a_leader_or_a_follower_has_too_much(size, short):
    with loaded(size) as sim:
        for each in short:
            exceed(sim[each], 3)

        sim.run(8)

        assert [3] * size == starts(sim)
        assert all(2 * sim[each].disk.used() <= sim[each].disk.capacity for each in short)
        assert 3 == sim[0].node.services.disk_retention.deleted_records
        assert 1 == len(sim[0].lines("records deleted for disk space"))


def test_the_oldest_segments_of_all_topics_go_first():
    with loaded() as sim:
        sim.wait(sim.client.create_topic("newer", replicas=[[0]], config=SEGMENTS))
        for topic in ["newer"] * 8 + ["t"] * 8:
            sim.wait(sim.client.produce(topic, 0, VALUE))
            sim.run(0.01)
        exceed(sim[0], 12)

        sim.run(8)

        assert ([10], 2) == (starts(sim), sim[0].node.partitions.get("newer", 0).log.start)


def test_a_lower_minimum_age_counts_without_a_restart():
    with loaded(options={MIN_AGE: "3600000"}) as sim:
        exceed(sim[0], 3)

        set_for_brokers(sim, MIN_AGE, 0)
        sim.run(8)

        assert [3] == starts(sim)


def test_young_records_stay_until_they_have_the_minimum_age():
    with loaded(options={MIN_AGE: "20000"}) as sim:
        exceed(sim[0], 3)
        sim.run(15)
        assert ([0], 1) == (starts(sim), len(sim[0].lines("disk stays above")))

        sim.run(10)

        assert [3] == starts(sim)


@pytest.mark.parametrize("options, config", [({PERCENT: "-1"}, {}), ({}, {"retention_ms": -1})])
def test_nothing_goes_without_the_option_or_without_a_time_limit(options, config):
    with loaded(options=options, **config) as sim:
        exceed(sim[0], 3)
        sim.run(30)

        assert [0] == starts(sim)


@pytest.mark.parametrize(
    "topic, config",
    [
        ("__share_group_state", {}),
        ("_schemas", {}),
        ("t", {"cleanup.policy": "compact,delete"}),
        ("t", {"kbroker.retention.suspended": "true"}),
        ("t", {"kbroker.restore.source": "1/x"}),
        ("t", {"kbroker.mirror.source": "following cluster topic"}),
    ],
)
def test_a_topic_with_other_promises_is_spared(topic, config):
    assert not may_lose_records(topic, Settings.load({"log.dirs": "/data"}).topic_config(config))


def test_nothing_goes_when_another_program_has_taken_more_than_could_be_freed():
    with loaded() as sim:
        exceed(sim[0], 0)
        sim[0].disk.open("/ballast", create=True).append([VALUE * 11])
        sim.run(90)

        assert ([0], 1) == (starts(sim), len(sim[0].lines("disk stays above")))


def test_nothing_goes_when_another_program_takes_that_much_over_some_seconds():
    with loaded() as sim:
        exceed(sim[0], 0)
        sim.run(10)
        ballast = sim[0].disk.open("/ballast", create=True)
        for _ in range(11):
            ballast.append([VALUE])
            sim.run(2)
        sim.run(60)

        assert [0] == starts(sim)


@pytest.mark.parametrize("seconds, start", [(20, 0), (50, 3)])
def test_another_file_costs_records_only_if_it_stays(seconds, start):
    with loaded() as sim:
        exceed(sim[0], 0)
        sim.run(10)
        sim[0].disk.open("/other", create=True).append([VALUE * 3])
        sim.run(seconds)

        assert [start] == starts(sim)


def test_space_that_the_file_system_frees_late_costs_no_further_records():
    with loaded() as sim:
        exceed(sim[0], 3)
        sim.until(lambda: starts(sim) == [3])
        sim[0].disk.open("/not-freed-yet", create=True).append([VALUE * 3])
        sim.run(30)

        assert [3] == starts(sim)


def take_snapshot(broker, monkeypatch):
    """Keep the blocks of removed files in use, in the file /snapshot."""
    disk, remove = broker.disk, broker.disk.remove
    snapshot = disk.open("/snapshot", create=True)

    def remove_and_keep(path):
        used = disk.used()
        remove(path)
        snapshot.append([bytes(used - disk.used())])

    monkeypatch.setattr(disk, "remove", remove_and_keep)


@pytest.mark.parametrize("size", [1, 3])
def test_deletions_stop_while_a_snapshot_keeps_their_blocks(size, monkeypatch):
    with loaded(size) as sim:
        for broker in sim.brokers:
            take_snapshot(broker, monkeypatch)
            exceed(broker, 2)
        sim.run(50)
        write(sim, VALUE)
        sim.run(5)
        assert ([2] * size, 1) == (starts(sim), len(sim[0].lines("deletions free no space")))

        monkeypatch.undo()
        for broker in sim.brokers:
            broker.disk.remove("/snapshot")
            exceed(broker, 1)
        sim.run(8)

        assert [3] * size == starts(sim)


@pytest.mark.parametrize("keeps_more, start", [(True, 4), (False, 6)])
def test_one_segment_shows_later_whether_deletions_free_space_again(keeps_more, start, monkeypatch):
    monkeypatch.setattr(other_bytes, "FIRST_TRIAL_SECONDS", 60)
    with loaded() as sim:
        take_snapshot(sim[0], monkeypatch)
        exceed(sim[0], 3)
        sim.run(50)
        assert [3] == starts(sim)

        if not keeps_more:
            monkeypatch.undo()
        sim.run(65)

        assert [start] == starts(sim)


@pytest.mark.parametrize("before", [{PERCENT: "-1"}, {PERCENT: "70", MIN_AGE: "3600000"}])
def test_a_full_follower_that_restarts_out_of_sync_is_freed(before):
    with loaded(3, before) as sim:
        sim[2].fill_disk()
        write(sim, VALUE)
        until_in_sync(sim, (0, 1))
        for _ in range(5):
            write(sim, VALUE)
        sim.run(12)
        sim[2].kill()
        sim[2].options |= {PERCENT: "70", MIN_AGE: "0"}

        sim.start()

        until_in_sync(sim)
        assert all(0 < start < 16 for start in starts(sim))


def test_a_follower_that_a_full_disk_has_put_out_of_sync_is_freed_once_the_option_is_set():
    with loaded(3, {PERCENT: "-1"}) as sim:
        sim[2].fill_disk()
        write(sim, VALUE)
        until_in_sync(sim, (0, 1))

        set_for_brokers(sim, PERCENT, 70)

        until_in_sync(sim)
        assert all(0 < start < 10 for start in starts(sim))


@pytest.mark.parametrize("is_moved", [True, False])
def test_a_copy_that_does_not_fit_its_disk_deletes_nothing(is_moved):
    with loaded(3, {PERCENT: "80"}, replicas=(0, 1) if is_moved else None) as sim:
        for _ in range(30):
            write(sim, VALUE)
        if is_moved:
            sim[2].disk.capacity = 30 * len(VALUE)
            move(sim, 0, 1, 2)
        else:
            sim[2].kill()
            sim[2].wipe()
            sim[2].disk.capacity = 30 * len(VALUE)
            sim.start()
        sim.run(30)
        assert sim[2].lines("log directory full")

        sim[2].kill()
        sim.start()
        sim.run(10)

        assert ([0, 0, 0], {0, 1}) == (starts(sim), set(view(sim).isr))


@pytest.mark.parametrize("size", [1, 3])
def test_records_stay_until_the_backup_has_them(size):
    with loaded(size, {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "30000"}) as sim:
        saved(sim)
        for _ in range(20):
            write(sim, VALUE)
        exceed(sim[size - 1], 12)
        sim.run(8)
        assert [0] * size == starts(sim)

        saved(sim)
        sim.run(3)

        assert all(start > 10 for start in starts(sim))
