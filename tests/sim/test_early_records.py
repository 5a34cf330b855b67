"""Brokers keep the records that were deleted before their retention ended, and nothing else."""

from __future__ import annotations

import errno
from contextlib import contextmanager
from itertools import count

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.messages.trash import DescribeTrashRequest, PurgedTopic, PurgeTrashRequest
from kbroker.protocol.records import build_batch, record
from tests.sim.client import records_in
from tests.sim.cluster import SimCluster
from tests.sim.kept_topics import DAY_MS, ask, entries, files_with, read, values_of
from tests.sim.replicated import create, move, replica, set_for_brokers, until_in_sync, view, write
from tests.support.long import long_except

HOUR_MS = DAY_MS // 24
OPTIONS = {
    "log.message.timestamp.after.max.ms": str(2 * DAY_MS),
    "log.segment.delete.delay.ms": "200",
    "log.retention.check.interval.ms": "500",
    # These tests let time pass by changing the clocks and the timestamps. test_clock_jumps.py covers the delays.
    "kbroker.retention.grace.ms": "0",
}
SMALL = {"internal_segment_bytes": 150}  # two batches each


@contextmanager
def cluster(size=1, *, seed=0, options=None, replicas=None, **config):
    with SimCluster(
        size, voters=size if size > 1 else 0, seed=seed, options=OPTIONS | (options or {})
    ) as sim:
        sim.start()
        create(sim, replicas or range(size), **SMALL | config)
        yield sim
        assert not [line.text for line in sim.log.lines if "Traceback" in line.text]


def fill(sim, first, end, *, age_ms=0, partition=0):
    """Write one batch for each of these offsets."""
    for offset in range(first, end):
        batch = build_batch(
            [record(b"<%d>" % offset, key=b"%d" % offset, timestamp=sim.client.now_ms - age_ms)]
        )
        assert offset == sim.wait(sim.client.produce_batch("t", partition, batch))
    sim.run(0.6)


def values(first, end):
    return {offset: b"<%d>" % offset for offset in range(first, end)}


def configure(sim, name, value):
    sim.wait(sim.client.set_config("t", name, str(value)))
    sim.run(2)


def cut(sim, before, partition=0):
    sim.wait(sim.client.delete_records("t", partition, before))
    sim.run(1)


def copy_of(sim, broker, index=0):
    """Return the records that a broker offers for a restore, which must have no gap."""
    (entry,) = entries(sim, broker, "t")
    assert entry.partitions[index].start == entry.partitions[index].first
    return values_of(sim, broker, entry, index)


def described(sim, broker, index=0):
    return entries(sim, broker, "t", with_existing=True)[0].partitions[index]


def offsets(sim, broker):
    part = described(sim, broker)
    return part.start, part.first, part.deleted_end


def alerts(sim, broker) -> bool:
    return bool(ask(sim, broker, DescribeTrashRequest(only_by_config=True)).entries)


def keeps_nothing(sim) -> bool:
    running = [each for each in sim.brokers if each.running]
    return not any(entries(sim, each) or each.files("trash/records/*") for each in running)


def purge_records(sim, broker, *starts):
    topic = PurgedTopic(topic_id=broker.state.topics["t"].id.bytes, starts=list(starts))
    assert [0] == [each.error_code for each in ask(sim, broker, PurgeTrashRequest(topics=[topic])).topics]


def skip(sim, hours):
    for each in sim.brokers:
        each.wall_skew_ms += int(hours * HOUR_MS)
    sim.run(11)


# -- what is kept


