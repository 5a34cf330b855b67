"""The backup of simulated clusters: what a restore point holds after each kind of trouble, and what it costs."""

from collections import Counter
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from kbroker.bucket import layout, participant, planner, runner, sender, sweep
from kbroker.bucket.methods import Stage
from kbroker.bucket.points import read_point
from kbroker.cluster.commands import ElectUncleanly, SweepPoints
from kbroker.cluster.names import SHARE_STATE_TOPIC
from kbroker.errors import StartError
from kbroker.protocol.messages.own import CreateRestorePointRequest
from kbroker.protocol.records import build_batch, record
from kbroker.replication import cleaner
from kbroker.share import records as share_records
from tests.sim import share_scene
from tests.sim.backups import (
    OPTIONS,
    RARELY,
    SWEEPING,
    backed_up,
    next_point,
    saved,
    start_on_used_prefix,
    status,
    swept,
    write,
)
from tests.sim.checks.points import Saved, garbage_in, point_in, point_numbers
from tests.sim.cluster import SimCluster
from tests.sim.defects import planted
from tests.sim.faults.kinds import ALL
from tests.sim.runs.backup import FAULT_SECONDS, late_offsets, with_bucket
from tests.sim.runs.restore import check_restore
from tests.sim.runs.run import COMPACTED, run_seed
from tests.sim.transactional import Scene
from tests.sim.world.bucket import REQUEST_SECONDS, URL
from tests.support.raw_share import ACCEPT


def is_in_bucket(sim, value):
    return any(value in data for data in sim.store.objects.values())


def compact_away(sim, value):
    """Write other records until compaction has removed a value from the log of "t"."""
    broker = sim.leader_of("t")
    for number in range(60):
        if not any(value in broker.read(name) for name in broker.files("t-0/*.log")):
            return
        write(sim, b"filler %d" % number, key=b"filler")
        sim.run(0.2)
    pytest.fail("the log is not compacted")


def write_lasting_keys(sim):
    """Make the log of "t" much larger than what a test writes afterwards."""
    for number in range(60):
        write(sim, bytes(300), key=b"lasting %02d" % number)


def hold_uploads(sim):
    """Stop the first broker's next upload before it reads a log. Return the gate."""
    gate = sim[0].threads.pools["bucket-read"].work
    gate.hold()
    return gate


# -- what a point holds


@pytest.mark.parametrize("size", [1, 3])
def test_a_point_has_records_configs_quotas_and_offsets(size):
    with backed_up(size) as sim:
        write(sim, b"one", b"two")
        sim.wait(sim.client.set_config("t", "retention.ms", "123456789"))
        sim.wait(sim.client.set_quota("billing", "producer_byte_rate", 1e6))
        sim.wait(sim.client.commit("g", "t", 0, 1))

        point = saved(sim)

        assert [b"one", b"two"] == point.values("t")
        assert {("g", "t", 0): 1} == point.offsets()
        assert {"retention.ms": "123456789"} == point.state.topic_config("t")
        assert sim.newest.state.quotas == point.state.quotas != {}
        assert 0 == point.state.backup.newest


@pytest.mark.parametrize("version", [1, 2])
def test_an_open_transaction_is_in_no_partition_of_a_point_and_a_committed_one_in_all(version):
    with backed_up(3) as sim:
        sim.wait(sim.client.create_topic("u", replicas=[[0, 1]]))
        producer = Scene(sim).producer(version=version)
        for topic in ("t", "u"):
            sim.wait(producer.send(topic, 0, b"both"))

        while_open = saved(sim)
        sim.wait(producer.end(commit=True))
        committed = saved(sim)

        assert ([], [], True) == (
            while_open.values("t"),
            while_open.values("u"),
            while_open.has_open_transactions,
        )
        assert [b"both"] == committed.values("t") == committed.values("u")


@contextmanager
def one_late_stage(stage, seconds):
    """Let broker 2 wait before it reads the offsets of a stage, once the yielded list has an item. Takes that item out."""
    armed = []

    def delay(broker, request):
        return seconds if (broker, request.stage) == (2, stage) and armed and armed.pop() else 0

    with late_offsets(delay):
        yield armed


@pytest.mark.parametrize("version, seconds", [(1, 0.5), (2, 0.5), (2, 1.5)])
def test_a_transaction_that_commits_during_an_offset_snapshot_is_not_torn(version, seconds):
    with one_late_stage(Stage.RECORDS, seconds) as armed, backed_up(3) as sim:
        sim.wait(sim.client.create_topic("u", replicas=[[0]]))
        producer = Scene(sim).producer(version=version)
        for topic in ("t", "u"):
            sim.wait(producer.send(topic, 0, b"both"))
        saved(sim)
        armed.append(True)
        write(sim, b"a change", topic="u")
        sim.until(lambda: not armed)
        sim.spawn(producer.end(commit=True))

        point = next_point(sim)

        assert point.point.summary.is_whole
        assert [seconds > participant.HOLD_SECONDS] * 2 == [
            b"both" in point.values(topic) for topic in ("t", "u")
        ]


def test_a_group_that_commits_during_an_offset_snapshot_is_not_ahead_of_its_log():
    options = {"offsets.topic.num.partitions": "3"}
    with one_late_stage(Stage.GROUPS, 0.5) as armed, backed_up(3, options, replicas=[[0]]) as sim:
        group = next(
            each
            for each in "abcdefgh"
            if sim.wait(sim.client.retry(partial(sim.client.coordinator, each))) is sim[2]
        )
        saved(sim)
        armed.append(True)
        write(sim, b"one")
        sim.until(lambda: not armed)
        write(sim, b"two")
        sim.wait(sim.client.commit(group, "t", 0, 2))

        point = next_point(sim)

        assert ({(group, "t", 0): 2}, [b"one", b"two"]) == (point.offsets(), point.values("t"))


