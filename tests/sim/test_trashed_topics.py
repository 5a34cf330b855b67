"""Brokers keep the replicas of a deleted topic through crashes, and serve only records that can be trusted."""

from __future__ import annotations

import errno
from itertools import count
from uuid import UUID

import pytest

from kbroker.cluster.commands import DeleteTopics
from kbroker.config.topic_state import REPLACED, RESTORE_SOURCE
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.topics import DeleteTopicsRequest
from kbroker.protocol.messages.trash import ReadTrashRequest
from tests.sim.cluster import SimCluster
from tests.sim.kept_topics import DAY_MS, entries, files_with, kept, purge, read
from tests.sim.replicated import create, move, set_for_brokers, until_in_sync, view, write
from tests.support.long import long_except

SOON = {"log.segment.delete.delay.ms": "500"}
SMALL_SEGMENTS = {"internal_segment_bytes": 150}  # two batches each


def alone(**options) -> SimCluster:
    return SimCluster(1, voters=0, **options)


def delete(sim, name="t", **how):
    sim.wait(sim.client.delete_topic(name, **how))


def load(sim, name="t"):
    """Write records to partitions 0 and 2 of three. Return what the trash must have."""
    sim.wait(sim.client.create_topic(name, replicas=[(0,)] * 3))
    for number in range(4):
        for index in (0, 2):
            sim.wait(sim.client.produce(name, index, b"<%d-%d>" % (index, number)))
        sim.run(0.3)
    return [{at: b"<%d-%d>" % (index, at) for at in range(4 * (index != 1))} for index in range(3)]


def checkpoint(sim):
    sim[0].process.inside(sim[0].node.directory.checkpoint)
    sim.run(1)


def test_a_deleted_topic_is_kept_with_its_offsets_and_configs_through_restarts():
    with alone() as sim:
        sim.start()
        expected = load(sim)
        sim.wait(sim.client.set_config("t", "retention.ms", "123456789"))
        sim.wait(sim.client.delete_records("t", 2, 1))  # the deleted record returns too

        delete(sim)

        assert expected == kept(sim, sim[0])
        for _ in range(2):
            sim.stop()
            sim.start()
            assert expected == kept(sim, sim[0])
        (entry,) = entries(sim, sim[0], "t")
        assert [("retention.ms", "123456789")] == [(each.name, each.value) for each in entry.configs]
        assert [(0, 4), (0, 0), (1, 4)] == [(each.deleted_end, each.end) for each in entry.partitions]
        assert [] == sim[0].files("t-*")


def test_a_partition_does_not_count_as_empty_after_the_trash_folder_was_removed():
    with alone() as sim:
        sim.start()
        expected = load(sim)
        delete(sim)
        sim.stop()
        [last] = {name.partition("/")[0] for name in sim[0].files("t-2.*-trash/*")}
        for folder in ("trash", last):
            sim[0].remove(folder)

        sim.start()
        sim.run(2)

        assert [expected[0], None, None] == kept(sim, sim[0])
        assert [] == sim[0].files("t-*")


def test_the_test_topic_of_the_doctor_is_not_kept():
    with alone() as sim:
        sim.start()
        for name in ("kbroker-doctor-1", "doctor"):
            load(sim, name)
            delete(sim, name)

        assert ["doctor"] == [each.topic for each in entries(sim, sim[0])]


def test_records_that_are_only_in_the_journal_are_replayed_into_an_arriving_folder():
    with alone() as sim:
        sim.start()
        expected = load(sim)
        sim.wait(sim.client.produce("t", 0, b"last"))
        expected[0][4] = b"last"

        def is_write_of_buffer(what, path):
            if "-trash/" in path:
                sim[0].disk.find("/data").stable = dict(
                    sim[0].disk.find("/data").names
                )  # the renames are durable
            return "-trash/" in path

        sim[0].power_cut_at(is_write_of_buffer, keep="none")
        deletion = sim.spawn(sim.client.delete_topic("t"))
        sim.until(lambda: not sim[0].running)
        deletion.cancel()
        assert sim[0].files("t-0.*-trash/*.log")
        assert [] == files_with(sim[0], b"last")

        sim.start()

        assert expected == kept(sim, sim[0])


def topic_id(sim, name="t"):
    return sim[0].state.topics[name].id


