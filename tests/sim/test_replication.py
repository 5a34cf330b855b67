"""Partitions with replicas, on simulated brokers: copying, in-sync sets, log starts, throttles, racks, moves."""

from __future__ import annotations

import asyncio
import errno
from itertools import count

import pytest

from kbroker.cluster.commands import ElectLeaders
from kbroker.errors import ErrorCode
from kbroker.protocol.records import build_batch, record
from kbroker.replication import frames
from kbroker.replication.leader import reviews, session
from kbroker.storage.pacing.pacer import Pacer
from tests.sim.client import EARLIEST, records_in
from tests.sim.cluster import SimCluster
from tests.sim.replicated import (
    ALL,
    MB,
    create,
    move,
    numbered,
    refusal,
    replica,
    set_for_brokers,
    stored,
    until_in_sync,
    view,
    write,
)
from tests.sim.rules.scene import new_scene
from tests.support.long import long_except
from tests.support.transactions import Writer


def syncs(broker):
    return broker.threads.pools["sync"].work


# -- copying


@pytest.mark.parametrize("size", long_except([1, 20_000, 100_000, 900_000, 3 * MB], 1, 100_000, 3 * MB))
def test_acknowledged_batches_are_flushed_on_all_replicas(sim, size):
    create(sim, max_message_bytes=4 * MB, segment_bytes=4 * MB)
    values = [bytes([number]) * size for number in range(3)]

    for task in [sim.spawn(sim.client.produce("t", 0, each, at=sim[0])) for each in values]:
        sim.wait(task)

    assert [3, 3, 3] == [replica(each).log.flushed for each in sim.brokers]
    assert all(values == stored(each) for each in sim.brokers)


def test_a_follower_knows_the_aborted_transactions_of_a_log_from_apache_kafka(sim):
    async def write_transactions():
        writer = Writer(replica(sim[0]).log)
        writer.send(1), writer.send(2), writer.abort(1), writer.commit(2)

    create(sim, [0], retention_ms=-1)
    write(sim, b"plain")
    sim.wait(sim[0].process.create_task(write_transactions()))
    move(sim, 1)
    until_in_sync(sim, [1])
    sim.run(1)

    copy = replica(sim[1])
    aborted = copy.aborted_in(0, copy.read(0, MB, at_least_one=True, decided=True))
    assert (5, [(1, 1)]) == (copy.last_stable_offset, [(each.producer_id, each.first) for each in aborted])


def test_followers_flush_a_record_while_the_leaders_fsync_still_runs(sim):
    create(sim)
    syncs(sim[0]).hold()
    produced = sim.spawn(sim.client.produce("t", 0, b"a"))
    sim.run(2)

    assert ([0, 1, 1], ALL) == ([replica(each).log.flushed for each in sim.brokers], view(sim).isr)
    assert not produced.done()


def test_a_batch_that_is_damaged_at_the_leader_is_not_copied(sim):
    create(sim, replicas=[0])
    write(sim, b"whole")
    write(sim, b"damaged")
    file = replica(sim[0]).log.segments[0].file
    file.truncate(file.size - 2)
    file.append([b"X\0"])

    move(sim, 0, 1)
    sim.run(10)

    assert ([], (0,)) == (stored(sim[1]), view(sim).isr)
    assert 1 <= len(sim[1].lines("offset 1 has an invalid CRC")) <= 2
    assert [0] == view(sim).condition.damaged


def test_followers_go_on_after_their_connections_were_reset(sim):
    create(sim)
    for number in range(5):
        write(sim, b"%d" % number, acks=1)
        sim.break_connections(sim[0], sim[1 + number % 2])
    write(sim, b"last")
    until_in_sync(sim)

    assert stored(sim[0]) == stored(sim[1]) == stored(sim[2])


@pytest.mark.parametrize(
    ("body", "why"),
    [
        (bytes(12), "request has an invalid size of 12 bytes"),
        (frames.REQUEST.pack(2, 99, 0, 0, False, 0, 0, 0), "request has version 2"),
        (frames.REQUEST.pack(1, 99, 0, 0, False, 0, 5, 0), "not match its entries"),
    ],
    ids=["short", "newer", "cut"],
)
def test_a_request_that_cannot_be_read_is_named_and_replication_goes_on(sim, body, why):
    async def send():
        def opened(connection, _):
            connection.responses.put(frames.frame_of([body]))

        sim[1].node.membership.links.open_connection(0, opened, lambda *_: None, lambda *_: None)

    create(sim, [0, 1])
    sim[1].process.create_task(send())
    sim.run(1)

    assert (1, 0) == (len(sim[0].lines(why)), write(sim, b"a"))


