"""A disk above `kbroker.retention.disk.percent` loses its oldest segments, and only those that may go."""

from contextlib import contextmanager
from random import Random
from unittest.mock import patch

import pytest

from kbroker.config import Settings
from kbroker.cooperative import sleep
from kbroker.errors import KafkaError
from kbroker.protocol.messages.own import AlterMovesRequest, DescribeMovesRequest, DescribeRefusalsRequest
from kbroker.protocol.records import build_batch, record
from kbroker.replication import deletion_limits
from kbroker.replication.deletion_limits import may_lose_records
from kbroker.retention import deletions, feedback, survey
from kbroker.storage.segments.segment import Segment
from tests.sim.backups import saved
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.cluster import SimCluster
from tests.sim.replicated import create, replica, set_for_brokers, until_in_sync, view, write
from tests.sim.runs.retention import DISK_BYTES, OPTIONS, Run, run_seed
from tests.sim.world.bucket import URL
from tests.support.long import long_except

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


@pytest.mark.parametrize(
    "size, short", long_except([(1, [0]), (3, [0]), (3, [2]), (3, [0, 1, 2])], (1, [0]), (3, [0]), (3, [2]))
)
def test_all_replicas_lose_what_a_leader_or_a_follower_has_too_much(size, short):
    with loaded(size) as sim:
        for each in short:
            exceed(sim[each], 3)

        sim.run(8)

        assert [3] * size == starts(sim)
        assert all(2 * sim[each].disk.used() <= sim[each].disk.capacity for each in short)
        assert 3 == sim[0].node.services.disk_retention.deleted_records
        assert 3 == len(sim[0].lines("records deleted for disk space"))


def test_segments_that_were_chosen_before_an_election_are_chosen_again(monkeypatch):
    deletable, epochs = survey.Survey.deletable, []

    def slowly(self, **limits):
        epochs.append(view(sim).leader_epoch)
        found = yield from deletable(self, **limits)
        yield sleep(self._clock, 20 if len(epochs) == 1 else 0)
        return found

    with loaded(3) as sim:
        monkeypatch.setattr(survey.Survey, "deletable", slowly)
        exceed(sim[2], 3)
        sim.until(lambda: epochs)
        sim[0].stop()
        sim.start()

        sim.until(lambda: replica(sim[2]).log.start)

        assert epochs[0] < epochs[-1]


def test_a_leader_deletes_nothing_for_a_request_of_an_earlier_leader_epoch():
    def request_deletion(leader_epoch):
        asked, responses = deletions.Deletion("t", leader.topic_id, 0, leader_epoch, 5, 0), []
        calls = sim[2].node.services.disk_retention._deletions._calls
        calls.call(1, deletions.DELETE_OLDEST, (2, [asked]), responses.extend)
        sim.run(2)
        return responses, leader.log.start

    with loaded(3) as sim:
        former_epoch = replica(sim[0]).leader_epoch
        sim.stop(sim[0])
        sim.until(lambda: replica(sim[1]).is_leader)
        leader = replica(sim[1])

        assert ([False], 0) == request_deletion(former_epoch)
        assert ([True], 5) == request_deletion(leader.leader_epoch)


def test_a_segment_far_larger_than_the_excess_stays_until_the_disk_is_halfway_to_full():
    with SimCluster(1, voters=0, options={MIN_AGE: "0"}) as sim:
        sim[0].disk.capacity = 1 << 40
        sim.start()
        create(sim, [0], **{"segment.bytes": str(1 << 30)})
        for _ in range(30):
            write(sim, VALUE)
        exceed(sim[0], 1)
        set_for_brokers(sim, PERCENT, 50)
        sim.run(10)
        assert ([0], True) == (starts(sim), "cannot be partly deleted" in why_above(sim, sim[0]))

        while 4 * sim[0].disk.used() <= 3 * sim[0].disk.capacity:
            write(sim, VALUE)
        sim.run(5)

        assert [30] == starts(sim)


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


@pytest.mark.parametrize("size", long_except([1, 3], 1))
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_another_file_gets_its_40_seconds_after_a_restart_too(size, end):
    with loaded(size) as sim:
        sim.run(10)
        exceed(sim[0], 0)
        sim[0].disk.open("/other", create=True).append([VALUE * 3])
        getattr(sim[0], end)()
        sim.until(lambda: not sim[0].running)
        sim.start()

        sim.run(30)
        assert [0] * size == starts(sim)
        sim.run(25)
        assert [3] * size == starts(sim)


