"""Failures that random runs have found, each as a schedule that needs no luck: a seed's run changes with the code."""

import errno
from collections import Counter

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.records import build_batch, record
from kbroker.replication.follower.role import SAVING_START
from tests.sim import damaged, replicated
from tests.sim.checks.cluster_log import StateCheck
from tests.sim.checks.replicas import ReplicaCheck
from tests.sim.client import records_in
from tests.sim.cluster import SimCluster
from tests.sim.runs.repairs import Repairs, is_complete
from tests.support.long import long_except
from tests.support.raw_client import fetch_request


def test_a_power_cut_at_a_roll_leaves_no_hole_in_a_compacted_log():
    with SimCluster(1, voters=0) as sim:
        broker, client = sim[0], sim.client
        sim.start()
        sim.wait(
            client.create_topic("t", config={"cleanup.policy": "compact", "internal.segment.bytes": "200"})
        )
        sim.wait(client.produce("t", 0, b"synced", key=b"a"))
        broker.threads.pools["sync"].work.hold()
        sim.wait(client.produce("t", 0, b"cached", key=b"b", acks=1))
        sim.wait(client.produce("t", 0, b"in the next segment", key=b"c", acks=1))

        broker.disk.open(f"/data/t-0/{2:020}.log").sync()  # the kernel writes files back in any order
        broker.disk.sync_dir("/data/t-0")
        broker.power_cut("none")
        sim.start()

        assert [b"synced"] == sim.wait(client.values("t"))


def test_a_voter_restored_without_its_journal_forms_no_majority_with_one_that_is_behind(sim):
    StateCheck(sim)
    witness, behind, restored = sim.brokers
    sim.stop(behind)
    sim.stop(restored)
    backup = restored.copy_disk()
    sim.start(restored)
    sim.wait(sim.client.create_topic("later", replicas=[[witness.id]]))
    witness.kill()
    restored.kill()

    restored.restore(backup)
    restored.remove("cluster")
    restored.start()
    behind.start()
    sim.run(10)
    assert (False, False) == (behind.serving, restored.serving)

    sim.start()
    assert all("later" in broker.state.topics for broker in sim.brokers)


def test_a_follower_that_drops_its_log_on_a_full_disk_rejoins_when_there_is_room(sim):
    client, follower = sim.client, sim[2]
    sim.wait(client.create_topic("t", replicas=[[0, 1, 2]]))
    sim.wait(client.produce("t", 0, b"copied"))
    follower.fail_disk(
        errno.ENOSPC, lambda operation, path: operation in ("append", "create") and "/t-0/" in path
    )
    sim.wait(client.produce("t", 0, b"missed"))
    sim.wait(client.delete_records("t", 0, sim.wait(client.produce("t", 0, b"kept"))))
    sim.run(10)

    follower.mend_disk()

    sim.until(lambda: follower.id in sim[0].state.topics["t"].partitions[0].isr)
    assert 3 == follower.node.partitions.get("t", 0).log.flushed


def test_a_diverged_log_is_copied_anew_when_the_leaders_start_lies_within_a_batch(sim):
    client = sim.client
    sim.wait(client.create_topic("t", replicas=[[0, 1, 2]], config={"internal.segment.bytes": "100"}))
    sim.wait(client.produce("t", 0, b"shared"))
    sim.isolate(sim[0])
    for _ in range(3):
        sim.wait(client.produce("t", 0, b"diverged", acks=1, at=sim[0]))
    sim.until(lambda: sim.leader_of("t") is sim[1])
    sim.wait(client.produce("t", 0, b"one", b"two", b"three"))
    sim.wait(client.delete_records("t", 0, 2))

    sim.heal()
    damaged.until_whole(sim)

    assert [] == sim[0].lines("records of the leader not copied")
    assert damaged.stored(sim[1]) == damaged.stored(sim[0])


def test_a_power_cut_after_a_repair_brings_no_emptied_folder_back(sim):
    damaged.fill(sim)
    sim.stop(sim[2])
    sim[2].remove(damaged.segment(10))
    sim.start()
    sim.until(lambda: sim[2].lines("replica repaired"))

    sim[2].power_cut("none")

    assert [] == [name for name in sim[2].disk.list("/data") if name.endswith("-damaged")]