def test_a_follower_with_a_full_disk_leaves_the_set_and_returns_when_there_is_room(sim):
    create(sim)
    write(sim, b"a")
    sim[2].fail_disk(errno.ENOSPC, lambda operation, path: "/t-0/" in path and "sync" not in operation)
    write(sim, b"b")
    assert (0, 1) == view(sim).isr

    sim[2].mend_disk()
    until_in_sync(sim)
    assert [b"a", b"b"] == stored(sim[2])


def test_unused_partitions_fail_over_and_regain_their_replicas_without_being_opened(sim):
    create(sim, partitions=300)
    sim[0].kill()
    until_in_sync(sim, (1, 2))
    sim.start()
    sim.until(lambda: all(view(sim, index).isr == ALL for index in range(300)))

    sim.run(1)
    assert [0, 0, 0] == [len(each.node.partitions) for each in sim.brokers]
    assert 1 == len(sim[1].lines("follower joined"))


def test_the_watermark_of_a_restarted_leader_comes_from_its_checkpoint(sim):
    create(sim, replicas=[0, 1])
    write(sim, b"committed")
    sim[1].kill()
    write(sim, b"alone", acks=1)
    sim.stop(sim[0])
    sim.start(sim[0])

    assert [b"committed"] == [
        each.value for each in records_in(sim.wait(sim.client.fetch("t", 0, 0)).records)
    ]
    assert ErrorCode.OFFSET_NOT_AVAILABLE == refusal(sim, sim.client.list_offset("t", 0, at=sim[0]))


def test_watermarks_need_no_frames_of_their_own_while_another_partition_gets_records(sim, monkeypatch):
    create(sim, partitions=2)
    sim.wait(sim.client.produce("t", 1, b"opens"))
    write(sim, b"opens")
    sim.run(1)
    sizes, frame = [], session.ResponseFrame.frame

    def noted(response):
        if response.parts:
            sizes.append(response.record_bytes)
        return frame(response)

    monkeypatch.setattr(session.ResponseFrame, "frame", noted)

    write(sim, b"rare")
    for _ in range(10):
        sim.wait(sim.client.produce("t", 1, b"frequent"))
        sim.run(0.3 * session.WATERMARK_SECONDS)

    assert [2, 2] == [replica(sim[each]).high_watermark for each in (1, 2)]
    assert (2 * 11, False) == (len(sizes), 0 in sizes)

    sim.run(2 * session.WATERMARK_SECONDS)

    assert [11, 11] == [sim[each].node.partitions.if_open("t", 1).high_watermark for each in (1, 2)]


# -- divergence


@pytest.mark.parametrize("lost", [2, 7])  # the producer's state is cut in memory, or read from the log
@pytest.mark.parametrize("restarts", [False, True])
def test_a_deposed_leader_drops_its_tail_and_the_sequences_in_it(sim, lost, restarts):
    create(sim)
    sim.wait(sim.client.produce_batch("t", 0, numbered(sim, 0)))
    sim.isolate(sim[0])
    for sequence in range(1, 1 + lost):
        sim.wait(sim.client.produce_batch("t", 0, numbered(sim, sequence), acks=1, at=sim[0]))
    sim.until(lambda: replica(sim[1]).is_leader)
    write(sim, b"other", at=sim[1])
    if restarts:
        sim.stop(sim[0])
    sim.heal()
    sim.start()
    until_in_sync(sim)
    sim.propose(sim[0], ElectLeaders([(sim[0].state.topics["t"].id, 0)]))

    offsets = [sim.wait(sim.client.produce_batch("t", 0, numbered(sim, each), at=sim[0])) for each in (0, 1)]

    assert [0, 2] == offsets
    assert all([b"0", b"other", b"1"] == stored(each) for each in sim.brokers)


def test_a_new_leader_recognises_a_batch_that_the_old_one_had_taken(sim):
    create(sim)
    for sequence in range(3):
        sim.wait(sim.client.produce_batch("t", 0, numbered(sim, sequence)))
    sim[0].kill()

    assert 1 == sim.wait(sim.client.produce_batch("t", 0, numbered(sim, 1)))
    assert [b"0", b"1", b"2"] == sim.wait(sim.client.values("t"))


