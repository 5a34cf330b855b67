"""The trash yields to every other use of the disk, and counts as free space."""

from __future__ import annotations

import pytest

from kbroker.config.topic_state import RESTORE_SOURCE, trash_mark
from kbroker.protocol.messages.cluster import DescribeLogDirsRequest
from kbroker.protocol.messages.own import RestoreRecordsRequest
from kbroker.protocol.messages.trash import DescribeTrashRequest
from tests.sim.cluster import SimCluster
from tests.sim.kept_topics import ask, entries, read
from tests.sim.replicated import set_for_brokers

MIB = 1 << 20
PERCENT = 200_000  # the disk's capacity is 100 times this
VALUE = bytes(PERCENT - 100)


def small_disk(**options) -> SimCluster:
    options = {name.replace("_", "."): str(value) for name, value in options.items()}
    sim = SimCluster(1, voters=0, options=options)
    sim[0].disk.capacity = 100 * PERCENT
    return sim


def fill(sim, name, percent):
    """Write a topic that takes this share of the disk."""
    if name not in sim[0].state.topics:
        sim.wait(sim.client.create_topic(name, replicas=[(0,)], config={"segment.bytes": str(MIB)}))
    for _ in range(percent):
        sim.wait(sim.client.produce(name, 0, VALUE))
        sim.run(0.1)


def fill_and_delete(sim, name, percent):
    fill(sim, name, percent)
    topic_id = sim[0].state.topics[name].id
    sim.wait(sim.client.delete_topic(name))
    sim.run(2)
    return topic_id


def use_until(sim, percent):
    """Let another program use the disk, until it is this full."""
    disk = sim[0].disk
    disk.open("/other", create=True).append([bytes(percent * PERCENT - disk.used())])


def names_kept(sim):
    return [each.topic for each in entries(sim, sim[0]) if each.partitions[0].has_copy]


def used_percent(sim):
    return sim[0].disk.used() // PERCENT


def test_a_lower_disk_limit_applies_to_what_is_already_in_the_trash():
    with small_disk() as sim:
        sim.start()
        fill_and_delete(sim, "old", 10)
        fill_and_delete(sim, "new", 10)
        assert ["old", "new"] == names_kept(sim)

        set_for_brokers(sim, "kbroker.trash.disk.percent", str(used_percent(sim) - 3))
        sim.run(3)

        assert ["new"] == names_kept(sim)


def test_the_oldest_topic_makes_room_and_the_trash_counts_as_free():
    with small_disk() as sim:
        sim.start()
        fill_and_delete(sim, "old", 20)
        fill_and_delete(sim, "new", 20)
        (described,) = sim.wait(sim.client.ask(sim[0], DescribeLogDirsRequest(topics=[]), 4)).results
        assert 40 == round((described.usable_bytes - sim[0].disk.free_bytes("/data")) / PERCENT)
        use_until(sim, 68)
        sim.run(3)
        assert ["old", "new"] == names_kept(sim)

        fill(sim, "live", 5)
        sim.run(3)

        assert ["new"] == names_kept(sim)
        assert used_percent(sim) < 60


def test_a_broker_says_beforehand_whether_it_has_room_for_a_topic():
    with small_disk() as sim:
        sim.start()
        fill(sim, "small", 2)
        fill(sim, "huge", 30)
        use_until(sim, 85)
        sim.run(0.1)
        existing = entries(sim, sim[0], "small", "huge", with_existing=True)
        assert [("small", False), ("huge", False)] == [(each.topic, each.has_room) for each in existing]
        sim[0].disk.remove("/other")
        sim.run(0.1)
        existing = entries(sim, sim[0], "small", "huge", with_existing=True)
        assert [True, True] == [each.has_room for each in existing]


def test_a_newer_topic_that_no_longer_fits_does_not_displace_an_older_one():
    with small_disk() as sim:
        sim.start()
        fill_and_delete(sim, "old", 2)
        fill_and_delete(sim, "huge", 30)

        use_until(sim, 85)
        sim.run(3)

        assert ["old"] == names_kept(sim)