@pytest.mark.quick
def test_a_share_group_that_acknowledges_during_an_offset_snapshot_is_not_ahead_of_its_log():
    options = OPTIONS | share_scene.OPTIONS
    with one_late_stage(Stage.SHARES, 0.5) as armed, SimCluster(3, options=options) as sim:
        scene = share_scene.Scene(sim, leader=[0], share_coordinator=[2, 1, 0])
        saved(sim)
        armed.append(True)
        scene.acknowledge(scene.anne, dict.fromkeys(range(5), ACCEPT))
        sim.until(lambda: not armed)
        write(sim, b"late")
        scene.acknowledge(scene.anne, dict.fromkeys(scene.take(scene.anne), ACCEPT))

        point = next_point(sim)

        last = point.committed(SHARE_STATE_TOPIC)[-1]
        _, state = share_records.read_record(last.key, last.value)
        assert (6, 6) == (state.start, point.logs["t", 0].entry.end)


def test_a_topic_that_opts_out_keeps_only_its_offsets_and_can_opt_in_again():
    with backed_up(config={"remote.log.copy.disable": "true"}) as sim:
        write(sim, b"private")
        sim.wait(sim.client.commit("g", "t", 0, 1))
        entry = saved(sim).logs["t", 0].entry
        write(sim, b"no change")
        assert (1, 1, True) == (entry.start, entry.end, entry.is_left_out)
        assert entry == saved(sim).logs["t", 0].entry
        assert not is_in_bucket(sim, b"private")

        sim.wait(sim.client.set_config("t", "remote.log.copy.disable", "false"))

        assert [b"private", b"no change"] == saved(sim).values("t")


def test_an_entry_has_few_extents_after_many_backups_and_many_chunks():
    with (
        patch.multiple(planner, CHUNK_BYTES_MAX=2000, CHUNK_BYTES_MIN=1500, INDEX_EXTENTS=2),
        backed_up() as sim,
    ):
        values, counts = [b"%d" % number for number in range(100)], []
        for value in values:
            write(sim, value)
            counts.append(len(saved(sim).logs["t", 0].entry.extents))

        point = saved(sim)

        assert values == point.values("t")
        assert point.logs["t", 0].entry.indexes
        assert max(counts) <= planner.PACKED_MAX + 3


def test_a_batch_that_is_larger_than_a_chunk_is_one_by_itself():
    with patch.multiple(planner, CHUNK_BYTES_MAX=200, CHUNK_BYTES_MIN=100), backed_up() as sim:
        write(sim, b"small", bytes(5000), b"last")

        assert [b"small", bytes(5000), b"last"] == saved(sim).values("t")


def test_a_log_that_starts_inside_a_batch_is_restored():
    with backed_up() as sim:
        sim.store.faults["down"] = 1
        batch = build_batch([record(b"%d" % number, timestamp=sim.client.now_ms) for number in range(4)])
        sim.wait(sim.client.produce_batch("t", 0, batch))
        sim.wait(sim.client.delete_records("t", 0, 2))
        sim.store.faults.clear()
        point = saved(sim)

    assert [b"2", b"3"] == point.values("t")
    check_restore(sim.store.objects, point.point.summary.number, OPTIONS, 0)


def test_a_broker_that_opens_its_restored_logs_late_still_leads_its_share_at_once():
    with backed_up(3, replicas=[[0, 1, 2], [1, 2, 0], [2, 0, 1]]) as old:
        for partition in range(3):
            write(old, b"one", partition=partition)
        saved(old)
    with SimCluster(3, options={"kbroker.restore.url": URL}) as sim:
        sim.store.objects.update(old.store.objects)
        for broker in sim.brokers:
            broker.start()
        late = sim[2]
        sim.until(lambda: late.lines("restore complete"))
        late.pause()
        sim.until(lambda: late.id not in sim[0].state.topics["t"].partitions[2].isr)

        late.resume()
        sim.until(lambda: all(each.serving for each in sim.brokers))

        assert [0, 1, 2] == [each.leader for each in sim.newest.state.topics["t"].partitions]


def test_flags_that_stay_set_let_a_replaced_broker_join_and_restore_no_older_backup_after_a_second_loss():
    with backed_up() as old:
        write(old, b"old")
        saved(old)
    second, third = "s3://simulated/002", "s3://simulated/003"
    with SimCluster(3, options=OPTIONS | {"kbroker.restore.url": URL, "kbroker.bucket.url": second}) as sim:
        sim.store.objects.update(old.store.objects)
        sim.start()
        write(sim, b"new")
        saved(sim, sim.store.places[second])
        replaced = next(each for each in sim.brokers if each is not sim.leader_of("t"))
        replaced.kill()
        replaced.wipe()
        sim.start()
        saved(sim, sim.store.places[second])
        places = sim.store.places

    with SimCluster(3, options=OPTIONS | {"kbroker.restore.url": URL, "kbroker.bucket.url": second}) as sim:
        sim.store.places.update(places)
        for broker in sim.brokers:
            broker.start()
        sim.until(lambda: all(each.error for each in sim.brokers))
        for broker in sim.brokers:
            assert f"--restore {second} --set kbroker.bucket.url={third}" in str(broker.error)
            broker.options |= {"kbroker.restore.url": second, "kbroker.bucket.url": third}
        sim.start()

        assert [b"old", b"new"] == list(sim.wait(sim.client.values("t")))