@pytest.mark.slow
@pytest.mark.parametrize("keep", long_except(["none", "all", "torn"], "none"))
def test_a_power_cut_at_any_step_of_a_deletion_leaves_the_topic_or_its_complete_copy(keep):
    copies = 0
    for steps in count():
        with alone(seed=steps, options=SOON) as sim:
            sim.start()
            expected = load(sim)
            checkpoint(sim)
            sim.wait(sim.client.produce("t", 2, b"last"))
            expected[2][4] = b"last"
            left = count(steps, -1)
            sim[0].power_cut_at(lambda *_, left=left: not next(left), keep=keep)
            deletion = sim.spawn(sim.client.delete_topic("t"))
            sim.run(3)
            deletion.cancel()
            if sim[0].running:
                break
            sim.run(0.1)

            sim.start()

            if "t" in sim[0].state.topics:
                delete(sim)
            else:
                copies += 1
            assert expected == kept(sim, sim[0])
            assert [] == sim[0].lines("partition lost") + sim[0].files("*-stray/*")
    assert copies > 10


def test_a_long_name_that_is_shortened_for_the_trash_does_not_count_as_lost():
    with alone() as sim:
        sim.start()
        expected = load(sim, name := "n" * 249)
        checkpoint(sim)
        delete(sim, name)
        entries(sim, sim[0])

        sim[0].kill()
        assert name.encode() in sim[0].read("recovery-point-offset-checkpoint")
        sim.start()

        assert [] == sim[0].lines("partition lost")
        assert expected == kept(sim, sim[0], name)


def test_a_restart_does_not_take_dropped_replicas_for_empty_ones():
    with alone(options=SOON) as sim:
        sim.start()
        expected = load(sim)
        sim.stop()  # leaves nothing in the journal, which would show that partition 0 had records
        sim.start()
        sim.run(2)
        sim[0].fill_disk()
        marker_errors = iter([errno.ENOSPC])

        def fail(what, path):
            if path.endswith("deleted-topics"):
                return next(marker_errors, None)
            return errno.EACCES if what == "rename" and "/t-2 " in path else None

        sim[0].disk.fail = fail
        delete(sim)
        sim.until(lambda: not files_with(sim[0], b"<0-0>"))
        sim[0].kill()
        sim[0].free_disk()

        sim.start()

        assert [None, expected[2]] == kept(sim, sim[0])[::2]


def test_a_kept_folder_does_not_hide_the_loss_of_a_new_partition_with_its_name():
    with alone(options=SOON) as sim:
        sim.start()
        load(sim)
        delete(sim)
        load(sim)
        sim.stop()

        sim[0].remove("t-0")
        sim.start()

        assert 1 == len(sim[0].lines("partition lost: a checkpoint names it"))


@pytest.mark.parametrize("lost", [False, True])
def test_a_broker_that_was_down_keeps_its_replicas_and_tells_empty_from_lost(lost):
    with SimCluster() as sim:
        sim.start()
        expected = load(sim)
        sim.stop(sim[0])
        delete(sim, at=sim.controller())
        if lost:
            sim[0].remove("t-2")
            expected[2] = None

        sim.start(sim[0])

        assert expected == kept(sim, sim[0])
        assert [None] * 3 == kept(sim, sim[1])


def test_a_replica_that_was_not_in_sync_is_kept_only_up_to_its_high_watermark():
    with SimCluster() as sim:
        sim.start()
        create(sim)
        write(sim, b"committed")
        sim.run(0.5)
        sim.isolate(sim[0])
        write(sim, b"replaced", acks=1, at=sim[0])
        until_in_sync(sim, (1, 2))
        sim.stop(sim[0])
        sim.client.forget_routes()
        write(sim, b"replacement")
        delete(sim, at=sim.controller())

        sim.heal()
        sim.start(sim[0])

        assert files_with(sim[0], b"replaced")
        assert [{0: b"committed"}] == kept(sim, sim[0])
        assert [{0: b"committed", 1: b"replacement"}] == kept(sim, sim[1]) == kept(sim, sim[2])
        assert [1, 2] == sorted(entries(sim, sim[0])[0].partitions[0].in_sync)


def test_a_topic_that_is_deleted_during_a_reassignment_is_kept_by_its_former_replica():
    with SimCluster() as sim:
        sim.start()
        create(sim, replicas=(0,))
        write(sim, b"a")
        sim.stop(sim[2])
        move(sim, 2)
        assert view(sim).reassignment

        delete(sim, at=sim.controller())

        (part,) = entries(sim, sim[0])[0].partitions
        assert ([2], [0]) == (part.replicas, part.in_sync)
        assert [{0: b"a"}] == kept(sim, sim[0])
        sim.start(sim[2])
        assert [None] == kept(sim, sim[2])


def test_a_broker_that_is_cut_off_does_not_serve_what_the_others_have_purged():
    with SimCluster() as sim:
        sim.start()
        create(sim)
        write(sim, b"secret")
        sim.run(0.5)
        controller = sim.controller()
        delete(sim, at=controller)
        lagging = sim.others(controller)[0]
        (entry,) = entries(sim, lagging)
        assert [{0: b"secret"}] == kept(sim, lagging)
        sim.isolate(lagging)

        purge(sim, controller, entry)
        reading = sim.spawn(sim.client.ask(lagging, ReadTrashRequest(topic_id=entry.topic_id), 0))
        sim.run(0.3)
        assert UUID(bytes=entry.topic_id) in lagging.node.services.cluster.state.trashed
        sim.heal()

        response = sim.wait(reading)
        assert response.error_code
        assert not response.records