@pytest.mark.parametrize(
    "before, name, value",
    [
        ({}, "retention.ms", 1000),
        ({}, "retention.bytes", 100),
        ({"cleanup_policy": "compact", "retention_ms": 1000}, "cleanup.policy", "delete"),
        (
            {"kbroker_retention_suspended": "true", "retention_ms": 1000},
            "kbroker.retention.suspended",
            "false",
        ),
    ],
)
def test_records_that_a_config_deletes_are_kept_through_a_restart(before, name, value):
    with cluster(**before) as sim:
        fill(sim, 0, 6, age_ms=HOUR_MS)

        configure(sim, name, value)

        assert replica(sim[0]).log.start >= 4
        assert values(0, 6) == copy_of(sim, sim[0])
        sim[0].kill()
        sim.start()
        assert values(0, 6) == copy_of(sim, sim[0])
        assert alerts(sim, sim[0])


@pytest.mark.parametrize("how", ["dynamic", "restart"])
def test_a_shorter_broker_default_counts_too(how):
    with cluster(partitions=2) as sim:
        sim.wait(
            sim.client.produce_batch(
                "t", 1, build_batch([record(b"<0>", timestamp=sim.client.now_ms - HOUR_MS)])
            )
        )
        if how == "dynamic":
            set_for_brokers(sim, "log.retention.ms", 1000)
        else:
            sim.stop()  # before the keeper's next sweep
            sim[0].options["log.retention.ms"] = "1000"
            sim.start()
        sim.run(2)

        assert 1 == described(sim, sim[0], 1).deleted_end
        assert values(0, 1) == copy_of(sim, sim[0], 1)


def test_only_what_the_longest_recent_retention_would_keep_is_kept():
    with cluster(retention_ms=-1, options={"log.retention.check.interval.ms": "5000"}) as sim:
        fill(sim, 0, 2, age_ms=9 * HOUR_MS)
        configure(sim, "retention.ms", 10 * HOUR_MS)
        skip(sim, 25)  # the unlimited retention is forgotten, and the records expire
        assert keeps_nothing(sim)
        fill(sim, 2, 4, age_ms=-25 * HOUR_MS + 8 * HOUR_MS)
        fill(sim, 4, 8, age_ms=-25 * HOUR_MS)
        sim.wait(sim.client.set_config("t", "retention.ms", str(9 * HOUR_MS)))
        sim.wait(sim.client.set_config("t", "retention.ms", "1000"))

        skip(sim, 3)

        assert values(4, 8) == copy_of(sim, sim[0])
        assert [] == files_with(sim[0], b"<3>")


def test_two_deletions_keep_their_segments_in_order_through_a_restart_and_expire_separately():
    with cluster() as sim:
        fill(sim, 0, 16)
        cut(sim, 4)
        skip(sim, 12)
        cut(sim, 14)
        sim.stop()
        sim.start()
        assert values(0, 16) == copy_of(sim, sim[0])

        skip(sim, 13)

        assert values(4, 16) == copy_of(sim, sim[0])
        assert [] == files_with(sim[0], b"<3>")


def test_a_second_lowering_is_protected_for_a_day_of_its_own():
    with cluster(retention_ms=-1) as sim:
        fill(sim, 0, 4)
        configure(sim, "retention.ms", 100 * HOUR_MS)
        skip(sim, 23)
        configure(sim, "retention.ms", 25 * HOUR_MS)

        skip(sim, 3)

        assert 4 == described(sim, sim[0]).deleted_end
        assert values(0, 4) == copy_of(sim, sim[0])


def test_a_lasting_lowering_stops_alerting_and_a_change_of_an_empty_topic_never_does():
    with cluster() as sim:
        configure(sim, "retention.ms", 2 * HOUR_MS)
        fill(sim, 0, 2, age_ms=3 * HOUR_MS)
        sim.run(2)
        assert 2 == replica(sim[0]).log.start
        assert keeps_nothing(sim)
        fill(sim, 2, 4, age_ms=HOUR_MS)
        configure(sim, "retention.ms", 60_000)
        fill(sim, 4, 6, age_ms=-22 * HOUR_MS)
        fill(sim, 6, 8, age_ms=-25 * HOUR_MS)
        skip(sim, 23)
        assert values(2, 8) == copy_of(sim, sim[0])

        skip(sim, 1.5)
        assert values(4, 8) == copy_of(sim, sim[0])  # each deletion expires by itself
        assert alerts(sim, sim[0])
        skip(sim, 1)

        assert 8 == replica(sim[0]).log.start
        assert keeps_nothing(sim)