def test_a_log_with_many_indexes_is_restored_although_one_request_in_ten_fails():
    with patch.multiple(planner, CHUNK_BYTES_MAX=80, CHUNK_BYTES_MIN=1, INDEX_EXTENTS=1), backed_up() as sim:
        write(sim, *[b"one"] * 100)
        point = saved(sim)

    assert len(point.logs["t", 0].entry.indexes) > 90
    check_restore(sim.store.objects, point.point.summary.number, OPTIONS, 0, failing=0.1)


def test_no_whole_point_has_an_old_end_of_a_topic_that_has_opted_out():
    with backed_up(3, replicas=[[2]], config={"remote.log.copy.disable": "true"}) as sim:
        saved(sim)
        write(sim, b"read by a group")
        sim[2].kill()

        assert "t-0 lacks records" in next_point(sim).point.summary.flaw


# -- requests


def test_an_idle_cluster_sends_no_requests_and_counts_as_saved():
    with backed_up(3) as sim:
        write(sim, b"one")
        saved(sim)
        sim.store.requests.clear()

        sim.run(20)

        assert [] == sim.store.requests
        assert (True, "") == (status(sim).unsaved_ms < 1000, status(sim).problem)


def test_a_backup_of_small_writes_costs_one_object_for_each_broker_and_a_point():
    with backed_up(3, replicas=[[0], [1], [2]] * 3) as sim:
        for _ in range(2):  # the first backup has further requests
            sim.store.faults["down"] = 1
            for partition in range(9):
                write(sim, b"small", partition=partition)
            sim.store.faults.clear()
            sim.store.requests.clear()
            saved(sim)

        # The controller reads a byte of each other broker's object.
        assert {"list": 1, "put": 3, "get": 2, "create": 1} == Counter(
            operation for _, operation, _ in sim.store.requests
        )


# -- a bucket in trouble


@pytest.mark.parametrize("trouble", ["down", "hanging"])
def test_without_its_bucket_a_broker_starts_serves_compacts_and_deletes(trouble):
    with backed_up(config=COMPACTED) as sim:
        sim.wait(sim.client.create_topic("short", config={"retention.ms": "100"}))
        saved(sim)
        sim.stop()
        sim.store.faults["down"], sim.store.request_seconds = (
            1,
            1e6 if trouble == "hanging" else REQUEST_SECONDS,
        )

        sim.start()
        write(sim, b"replaced", b"new", key=b"key")
        write(sim, b"expired", topic="short")
        compact_away(sim, b"replaced")
        sim.run(5)

        assert [] == sim.wait(sim.client.values("short"))
        assert status(sim).unsaved_ms > 5000
        assert ("is down" in status(sim).problem) == (trouble == "down")


def test_a_bucket_that_is_back_gets_all_and_the_log_has_one_line_for_each_change():
    with backed_up() as sim:
        saved(sim)
        sim.store.faults["down"] = 1
        write(sim, b"meanwhile")
        sim.run(10)
        sim.store.faults.clear()

        assert [b"meanwhile"] == saved(sim).values("t")
        assert (1, 2) == (len(sim[0].lines("no whole restore point")), len(sim[0].lines("backup up to date")))


def test_a_backlog_is_read_no_faster_than_the_bucket_takes_it():
    with (
        patch.multiple(planner, CHUNK_BYTES_MAX=1100, CHUNK_BYTES_MIN=500),
        patch.object(sender, "SENDING_BYTES_MAX", 2500),
        backed_up() as sim,
    ):
        saved(sim)
        gate = sim[0].threads.pools["bucket-send"].work
        gate.hold()
        write(sim, *[bytes(1000)] * 20)
        sim.run(10)
        assert 2 == len(gate.waiting)

        gate.release()

        assert 20 == len(saved(sim).values("t"))


def test_an_upload_that_hangs_is_shown_and_given_up_and_the_next_takes_no_more_memory():
    with (
        patch.object(runner, "STALL_SECONDS", 40),
        patch.multiple(planner, CHUNK_BYTES_MAX=1100, CHUNK_BYTES_MIN=500),
        patch.object(sender, "SENDING_BYTES_MAX", 2500),
        backed_up() as sim,
    ):
        saved(sim)
        gate = sim[0].threads.pools["bucket-send"].work
        gate.hold()
        write(sim, *[bytes(1000)] * 9)
        sim.run(35)
        assert "a backup is in progress: broker 0 has uploaded 0 MiB" == status(sim).problem

        assert "broker 0 has stored nothing for 40 s" in next_point(sim).point.summary.flaw
        sim.run(5)
        assert 2 == len(gate.waiting)
        gate.release()
        assert 9 == len(saved(sim).values("t"))