def test_a_producers_later_batches_do_not_overtake_a_first_one_that_was_refused(sim):
    def send(sequence):
        return sim.client.produce_batch("t", 0, numbered(sim, sequence), at=sim[0])

    create(sim, [0, 2])
    sim.stop(sim[2])
    sim.run(1)
    assert [ErrorCode.NOT_ENOUGH_REPLICAS] * 2 == [refusal(sim, send(each)) for each in (0, 1)]
    sim.start()
    sim.run(1)

    assert [ErrorCode.NOT_ENOUGH_REPLICAS] * 2 == [refusal(sim, send(each)) for each in (2, 3)]
    assert [0, 1, 2, 3] == [sim.wait(send(each)) for each in range(4)]


def test_after_an_unclean_election_a_follower_truncates_below_its_watermark(sim):
    create(sim, replicas=[0, 1], min_insync_replicas=1)
    write(sim, b"a")
    sim.stop(sim[1])
    write(sim, b"lost", b"too")
    sim.stop(sim[0])
    sim.start(sim[1])
    sim.until(lambda: view(sim).leader < 0)
    sim.propose(sim[1], ElectLeaders([(sim[1].state.topics["t"].id, 0)], unclean=True))
    write(sim, b"b")
    sim.start()
    until_in_sync(sim, (0, 1))

    assert ([b"a", b"b"], 2) == (stored(sim[0]), replica(sim[0]).high_watermark)


def test_committed_offsets_move_with_their_partitions_leader(sim):
    create(sim)
    for offset in range(1, 4):
        sim.wait(sim.client.commit("g", "t", 0, offset))
        sim.wait(sim.client.coordinator("g")).power_cut()

        assert offset == sim.wait(sim.client.committed("g", "t", 0))
        sim.start()
        sim.run(2)


# -- in-sync sets


def test_a_slow_member_leaves_early_and_returns_when_it_has_caught_up(sim):
    create(sim)
    syncs(sim[2]).hold()
    began = sim.now
    write(sim, b"a")
    assert (0, 1) == view(sim).isr
    assert sim.now - began < 1

    syncs(sim[2]).release()
    sim.run(3)
    counters = sim[0].node.partitions.replicator.counters
    assert (ALL, 1, 1) == (view(sim).isr, counters.shrinks, counters.expansions)


def test_a_member_that_is_slow_again_stays_out_for_longer(sim):
    create(sim)
    absences = []
    for _ in range(5):
        syncs(sim[2]).hold()
        write(sim, b"a")
        syncs(sim[2]).release()
        began = sim.now
        until_in_sync(sim)
        absences.append(round(sim.now - began))

    assert [1, 2, 4, 8, 8] == absences


def test_a_follower_that_is_always_a_little_behind_joins_under_steady_load(sim):
    create(sim, replicas=[0, 1])
    sim[2].disk_seconds = 0.03

    async def load():
        while True:
            await sim.client.produce("t", 0, b"a", acks=1)
            await asyncio.sleep(0.001)

    sim.spawn(load())
    sim.run(0.1)
    move(sim, *ALL)

    until_in_sync(sim, seconds=2)
    assert replica(sim[2]).log.flushed >= replica(sim[0]).high_watermark


@pytest.mark.parametrize(("replicas", "config"), [([0, 2], {}), (ALL, {"min_insync_replicas": 3})])
@pytest.mark.quick
def test_too_few_in_sync_replicas_refuse_acks_all_before_anything_is_stored(sim, replicas, config):
    create(sim, replicas, **config)
    sim.stop(sim[2])
    sim.run(1)

    assert ErrorCode.NOT_ENOUGH_REPLICAS == refusal(sim, sim.client.produce("t", 0, b"all", at=sim[0]))
    assert 0 == write(sim, b"one", acks=1)
    assert [] == sim.wait(sim.client.values("t"))

    sim.wait(sim.client.set_config("t", "min.insync.replicas", "1"))
    assert 1 == write(sim, b"all")


def test_a_lagging_member_that_must_stay_does_not_count_for_acks_all_until_it_has_caught_up(sim):
    create(sim, [0, 1])
    syncs(sim[1]).hold()
    write(sim, b"one", acks=1)
    sim.run(35)
    assert ErrorCode.NOT_ENOUGH_REPLICAS == refusal(sim, sim.client.produce("t", 0, b"all", at=sim[0]))

    syncs(sim[1]).release()
    sim.run(0.1)
    assert 1 == write(sim, b"all", at=sim[0])