@pytest.mark.parametrize("before", [1, 5, 8])
def test_all_replicas_keep_what_delete_records_deletes_and_none_alerts(before):
    with cluster(3) as sim:
        fill(sim, 0, 6)
        write(sim, b"<6>", b"<7>")

        cut(sim, before)
        cut(sim, max(before, 7))

        for broker in sim.brokers:
            assert values(0, 8) == copy_of(sim, broker)
            assert not alerts(sim, broker)


def test_a_part_of_a_batch_after_expired_records_is_kept():
    with cluster(retention_ms=HOUR_MS, internal_segment_bytes=10_000) as sim:
        write(sim, b"<0>")
        write(sim, b"<1>", b"<2>")
        sim.wait(
            sim.client.produce_batch(
                "t", 0, build_batch([record(b"<3>", timestamp=sim.client.now_ms + DAY_MS)])
            )
        )
        skip(sim, 2)

        cut(sim, 2)

        assert values(1, 4) == copy_of(sim, sim[0])


def test_followers_keep_what_a_leader_with_a_wrong_clock_deletes():
    with cluster(3) as sim:
        fill(sim, 0, 5)

        sim[0].wall_skew_ms = 30 * DAY_MS
        sim.run(3)

        assert [5, 5, 5] == [replica(each).log.start for each in sim.brokers]
        assert values(0, 5) == copy_of(sim, sim[1]) == copy_of(sim, sim[2])


def test_followers_alert_too():
    with cluster(3) as sim:
        fill(sim, 0, 5, age_ms=HOUR_MS)

        configure(sim, "retention.ms", 1000)

        assert [True] * 3 == [alerts(sim, each) for each in sim.brokers]


# -- what is not kept


@pytest.mark.parametrize("limit", [{"retention_ms": 3000}, {"retention_bytes": 300}])
def test_ordinary_retention_keeps_nothing_also_after_a_move_and_a_rebuild(limit):
    with cluster(3, replicas=(0, 1), **limit) as sim:
        sim[1].wall_skew_ms = -200
        for first in range(0, 40, 4):
            fill(sim, first, first + 4)
            if first == 8:
                move(sim, 0, 1, 2)
            elif first == 20:
                sim[1].kill()
                sim[1].wipe()
                sim.start(sim[1])
            assert keeps_nothing(sim)
        until_in_sync(sim)
        sim.run(5)

        assert min(replica(each).log.start for each in sim.brokers) > 30
        assert keeps_nothing(sim)


def test_a_follower_keeps_nothing_of_a_segment_in_which_ordinary_retention_ends():
    with cluster(3, retention_ms=HOUR_MS, internal_segment_bytes=10_000) as sim:
        fill(sim, 0, 2, age_ms=2 * HOUR_MS)
        sim.run(1)
        fill(sim, 2, 4, age_ms=HOUR_MS - 5000)
        sim[0].process.inside(replica(sim[0]).log.roll)
        fill(sim, 4, 6)
        sim.run(6)
        assert (4, 1) == (replica(sim[1]).log.start, len(replica(sim[1]).log.segments))
        assert keeps_nothing(sim)

        cut(sim, 5)

        assert values(4, 6) == copy_of(sim, sim[1])


def test_retention_by_disk_usage_keeps_nothing_even_on_a_follower_with_room():
    options = {"kbroker.retention.disk.percent": "50", "kbroker.retention.disk.min.age.ms": "0"}
    with cluster(3, options=options, internal_segment_bytes=250_000) as sim:
        for broker in sim.brokers:
            broker.disk.capacity = 1 << 40
        for _ in range(5):
            write(sim, bytes(200_000))
        sim.run(1)

        sim[0].disk.capacity = 2 * (sim[0].disk.used() - 300_000)
        sim.run(20)

        assert [2, 2, 2] == [replica(each).log.start for each in sim.brokers]
        assert keeps_nothing(sim)