def test_the_journal_of_a_short_load_stays_small_and_costs_no_records():
    options = {PERCENT: "20", MIN_AGE: "0", "kbroker.journal.bytes": str(256 << 20)}
    options["log.flush.offset.checkpoint.interval.ms"] = "600000"
    with SimCluster(1, voters=0, options=options) as sim:
        disk = sim[0].disk
        disk.capacity = 150_000_000
        sim.start()
        create(sim, [0])
        sim.run(10)
        for _ in range((29_000_000 - disk.used()) // 8300):
            write(sim, bytes(8200))
        assert 50_000_000 < disk.used() < 70_000_000

        sim.run(60)

        assert ([0], True) == (starts(sim), disk.used() < 30_000_000)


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


@pytest.mark.parametrize("size, lost", long_except([(1, 1), (3, 2)], (3, 2)))
def test_deletions_stop_while_a_snapshot_keeps_their_blocks(size, lost, monkeypatch):
    with loaded(size) as sim:
        for broker in sim.brokers:
            take_snapshot(broker, monkeypatch)
            exceed(broker, 2)
        sim.run(50)
        write(sim, VALUE)
        sim.run(5)
        assert ([lost] * size, 1) == (starts(sim), len(sim[0].lines("deletions free too little")))

        monkeypatch.undo()
        for broker in sim.brokers:
            broker.disk.remove("/snapshot")
            exceed(broker, 1)
        sim.run(8)

        assert [lost + 1] * size == starts(sim)


@pytest.mark.parametrize("keeps_more, start", [(True, 2), (False, 4)])
def test_one_segment_shows_later_whether_deletions_free_space_again(keeps_more, start, monkeypatch):
    monkeypatch.setattr(feedback, "FIRST_TRIAL_SECONDS", 60)
    with loaded() as sim:
        take_snapshot(sim[0], monkeypatch)
        exceed(sim[0], 3)
        sim.run(50)
        assert [1] == starts(sim)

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


def why_above(sim, broker):
    return sim.wait(sim.client.ask(broker, DescribeRefusalsRequest())).above_share


def test_a_wiped_disk_that_is_too_small_for_its_copy_deletes_nothing():
    with loaded(3, {PERCENT: "80"}) as sim:
        for _ in range(30):
            write(sim, VALUE)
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
        assert "being copied again" in why_above(sim, sim[2])


@pytest.mark.parametrize("size", long_except([1, 3], 3))
def test_records_stay_until_the_backup_has_them(size):
    with loaded(size, {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "30000"}) as sim:
        saved(sim)
        for _ in range(20):
            write(sim, VALUE)
        exceed(sim[size - 1], 12)
        sim.run(8)
        assert [0] * size == starts(sim)

        saved(sim)
        sim.run(45)  # the disk has shrunk, which counts after 40 s

        assert all(start > 10 for start in starts(sim))


def test_a_broker_tells_why_it_stays_above_its_share_until_it_is_below():
    with loaded(options={MIN_AGE: "20000"}) as sim:
        exceed(sim[0], 3)
        sim.run(5)
        assert "0 B can be. Data that cannot be deleted: 1.9 MiB younger than" in why_above(sim, sim[0])

        sim.run(25)

        assert "" == why_above(sim, sim[0])


def write_dated(sim, topic, seconds_ahead):
    batch = build_batch([record(VALUE, timestamp=sim.client.now_ms + 1000 * seconds_ahead)])
    sim.wait(sim.client.produce_batch(topic, 0, batch))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_backfill_stays_for_the_minimum_age_after_its_arrival(restarts):
    with loaded(options={MIN_AGE: "60000"}) as sim:
        sim.run(60)
        sim.wait(sim.client.create_topic("backfill", replicas=[[0]], config=SEGMENTS))
        for _ in range(5):
            write_dated(sim, "backfill", -86_400)
        if restarts:
            sim.stop()
            sim.start()
        exceed(sim[0], 3)

        sim.run(50)

        assert ([3], 0) == (starts(sim), sim[0].node.partitions.get("backfill", 0).log.start)


def test_a_timestamp_in_the_future_shields_no_partition():
    with loaded(options={MIN_AGE: "5000"}) as sim:
        write_dated(sim, "t", 3500)
        write(sim, VALUE)
        sim.wait(sim.client.create_topic("newer", replicas=[[0]], config=SEGMENTS))
        for _ in range(15):
            write_dated(sim, "newer", 0)
        sim.run(10)
        exceed(sim[0], 12)

        sim.run(50)

        assert ([12], 0) == (starts(sim), sim[0].node.partitions.get("newer", 0).log.start)


@pytest.mark.parametrize(
    "options, config",
    [
        ({PERCENT: "70", MIN_AGE: "10000"}, {}),
        ({PERCENT: "70", MIN_AGE: "10000"}, {"segment.bytes": str(1 << 30)}),
        ({"log.retention.check.interval.ms": "1000"}, {"retention.ms": "10000", "file.delete.delay.ms": "0"}),
    ],
    ids=["by usage", "by usage, with a segment size", "by time"],
)
def test_partitions_whose_active_segments_alone_would_fill_the_disk_roll_early(options, config):
    with SimCluster(1, voters=0, options=options) as sim:
        sim[0].disk.capacity = 20_000_000
        sim.start()
        sim.wait(sim.client.create_topic("t", 40, 1, config=config))

        for _ in range(120):
            for index in range(40):
                sim.wait(sim.client.produce("t", index, bytes(8000)))
            sim.run(1)

        assert not sim[0].lines("log directory full")
        assert len(sim[0].files("t-*/*.log")) <= 5 * 40


def with_a_full_third_broker(sim):
    """Give broker 2, which lacks "t", a topic of its own and a disk that is at its share."""
    sim.wait(sim.client.create_topic("own", replicas=[[2]], config=SEGMENTS))
    for _ in range(15):
        write_dated(sim, "own", 0)
    sim.run(1)
    exceed(sim[2], 0)
    return sim[2].node.partitions.get("own", 0).log


def test_an_added_replica_that_does_not_fit_below_the_share_is_refused():
    with loaded(3, replicas=(0, 1)) as sim:
        own = with_a_full_third_broker(sim)

        with pytest.raises(KafkaError, match=r"broker 2 would get 1.9 MiB.*disk.percent=50"):
            sim.wait(sim.client.reassign("t", 0, [0, 1, 2]))

        sim.run(10)
        assert ((0, 1), 0) == (view(sim).replicas, own.start)


def test_a_removal_tells_what_it_deletes_and_makes_that_room():
    with loaded(4, replicas=(0, 1, 3)) as sim:
        with_a_full_third_broker(sim)
        plan = sim.wait(sim.client.ask_controller(DescribeMovesRequest(remove=[3])))

        sim.wait(sim.client.ask_controller(AlterMovesRequest(remove=[3])))

        assert [0, 0, 10, 0] == [round(each.deleted_bytes / len(VALUE) + 0.1) for each in plan.brokers]
        sim.until(lambda: (0, 1, 2) == view(sim).replicas)
        sim.run(10)
        assert 0 <= sim[2].disk.capacity // 2 - sim[2].disk.used() < len(VALUE)


@pytest.mark.parametrize("seed", long_except(range(2), 1))
def test_a_random_run_deletes_only_what_is_needed_and_may_go(seed):
    assert run_seed(seed).failure is None


def rebuild_onto_a_small_disk(seed):
    """Rebuild a broker's replicas on a disk with room for 1.4 s of writes. Return whether the load had to fall."""
    with SimCluster(4, seed=seed, voters=3, options=OPTIONS | {PERCENT: "90"}) as sim:
        for broker, size in zip(sim.brokers, (1.3, 0.9, 1.3, 1.3), strict=True):
            broker.disk.capacity = int(DISK_BYTES * size)
        sim.start()
        run = Run(sim, Random(0), 90, has_backup=False)
        run.states = StateCheck(sim)
        sim.wait(sim.client.create_topic("events", replicas=[[0, 2, 3], [2, 0, 3]]))
        producer = sim.spawn(run._write("events", 2, 0.02))
        sim.until(lambda: sim[0].lines("records deleted for disk space"), 60)

        with patch.object(run.random, "random", lambda: 0.0):  # a kill, and not a removal
            run._vacate(sim[3])

        run.is_over = True
        sim.wait(producer)
        sim.until(
            lambda: all({0, 1, 2} == set(each.isr) for each in sim[0].state.topics["events"].partitions)
        )
        return run.is_load_halved


@pytest.mark.long
def test_a_rebuild_onto_a_disk_that_keeps_filling_up_ends_when_the_load_falls():
    # About half of the rebuilds end before the disk has filled up often enough.
    assert any(rebuild_onto_a_small_disk(seed) for seed in range(12))


def test_a_rebuild_ends_after_a_manual_reassignment_to_the_dead_broker_is_cancelled():
    with SimCluster(4, voters=3, options={"kbroker.rebuild.after.ms": "10000"}) as sim:
        sim.start()
        run = Run(sim, Random(), 80, has_backup=False)
        run.states = StateCheck(sim)
        create(sim, [0, 3])
        write(sim, b"kept")
        sim.wait(sim.client.create_topic("moving", replicas=[[0]]))
        sim.wait(sim.client.produce("moving", 0, b"kept"))
        sim[3].pause()
        sim.wait(sim.client.reassign("moving", 0, [3], at=sim[0]))
        assert (3,) == sim[0].state.topics["moving"].partitions[0].adding

        with patch.object(run.random, "random", lambda: 0.0):  # a kill, and not a removal
            run._vacate(sim[3])

        assert (0,) == sim[0].state.topics["moving"].partitions[0].replicas
        assert (2, False) == (len(view(sim).isr), 3 in view(sim).replicas)


DEFECTS = {
    "young record deleted": (Segment, "written_ms", lambda segment: 0),
    "protected record deleted": (deletion_limits, "may_lose_records", lambda *_: True),
    "too much deleted": (survey.Deletable, "oldest", lambda self, size: {k: v[-1] for k, v in self.segments.items()}),
    "rebuild that fits does not end": (survey.Deletable, "size_bytes", property(lambda self: 400_000)),
}  # fmt: skip


@pytest.mark.long
@pytest.mark.timeout(600)  # a rebuild that does not end is 200 simulated seconds under load
@pytest.mark.parametrize("harm", DEFECTS)
def test_the_random_runs_find_a_planted_defect(harm, monkeypatch):
    monkeypatch.setattr(*DEFECTS[harm])

    assert any(harm in (run_seed(seed).failure or "") for seed in range(20))