def test_a_leader_whose_fsync_hangs_hands_its_partition_to_another_member(sim):
    create(sim)
    syncs(sim[0]).hold()

    assert 0 == sim.wait(sim.client.produce_batch("t", 0, numbered(sim, 0)))
    assert (1, 2) == view(sim).isr


# -- log starts, retention, compaction


def test_deleted_records_do_not_come_back_with_another_leader(sim):
    create(sim)
    write(sim, b"a", b"b", b"c")
    sim.wait(sim.client.delete_records("t", 0, 2))
    for broker in sim.brokers:
        broker.power_cut("none")
    sim.start(sim[1], sim[2])

    assert 2 == sim.wait(sim.client.list_offset("t", 0, EARLIEST))


def test_delete_records_times_out_while_a_member_cannot_follow(sim):
    create(sim, [0, 2])
    write(sim, b"a")
    sim.stop(sim[2])

    assert ErrorCode.REQUEST_TIMED_OUT == refusal(sim, sim.client.delete_records("t", 0, 1, at=sim[0]))


@pytest.mark.quick
def test_delete_records_is_acknowledged_only_once_every_in_sync_follower_has_the_new_start():
    with new_scene() as scene:
        sim, (a, b, c) = scene.sim, scene.replicas
        scene.cut(a, c)
        deleting = sim.spawn(sim.new_client("admin").delete_records("t", 0, 1, at=a))
        scene.settle()
        assert [1, 0] == [replica(each).start for each in (b, c)]
        assert not deleting.done()  # if c were elected now, it would serve the deleted record

        scene.mend(a, c)
        sim.wait(deleting)

        assert 1 == replica(c).start


@pytest.mark.parametrize("start", [1, 2, 3, 4])  # at its end, beyond it, inside a batch, at the leader's end
def test_a_follower_whose_next_records_were_deleted_begins_at_the_leaders_start(sim, start):
    create(sim)
    write(sim, b"a")
    sim.stop(sim[2])
    write(sim, b"b")
    write(sim, b"c", b"d")
    sim.wait(sim.client.delete_records("t", 0, start))
    sim.start()
    until_in_sync(sim)
    sim[2].power_cut("none")
    sim.isolate(sim[0])
    sim.start()

    assert (start, 4) == (replica(sim[2]).log.start, replica(sim[2]).log.end)
    assert [b"a", b"b", b"c", b"d"][start:] == stored(sim[2])


def test_a_power_cut_at_any_step_of_beginning_anew_leaves_a_follower_that_catches_up(sim):
    def cut_at(step):
        steps = count()
        sim[2].power_cut_at(lambda _, path: ("t-0" in path or "checkpoint" in path) and next(steps) == step)

    create(sim)
    for step in count():
        sim.stop(sim[2])
        sim.wait(sim.client.delete_records("t", 0, write(sim, b"deleted") + 1))
        write(sim, b"%d" % step)
        sim[2].start()
        cut_at(step)
        sim.until(lambda: not sim[2].running or view(sim).isr == ALL)
        if sim[2].running:
            break
        sim.start()
        until_in_sync(sim)
        assert [b"%d" % step] == stored(sim[2]), step
    assert step > 10


def test_followers_delete_old_segments_when_their_leader_does_whatever_their_clocks_say():
    with SimCluster(3, options={"log.retention.check.interval.ms": "1000"}) as sim:
        sim[1].wall_skew_ms, sim[2].wall_skew_ms = 600_000, -600_000
        sim.start()
        create(sim, retention_ms=10_000, segment_ms=1000)
        write(sim, b"old")
        sim.run(7)
        write(sim, b"new")
        assert all([b"old", b"new"] == stored(each) for each in sim.brokers)

        sim.run(6)
        assert [[1]] * 3 == [[segment.base for segment in replica(each).log.segments] for each in sim.brokers]