@pytest.mark.parametrize("name, config", [("t", {"kbroker.trash.keep.ms": "0"}), ("app-x-repartition", {})])
def test_deletions_of_some_topics_are_final(name, config):
    with SimCluster(1, voters=0, options=OPTIONS) as sim:
        sim.start()
        sim.wait(sim.client.create_topic(name, replicas=[(0,)], config=config))
        sim.wait(sim.client.produce(name, 0, b"a", b"b"))

        sim.wait(sim.client.delete_records(name, 0, 1))

        assert keeps_nothing(sim)


# -- purges


def test_a_purge_ends_the_alert_and_later_deletions_are_kept_again():
    with cluster() as sim:
        fill(sim, 0, 4, age_ms=HOUR_MS)
        fill(sim, 4, 10)
        configure(sim, "retention.ms", 60_000)
        cut(sim, 5)
        (entry,) = entries(sim, sim[0])

        purge_records(sim, sim[0], 5)

        assert ErrorCode.INVALID_REQUEST == read(sim, sim[0], entry, 0, 4).error_code
        assert not alerts(sim, sim[0])
        sim.run(2)
        assert keeps_nothing(sim)
        cut(sim, 8)
        assert values(5, 10) == copy_of(sim, sim[0])
        assert not alerts(sim, sim[0])


@pytest.mark.parametrize("missed", ["purge", "deletion"])
def test_a_broker_that_returns_obeys_a_purge(missed):
    with cluster(3) as sim:
        fill(sim, 0, 8)
        if missed == "purge":
            cut(sim, 5)
            assert sim[2].files("trash/records/*")
        sim.stop(sim[2])
        cut(sim, 5)
        purge_records(sim, sim[0], 5)

        sim.start(sim[2])
        until_in_sync(sim)
        sim.run(2)

        assert (5, 5, 5) == offsets(sim, sim[2])
        assert keeps_nothing(sim)


# -- deleted topics, and replicas that move or restart


@pytest.mark.parametrize("purged", [0, 3])
def test_a_topic_that_is_emptied_and_then_deleted_has_all_its_records(purged):
    with cluster() as sim:
        fill(sim, 0, 8)
        cut(sim, 5)
        if purged:
            purge_records(sim, sim[0], purged)

        sim.wait(sim.client.delete_topic("t"))

        for _ in range(2):
            assert values(purged, 8) == copy_of(sim, sim[0])
            assert 5 == entries(sim, sim[0])[0].partitions[0].deleted_end
            sim.run(2)
            sim.stop()
            sim.start()
        topic = PurgedTopic(topic_id=entries(sim, sim[0])[0].topic_id)
        ask(sim, sim[0], PurgeTrashRequest(topics=[topic]))
        sim.run(3)
        assert not any(files_with(sim[0], each) for each in values(0, 8).values())


def test_a_replica_that_moves_away_drops_its_records_and_the_new_one_says_that_it_cannot_know():
    with cluster(3, replicas=(0, 1)) as sim:
        fill(sim, 0, 6)
        write(sim, b"<6>", b"<7>")
        cut(sim, 7)

        move(sim, 0, 2)
        sim.until(lambda: view(sim).replicas == (0, 2))
        sim.run(11)

        assert [] == sim[1].files("trash/records/*")
        assert [] == entries(sim, sim[2])
        assert [False, True] == [described(sim, sim[id]).is_unsure for id in (0, 2)]
        assert values(0, 8) == copy_of(sim, sim[0])
        skip(sim, 25)
        assert not described(sim, sim[2]).is_unsure