@pytest.mark.parametrize("compacts_meanwhile", [False, True])
def test_the_upload_of_a_compacted_log_goes_on_after_an_outage_unless_compaction_has(compacts_meanwhile):
    with (
        patch.multiple(planner, CHUNK_BYTES_MAX=100, CHUNK_BYTES_MIN=50),
        patch.object(sender, "SENDING_BYTES_MAX", 1),
        backed_up(config=COMPACTED) as sim,
    ):
        sim.store.faults["down"] = 1
        for number in range(20):
            write(sim, b"replaced", b"kept", key=b"key %02d" % number)
        compact_away(sim, b"replaced")
        sim.run(5)
        sim.store.faults.clear()
        sim.until(lambda: sum(b"kept" in each for each in sim.store.objects.values()) == 10)
        sim.store.faults["down"] = 1
        sim.run(3)
        if compacts_meanwhile:
            write(sim, None, key=b"key 00")
            compact_away(sim, b"key 00")
        sim.store.faults.clear()

        assert 20 - compacts_meanwhile == saved(sim).values("t").count(b"kept")
        assert compacts_meanwhile == bool(garbage_in(sim.store.objects))


def test_chunks_that_were_stored_before_an_outage_are_not_uploaded_again():
    with patch.multiple(planner, CHUNK_BYTES_MAX=1100, CHUNK_BYTES_MIN=500), backed_up() as sim:
        sim.store.faults["down"] = 1
        write(sim, *[bytes(1000)] * 30)
        sim.store.faults.clear()
        sim.until(lambda: len(sim.store.objects) == 20)
        sim.store.faults["down"] = 1
        sim.run(5)
        sim.store.faults.clear()

        assert 30 == len(saved(sim).values("t"))
        assert len(garbage_in(sim.store.objects)) < sender.REQUESTS_MAX


def test_a_new_controller_adopts_the_point_that_the_former_one_has_stored():
    with backed_up(3) as sim:
        saved(sim)
        write(sim, b"one")
        former, number = sim.controller(), next_point(sim).point.summary.number

        former.kill()

        assert [b"one"] == saved(sim).values("t")
        assert sim.newest.state.backup.newest > number
        assert not [line for broker in sim.brokers for line in broker.lines("is used by")]


@pytest.mark.parametrize("kind", ["pack", "chunk", "index", "point"])
def test_an_object_that_the_bucket_has_lost_is_replaced(kind):
    with (
        patch.multiple(planner, CHUNK_BYTES_MAX=200, CHUNK_BYTES_MIN=100, INDEX_EXTENTS=2),
        backed_up(options=SWEEPING) as sim,
    ):
        values = [bytes(100)] * 5 + [b"last"]
        write(sim, *values)
        saved(sim)
        del sim.store.objects[max(name for name in sim.store.objects if name.endswith(kind))]

        swept(sim)

        assert values == saved(sim).values("t")


def test_a_prefix_that_is_emptied_under_a_running_broker_gets_all_records_again():
    with backed_up() as sim:
        write(sim, b"one")
        saved(sim)

        sim.store.objects.clear()
        write(sim, b"two")

        assert [b"one", b"two"] == saved(sim).values("t")


# -- logs that change


def test_a_key_that_was_deleted_and_compacted_during_an_outage_does_not_come_back():
    with patch.object(planner, "CHUNK_BYTES_MIN", 1), backed_up(config=COMPACTED) as sim:
        write(sim, bytes(200), key=b"filler that stays")
        write(sim, b"deleted", key=b"key")
        saved(sim)
        sim.store.faults["down"] = 1
        write(sim, None, key=b"key")
        compact_away(sim, b"key")
        sim.store.faults.clear()

        assert {b"filler", b"filler that stays"} == {each.key for each in saved(sim).committed("t")}


@pytest.mark.parametrize("size", [1, 3])
def test_a_log_that_is_compacted_promptly_is_not_uploaded_again(size):
    with patch.object(planner, "CHUNK_BYTES_MIN", 3000), backed_up(size, config=COMPACTED) as sim:
        write_lasting_keys(sim)
        saved(sim)

        for number in range(50):
            write(sim, *[b"value %d" % number] * 3, key=b"hot")
            sim.run(0.25)
            if (size, number) == (3, 30):
                sim.stop(sim.leader_of("t"))

        assert b"value 49" == saved(sim).values("t")[-1]
        assert 1 == sum(b"lasting 00" in data for data in sim.store.objects.values())
        assert b"value 40" not in sim.leader_of("t").records("t", 0).values()


def test_a_tombstone_that_compaction_has_dropped_stays_in_the_merged_tail_of_its_entry():
    with patch.multiple(planner, CHUNK_BYTES_MIN=3000, PACKED_MAX=4), backed_up(config=COMPACTED) as sim:
        write_lasting_keys(sim)
        write(sim, b"deleted", key=b"doomed")
        saved(sim)
        write(sim, None, key=b"doomed")
        compact_away(sim, b"doomed")

        for _ in range(6):
            write(sim, b"more", key=b"other")
            point = saved(sim)

        assert [b"deleted", None] == [each.value for each in point.committed("t") if each.key == b"doomed"]
        assert len(point.logs["t", 0].entry.extents) <= 7


def test_compaction_waits_for_an_upload_and_so_the_point_has_the_value_of_its_snapshot():
    with backed_up(config=COMPACTED) as sim:
        saved(sim)
        gate = hold_uploads(sim)
        write(sim, b"snapshot", key=b"key")
        sim.until(lambda: gate.waiting)
        write(sim, *[b"later"] * 12, key=b"key")
        sim.run(10)  # longer than compaction waits for a point
        gate.release()

        point = next_point(sim)

        assert (True, [b"snapshot"]) == (point.point.summary.is_whole, point.values("t"))
        compact_away(sim, b"snapshot")


