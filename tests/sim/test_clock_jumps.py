"""A clock that jumps ahead, a long stop and an old restore point delete nothing at once."""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from kbroker.config import ResourceType
from kbroker.protocol.records import build_batch, record
from tests.sim import backups, tiered
from tests.sim.cluster import SimCluster
from tests.sim.kept_topics import DAY_MS, entries, kept, values_of
from tests.sim.replicated import create, replica, set_for_brokers, write

HOUR_MS = DAY_MS // 24
GRACE = "kbroker.retention.grace.ms"
OPTIONS = {
    "log.retention.check.interval.ms": "500",
    "offsets.retention.check.interval.ms": "500",
    "offsets.topic.num.partitions": "1",
}


@contextmanager
def cluster(size=1, voters=None, **config):
    with SimCluster(size, voters=size * (size > 1) if voters is None else voters, options=OPTIONS) as sim:
        sim.start()
        create(sim, range(size), **config)
        yield sim


def jump(sim, ms, *brokers):
    for each in brokers or sim.brokers:
        each.wall_skew_ms += ms
    sim.run(11)


def end_delay(sim):
    set_for_brokers(sim, GRACE, 0)
    sim.run(11)


def logged(sim, event):
    return [(each.speaker, each.text) for each in sim.log.lines if each.text.startswith(event)]


def write_at(sim, timestamp):
    sim.wait(sim.client.produce_batch("t", 0, build_batch([record(b"a", timestamp=timestamp)])))


def test_records_and_offsets_outlive_the_jump_until_the_delay_ends_and_the_log_says_why_they_went():
    with cluster(3) as sim:
        write(sim, b"a")
        sim.wait(sim.client.commit("g", "t", 0, 1))

        jump(sim, 30 * DAY_MS)

        assert [0, 0, 0] == [replica(each).log.start for each in sim.brokers]
        assert 1 == sim.wait(sim.client.committed("g", "t", 0))
        assert (3, []) == (len(logged(sim, "expiry delayed")), logged(sim, "offsets expired"))
        end_delay(sim)
        assert [1, 1, 1] == [replica(each).log.start for each in sim.brokers]
        assert -1 == sim.wait(sim.client.committed("g", "t", 0))
        ((_, line),) = logged(sim, "offsets expired")
        assert "group=g offsets=1 topics=t retention_ms=604800000" in line
        reasons = {broker: text.partition("reason=")[2] for broker, text in logged(sim, "segments deleted")}
        assert "retention.ms=604800000" in reasons["broker 0"]
        assert "deleted by the leader" in reasons["broker 1"]


def test_a_leader_with_too_few_in_sync_replicas_delays_expiry_too():
    with cluster(3, **{"min.insync.replicas": 3}) as sim:
        write(sim, b"a")
        sim.stop(sim[2])
        sim.until(lambda: replica(sim[0]).leading.shortage)

        jump(sim, 30 * DAY_MS, sim[0])

        assert 0 == replica(sim[0]).log.start


@pytest.mark.parametrize("size, voters, start", [(1, 0, 0), (1, 1, 0), (3, 3, 1)])
def test_a_stop_of_two_hours_is_a_gap_only_for_a_broker_without_peers(size, voters, start):
    with cluster(size, voters, retention_ms=HOUR_MS) as sim:
        write(sim, b"a")
        sim.stop()

        jump(sim, 2 * HOUR_MS)
        sim.start()
        sim.run(5)

        assert start == replica(sim.leader_of("t")).log.start


def test_a_broker_that_was_killed_notices_a_clock_that_is_ahead_at_its_next_startup():
    with cluster() as sim:
        write(sim, b"a")
        sim[0].kill()
        jump(sim, 30 * DAY_MS)

        sim.start()
        sim.run(5)

        assert 0 == replica(sim[0]).log.start


def test_a_follower_in_a_delay_does_not_take_ordinary_retention_for_an_early_deletion():
    with cluster(3) as sim:
        write(sim, b"a")
        sim.wait(sim.client.set_config("0", GRACE, "0", kind=ResourceType.BROKER, at=sim[0]))

        jump(sim, 30 * DAY_MS)

        assert (1, []) == (replica(sim[1]).log.start, entries(sim, sim[1]))
        assert sim[1].node.services.directory.expiry_delay.gap_ms()