@pytest.mark.parametrize("byte", [16, 50, 56], ids=["magic", "producer id", "sequence"])
def test_a_replica_that_reads_its_producers_from_a_damaged_batch_does_not_end_them(sim, byte):
    def send(sequence):
        records = [record(b"%d" % sequence, timestamp=sim.client.now_ms)]
        batch = build_batch(records, producer_id=7, producer_epoch=0, base_sequence=sequence)
        return sim.wait(sim.client.produce_batch("t", 0, batch))

    sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]], config={"index.interval.bytes": "1"}))
    send(0)
    send(1)
    for _ in range(5):
        sim.wait(sim.client.produce("t", 0, b"later"))
    sim.run(70)  # the recovery point passes them
    sim[1].kill()
    damaged.flip(sim[1], 1, byte)
    sim.start()
    sim.run(5)

    sim.stop(sim[0])

    assert 7 == send(2)


def test_a_segment_from_before_its_compaction_is_repaired_although_it_begins_the_same():
    with SimCluster(3, options={"kbroker.scrub.interval.ms": "1000"}) as sim:
        sim.start()
        config = {"cleanup.policy": "compact", "internal.segment.bytes": "1800"}
        damaged.fill(sim, config=config, keys=[b"stays"] + [b"changes"] * 29)
        name = damaged.segment(0)
        older = sim[1].read(name)
        sim.until(lambda: sim[1].lines("log compacted"))
        assert older.startswith(sim[1].read(name))

        sim[1].rewrite(name, older)

        sim.until(lambda: sim[1].lines("replica repaired"))


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_an_offset_beyond_the_range_of_the_index_is_taken_for_damage(sim, end):
    damaged.fill(sim, config={"cleanup.policy": "compact", "index.interval.bytes": "1"})
    getattr(sim[1], end)()
    sim.until(lambda: not sim[1].running)

    damaged.flip(sim[1], 29, field=1)

    damaged.assert_all_serve(sim)


COMPACTING = {"log.initial.task.delay.ms": "0", "log.cleaner.backoff.ms": "500"}


def _compacted_without_a_change(sim):
    damaged.fill(sim, config={"segment.index.bytes": "72"})  # no two segments become one
    sim.wait(sim.client.set_config("t", "cleanup.policy", "compact"))
    sim.until(lambda: all(each.lines("log compacted") for each in sim.brokers))
    sim.run(70)  # the checkpoints pass it


@pytest.mark.parametrize("base", [0, 10])
def test_a_segment_that_is_lost_after_a_compaction_without_a_change_is_repaired(base):
    with SimCluster(3, options=COMPACTING) as sim:
        sim.start()
        _compacted_without_a_change(sim)
        sim[0].power_cut("none")

        sim[0].remove(damaged.segment(base))

        damaged.assert_all_serve(sim)


@pytest.mark.parametrize("made_by", ["a start", "a compaction"])
def test_a_list_of_gaps_that_is_made_anew_hides_no_segment_that_is_lost_later(made_by):
    with SimCluster(3, options=COMPACTING) as sim:
        sim.start()
        _compacted_without_a_change(sim)
        values = list(damaged.VALUES)
        sim[0].remove("t-0/compacted-gaps")
        if made_by == "a start":
            sim.stop(sim[0])
            damaged.until_whole(sim)
        else:
            sim.wait(sim.client.set_config("t", "min.cleanable.dirty.ratio", "0"))
            for key, value, pause in (
                (b"key", b"superseded", 0),
                (b"key", b"new", 1.1),
                (b"last", b"in the last segment", 1.1),
            ):
                sim.wait(sim.client.produce("t", 0, value, key=key))
                sim.run(pause)
            values += [b"new", b"in the last segment"]
            sim.until(lambda: all(b"superseded" not in damaged.stored(each) for each in sim.brokers))
        sim[0].power_cut("none")

        sim[0].remove(damaged.segment(10))

        damaged.assert_all_serve(sim, values)