def test_compaction_that_has_waited_too_long_goes_on_and_the_point_is_partial():
    with patch.object(cleaner, "UPLOAD_WAIT_SECONDS", 2), backed_up(config=COMPACTED) as sim:
        saved(sim)
        gate = hold_uploads(sim)
        write(sim, b"snapshot", key=b"key")
        sim.until(lambda: gate.waiting)
        write(sim, b"later", key=b"key")

        compact_away(sim, b"snapshot")
        gate.release()

        assert (
            "t-0 lacks records: compaction could not wait for its upload"
            == next_point(sim).point.summary.flaw
        )
        assert b"later" in saved(sim).values("t")


@pytest.mark.parametrize(
    "segment_bytes, flaw", [("100", "records were deleted before their upload"), ("9999", "")]
)
def test_records_that_are_deleted_after_a_snapshot_are_saved_while_their_segment_is_there(
    segment_bytes, flaw
):
    with backed_up(config={"internal.segment.bytes": segment_bytes}, replicas=[[0], [0]]) as sim:
        saved(sim)
        gate, sim.store.faults["down"] = hold_uploads(sim), 1
        write(sim, b"in the way")
        write(sim, b"deleted", b"kept", partition=1)
        sim.store.faults.clear()
        sim.until(lambda: gate.waiting)
        sim.wait(sim.client.delete_records("t", 1, 1))
        sim.run(3)
        gate.release()

        point = next_point(sim)

        assert flaw == point.logs["t", 1].entry.lack
        assert ([b"kept"] if flaw else [b"deleted", b"kept"]) == point.values("t", 1)
        assert [b"kept"] == saved(sim).values("t", 1)


def test_after_an_unclean_election_the_log_is_uploaded_anew_and_earlier_points_keep_theirs():
    with backed_up(3, replicas=[[2, 1]], config={"min.insync.replicas": "1"}) as sim:
        write(sim, b"shared")
        sim.stop(sim[1])
        write(sim, b"lost")
        before = saved(sim).point.summary.number
        sim.store.faults["down"] = 1
        sim[2].kill()
        sim.start(sim[1])
        sim.until(lambda: sim.leader_of("t") is None)
        sim.propose(sim[0], ElectUncleanly([(sim[0].state.topics["t"].id, 0)], False))
        write(sim, b"other", b"more")
        sim.store.faults.clear()

        assert [b"shared", b"other", b"more"] == saved(sim).values("t")
        assert [b"shared", b"lost"] == Saved(sim.store.objects, before).values("t")


def test_a_damaged_batch_is_not_uploaded():
    with backed_up(options={"kbroker.scrub.bytes.per.second": "0"}) as sim:
        saved(sim)
        sim.store.faults["down"] = 1
        write(sim, b"rotten value")
        sim[0].flip_bit(*sim[0].files("t-0/*.log"), -2)
        sim.store.faults.clear()

        assert next_point(sim).point.summary.flaw.startswith(
            "t-0 lacks records: t-0 is damaged: its CRC is wrong. Neither the bucket"
        )
        assert not is_in_bucket(sim, b"rotten")


# -- brokers in trouble


def test_an_offline_partition_makes_points_partial_and_the_last_whole_one_is_never_swept():
    with backed_up(3, SWEEPING, replicas=[[2], [0]]) as sim:
        write(sim, b"offline")
        saved(sim)
        sim[2].kill()
        sim.run(5)
        write(sim, b"online", partition=1)

        swept(sim)

        whole, partial = (Saved(sim.store.objects, each) for each in point_numbers(sim.store.objects))
        assert ("", [b"offline"]) == (whole.point.summary.flaw, whole.values("t"))
        assert "t-0 lacks records: it has no leader" == partial.point.summary.flaw
        assert ([b"offline"], [b"online"]) == (partial.values("t"), partial.values("t", 1))
        assert (whole.point.summary.number, True) == (status(sim).point, "no leader" in status(sim).problem)


def test_a_point_is_partial_while_a_new_leader_has_a_stale_high_watermark():
    with backed_up(3, replicas=[[0, 1]]) as sim:
        saved(sim)
        syncs = sim[0].threads.pools["sync"].work
        syncs.hold()
        writing = sim.spawn(sim.client.produce("t", 0, b"acknowledged"))
        sim.run(0.3)
        sim.cut(sim[0], sim[1])  # The follower has the record, but never learns that it is committed.
        syncs.release()
        sim.wait(writing)
        sim[0].kill()
        partition = sim[1].node.partitions.hosted("t", 0)
        sim.until(lambda: partition.is_leader)
        sim.wait(sim.client.create_topic("u", replicas=[[2]]))

        point = next_point(sim)

        assert (0, 1) == (partition.high_watermark, partition.log.end)
        assert not point.point.summary.is_whole
        assert "cannot tell what is committed" in point.logs["t", 0].entry.lack


def test_transactions_go_on_when_the_controller_hangs_during_an_offset_snapshot():
    with backed_up(3, {"broker.session.timeout.ms": "30000"}) as sim:
        Scene(sim).producer()
        controller = sim.controller()

        def held():
            return [
                each for other in sim.others(controller) for each in other.node.partitions if each.is_held
            ]

        sim.until(held)
        controller.pause()
        sim.run(participant.HOLD_SECONDS + 0.1)

        assert [] == held()