def test_the_trash_outlives_the_jump_and_a_later_deletion_gets_its_whole_keep_time():
    with cluster() as sim:
        write(sim, b"old")
        sim.wait(sim.client.delete_topic("t"))
        jump(sim, 30 * DAY_MS)
        assert [{0: b"old"}] == kept(sim, sim[0])
        sim.client.wall_skew_ms = 30 * DAY_MS
        create(sim, [0])
        write(sim, b"new")
        sim.wait(sim.client.delete_topic("t"))

        end_delay(sim)

        assert {None, b"new"} == {
            (values_of(sim, sim[0], each, 0) or {}).get(0) for each in entries(sim, sim[0])
        }


def test_the_jump_does_not_make_the_trash_forget_a_longer_retention():
    with cluster() as sim:
        write(sim, b"a")
        sim.wait(sim.client.set_config("t", "retention.ms", "40000"))
        sim.run(20)

        jump(sim, 30 * DAY_MS)
        sim.until(lambda: replica(sim[0]).log.start)
        sim.run(1)

        (entry,) = entries(sim, sim[0], "t")
        assert (True, {0: b"a"}) == (entry.is_by_config, values_of(sim, sim[0], entry, 0))


@pytest.mark.parametrize("wrong", ["timestamp", "clock"])
def test_the_leader_keeps_records_that_a_request_deletes_during_a_delay(wrong):
    with cluster(internal_segment_bytes=100) as sim:
        for _ in range(2):
            write_at(sim, 1 if wrong == "timestamp" else sim.client.now_ms)
        jump(sim, 30 * DAY_MS * (wrong == "clock"))

        sim.wait(sim.client.delete_records("t", 0, 1))
        sim.run(1)

        (entry,) = entries(sim, sim[0], "t")
        assert (0, 1) == (entry.partitions[0].first, entry.partitions[0].deleted_end)
        assert "reason=DeleteRecords" in logged(sim, "segments deleted")[0][1]


def test_all_replicas_delete_steady_wrong_timestamps_and_keep_nothing_in_the_trash():
    with cluster(3, retention_ms=3000) as sim:
        for _ in range(30):
            write_at(sim, 1)
            sim.run(0.5)

        for each in sim.brokers:
            assert 6 <= 30 - replica(each).log.start <= 15
            assert replica(each).log.segments[0].base > 8
            assert not entries(sim, each)
        assert ["broker 0"] == [each for each, _ in logged(sim, "records had expired when they arrived")]


def test_tiered_records_outlive_the_jump():
    with tiered.tiered(options=OPTIONS, configs={"retention.ms": str(DAY_MS)}) as sim:
        tiered.offloaded(sim, *tiered.numbered(12))

        jump(sim, 30 * DAY_MS)

        assert (0, []) == (tiered.partition_of(sim).start, logged(sim, "tiered records expired"))
        assert "reason=local.retention." in logged(sim, "segments deleted")[0][1].replace('"', "")
        end_delay(sim)
        assert 12 == tiered.partition_of(sim).start
        assert "partition=t-0 start=12 retention_ms=86400000" in logged(sim, "tiered records expired")[-1][1]


def test_a_restored_cluster_keeps_its_offsets_and_a_broker_that_is_new_a_day_later_sees_no_gap():
    with backups.backed_up(options=OPTIONS) as source:
        backups.write(source, b"a")
        source.wait(source.client.commit("g", "t", 0, 1))
        backups.saved(source)
    options = backups.OPTIONS | OPTIONS | {"kbroker.restore.url": backups.URL, "kbroker.bucket.url": ""}
    with SimCluster(1, voters=0, options=options) as sim:
        sim.store.objects.update(source.store.objects)
        jump(sim, 30 * DAY_MS)

        sim.start()
        sim.run(5)

        assert (0, 1) == (replica(sim[0]).log.start, sim.wait(sim.client.committed("g", "t", 0)))
        assert "restored from an old restore point" in logged(sim, "expiry delayed")[0][1]
        sim.stop()
        sim[0].remove("expiry-clock")
        jump(sim, DAY_MS)
        sim.start()
        assert 0 == sim[0].node.services.directory.expiry_delay.gap_ms()
