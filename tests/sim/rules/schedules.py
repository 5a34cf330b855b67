"""For each rule of replication: a schedule for real brokers, and the harm that it does where the rule is not kept."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from kbroker.errors import KafkaError
from kbroker.net.regions import REGION_MAP_MIN
from tests.sim.broker import DATA_DIR
from tests.sim.rules.scene import TOPIC

LOST = "record lost"
MINORITY = "not on a majority of disks"
UNSYNCED = "readable before its fsync"
TWO_VALUES = "two values at one offset"
NOT_COMMITTED = "acknowledged and not committed"
STUCK = "no progress"

# Offset, length and leader epoch begin a batch, and its CRC covers none of them.
BYTES_BEFORE_THE_CRC = 16

Schedule = Callable[..., None]  # takes the scene and its three replicas
SCHEDULES: dict[str, tuple[Schedule, str]] = {}


def aimed_at(rule: str, harm: str) -> Callable[[Schedule], Schedule]:
    def register(schedule: Schedule) -> Schedule:
        SCHEDULES[rule] = (schedule, harm)
        return schedule

    return register


# -- the high watermark


@aimed_at("1a", MINORITY)
def the_fsyncs_of_both_followers_hang(scene, a, b, c):
    scene.fsyncs(b).work.hold()
    scene.fsyncs(c).work.hold()
    scene.send(a, b"x")


@aimed_at("1b", UNSYNCED)
def the_fsync_of_the_leader_hangs(scene, a, b, c):
    scene.fsyncs(a).work.hold()
    scene.send(a, b"x")


@aimed_at("2", LOST)
def the_member_with_the_shortest_log_is_elected(scene, a, b, c):
    scene.cut(a, c)
    scene.send(a, b"x")
    scene.elect(c)


@aimed_at("20", "latest offset went back")
def a_new_leader_is_asked_for_the_latest_offset(scene, a, b, c):
    scene.commit_in_secret()
    scene.elect(b)
    with suppress(KafkaError):
        latest = scene.sim.wait(scene.sim.client.list_offset(TOPIC, 0, at=b))
        scene.history.require(latest == scene.history.end, "latest offset went back", f"to {latest}")


@aimed_at("24", "latest offset went back")
def a_deposed_leader_is_asked_for_the_latest_offset_after_its_session(scene, a, b, c):
    scene.cut(scene.controller, a)
    scene.elect(b)
    scene.take_out(a)
    scene.send(b, b"x")
    scene.let_leases_end()
    with suppress(KafkaError):
        latest = scene.sim.wait(scene.sim.client.list_offset(TOPIC, 0, at=a))
        scene.history.require(latest == scene.history.end, "latest offset went back", f"to {latest}")


@aimed_at("23", UNSYNCED)
def the_leader_commits_while_the_fsync_of_a_follower_hangs(scene, a, b, c):
    scene.fsyncs(c).work.hold()
    scene.send(a, b"x")
    scene.take_out(c)


# -- the in-sync set


@aimed_at("3", LOST)
def a_follower_joins_and_is_elected_before_the_leader_hears_of_it(scene, a, b, c):
    scene.leave_behind(c)
    scene.cut(scene.controller, a)
    scene.mend(a, c)
    scene.cut(a, c)
    scene.send(a, b"x")
    scene.elect(c)


@aimed_at("4a", STUCK)
def the_leader_dies_last_and_only_the_followers_return(scene, a, b, c):
    scene.kill(b)
    scene.sim.stop(c)  # after a crash it would wait for a (rule 25c)
    scene.kill(a)
    scene.start(b, c)
    scene.must_take_writes()


@aimed_at("4b", MINORITY)
def a_lost_disk_leaves_the_leader_alone_in_the_set(scene, a, b, c):
    scene.kill(c)
    scene.cut(a, b)
    scene.replace_disk(b)
    scene.send(a, b"x", acks=1)


@aimed_at("5a", LOST)
def a_follower_below_the_watermark_keeps_fetching(scene, a, b, c):
    scene.leave_behind(c)
    scene.elect(c)


@aimed_at("5b", LOST)
def a_follower_reaches_the_outdated_watermark_of_a_new_leader(scene, a, b, c):
    scene.cut(a, c)
    scene.cut(b, c)
    scene.commit_in_secret()
    scene.take_out(c)
    scene.elect(b)
    scene.settle()
    scene.elect(c)


def _delay_the_proposal_that_adds(scene, leader, follower):
    scene.leave_behind(follower)
    scene.cut(leader, scene.controller)
    scene.mend(leader, follower)


@aimed_at("6", LOST)
def a_proposal_arrives_after_the_leader_has_given_it_up(scene, a, b, c):
    _delay_the_proposal_that_adds(scene, a, c)
    scene.cut(a, c)
    scene.sim.break_connections(a, c)
    scene.prefer(b)
    scene.send(a, b"x")
    scene.mend(a, scene.controller)
    scene.elect(c)


@aimed_at("7a", LOST)
def the_only_living_member_has_an_empty_disk(scene, a, b, c):
    scene.kill(c, a)
    scene.replace_disk(b)
    scene.send(b, b"x")


@aimed_at("7b", LOST)
def a_proposal_arrives_after_its_new_member_has_lost_its_disk(scene, a, b, c):
    _delay_the_proposal_that_adds(scene, a, c)
    scene.cut(a, c)
    scene.replace_disk(c)
    scene.mend(a, scene.controller)
    scene.elect(c)
    scene.send(c, b"x")


@aimed_at("8", LOST)
def only_a_replica_outside_the_set_is_alive(scene, a, b, c):
    scene.leave_behind(c)
    scene.kill(b, a)


@aimed_at("21", STUCK)
def a_proposal_is_lost(scene, a, b, c):
    _delay_the_proposal_that_adds(scene, a, c)
    scene.sim.break_connections(scene.controller, a)
    scene.sim.until(lambda: not a.node.cluster.status.pending)


# -- restarts


@aimed_at("9", MINORITY)
@aimed_at("10", MINORITY)
def a_leader_restarts_without_a_record_that_its_followers_have(scene, a, b, c):
    scene.raise_epoch()
    scene.sim.wait(
        scene.sim.client.set_config(TOPIC, "retention.ms", "-1")
    )  # puts that commit into the journal
    scene.fsyncs(a).work.hold()
    scene.send(a, b"x", acks=1)
    a.power_cut("none")
    scene.cut(a, b, c, scene.controller)
    a.start()
    scene.settle()
    scene.send(a, b"before its registration", acks=1)
    scene.mend(a, scene.controller)
    scene.start(a)
    scene.send(a, b"after its registration", acks=1)


@aimed_at("16", LOST)
def a_member_restarts_with_an_outdated_file_of_epochs(scene, a, b, c):
    a.process.inside(a.node.directory.checkpoint)
    scene.settle()
    scene.elect(b)
    scene.leave_behind(c)
    a.power_cut("none")
    a.start()
    scene.sim.scheduler.run(5, lambda: scene.partition(a) and scene.partition(a).log.end < scene.history.end)
    scene.kill(b)


@aimed_at("17", MINORITY)
def followers_restart_with_a_record_in_the_page_cache(scene, a, b, c):
    the_fsyncs_of_both_followers_hang(scene, a, b, c)
    scene.kill(b, c)
    scene.start(b, c)


# -- diverged logs


@aimed_at("11", LOST)
def a_fetch_arrives_when_its_leader_is_elected_again(scene, a, b, c):
    scene.cut(a, b)
    scene.send(a, b"x", acks=1)
    scene.cut(c, a)
    scene.raise_epoch()  # c sends a fetch that has x as flushed
    scene.elect(b)  # and truncates x
    scene.cut(scene.controller, c)
    scene.cut(a, c)
    scene.elect(a)
    scene.mend(a, b)
    scene.mend(c, a)
    scene.elect(c)
    scene.mend(scene.controller, c)


@aimed_at("12", TWO_VALUES)
@aimed_at("18", NOT_COMMITTED)
def a_new_leader_gives_an_offset_to_another_record(scene, a, b, c):
    scene.cut(a, b, c)
    scene.send(a, b"x", idempotent=True)
    scene.elect(b)
    scene.send(b, b"y")


@aimed_at("13", LOST)
def a_follower_with_an_outdated_watermark_is_elected_next(scene, a, b, c):
    scene.commit_in_secret()
    scene.cut(b, c)
    scene.elect(b)
    scene.elect(c)


@aimed_at("14", TWO_VALUES)
def records_of_a_deposed_leader_arrive_late(scene, a, b, c):
    scene.cut(b, c)
    a_new_leader_gives_an_offset_to_another_record(scene, a, b, c)
    scene.mend(a, b, c)
    scene.elect(c)


@aimed_at("15a", TWO_VALUES)
def a_power_cut_tears_the_write_after_a_truncation(scene, a, b, c):
    truncated_size = scene.partition(a).log.size
    a_new_leader_gives_an_offset_to_another_record(scene, a, b, c)
    scene.fsyncs(a).work.hold()
    scene.mend(a, b)
    a.disk.write_back_first(truncated_size + BYTES_BEFORE_THE_CRC, f"{DATA_DIR}/{TOPIC}-0/{0:020}.log")
    a.power_cut("none")


@aimed_at("15b", LOST)
def an_fsync_ends_after_its_records_were_truncated(scene, a, b, c):
    scene.fsyncs(a).results.hold()
    a_new_leader_gives_an_offset_to_another_record(scene, a, b, c)
    scene.mend(a, b)
    scene.cut(b, a)
    scene.fsyncs(a).results.release()
    scene.settle()
    scene.elect(a)


@aimed_at("22", TWO_VALUES)
def a_deposed_leader_refills_its_log_below_an_unsent_response(scene, a, b, c):
    fills_the_socket = scene.sim.network.window_bytes = REGION_MAP_MIN // 2
    scene.cut(a, b, c)
    scene.send(a, b"w" * fills_the_socket, acks=1)
    scene.send(a, b"x" * REGION_MAP_MIN, acks=1)
    scene.cut(scene.controller, c)
    scene.elect(b)
    scene.send(b, b"y" * fills_the_socket)
    scene.send(b, b"z" * REGION_MAP_MIN)
    scene.mend(a, b)
    scene.mend(a, c)


# -- idempotent producers


@aimed_at("19a", NOT_COMMITTED)
def a_batch_is_sent_again_to_the_broker_that_has_truncated_it(scene, a, b, c):
    a_new_leader_gives_an_offset_to_another_record(scene, a, b, c)
    scene.mend(a, b, c)
    scene.elect(a)
    scene.send(a, b"x", idempotent=True)


@aimed_at("19b", NOT_COMMITTED)
def a_batch_is_sent_again_before_it_is_committed(scene, a, b, c):
    scene.cut(a, b, c)
    scene.send(a, b"x", idempotent=True)
    scene.send(a, b"x", idempotent=True)


# -- compacted logs


def _copy_a_gap_at_the_divergence(scene, a, b, c, *, new_epoch=False):
    """Leave a with a record of its own at offset 1. There b has compacted its log, and c has copied that."""
    sim = scene.sim
    config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.ms": "1"}
    for name, value in config.items():
        sim.wait(sim.client.set_config(TOPIC, name, value))
    scene.history.compacted = True
    a_new_leader_gives_an_offset_to_another_record(scene, a, b, c)
    scene.kill(a)
    if new_epoch:
        scene.raise_epoch()
    scene.send(b, b"replaces y")
    scene.send(b, b"closes the segment")
    b.process.inside(b.node.directory.checkpoint)
    sim.run(3)
    assert b"y" not in sim.wait(sim.client.values(TOPIC))
    scene.replace_disk(c)


@aimed_at("30a", TWO_VALUES)
def a_copy_lacks_the_first_record_of_an_epoch(scene, a, b, c):
    _copy_a_gap_at_the_divergence(scene, a, b, c)
    scene.elect(c)


@aimed_at("30b", TWO_VALUES)
def a_copy_lacks_all_records_of_an_epoch(scene, a, b, c):
    _copy_a_gap_at_the_divergence(scene, a, b, c, new_epoch=True)
    scene.elect(c)


@aimed_at("30c", TWO_VALUES)
def a_copy_with_a_gap_is_recovered_after_a_power_cut(scene, a, b, c):
    _copy_a_gap_at_the_divergence(scene, a, b, c)
    c.power_cut("none")
    scene.start(c)
    scene.elect(c)


# -- damage

SEGMENT = f"{TOPIC}-0/{0:020}.log"


def _find_damage(scene, broker):
    broker.flip_bit(SEGMENT, -1)
    broker.process.inside(lambda: broker.node.partitions.replicator.check(scene.partition(broker)))


@aimed_at("25a", LOST)
@aimed_at("25c", LOST)
def both_members_crash_and_one_loses_its_last_batch(scene, a, b, c):
    scene.kill(c, b, a)
    a.flip_bit(SEGMENT, -1)
    scene.start(a)
    scene.start(b)


@aimed_at("25b", LOST)
def a_leader_cannot_drop_an_unproven_replica_and_then_loses_a_record(scene, a, b, c):
    c.power_cut("all")
    c.start()
    scene.sim.until(lambda: a.state.topics[TOPIC].partitions[0].condition)
    scene.cut(a, scene.controller, c)
    size = len(a.read(SEGMENT))
    scene.send(a, b"x")
    scene.sim.break_connections(scene.controller, a)
    a.power_cut("all")
    b.power_cut("all")
    a.shorten(SEGMENT, size)
    scene.sim.heal()
    scene.start(a)
    scene.elect(a)


@aimed_at("26a", STUCK)
def the_leader_finds_damage_that_a_new_follower_would_have_to_copy(scene, a, b, c):
    _find_damage(scene, a)
    scene.replace_disk(c)
    scene.sim.until(lambda: not scene.view.condition, 10, "the repair")


@aimed_at("26b", LOST)
def the_leader_does_not_hear_that_a_follower_has_dropped_its_log(scene, a, b, c):
    scene.cut(c, a)
    _find_damage(scene, c)
    scene.sim.run(2)
    scene.elect(c)
    scene.send(c, b"x")