def test_an_upload_whose_controller_is_gone_stops_delaying_compaction():
    with backed_up(3, RARELY, replicas=[[0], [1], [2]]) as sim:
        controller = sim.controller()
        leader = sim.others(controller)[0]
        gate = leader.threads.pools["bucket-read"].work
        gate.hold()
        write(sim, b"one", partition=leader.id)
        sim.spawn(sim.client.ask(controller, CreateRestorePointRequest(timeout_ms=1000)))
        sim.until(lambda: gate.waiting)
        partition, freed = leader.node.partitions.hosted("t", leader.id), []
        leader.node.services.backup.participant.when_free(partition, 1000, lambda: freed.append(sim.now))
        sim.run(2 * participant.SESSION_TIMEOUT_SECONDS)
        assert [] == freed

        for broker in sim.others(leader):
            broker.kill()
        sim.run(participant.SESSION_TIMEOUT_SECONDS + 1)

        assert 1 == len(freed)


@pytest.mark.parametrize(
    "url, why",
    [
        ("", "has no kbroker.bucket.url"),
        ("s3://other/backup", "has another kbroker.bucket.url, s3://other/backup"),
    ],
)
def test_a_broker_with_another_bucket_or_none_is_named(url, why):
    with SimCluster(4, voters=3, options=OPTIONS) as sim:
        sim.start()
        sim.stop(sim[3])
        sim[3].options["kbroker.bucket.url"] = url
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[3]]))
        sim.run(3)

        assert f"t-0 lacks records: broker 3 {why}" == point_in(sim.store.objects).summary.flaw
        assert why in status(sim).problem


def test_a_broker_for_which_the_url_names_another_place_is_named():
    with SimCluster(4, voters=3, options=OPTIONS) as sim:
        sim.start()
        sim[3].node.services.backup.participant._context.bucket._bucket.objects = {}
        sim.wait(sim.client.create_topic("t", replicas=[[3]]))
        write(sim, b"elsewhere")
        sim.run(3)

        assert "broker 3 writes to another place than broker" in point_in(sim.store.objects).summary.flaw


# -- twins


def test_a_second_cluster_neither_writes_nor_deletes_below_the_prefix():
    with SimCluster(2, voters=0, options=OPTIONS | SWEEPING) as sim:
        sim.start(sim[0])
        saved(sim)

        start_on_used_prefix(sim, sim[1])
        sim.run(10)

        assert {"list", "get"} == {
            operation for broker, operation, _ in sim.store.requests if broker == "broker 1"
        }
        [line] = sim[1].lines("no whole restore point")
        assert f"is used by cluster {sim[0].state.cluster_id}" in line


@pytest.mark.parametrize("points_since", [1, 3])
def test_an_older_copy_of_the_cluster_leaves_the_prefix_alone_and_goes_on_below_another(points_since):
    with backed_up(options=SWEEPING) as sim:
        write(sim, b"old")
        saved(sim)
        swept(sim)
        copy = sim[0].copy_disk()
        for _ in range(points_since):
            write(sim, b"new")
            saved(sim)
        if points_since > 1:
            swept(sim)  # the number that the copy would use next is free again
        sim.stop()
        objects = dict(sim.store.objects)

        sim[0].restore(copy)
        sim.start()
        sim.run(10)

        assert objects == sim.store.objects
        assert "is used by a copy or an earlier state of this cluster" in status(sim).problem
        sim.stop()
        sim[0].options["kbroker.bucket.url"] = "s3://simulated/other"
        sim.start()
        assert [b"old"] == saved(sim, sim.store.places["s3://simulated/other"]).values("t")


def test_a_cluster_leaves_an_empty_prefix_to_another_that_has_taken_it_during_its_first_upload():
    with SimCluster(2, voters=0, options=OPTIONS) as sim:
        sim[0].options["kbroker.bucket.url"] = "s3://simulated/former"
        sim.start(sim[0])
        for topic in "abc":
            sim.wait(sim.client.create_topic(topic))
            write(sim, b"one", topic=topic)
            sim.run(2)
        sim.stop(sim[0])
        sim[0].options["kbroker.bucket.url"] = URL
        sim[0].start()
        sim.until(lambda: "bucket-read" in sim[0].threads.pools)
        gate = hold_uploads(sim)
        sim.until(lambda: gate.waiting)
        sim.start(sim[1])
        sim.run(2)

        gate.release()
        sim.run(5)

        assert [1] == point_numbers(sim.store.objects)
        assert sim[0].lines("is used by cluster")


# -- sweeps


def test_a_sweep_keeps_the_whole_point_before_an_outage_while_the_kept_time_reaches_into_that():
    with backed_up(3, SWEEPING | {"kbroker.bucket.keep.ms": "12000"}, replicas=[[2], [0]]) as sim:
        write(sim, b"before")
        saved(sim)
        sim[2].kill()
        for _ in range(8):
            write(sim, b"meanwhile", partition=1)
            sim.run(2)
        before = sim.newest.state.backup.whole
        sim.start(sim[2])
        saved(sim)

        swept(sim)

        assert before == point_numbers(sim.store.objects)[0] < sim.newest.state.backup.floor
        assert [b"before"] == Saved(sim.store.objects, before).values("t")


def test_a_sweep_keeps_the_points_that_a_restore_to_the_kept_time_needs():
    with backed_up(
        options={"kbroker.bucket.sweep.interval.ms": "20000", "kbroker.bucket.keep.ms": "5000"}
    ) as sim:
        while not sim[0].state.backup.floor:
            write(sim, b"more")
            sim.run(0.3)
        sim.run(1)

        oldest, second, *_ = (
            Saved(sim.store.objects, each).point.summary for each in point_numbers(sim.store.objects)
        )

        assert oldest.time_ms <= sim[0].state.backup.swept_ms - 5000 < second.time_ms