def test_a_start_narrows_a_list_of_gaps_in_which_an_earlier_release_has_named_whole_segments():
    with SimCluster(3, options=COMPACTING) as sim:
        sim.start()
        _compacted_without_a_change(sim)
        sim.stop(sim[0])
        sim[0].rewrite("t-0/compacted-gaps", b"0\n1\n0 20\n")
        damaged.until_whole(sim)
        sim.stop(sim[0])

        sim[0].remove(damaged.segment(10))

        damaged.assert_all_serve(sim)


def test_a_record_survives_a_power_cut_although_a_follower_synced_it_into_a_removed_journal(sim):
    damaged.fill(sim)
    sim.wait(sim.client.produce("t", 0, b"in a new segment"))
    sim.stop(sim[1])
    sim[2].remove("flush-journal.0")
    sim.wait(sim.client.produce("t", 0, b"acknowledged"))

    sim[0].power_cut("none")
    sim[2].power_cut("none")
    sim[1].start()
    sim[2].start()
    sim.run(20)

    assert sim[2].lines("journal damaged")
    assert -1 == damaged.view(sim).leader  # only broker 0 has the record
    damaged.assert_all_serve(sim, [*damaged.VALUES, b"in a new segment", b"acknowledged"])


def test_the_operator_of_a_run_adds_a_third_replica_for_damage_that_is_found_late():
    with SimCluster(3, options={"kbroker.scrub.interval.ms": "1000"}) as sim:
        operator = Repairs(sim, StateCheck(sim), None, Counter())
        sim.start()
        damaged.fill(sim, replicas=(0, 1))
        damaged.flip(sim[0], 5)
        sim.until(lambda: sim[0].lines("repair waits"))

        sim.wait(operator.add_missing_replicas())

        damaged.assert_all_serve(sim)


def test_the_check_of_a_damaged_leader_finds_records_that_its_crashed_follower_has_only_in_the_journal(sim):
    check = ReplicaCheck(sim)
    damaged.fill(sim, replicas=(0, 1))
    sim.wait(sim.client.produce("t", 0, b"in a new segment"))
    damaged.flip(sim[0], 5)
    sim[0].damaged.append(damaged.segment(0))
    sim[0].threads.pools["sync"].work.hold()
    producing = sim.spawn(sim.client.produce("t", 0, b"acknowledged"))
    sim.run(0.1)
    sim[1].power_cut("none")
    assert b"acknowledged" not in damaged.stored(sim[1])

    sim[0].threads.pools["sync"].work.release()
    sim.wait(producing)

    assert b"acknowledged" == check.histories["t", 0].records[-1].value


def test_the_check_of_a_damaged_leader_passes_over_a_follower_whose_replica_is_gone(sim):
    check = ReplicaCheck(sim)
    damaged.fill(sim)
    damaged.flip(sim[0], 5)
    sim[0].damaged.append(damaged.segment(0))
    sim[0].threads.pools["sync"].work.hold()
    producing = sim.spawn(sim.client.produce("t", 0, b"acknowledged"))
    sim.run(0.1)
    sim[1].kill()
    sim[1].wipe()

    sim[0].threads.pools["sync"].work.release()
    sim.wait(producing)

    assert b"acknowledged" == check.histories["t", 0].records[-1].value


@pytest.mark.parametrize("epochs_in_tail", [1, 2])
def test_an_older_file_of_leader_epochs_is_found_behind_the_epochs_of_the_tail(sim, epochs_in_tail):
    def produce_in_a_new_epoch():
        first = (damaged.view(sim).leader + 1) % 3
        sim.wait(sim.client.reassign("t", 0, [first, (first + 1) % 3, (first + 2) % 3]))
        sim.wait(sim.client.elect_preferred("t", 0))
        sim.run(0.5)
        values.append(b"in epoch %d" % damaged.view(sim).leader_epoch)
        sim.wait(sim.client.produce("t", 0, values[-1]))

    values = list(damaged.VALUES)
    damaged.fill(sim, config={"segment.ms": "600000"})
    produce_in_a_new_epoch()
    sim.stop(sim[0])
    damaged.until_whole(sim)
    for _ in range(epochs_in_tail):
        produce_in_a_new_epoch()
    sim[0].kill()
    sim[0].rewrite("t-0/leader-epoch-checkpoint", b"0\n1\n0 0\n")

    sim.start(sim[0])

    assert "offset 30 has leader epoch" in sim[0].lines("log damaged")[0]
    damaged.assert_all_serve(sim, values)
    assert [] == sim[1].lines("log truncated") + sim[2].lines("log truncated")