def test_a_follower_that_restarts_its_log_says_that_it_cannot_know():
    with cluster(3) as sim:
        fill(sim, 0, 4)
        cut(sim, 2)
        sim.stop(sim[2])
        fill(sim, 4, 10)
        cut(sim, 6)

        sim.start(sim[2])
        until_in_sync(sim)
        cut(sim, 8)
        sim[2].kill()
        sim.start(sim[2])
        until_in_sync(sim)
        sim.run(1)

        assert described(sim, sim[2]).is_unsure
        assert values(6, 10) == copy_of(sim, sim[2])
        assert [] == files_with(sim[2], b"<1>")


def test_a_follower_restarts_its_log_without_waiting_for_a_write_of_the_trash():
    with cluster(3) as sim:
        fill(sim, 0, 2)
        sim.run(2)
        results = sim[1].threads.results
        results.hold()
        deleting = sim.spawn(sim.client.delete_records("t", 0, 1))
        sim.until(lambda: replica(sim[1]).log.start == 1 and results.waiting)
        results.waiting.pop()  # this write never ends
        results.release()
        sim.isolate(sim[1])
        sim.break_connections(sim[1], sim[0])
        fill(sim, 2, 5)
        sim.wait(deleting)
        cut(sim, 4)

        sim.heal()

        until_in_sync(sim)
        assert 4 == replica(sim[1]).log.saved_start


def test_records_that_a_follower_has_truncated_are_not_in_its_copy():
    with cluster(3) as sim:
        fill(sim, 0, 4)
        cut(sim, 3)
        sim.isolate(sim[0])
        write(sim, b"diverged", acks=1, at=sim[0])
        sim.until(lambda: view(sim).leader > 0)
        sim.client.forget_routes()
        fill(sim, 4, 6)

        sim.heal()
        until_in_sync(sim)
        sim.run(1)

        assert values(0, 6) == copy_of(sim, sim[0])


def test_compaction_of_the_remaining_log_leaves_the_copy_complete():
    config = {
        "cleanup_policy": "compact,delete",
        "min_cleanable_dirty_ratio": 0,
        "max_compaction_lag_ms": 1000,
    }
    with cluster(options={"log.cleaner.backoff.ms": "100"}, **config) as sim:
        fill(sim, 0, 6)
        for _ in range(4):
            write(sim, b"old", key=b"same")

        cut(sim, 3)
        write(sim, b"new", key=b"same")
        sim.run(20)

        found = copy_of(sim, sim[0])
        assert values(0, 6) | {10: b"new"} == {key: value for key, value in found.items() if value != b"old"}
        assert len(found) < 11


# -- faults


def read_around_gaps(sim, broker, entry):
    """Return the values that can be read, and the offsets that the broker reports as missing."""
    part, found = entry.partitions[0], {}
    offset, position, missing = part.first, 0, list(range(part.start, part.first))
    while offset < part.end:
        response = read(sim, broker, entry, 0, offset, position)
        if response.error_code:
            missing += range(offset, response.next_offset)
        else:
            found |= {each.offset: bytes(each.value) for each in records_in(response.records, offset)}
        assert response.next_offset > offset
        offset, position = response.next_offset, response.next_position
    return found, missing


@pytest.mark.slow
@pytest.mark.parametrize("keep", long_except(["none", "all", "torn"], "none", "torn"))
def test_a_power_cut_at_any_step_leaves_a_complete_copy_or_a_gap_that_is_reported(keep):
    outcomes = set()
    for steps in count():
        with cluster(seed=steps) as sim:
            fill(sim, 0, 7)
            left = count(steps, -1)
            sim[0].power_cut_at(lambda *_, left=left: not next(left), keep=keep)
            deletion = sim.spawn(sim.client.delete_records("t", 0, 5))
            sim.run(1)
            deletion.cancel()
            if is_over := sim[0].running:
                sim[0].power_cut(keep)
            sim.run(0.1)

            sim.start()
            sim.run(2)

            (entry,) = entries(sim, sim[0], "t", with_existing=True)
            part = entry.partitions[0]
            assert 0 == part.start
            found, missing = read_around_gaps(sim, sim[0], entry)
            assert {key: value for key, value in values(0, 7).items() if key not in missing} == found
            outcomes.add((len(missing), part.deleted_end))
            if is_over:
                assert ([], 5) == (missing, part.deleted_end)
                break
    assert {(0, 0), (0, 5)} <= outcomes