@pytest.mark.parametrize("policy", ["compact", "delete"])
def test_a_copy_of_a_compacted_log_has_its_epochs_and_survives_a_power_cut(policy):
    with SimCluster(3, options={"log.cleaner.backoff.ms": "1000"}) as sim:
        sim.start()
        create(sim, [0, 1], cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0.01)
        for number in range(9):
            write(sim, b"%d" % number, key=b"k")
            sim.run(0.2)
            if number % 3 == 2:
                sim.stop(sim.leader_of("t"))
                sim.start()
        sim.run(10)
        assert [b"7", b"8"] == stored(sim[0]) == stored(sim[1])
        sim.wait(sim.client.set_config("t", "cleanup.policy", policy))

        move(sim, *ALL)
        until_in_sync(sim)
        sim[2].power_cut("none")
        sim.start()

        assert [] == sim[2].lines("torn tail") + sim[2].lines("segment truncated")
        assert [0, 3, 6] == [start for _, start in replica(sim[2]).log.epochs.pairs]
        assert [b"7", b"8"] == stored(sim[2])


@pytest.mark.parametrize("restarted", [False, True])
def test_a_copy_of_a_compacted_log_recognises_retries_of_a_producers_last_five_batches(restarted):
    with SimCluster(3, options={"log.cleaner.backoff.ms": "1000"}) as sim:
        sim.start()
        create(sim, [0, 1], cleanup_policy="compact", segment_ms=100, min_cleanable_dirty_ratio=0.01)
        records = [record(b"v", key=b"k", timestamp=sim[0].node.services.clock.wall_ms())]
        batches = [build_batch(records, producer_id=7, producer_epoch=0, base_sequence=n) for n in range(7)]
        for batch in batches:
            sim.wait(sim.client.produce_batch("t", 0, batch))
        for node in (0, 1) if restarted else ():  # a snapshot has only the newest batch
            sim.stop(sim[node])
            sim.start()
        for value in (b"a", b"b"):
            sim.run(0.2)
            write(sim, value, key=b"k")
        sim.run(10)
        move(sim, 2)
        sim.until(lambda: replica(sim[0]) is None)

        assert [2, 3, 4, 5, 6] == [sim.wait(sim.client.produce_batch("t", 0, each)) for each in batches[2:]]
        assert [b"a", b"b"] == stored(sim[2])


# -- moves and throttles