def test_a_follower_that_drops_its_log_on_a_full_disk_and_loses_power_copies_it_anew(sim):
    client, follower = sim.client, sim[2]
    sim.wait(client.create_topic("t", replicas=[(0, 1, 2)]))
    sim.wait(client.produce("t", 0, b"deleted first", b"copied"))
    sim.wait(client.delete_records("t", 0, 1))
    follower.fail_disk(
        errno.ENOSPC, lambda operation, path: "/t-0/" in path and operation in ("create", "append")
    )
    sim.wait(client.produce("t", 0, b"missed"))
    sim.wait(client.produce("t", 0, b"kept"))
    sim.wait(client.delete_records("t", 0, 3))
    sim.until(lambda: not [name for name in follower.disk.list("/data/t-0") if name.endswith(".log")])
    follower.disk.sync_dir("/data/t-0")
    follower.mend_disk()
    follower.power_cut("none")

    sim.start(follower)

    damaged.until_whole(sim)
    assert follower.lines("flushed records are lost")
    log = follower.node.partitions.get("t", 0).log
    assert (3, 4) == (log.start, log.end)


@pytest.mark.parametrize(
    ("keep", "policy"), long_except([("none", "delete"), ("all", "compact,delete")], ("none", "delete"))
)
def test_a_follower_that_loses_power_at_any_step_of_dropping_its_log_reports_no_damage(keep, policy):
    for steps in range(100):
        with SimCluster(3) as sim:
            follower = outdated_follower(sim, policy)
            changes = start_and_cut_power(sim, follower, keep, steps_after_drop=steps)

            damaged.until_whole(sim)

            assert [] == follower.lines("records are lost") + follower.lines("log damaged"), changes[-1]
            log = follower.node.partitions.get("t", 0).log
            assert (31, 32) == (log.start, log.end)
        if changes[-1] == ("append", f"/data/{damaged.segment(31)}"):
            return
    pytest.fail("the follower does not begin to copy")


def outdated_follower(sim, policy):
    """Return a stopped follower with three segments, all of whose records the leader has deleted."""
    sim.start()
    damaged.fill(sim, config={"cleanup.policy": policy})
    sim.wait(sim.client.delete_records("t", 0, 1))
    sim.stop(sim[2])
    sim.wait(sim.client.produce("t", 0, b"missed", key=b"a"))
    sim.wait(sim.client.produce("t", 0, b"kept", key=b"b"))
    sim.wait(sim.client.delete_records("t", 0, 31))
    return sim[2]


def start_and_cut_power(sim, follower, keep, *, steps_after_drop):
    """Return the changes of the disk since the follower began to drop its log. The last one did not happen."""
    changes = []

    def is_due(operation, path):
        if follower.lines("log dropped"):
            changes.append((operation, path))
        return len(changes) > steps_after_drop

    follower.power_cut_at(is_due, keep)
    follower.start()
    sim.until(lambda: not follower.running)
    follower.mend_disk()
    return changes


def test_a_run_counts_a_wrong_length_as_damage_even_in_a_batch_that_compaction_may_remove(sim):
    check = ReplicaCheck(sim)
    config = {"cleanup.policy": "compact", "min.compaction.lag.ms": "600000"}
    damaged.fill(sim, config=config, keys=[b"one key"] * len(damaged.VALUES))
    sim[0].damaged.append(damaged.segment(0))
    assert check.is_repaired(sim[0])

    damaged.flip(sim[0], 9, damaged.LENGTH - 3, bit=1)

    assert not check.is_repaired(sim[0])