def write_for(sim, seconds):
    for _ in range(seconds):
        sim.wait(sim.client.commit("g", "t", 0, int(sim.now)))
        sim.run(1)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("days_ahead", [(0, 2, 0), (0, 2, 2), (-2, 0, 0), (0, -2, 0)])
def test_a_step_of_the_clock_deletes_no_point_and_old_points_still_go(days_ahead, restarts):
    with SimCluster(1, voters=0, options=OPTIONS | SWEEPING | {"kbroker.bucket.keep.ms": "25000"}) as sim:
        sim[0].wall_skew_ms = days_ahead[0] * 86_400_000
        sim.start()
        sim.wait(sim.client.create_topic("t"))
        for days in days_ahead:
            if restarts:
                sim.stop(sim[0])
            sim[0].wall_skew_ms = days * 86_400_000
            if restarts:
                sim.start(sim[0])
            write_for(sim, 5)

        young = point_numbers(sim.store.objects)
        assert point_numbers(sim.store.all_stored) == young
        write_for(sim, 32)
        assert young[-1] < point_numbers(sim.store.objects)[0]


def test_a_new_controller_whose_clock_is_ahead_deletes_no_point():
    with backed_up(3, SWEEPING | {"kbroker.bucket.keep.ms": "60000"}) as sim:
        write_for(sim, 3)
        former = sim.controller()
        for broker in (sim[id] for id in range(3) if sim[id] is not former):
            broker.wall_skew_ms = 2 * 86_400_000

        sim.stop(former)
        swept(sim)

        assert point_numbers(sim.store.all_stored) == point_numbers(sim.store.objects)


def test_points_go_on_ageing_across_restarts_that_are_closer_than_two_sweeps():
    with backed_up(
        options={"kbroker.bucket.sweep.interval.ms": "8000", "kbroker.bucket.keep.ms": "8000"}
    ) as sim:
        for _ in range(6):
            write_for(sim, 5)
            sim.stop(sim[0])
            sim.start(sim[0])

        assert 1 < point_numbers(sim.store.objects)[0]


def test_a_sweep_that_a_later_one_has_overtaken_trusts_no_point_that_it_has_read(monkeypatch):
    with backed_up(
        options={"kbroker.bucket.sweep.interval.ms": "20000", "kbroker.bucket.keep.ms": "5000"}
    ) as sim:
        overtaken = []

        def read_a_delayed_write(bucket, number):
            backup = sim[0].state.backup
            later = SweepPoints(backup.url, backup.newest, backup.whole, backup.swept_ms)
            sim[0].node.cluster.propose_as_leader(later, lambda *_: overtaken.append(number))
            return replace(read_point(bucket, number), entries=[])

        monkeypatch.setattr(sweep, "read_point", read_a_delayed_write)
        while not overtaken:
            write(sim, b"more")
            sim.run(0.3)
        sim.run(1)

        assert overtaken[0] < sim[0].state.backup.floor
        assert "delete" not in {operation for _, operation, _ in sim.store.requests}


def test_a_sweep_deletes_nothing_if_a_later_one_keeps_only_points_that_it_has_not_listed(monkeypatch):
    with backed_up(
        options={"kbroker.bucket.sweep.interval.ms": "20000", "kbroker.bucket.keep.ms": "5000"}
    ) as sim:
        old_enough, listed, paused = sweep.Sweep._old_enough, [], []

        def pause_after_listing(self, now, keep_ms):
            listed.extend(self._numbers)
            yield paused.append
            return (yield from old_enough(self, now, keep_ms))

        monkeypatch.setattr(sweep.Sweep, "_old_enough", pause_after_listing)
        for _ in range(200):
            write(sim, b"more")
            sim.run(0.3)
            if paused and sim[0].state.backup.newest > listed[-1] + 1:
                break
        backup = sim[0].state.backup
        later = SweepPoints(backup.url, backup.newest, backup.whole, backup.swept_ms)
        sim[0].node.cluster.propose_as_leader(later, paused[0])
        sim.run(1)

        assert listed[-1] + 1 < sim[0].state.backup.floor
        assert "delete" not in {operation for _, operation, _ in sim.store.requests}


def test_deleted_topics_records_and_values_leave_the_bucket_of_an_idle_cluster_and_other_objects_stay():
    others = dict.fromkeys(["notes.txt", "points/1.point", "data/000000000001-x.chunk", "data/x/y"], b"")
    with backed_up(options=SWEEPING, config=COMPACTED) as sim:
        sim.store.objects.update(others)
        for topic in ("deleted", "cut"):
            sim.wait(sim.client.create_topic(topic))
            write(sim, f"secret of {topic}".encode(), b"stays", topic=topic)
        write(sim, b"secret value", key=b"key")
        saved(sim)
        assert is_in_bucket(sim, b"secret")
        sim.wait(sim.client.delete_topic("deleted"))
        sim.wait(sim.client.delete_records("cut", 0, 1))
        write(sim, b"new value", key=b"key")
        compact_away(sim, b"secret")

        swept(sim)

        assert not is_in_bucket(sim, b"secret")
        assert others.keys() == garbage_in(sim.store.objects)
        assert [b"stays"] == saved(sim).values("cut")
        sim.store.requests.clear()
        swept(sim)
        assert {"list", "get"} == {operation for _, operation, _ in sim.store.requests}