def test_a_replica_that_moves_away_is_removed_and_can_come_back(sim):
    create(sim, replicas=[0])
    write(sim, b"a")
    move(sim, 1)
    sim.until(lambda: replica(sim[0]) is None)
    assert not sim[0].disk.exists(f"{sim[0].node.directory.path}/t-0")
    write(sim, b"b")

    move(sim, 0)
    until_in_sync(sim, [0])
    assert [b"a", b"b"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize(("side", "named"), [("leader", "0:0"), ("follower", "0:2"), ("follower", "*")])
def test_a_throttle_limits_a_follower_that_catches_up_and_no_member(sim, side, named):
    set_for_brokers(sim, f"{side}.replication.throttled.rate", 50_000)
    create(sim, [0, 1], **{f"{side}_replication_throttled_replicas": named})
    began = sim.now
    for _ in range(100):
        write(sim, bytes(10_000))
    assert sim.now - began < 5

    move(sim, *ALL)
    sim.run(10)
    assert 45 <= replica(sim[2]).log.end <= 55
    assert 100 - replica(sim[2]).log.end == replica(sim[2]).lag

    set_for_brokers(sim, f"{side}.replication.throttled.rate", 100 * MB)
    until_in_sync(sim, seconds=1)


# -- consumers at followers


@pytest.fixture
def racks():
    with SimCluster(3) as sim:
        for broker, rack in zip(sim.brokers, "abc", strict=True):
            broker.options["broker.rack"] = rack
        sim.start()
        create(sim)
        write(sim, b"a")
        yield sim


def test_the_leader_sends_a_consumer_to_the_member_in_its_rack(racks):
    responses = [
        racks.wait(racks.client.fetch("t", 0, 0, rack=rack, wait_ms=60_000)) for rack in ("a", "c", "x", "")
    ]

    assert [-1, 2, -1, -1] == [each.preferred_read_replica for each in responses]
    assert [True, False, True, True] == [bool(each.records) for each in responses]


def test_a_follower_serves_a_record_only_once_it_is_committed(racks):
    reading = racks.spawn(racks.new_client("reader").fetch("t", 0, 1, rack="c", wait_ms=5000, at=racks[2]))
    syncs(racks[0]).hold()
    write(racks, b"b", acks=1)
    racks.run(1)
    assert (2, False) == (replica(racks[2]).log.flushed, reading.done())

    syncs(racks[0]).release()
    assert [b"b"] == [each.value for each in records_in(racks.wait(reading, 0.02).records)]


def test_the_first_consumer_of_a_follower_does_not_wait_for_a_watermark_that_was_put_off(racks, monkeypatch):
    racks.run(1)
    monkeypatch.setattr(session, "WATERMARK_SECONDS", 60)
    write(racks, b"b")

    response = racks.wait(racks.client.fetch("t", 0, 1, rack="c", wait_ms=1000, at=racks[2]))

    assert [b"b"] == [each.value for each in records_in(response.records)]


def test_a_follower_does_not_wait_for_min_bytes_that_its_response_has_no_room_for(racks):
    for _ in range(2):
        write(racks, b"b" * 600_000)

    reading = racks.client.fetch("t", 0, 1, rack="c", min_bytes=1 << 20, wait_ms=5000, at=racks[2])

    assert [1] == [each.offset for each in records_in(racks.wait(reading, 1).records)]


def test_a_follower_never_makes_a_consumer_reset_its_position(racks):
    assert ErrorCode.OFFSET_NOT_AVAILABLE == refusal(
        racks, racks.client.fetch("t", 0, 5, rack="c", at=racks[2])
    )


def test_a_follower_that_leaves_the_set_sends_its_consumers_back(racks):
    reading = racks.spawn(racks.new_client("reader").fetch("t", 0, 1, rack="c", wait_ms=5000, at=racks[2]))
    syncs(racks[2]).hold()
    write(racks, b"b")

    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == refusal(racks, reading)
    assert -1 == racks.wait(racks.client.fetch("t", 0, 1, rack="c")).preferred_read_replica


def test_a_follower_of_more_partitions_than_begin_in_one_turn_joins_all_sets_by_several_commands(
    sim, monkeypatch
):
    count, sizes, command = session.BEGINS_MAX + 20, [], reviews.AlterInSync
    monkeypatch.setattr(reviews, "CHANGES_MAX", 50)
    monkeypatch.setattr(
        reviews, "AlterInSync", lambda leader, changes: sizes.append(len(changes)) or command(leader, changes)
    )
    create(sim, partitions=count)
    sim[2].kill()
    until_in_sync(sim, (0, 1))
    for index in range(count):
        sim[0].node.partitions.get("t", index).append(memoryview(bytearray(build_batch([record(b"a")]))), 1)

    sim[2].start()

    sim.until(
        lambda: all(len(view(sim, index).isr) == 3 for index in range(count)), 60, "all sets are complete"
    )
    sim.until(
        lambda: [1] * count == [each.log.end for each in sim[2].node.partitions if each.tp.topic == "t"]
    )
    assert 50 == max(sizes)


@pytest.mark.parametrize("is_busy", [True, False])
def test_beside_producers_a_replica_catches_up_no_faster_than_it_flushes(sim, monkeypatch, is_busy):
    monkeypatch.setattr(session, "RESPONSE_BYTES_MAX", 200_000)
    monkeypatch.setattr(Pacer, "paces_bulk", lambda pacer: is_busy)
    create(sim, replicas=(0, 1))
    for _ in range(6):
        write(sim, bytes(150_000))
    large_syncs = sim[2].threads.pools["large-sync"].work
    large_syncs.hold()

    move(sim, 0, 1, 2)
    sim.run(2)

    assert (frames.RESPONSES_IN_FLIGHT_MAX if is_busy else 6) == replica(sim[2]).log.end
    large_syncs.release()
    until_in_sync(sim)


def test_a_replica_with_slow_syncs_is_not_paced_below_the_rate_of_its_producers(monkeypatch):
    monkeypatch.setattr(session, "RESPONSE_BYTES_MAX", 200_000)
    monkeypatch.setattr(Pacer, "paces_bulk", lambda pacer: True)
    with SimCluster(3, seed=1) as sim:  # with some seeds, the last batches still wait for a sync
        sim.start()
        create(sim, replicas=(0, 1))
        for _ in range(10):
            write(sim, bytes(150_000))
        sim[2].threads.pools["large-sync"].delay = lambda: 0.1

        move(sim, 0, 1, 2)
        for _ in range(40):
            write(sim, bytes(150_000))
            sim.run(0.02)

        assert 50 == replica(sim[2]).log.end