def test_a_paused_leader_may_commit_a_record_whose_copies_a_reassignment_has_removed():
    with SimCluster(5) as sim:
        sim.start()
        ReplicaCheck(sim)
        leader, followers = sim[4], sim.brokers[:4]
        replicated.create(sim, (4, 0, 1, 2, 3))
        replicated.write(sim, b"first")
        for each in followers:
            each.limit_disk(20_000)
        replicated.write(sim, b"second", acks=1)
        sim.until(lambda: 2 == replicated.replica(leader).log.flushed)
        sim.until(lambda: all(2 == replicated.replica(each).log.end for each in followers))
        assert 1 == replicated.replica(leader).high_watermark
        leader.pause()
        sim.until(lambda: all(2 == replicated.replica(each).log.flushed for each in followers))
        for each in followers:
            each.mend_disk()

        replicated.move(sim, 4, 0)
        sim.until(lambda: not any(each.files("t-0*/*.log") for each in followers[1:]))
        leader.resume()

        assert [b"first", b"second"] == sim.wait(sim.client.values("t"))


@pytest.mark.parametrize("stored", [1, 3], ids=["the last batch", "the first batch"])
def test_a_batch_that_another_leader_has_stored_does_not_block_its_expired_producer(stored):
    options = {"log.initial.task.delay.ms": "0", "log.retention.check.interval.ms": "1000"}
    with SimCluster(3, options=options) as sim:
        sim.start()
        replicated.create(sim)
        two_days_ago = sim.client.now_ms - 2 * 86_400_000  # producers expire by their records' timestamps

        def send(sequence, at):
            records = [record(b"backfill", timestamp=two_days_ago)]
            batch = build_batch(records, producer_id=7, producer_epoch=0, base_sequence=sequence)
            return sim.client.produce_batch("t", 0, batch, at=at)

        assert ErrorCode.NOT_LEADER_OR_FOLLOWER == replicated.refusal(sim, send(0, sim[1]))
        for sequence in range(stored):
            sim.wait(send(sequence, sim[0]))
        sim.until(lambda: not replicated.replica(sim[1]).log.producers.producers)
        replicated.move_leadership(sim, "t", [0], to=sim[1])

        assert stored == sim.wait(send(stored, sim[1]))


@pytest.mark.parametrize("later", [[], [b"later"]], ids=["the last batch", "an earlier batch"])
def test_a_kill_without_fsync_keeps_the_leader_epoch_of_a_partly_deleted_batch(later):
    options = {
        "kbroker.fsync.before.ack": "false",
        "log.initial.task.delay.ms": "0",
        "log.flush.offset.checkpoint.interval.ms": "1000",
        "log.retention.check.interval.ms": "1000",
    }
    with SimCluster(3, options=options) as sim:
        sim.start()
        replicated.create(sim, internal_segment_bytes=400)
        replicated.write(sim, bytes(300))
        replicated.write(sim, b"deleted", b"kept")  # begins the second segment
        for value in later:
            replicated.write(sim, value)
        sim.wait(sim.client.delete_records("t", 0, 2))
        sim.run(3)
        assert b"t 0 2\n" in sim[1].read("recovery-point-offset-checkpoint")

        sim[1].kill()
        sim.start()
        replicated.until_in_sync(sim)
        replicated.move_leadership(sim, "t", [0], to=sim[1])

        assert [b"kept", *later] == sim.wait(sim.client.values("t"))
        assert [] == sim[1].lines("log damaged")
        assert [(0, 2)] == replicated.replica(sim[1]).log.epochs.pairs[:1]