def test_a_sweep_that_cannot_read_the_oldest_point_deletes_nothing_and_says_so():
    with backed_up(options=SWEEPING) as sim:
        write(sim, b"one")
        saved(sim)
        sim.until(lambda: sim[0].state.backup.floor)
        sim.store.faults["flipped bit"] = 1
        sim.run(2)

        assert "delete" not in {operation for _, operation, _ in sim.store.requests}
        assert "damaged" in status(sim).sweep_problem
        sim.store.faults.clear()
        swept(sim)
        assert ("", set()) == (status(sim).sweep_problem, garbage_in(sim.store.objects))


def assert_listed_points_are_usable(sim):
    for number in point_numbers(sim.store.objects):
        Saved(sim.store.objects, number)


def test_under_a_retention_policy_a_sweep_deletes_what_it_may_and_the_protected_points_stay_usable():
    with backed_up(options=SWEEPING) as sim:
        sim.store.protected_seconds = 10
        sim.wait(sim.client.create_topic("deleted"))
        write(sim, b"secret", topic="deleted")
        saved(sim)
        sim.wait(sim.client.delete_topic("deleted"))

        for _ in range(20):
            write(sim, b"more")
            sim.run(1)
            assert_listed_points_are_usable(sim)

        assert not is_in_bucket(sim, b"secret")
        assert "raise kbroker.bucket.keep.ms above" in status(sim).sweep_problem


def test_a_hold_on_one_point_keeps_only_its_own_objects():
    with backed_up(options=SWEEPING) as sim:
        for topic in ("held", "deleted"):
            sim.wait(sim.client.create_topic(topic))
            write(sim, f"secret of {topic}".encode(), topic=topic)
            number = saved(sim).point.summary.number
            if topic == "held":
                sim.store.stored_at[layout.point_name(number)] = float("inf")
            sim.wait(sim.client.delete_topic(topic))

        swept(sim)

        assert [True, False] == [is_in_bucket(sim, b"secret of " + each) for each in (b"held", b"deleted")]
        assert_listed_points_are_usable(sim)


def test_a_held_point_keeps_the_objects_that_an_earlier_point_has_uploaded():
    with backed_up(options=SWEEPING) as sim:
        sim.wait(sim.client.create_topic("held"))
        write(sim, b"uploaded earlier", topic="held")
        saved(sim)
        write(sim, b"for the next point")
        sim.store.stored_at[layout.point_name(saved(sim).point.summary.number)] = float("inf")
        sim.wait(sim.client.delete_topic("held"))

        swept(sim)

        assert is_in_bucket(sim, b"uploaded earlier")
        assert_listed_points_are_usable(sim)


def test_a_lost_object_is_replaced_although_the_bucket_deletes_nothing():
    with backed_up(options=SWEEPING) as sim:
        sim.store.protected_seconds = 1e6
        write(sim, b"lost")
        saved(sim)
        swept(sim)
        for name in [name for name, data in sim.store.objects.items() if b"lost" in data]:
            del sim.store.objects[name]

        swept(sim)

        assert [b"lost"] == saved(sim).values("t")


# -- the checks themselves


@pytest.mark.parametrize(
    "rule, test",
    [
        (
            "B2a",
            partial(test_a_transaction_that_commits_during_an_offset_snapshot_is_not_torn, 2, 0.5),
        ),
        (
            "B2b",
            partial(test_a_transaction_that_commits_during_an_offset_snapshot_is_not_torn, 2, 1.5),
        ),
        ("B3", test_compaction_waits_for_an_upload_and_so_the_point_has_the_value_of_its_snapshot),
        ("B4", test_a_key_that_was_deleted_and_compacted_during_an_outage_does_not_come_back),
        ("B5", test_after_an_unclean_election_the_log_is_uploaded_anew_and_earlier_points_keep_theirs),
        ("B6a", test_a_second_cluster_neither_writes_nor_deletes_below_the_prefix),
    ],
)
def test_without_a_rule_its_test_fails(rule, test):
    with planted(rule), pytest.raises(AssertionError):
        test()


def run_with_backup(seed):
    return run_seed(
        seed, kinds=with_bucket(ALL), fault_seconds=FAULT_SECONDS, staying_share=0, with_backup=True
    )


def test_a_random_run_with_a_faulty_bucket_ends_in_a_restore():
    outcome = run_with_backup(0)

    assert (None, 1) == (outcome.failure, outcome.counts["restores"])


@pytest.mark.long
@pytest.mark.timeout(900)  # a seed takes some seconds
@pytest.mark.parametrize("rule, harm", [("B2a", "transaction torn"), ("B4", "a key has the wrong value")])
def test_random_runs_find_a_missing_rule_within_100_seeds(rule, harm):
    with planted(rule):
        assert any(harm in (run_with_backup(seed).failure or "") for seed in range(100))


def test_a_request_for_encryption_stops_no_broker_of_a_cluster_that_backs_up_even_on_a_new_disk():
    with backed_up(3) as sim:
        saved(sim)
        sim[0].kill()
        sim[0].wipe()
        sim[0].options["rsm.config.encryption.enabled"] = "true"

        sim.start(sim[0])

        assert any("not encrypted by kbroker" in line.text for line in sim.log.lines)


def test_a_request_for_encryption_keeps_the_first_bucket_from_a_running_cluster():
    with SimCluster(3, voters=3) as sim:
        sim.start()
        sim.stop(sim[0])
        sim[0].options |= {"kbroker.bucket.url": URL, "rsm.config.encryption.enabled": "true"}

        with pytest.raises(StartError, match="server-side encryption"):
            sim.start(sim[0])

        assert {} == sim.store.objects