def test_a_broker_that_returns_later_obeys_a_purge():
    with SimCluster() as sim:
        sim.start()
        create(sim)
        write(sim, b"secret")
        sim.wait(sim.client.create_topic("other", replicas=[(0, 1, 2)]))
        sim.wait(sim.client.produce("other", 0, b"stays"))
        sim.run(0.5)
        sim.stop(sim[2])
        delete(sim, at=sim.controller())
        delete(sim, "other", at=sim.controller())
        (entry,) = entries(sim, sim[0], "t")
        sim.stop(sim[1])
        sim.start(sim[2])
        sim.controller()

        purge(sim, sim[0], entry)

        assert ErrorCode.INVALID_REQUEST == read(sim, sim[2], entry, 0, 0).error_code
        sim.start(sim[1])
        sim.run(3)  # far less than file.delete.delay.ms
        for broker in sim.brokers:
            assert [] == files_with(broker, b"secret") + broker.files(f"*{entry.topic_id.hex()}*")
            assert [{0: b"stays"}] == kept(sim, broker, "other")


@pytest.mark.parametrize("error_ms", [-30 * DAY_MS, 30 * DAY_MS])
def test_a_wrong_clock_at_a_deletion_neither_shortens_nor_extends_the_keep_time(error_ms):
    with alone(options={"kbroker.trash.keep.ms": "20000"}) as sim:
        sim.start()
        older, expected = load(sim, "older"), load(sim)
        delete(sim, "older")

        sim.propose(sim[0], DeleteTopics([topic_id(sim)], sim.client.now_ms + error_ms, 20_000))

        sim.run(15)
        assert (older, expected) == (kept(sim, sim[0], "older"), kept(sim, sim[0]))
        sim.run(7)
        assert [] == files_with(sim[0], b"<0-0>")
        sim.run(12)
        assert ([], []) == (entries(sim, sim[0]), sim[0].files("trash/deleted-topics"))


def test_the_time_and_the_empty_partitions_survive_the_purge_of_other_topics_and_a_restart():
    with alone() as sim:
        sim.start()
        for name in ("a", "b", "t"):
            expected = load(sim, name)
            delete(sim, name)
        *others, before = entries(sim, sim[0])
        for entry in others:
            purge(sim, sim[0], entry)
        sim.run(3)
        assert 1 == sim[0].read("trash/deleted-topics").count(b";")

        sim[0].power_cut("none")
        sim.start()

        assert [before.until_ms] == [each.until_ms for each in entries(sim, sim[0])]
        assert expected == kept(sim, sim[0])


def test_each_topic_of_one_request_keeps_its_records_and_empty_partitions_through_a_kill():
    with alone() as sim:
        sim.start()
        expected = {name: load(sim, name) for name in ("a", "b", "t")}
        request = DeleteTopicsRequest(topic_names=list(expected), timeout_ms=5000)
        sim.wait(sim.client.ask(sim[0], request))
        *others, _ = entries(sim, sim[0])
        assert expected == {name: kept(sim, sim[0], name) for name in expected}
        for entry in others:
            purge(sim, sim[0], entry)
        sim.run(3)
        assert 1 == sim[0].read("trash/deleted-topics").count(b";")

        sim[0].kill()
        sim.start()

        assert expected["t"] == kept(sim, sim[0])


def test_a_topic_config_overrides_the_keep_time_and_the_broker_config_applies_at_once():
    with alone(options=SOON) as sim:
        sim.start()
        for name, keep_ms in (("off", 0), ("own", DAY_MS), ("t", None)):
            expected = load(sim, name)
            if keep_ms is not None:
                sim.wait(sim.client.set_config(name, "kbroker.trash.keep.ms", str(keep_ms)))
        existing = entries(sim, sim[0], "off", "t", with_existing=True)
        assert ["the topic config kbroker.trash.keep.ms is 0", ""] == [each.final_reason for each in existing]
        for name in ("off", "own", "t"):
            delete(sim, name)
        assert ["own", "t"] == [each.topic for each in entries(sim, sim[0])]

        set_for_brokers(sim, "kbroker.trash.keep.ms", 0)
        sim.run(3)

        assert ["own"] == [each.topic for each in entries(sim, sim[0])]
        assert expected == kept(sim, sim[0], "own")
        assert 1 == len(files_with(sim[0], b"<0-0>"))