def test_a_follower_never_serves_a_hole_that_a_power_cut_left_in_a_compacted_log():
    options = {
        "kbroker.fsync.before.ack": "false",
        "log.initial.task.delay.ms": "0",
        "log.flush.offset.checkpoint.interval.ms": "1000",
    }
    values = [letter * 300 for letter in (b"a", b"b", b"c")]  # each fills a segment
    with SimCluster(3, options=options) as sim:
        replicas, follower = ReplicaCheck(sim), sim[1]
        sim.start()
        replicated.create(sim, internal_segment_bytes=400, cleanup_policy="compact")
        for value in values:
            replicated.write(sim, value, key=value[:1])
        sim.run(3)
        # The kernel has written back the checkpoints and all segments except the second.
        follower.kill()
        follower.disk.open(f"/data/t-0/{1:020}.log").truncate(0)
        follower.disk.write_back_all()

        follower.start()
        sim.until(lambda: follower.serving and follower.lines("log damaged"))
        read, deadline = [], sim.scheduler.now + 60
        while not is_complete(follower):
            assert sim.scheduler.now < deadline, "the repair has not ended"
            response = sim.wait(sim.client.ask(follower, fetch_request("t", 1, max_wait_ms=0), 12))
            part = response.responses[0].partitions[0]
            read.append(part.error_code or records_in(part.records)[0].value)
        assert ErrorCode.NOT_LEADER_OR_FOLLOWER == read[0]
        assert set(read) <= {ErrorCode.NOT_LEADER_OR_FOLLOWER, values[1]}
        replicated.write(sim, b"later", key=b"d")
        replicated.move_leadership(sim, "t", [0], to=follower)

        assert [*values, b"later"] == sim.wait(sim.client.values("t"))
        replicas.check_whole_logs()


@pytest.mark.parametrize("leader_has_the_epoch", [True, False])
def test_a_follower_catches_up_after_a_power_cut_kept_the_epochs_of_lost_records(leader_has_the_epoch):
    with SimCluster(3, options={"kbroker.fsync.before.ack": "false"}) as sim:
        replicas, follower = ReplicaCheck(sim), sim[1]
        sim.start()
        replicated.create(sim)
        replicated.write(sim, b"kept")
        sim.stop(follower)
        if not leader_has_the_epoch:
            replicated.write(sim, b"in the first epoch")
        replicated.move_leadership(sim, "t", [0], to=sim[2])
        first = replicated.view(sim).leader_epoch
        if leader_has_the_epoch:
            replicated.write(sim, b"in the next epoch")
        replicated.move_leadership(sim, "t", [0], to=sim[0])
        second = replicated.view(sim).leader_epoch
        replicated.write(sim, b"in the last epoch")
        # The power cut undid a whole run of the follower, including the removal of its clean shutdown marker. The kernel
        # had written back only the partition's epoch file.
        follower.rewrite("t-0/leader-epoch-checkpoint", b"0\n3\n0 0\n%d 1\n%d 2\n" % (first, second))

        sim.start(follower)

        replicated.until_in_sync(sim)
        assert replicated.stored(sim[0]) == replicated.stored(follower)
        assert replicated.replica(sim[0]).log.epochs.pairs == replicated.replica(follower).log.epochs.pairs
        replicas.check_whole_logs()


def test_a_follower_rejoins_if_an_older_log_start_is_saved_after_it_dropped_its_log(sim):
    leader, follower = sim[0], sim[1]
    replicated.create(sim, kbroker_trash_keep_ms=0)  # or else the slow write is that of the trash
    first = replicated.write(sim, b"deleted first")
    sim.run(1)
    replica, results = replicated.replica(follower), follower.threads.results
    # The follower begins to save a log start offset, and that one write takes very long.
    results.hold()
    deleting = sim.spawn(sim.client.delete_records("t", 0, first + 1))
    sim.until(lambda: replica.log.start == first + 1 and results.waiting)
    slow_write = results.waiting.pop()
    results.release()
    # Meanwhile the leader deletes a record that the follower has missed, so the follower drops its log.
    sim.isolate(follower)
    sim.break_connections(follower, leader)
    role, start = replica.following, replicated.write(sim, b"missed") + 1
    sim.wait(deleting)
    sim.wait(sim.client.delete_records("t", 0, start))
    replicated.write(sim, b"kept")
    sim.heal()
    sim.until(lambda: role.state == SAVING_START)
    assert (0, start) == (replica.log.saved_start, replica.log.start)

    results.enter(slow_write)

    replicated.until_in_sync(sim)
    assert (start, [b"kept"]) == (replica.log.saved_start, replicated.stored(follower))