@pytest.mark.parametrize(("threshold", "expected"), [(-1, ["t"]), (95, [])])
def test_a_fuller_disk_keeps_a_small_topic_unless_it_has_retention_by_disk_usage(threshold, expected):
    with small_disk(kbroker_retention_disk_percent=threshold) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[(0,)]))
        sim.wait(sim.client.produce("t", 0, b"small"))
        sim.run(2)
        use_until(sim, 75)

        sim.wait(sim.client.delete_topic("t"))
        sim.run(3)

        assert expected == names_kept(sim)


def test_retention_by_disk_usage_deletes_nothing_to_make_room_for_the_trash():
    with small_disk(kbroker_retention_disk_percent=60, kbroker_retention_disk_min_age_ms=0) as sim:
        sim.start()
        fill(sim, "live", 15)
        fill_and_delete(sim, "t", 25)
        assert ["t"] == names_kept(sim)
        space = sim[0].node.services.disk_retention.survey.space()
        assert 25 == round((space.free_bytes - sim[0].disk.free_bytes("/data")) / PERCENT)

        use_until(sim, 70)
        sim.run(20)

        assert [] == names_kept(sim)
        assert 0 == sim[0].node.partitions.if_open("live", 0).log.start


def test_a_start_on_a_full_disk_empties_the_trash_first():
    with small_disk(log_segment_delete_delay_ms=0) as sim:
        sim.start()
        fill_and_delete(sim, "t", 10)
        sim[0].kill()
        use_until(sim, 100)
        since = len(sim[0].disk.log)

        sim.start()

        touched = [path for _, path in sim[0].disk.log[since:] if ".replica" in path or "/cluster/" in path]
        assert ".replica" in touched[0]
        assert [] == names_kept(sim)


def restore(sim, source_id, batches, *, may_drop_source):
    """Copy the first batches of the deleted topic `t` into a new topic, as a restore does."""
    mark = trash_mark(source_id, may_drop_source=may_drop_source)
    (entry,) = entries(sim, sim[0], "t")
    sim.wait(sim.client.create_topic("copy", replicas=[(0,)], config={RESTORE_SOURCE: mark}))
    target = {"topic": "copy", "topic_id": sim[0].state.topics["copy"].id.bytes, "source": mark}
    offset = position = 0
    while offset < batches:
        got = read(sim, sim[0], entry, 0, offset, position)
        assert not got.error_code
        request = RestoreRecordsRequest(
            **target,
            partition=0,
            start_offset=0,
            end_offset=entry.partitions[0].end,
            reached_offset=offset,
            records=got.records,
        )
        assert not sim.wait(sim.client.ask(sim[0], request, 0)).error_code
        offset, position = got.next_offset, got.next_position
        sim.run(1.1)


def test_a_restore_keeps_its_whole_source_and_the_next_topic_until_the_disk_is_nearly_full():
    with small_disk() as sim:
        sim.start()
        fill_and_delete(sim, "next", 3)
        source_id = fill_and_delete(sim, "t", 35)
        room_bytes = ask(sim, sim[0], DescribeTrashRequest()).room_bytes
        assert sim[0].disk.free_bytes("/data") - 5 * PERCENT == room_bytes

        restore(sim, source_id, 35, may_drop_source=False)

        assert used_percent(sim) > 70
        assert [0, 0] == [each.partitions[0].first for each in entries(sim, sim[0])]
        assert ["next", "t"] == names_kept(sim)
        use_until(sim, 96)
        sim.run(3)
        assert "t" not in names_kept(sim)


def test_a_restore_drops_the_copied_segments_of_its_source_if_its_user_has_agreed():
    with small_disk() as sim:
        sim.start()
        source_id = fill_and_delete(sim, "t", 55)

        restore(sim, source_id, 45, may_drop_source=True)

        assert used_percent(sim) < 76
        sim.stop()
        sim.start()
        (part,) = entries(sim, sim[0], "t")[0].partitions
        assert (0, 55) == (part.start, part.end)
        assert 25 <= part.first <= 45
        assert not read(sim, sim[0], entries(sim, sim[0], "t")[0], 0, 45).error_code


def test_the_source_of_an_unfinished_restore_does_not_expire_on_time():
    with small_disk(kbroker_trash_keep_ms=10_000) as sim:
        sim.start()
        restore(sim, fill_and_delete(sim, "t", 1), 0, may_drop_source=False)
        sim.run(25)
        assert ["t"] == names_kept(sim)

        sim.wait(sim.client.delete_topic("copy"))
        sim.run(3)

        assert [] == entries(sim, sim[0])