def test_a_segment_that_a_power_cut_returns_to_the_log_does_not_hide_its_successor():
    with cluster() as sim:
        fill(sim, 0, 7)
        cut(sim, 6)
        sim.stop()
        [second] = sim[0].files("trash/records/*-0.2.4.*.log")
        sim[0].disk.rename(f"/data/{second}", f"/data/t-0/{2:020d}.log")

        sim.start()
        sim.run(2)

        assert [] == sim[0].files(f"t-0/{2:020d}.log")
        assert values(0, 7) == copy_of(sim, sim[0])


@pytest.mark.parametrize("operation", ["mkdir", "rename", "sync"])
def test_a_failure_of_the_trash_fails_no_deletion_and_is_reported_as_a_gap(operation):
    with cluster() as sim:
        fill(sim, 0, 7)
        failed = []

        def fails(what, path):
            is_kept = "/trash/records" in path or (what == "rename" and path.endswith("2.log") and not failed)
            return what == operation and is_kept and not failed.append(path)

        sim[0].fail_disk(errno.EACCES, fails)
        cut(sim, 5)

        assert failed
        assert (0, 4, 5) == offsets(sim, sim[0])
        assert [] == files_with(sim[0], b"<1>")


def test_a_deletion_that_waits_for_the_trash_gives_its_start_to_no_new_topic_of_the_name():
    with cluster() as sim:
        fill(sim, 0, 4)
        sim.run(2)
        results = sim[0].threads.results
        results.hold()
        deleting = sim.spawn(sim.new_client("other").delete_records("t", 0, 3))
        sim.until(lambda: replica(sim[0]).log.start == 3 and results.waiting)
        late = results.waiting.pop()
        results.release()
        deleting.cancel()
        sim.wait(sim.client.delete_topic("t"))
        create(sim, [0])
        fill(sim, 0, 4)

        results.enter(late)
        sim.run(1)
        sim[0].kill()
        sim.start()

        assert list(values(0, 4).values()) == sim.wait(sim.client.values("t"))


def test_records_without_room_are_removed_and_reported_as_a_gap():
    with cluster(internal_segment_bytes=250_000) as sim:
        for _ in range(7):
            write(sim, bytes(200_000))
        cut(sim, 2)
        assert (0, 0, 2) == offsets(sim, sim[0])

        sim[0].disk.capacity = sim[0].disk.used() + 100_000
        sim.run(3)
        assert (0, 2, 2) == offsets(sim, sim[0])
        cut(sim, 4)

        assert (0, 4, 4) == offsets(sim, sim[0])
        assert 3 == len(files_with(sim[0], bytes(200_000)))


@pytest.mark.parametrize("place", ["trash/records/*.2.4.*", "t-0/*4.log"])
def test_a_damaged_batch_is_refused(place):
    with cluster() as sim:
        fill(sim, 0, 7)
        cut(sim, 5)
        sim.stop()
        (name,) = sim[0].files(place)
        sim[0].flip_bit(name, 68)
        sim.start()
        (entry,) = entries(sim, sim[0])

        assert (
            ErrorCode.INVALID_RECORD == read(sim, sim[0], entry, 0, 2 if "trash" in place else 4).error_code
        )


def test_a_segment_that_is_cut_or_missing_ends_the_copy():
    with cluster() as sim:
        fill(sim, 0, 7)
        cut(sim, 6)
        sim.stop()
        sim[0].shorten(sim[0].files("trash/records/*.2.4.*")[0], 72)

        sim.start()

        assert (0, 4, 6) == offsets(sim, sim[0])