@pytest.mark.parametrize("failing", ["mkdir", "deleted-topics", "-trash", ".replica"])
def test_a_failure_of_the_trash_fails_no_deletion(failing):
    with alone(options=SOON) as sim:
        sim.start()
        load(sim)
        sim[0].fail_disk(errno.EACCES, lambda what, path: what == failing or path.endswith(failing))
        if failing == "mkdir" and sim[0].disk.exists("/data/trash"):
            sim[0].remove("trash")

        delete(sim)
        sim.run(3)

        assert sim[0].lines("not kept in the trash")
        assert [] == files_with(sim[0], b"<0-0>") + sim[0].files("t-*")
        assert [None, None] == kept(sim, sim[0])[::2]


def segment(broker, base):
    (name,) = broker.files(f"trash/*.replica/{base:020}.log")
    return name


DAMAGE = {
    "flipped value": (lambda broker: broker.flip_bit(segment(broker, 2), 66), 2, 3),
    "raised base offset": (lambda broker: broker.flip_bit(segment(broker, 2), 7), 2, 3),
    "zeroed header": (lambda broker: broker.zero(segment(broker, 2), 0, 30), 2, 4),
    "missing first segment": (lambda broker: broker.remove(segment(broker, 0)), 0, 2),
    "missing segment": (lambda broker: broker.remove(segment(broker, 2)), 2, 4),
    "missing last segment": (lambda broker: broker.remove(segment(broker, 4)), 4, 0),
    "missing last batch": (lambda broker: broker.shorten(segment(broker, 2), 69), 3, 4),
    "empty last segment": (lambda broker: broker.shorten(segment(broker, 4), 0), 4, 0),
}


@pytest.mark.parametrize(("damage", "damaged", "resumed"), DAMAGE.values(), ids=DAMAGE)
def test_a_read_ends_at_damage_and_says_where_to_continue(damage, damaged, resumed):
    with alone(options=SOON) as sim:
        sim.start()
        create(sim, replicas=(0,), **SMALL_SEGMENTS)
        for _ in range(6):
            write(sim, b"v")
        delete(sim)
        sim.run(1)
        (entry,) = entries(sim, sim[0])

        damage(sim[0])

        offset = position = 0
        while not (response := read(sim, sim[0], entry, 0, offset, position)).error_code:
            offset, position = response.next_offset, response.next_position
        assert (ErrorCode.INVALID_RECORD, damaged, resumed) == (
            response.error_code,
            offset,
            response.next_offset,
        )


def test_the_gaps_of_a_compacted_topic_are_no_damage():
    with alone(options={"log.cleaner.backoff.ms": "500"}) as sim:
        sim.start()
        create(sim, (0,), cleanup_policy="compact", min_cleanable_dirty_ratio=0, **SMALL_SEGMENTS)
        for key in b"abbbbbbbc":
            write(sim, b"v", key=bytes([key]))
        sim.until(lambda: len(sim[0].records("t", 0)) < 6)
        sim.run(2)
        expected = sim[0].records("t", 0)

        delete(sim)

        assert [expected] == kept(sim, sim[0])


def test_a_power_cut_that_loses_only_unsynced_records_shortens_the_copy():
    with alone() as sim:
        sim.start()
        create(sim, replicas=(0,))
        write(sim, b"synced")
        sim.stop()
        sim.start()
        delete(sim)
        entries(sim, sim[0])
        sim[0].kill()
        (folder,) = {each.partition("/")[0] for each in sim[0].files("*-trash/*")}
        assert ".0.0.1.1.0." in folder
        sim[0].disk.rename(f"/data/{folder}", f"/data/{folder.replace('.0.0.1.1.0.', '.0.0.0.3.0.')}")

        sim.start()

        assert [{0: b"synced"}] == kept(sim, sim[0])


def test_brokers_do_not_auto_create_a_name_that_a_restore_has_just_deleted():
    with SimCluster(options={"auto.create.topics.enable": "true", "kbroker.trash.keep.ms": "0"}) as sim:
        sim.start()
        create(sim)
        sim.wait(sim.client.create_topic("other", replicas=[(0,)]))
        sim.wait(sim.client.set_config("t", RESTORE_SOURCE, REPLACED))
        delete(sim)
        delete(sim, "other")
        sim.run(0.5)

        def look_up(broker, name):
            request = MetadataRequest(
                topics=[MetadataRequestTopic(name=name)], allow_auto_topic_creation=True
            )
            sim.wait(sim.client.ask(broker, request))
            sim.run(0.5)
            return name in broker.state.topics

        assert [False] * 3 == [look_up(broker, "t") for broker in sim.brokers]
        assert look_up(sim[1], "other")
        sim.run(30)
        assert look_up(sim[1], "t")
