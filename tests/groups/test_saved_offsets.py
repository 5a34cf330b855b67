"""The offsets of deleted topics and groups in the trash of one broker: what is saved, when, and within which limits."""

from __future__ import annotations

import asyncio
import errno
from contextlib import suppress
from itertools import count

import pytest

from kbroker import is_compiled
from kbroker.cluster import features
from kbroker.cluster.commands import DeleteTopics, GroupPurge
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cluster.parts import group_purges
from kbroker.cooperative import sleep
from kbroker.errors import ErrorCode
from kbroker.groups.group_shard import GroupShard
from kbroker.groups.trash.copies import BURST_ROUNDS, BURST_SECONDS, KEEP_OFFSETS, WAIT_SECONDS
from kbroker.protocol.messages.trash_offsets import (
    DeletedTopic,
    DescribeSavedOffsetsRequest,
    PurgeDeletedGroupsRequest,
    PurgedGroup,
)
from kbroker.server.handlers import trash_offsets as handlers
from kbroker.storage.trash import offsets as kept_offsets
from kbroker.storage.trash.offsets_file import Saved
from tests.support.groups import GroupBroker
from tests.support.memory_disk import Crashed
from tests.support.saved_offsets import deleted_groups_at, saved_at

DAY_MS = 86_400_000
FILE = "/data/trash/group-offsets"


def new_house(**options):
    return GroupBroker({"kbroker.trash.keep.ms": str(DAY_MS)}, partitions=3, **options)


@pytest.fixture
def house():
    return new_house()


def commit(house, group, topic, *offsets, settle=True, **fields):
    topic_id = house.state.topics[topic].id.bytes
    rows = {(topic, at): house.offset(each, topic_id=topic_id, **fields) for at, each in enumerate(offsets)}
    return house.commit(group, rows, settle=settle)


def delete(house, *names, settle=True):
    ids = [house.state.topics[name].id for name in names]
    house.log.propose(DeleteTopics(ids, house.clock.wall_ms(), DAY_MS), lambda *_: None)
    if settle:
        house.settle()
    return ids[0]


def ask(house, handler, request):
    response = house.begin(handler, house.call(0), request)
    house.settle()
    return asyncio.run(house.finished(response))


def asker(house):
    async def answer(node, request):
        response = house.begin(handlers.handle_describe_saved_offsets, house.call(0), request)
        house.settle()
        return await house.finished(response)

    return answer


def saved(house, topic_id):
    """Return the offsets by group, and why some may be missing, as a restore sees them."""
    found = asyncio.run(saved_at([0], asker(house), topic_id))
    return {
        group: [row.offset for row in rows.values()] for group, rows in found.groups.items()
    }, found.missing


def deleted(house):
    found = asyncio.run(deleted_groups_at([0], asker(house)))
    return [(each.name, [row.offset for topic in each.topics for row in topic.partitions]) for each in found]


def purge(house, *names, until_ms=0):
    groups = [PurgedGroup(group_id=name, until_ms=until_ms) for name in names]
    response = ask(house, handlers.handle_purge_deleted_groups, PurgeDeletedGroupsRequest(groups=groups))
    assert [0] * len(names) == [each.error_code for each in response.results]
    house.settle()


@pytest.fixture
def read(house):
    """The broker, with two groups that have read the topic t, one of which has also read u."""
    house.create("t", 2)
    house.create("u")
    commit(house, "g", "t", 5, 6)
    commit(house, "g", "u", 7)
    commit(house, "h", "t", 8, metadata="note")
    return house


BOTH = {"g": [5, 6], "h": [8]}


# -- Deleted topics


def test_the_offsets_of_a_deleted_topic_are_saved_and_survive_a_power_cut(read):
    topic_id = delete(read, "t")

    assert {("u", 0): 7} == read.committed("g")
    assert (BOTH, []) == saved(read, topic_id)
    again = read.again(crash="none")
    assert (BOTH, []) == saved(again, topic_id)
    assert "note" == asyncio.run(saved_at([0], asker(again), topic_id)).groups["h"][0].metadata


def test_a_topic_without_offsets_is_complete_and_costs_no_file_and_no_shard(house):
    house.create("t")
    commit(house, "g", GROUPS_TOPIC, 1)

    assert ({}, []) == saved(house, delete(house, "t"))
    assert not house.disk.exists(FILE)
    assert 1 == len(list(house.groups.shards))


def test_a_topic_is_complete_if_no_group_has_ever_existed(house):
    delete(house, GROUPS_TOPIC)
    house.create("t")

    assert ({}, []) == saved(house, delete(house, "t"))


def test_a_topic_that_is_not_in_the_trash_saves_nothing(read):
    read.create("kept")
    delete(read, "kept")

    read.delete_topic("t")
    read.settle()

    assert {} == read.committed("h")
    assert not read.disk.exists(FILE)


def test_offsets_without_a_topic_id_are_saved_by_the_name_of_their_topic(read):
    read.commit("g", {("t", 1): 9})
    read.commit("old", {("t", 0): 3})

    groups, missing = saved(read, delete(read, "t"))

    assert ({"g": [5, 9], "h": [8], "old": [3]}, []) == ({k: sorted(v) for k, v in groups.items()}, missing)


def test_a_commit_that_is_being_written_at_the_deletion_is_saved(read):
    release = read.groups.shards.serving("h").state_log.hold()
    answers = commit(read, "h", "t", 20)

    topic_id = delete(read, "t")
    assert [] == answers
    release()
    read.settle()

    assert [ErrorCode.NONE] == answers
    assert (BOTH | {"h": [20]}, []) == saved(read, topic_id)
    assert {} == read.committed("h")


def test_a_series_of_deletions_shares_its_syncs_until_a_commit_waits(read):
    names = [f"t{number}" for number in range(BURST_ROUNDS + 10)]
    for name in names:
        read.create(name)
        commit(read, "h", name, 1)

    def syncs():
        return sum(what == "sync" and path.startswith(FILE) for what, path in read.disk.log)

    for name in names[:-1]:
        delete(read, name)
    assert BURST_ROUNDS == syncs()
    assert [ErrorCode.NONE] == commit(read, "h", "u", 1)
    assert BURST_ROUNDS + 1 == syncs()
    delete(read, names[-1])
    read.clock.advance(int(BURST_SECONDS * 1000))
    read.settle()

    assert BURST_ROUNDS + 2 == syncs()
    assert {("t", 0): 8, ("u", 0): 1} == read.committed("h")


def test_a_held_commit_is_answered_when_the_shard_ends(read):
    read.groups.shards.serving("h").state_log.hold()
    answers = commit(read, "h", "t", 20)

    read.groups.stop()

    assert [ErrorCode.NOT_COORDINATOR] == answers


def recreate_and_commit(house):
    """Delete t, and let h commit to a new t before the shard's removal of offsets has begun."""
    topic_id = delete(house, "t", settle=False)
    house.create("t")
    commit(house, "h", "t", 0)
    return topic_id


@pytest.mark.skipif(is_compiled(), reason="patches a compiled class")
def test_a_commit_to_the_recreated_topic_does_not_overwrite_an_offset_that_is_not_saved_yet(
    read, monkeypatch
):
    remove, is_paused = GroupShard._remove_offsets_of, [True]

    def late(shard, deletion):
        while is_paused:
            yield sleep(read.clock, 1)
        yield from remove(shard, deletion)

    monkeypatch.setattr(GroupShard, "_remove_offsets_of", late)

    topic_id = recreate_and_commit(read)

    assert {("t", 0): 0} == read.committed("h")
    [reason] = saved(read, topic_id)[1]
    assert reason.startswith("no coordinator is available")
    is_paused.clear()
    read.clock.advance(1000)
    assert (BOTH, []) == saved(read, topic_id)


@pytest.mark.slow
@pytest.mark.parametrize("keep", ["none", "torn", "all"])
def test_a_crash_at_any_point_after_the_deletion_loses_no_offset(keep):
    for point in count(1):
        house = new_house()
        for name in "ut":
            house.create(name, 2)
            commit(house, "g", name, 5, 6)
        commit(house, "h", "t", 8)
        first, second = house.state.topics["u"].id, house.state.topics["t"].id
        house.disk.crash_at = house.disk.operations + point
        with suppress(Crashed):
            delete(house, "u")
            recreate_and_commit(house)
        has_crashed = house.disk.operations >= house.disk.crash_at

        again = house.again(crash=keep)

        assert ({"g": [5, 6]}, []) == saved(again, first), point
        if second in again.state.trashed:
            assert (BOTH, []) == saved(again, second), point
        if not has_crashed:
            assert point > 10
            break


def test_offsets_are_saved_by_a_coordinator_that_was_down_at_the_deletion(read):
    read.groups.stop()
    topic_id = delete(read, "t")

    again = read.again(crash="all", start=False)
    [reason] = saved(again, topic_id)[1]
    assert reason.startswith("no coordinator is available for the groups in partition 0 and 2 more")
    again.groups.start()
    again.settle()

    assert (BOTH, []) == saved(again, topic_id)


def test_offsets_are_saved_by_a_coordinator_that_was_loading_at_the_deletion(read):
    again = read.again(start=False)
    again.groups.start()
    assert again.groups.shards.loading

    assert (BOTH, []) == saved(again, delete(again, "t"))


def test_a_broker_without_a_lease_vouches_for_nothing(read):
    topic_id = delete(read, "t")
    read.leased = False

    assert 1 == len(saved(read, topic_id)[1])


@pytest.mark.parametrize("when", ["same command", "at once", "later"])
def test_offsets_survive_the_deletion_of_the_offsets_topic(read, when):
    topic_id = read.state.topics["t"].id
    if when == "same command":
        delete(read, GROUPS_TOPIC, "t")
    else:
        delete(read, "t", settle=when == "later")
        delete(read, GROUPS_TOPIC)
    read.create(GROUPS_TOPIC, 5)

    assert (BOTH, []) == saved(read, topic_id)
    assert (BOTH, []) == saved(read.again(crash="none"), topic_id)


def test_offsets_that_were_deleted_with_an_unloaded_offsets_topic_are_reported_as_missing(read):
    again = read.again(start=False)
    again.groups.start()
    topic_id = delete(again, "t", GROUPS_TOPIC)
    again.create(GROUPS_TOPIC, 3)

    groups, [reason] = saved(again, topic_id)

    assert {} == groups
    assert reason.startswith("__consumer_offsets was deleted")


def test_a_failing_trash_blocks_no_group_and_catches_up(read):
    read.disk.fail = lambda what, path: errno.EIO if "group-offsets" in path else None

    topic_id = delete(read, "t")

    assert {} == read.committed("h")
    assert {"g": ErrorCode.NONE} == read.delete("g")
    assert (BOTH, []) == saved(read, topic_id)
    for _ in range(2):
        read.clock.advance(int(kept_offsets.RETRY_SECONDS * 1000))
        read.settle()
    read.disk.fail = None
    read.clock.advance(int(kept_offsets.RETRY_SECONDS * 1000))
    read.settle()
    assert (BOTH, []) == saved(read.again(crash="none"), topic_id)


def test_a_hung_trash_delays_commits_only_once(read, monkeypatch):
    monkeypatch.setattr(read.directory.trash.offsets, "flush", lambda done: None)
    delete(read, "t")
    answers = commit(read, "g", "u", 9)
    assert [] == answers

    read.clock.advance(int(WAIT_SECONDS * 1000))
    read.settle()

    assert [ErrorCode.NONE] == answers
    assert {"g": ErrorCode.NONE} == read.delete("g")


@pytest.mark.parametrize("at", [12, -12])
def test_a_damaged_file_is_reported_for_earlier_deletions_only(read, at):
    delete(read, "u")
    topic_id = delete(read, "t")
    data = bytearray(read.disk.read(FILE))
    data[at] ^= 1
    read.disk.open(FILE).write_at([data], 0)

    again = read.again().again()

    assert ["the file with the saved offsets was damaged"] == saved(again, topic_id)[1]
    again.clock.advance(1)
    again.create("v")
    assert ({}, []) == saved(again, delete(again, "v"))


def test_offsets_that_no_broker_reports_are_missing_and_not_empty(read):
    found = asyncio.run(saved_at([], asker(read), delete(read, "t")))

    assert ({}, ["no running broker reports the topic's saved offsets"]) == (found.groups, found.missing)


def drop_all(house):
    for item in list(house.directory.trash.offsets.items()):
        item.drop()
    house.settle()


def test_dropped_offsets_are_reported_until_their_topic_leaves_the_trash(read):
    topic_id = delete(read, "t")

    drop_all(read)
    drop_all(read)

    again = read.again(crash="none")
    assert ({}, ["saved offsets were removed from the trash to free disk space or memory"]) == saved(
        again, topic_id
    )
    again.do(DeleteTopics([], purged=[topic_id]))
    drop_all(again)
    assert not again.disk.exists(FILE)


def test_a_full_disk_gets_the_space_of_dropped_offsets_back(read):
    topic_id = delete(read, "t")
    read.disk.fail = lambda what, path: errno.ENOSPC if path.endswith("group-offsets.tmp") else None

    drop_all(read)

    assert 0 == read.disk.size(FILE)
    read.disk.fail = None
    assert 1 == len(saved(read.again(), topic_id)[1])


def test_the_memory_limit_drops_the_oldest_topics_and_reports_them(house, monkeypatch):
    monkeypatch.setattr(kept_offsets, "TOPIC_BYTES_MAX", 2000)  # four entries
    ids = []
    for name, groups in [("a", 2), ("b", 1), ("c", 2)]:
        house.create(name)
        for number in range(groups):
            commit(house, f"g{number}", name, 1)
        ids.append(delete(house, name))

    assert [True, False, False] == [bool(saved(house, each)[1]) for each in ids]


def test_a_topic_whose_offsets_cannot_fit_displaces_no_other(read, monkeypatch):
    monkeypatch.setattr(kept_offsets, "TOPIC_BYTES_MAX", 2000)
    small = delete(read, "u")
    for number in range(3):
        commit(read, f"g{number}", "t", 1)

    large = delete(read, "t")

    assert ({"g": [7]}, []) == saved(read, small)
    assert 1 == len(saved(read, large)[1])


def test_pages_return_every_entry_and_start_again_after_a_restart(read, monkeypatch):
    monkeypatch.setattr(handlers, "PAGE_BYTES", 1)
    topic_id = delete(read, "t")
    request = DescribeSavedOffsetsRequest(topics=[DeletedTopic(topic_id=topic_id.bytes)])
    first = ask(read, handlers.handle_describe_saved_offsets, request)
    assert 1 == len(first.entries)
    assert (BOTH, []) == saved(read, topic_id)

    read.clock.advance(1)
    request.cursor = first.next_cursor

    assert first.entries == ask(read.again(), handlers.handle_describe_saved_offsets, request).entries


def send(house, *entries, sent_ms=0):
    """Pass entries to the broker as another broker would, and return its response."""
    responses = []
    house.services.calls.call(
        house.settings.node_id, KEEP_OFFSETS, (sent_ms, list(entries)), responses.append
    )
    house.settle()
    return responses


def test_a_broker_accepts_copies_only_of_topics_that_it_knows_and_may_keep(read):
    purged, dropped = delete(read, "u"), delete(read, "t")
    drop_all(read)
    read.do(DeleteTopics([], purged=[purged]))
    existing = read.create("v").id
    kept = read.directory.trash.offsets
    entries = [Saved(each.bytes, "x", 0, 1, 0, 9, b"\x90") for each in (purged, dropped, existing)]

    assert [[True]] == send(read, *entries)
    assert [False, False, True] == [each in kept for each in entries]
    assert [[False]] == send(read, Saved(b"?" * 16, "x", 0, 1, 0, 9, b"\x90"))


def test_a_copy_keeps_its_age_whatever_the_senders_clock_says(house):
    send(house, Saved(b"", "g", 5, 5, 7_000, 9, b"\x90"), sent_ms=10_000)

    [item] = house.directory.trash.offsets.items()
    assert house.clock.wall_ms() - 3_000 == item.since_ms


@pytest.mark.parametrize("has_saved", [False, True])
def test_a_copy_that_arrives_after_the_coordinator_has_stopped_is_not_written(house, has_saved):
    if has_saved:
        house.groups.trash.hurry()
    house.groups.stop()

    assert [] == send(house, Saved(b"", "g", 5, 5, 7_000, 9, b"\x90"))
    assert not house.disk.exists(FILE)


# -- Deleted groups


def test_each_deletion_of_a_group_is_kept(read):
    read.delete("g")
    commit(read, "g", "u", 1)
    read.delete("g")

    assert [("g", [1]), ("g", [5, 6, 7])] == deleted(read.again(crash="none"))


@pytest.mark.slow
def test_a_crash_during_the_deletion_of_a_group_leaves_the_group_or_its_entry():
    for point in count(1):
        house = new_house()
        house.create("t")
        commit(house, "g", "t", 5)
        house.disk.crash_at = house.disk.operations + point
        with suppress(Crashed, ValueError):
            house.delete("g")
        has_crashed = house.disk.operations >= house.disk.crash_at

        again = house.again(crash="all")

        assert {("t", 0): 5} == again.committed("g") or [("g", [5])] == deleted(again), point
        if not has_crashed:
            break


def test_expired_groups_refused_deletions_and_groups_without_offsets_keep_nothing(read):
    joined = read.stable("busy", "t")
    read.commit("busy", {("t", 0): 1}, generation=joined.generation, member=joined.member_id)
    assert {"busy": ErrorCode.NON_EMPTY_GROUP} == read.delete("busy")
    read.commit("idle", {("t", 0): 1})
    read.forget("idle", ("t", 0))
    assert {"idle": ErrorCode.NONE} == read.delete("idle")

    read.clock.advance(8 * DAY_MS)
    read.settle()

    assert {} == read.committed("g")
    assert not read.disk.exists(FILE)


def test_a_group_is_not_kept_without_a_trash_or_in_a_mixed_cluster(read):
    off = read.again(**{"kbroker.trash.keep.ms": "0"})
    off.delete("g")
    mixed = off.again(**{"kbroker.trash.keep.ms": "1000"})
    mixed.register(7, level=features.TRASH - 1)
    mixed.delete("h")

    assert [] == deleted(mixed)
    request = PurgeDeletedGroupsRequest(groups=[PurgedGroup(group_id="g")])
    [result] = ask(mixed, handlers.handle_purge_deleted_groups, request).results
    assert ErrorCode.UNSUPPORTED_VERSION == result.error_code


def test_a_group_is_not_kept_on_a_disk_without_room(read):
    read.directory.trash.folder.has_room = lambda size_bytes: False

    assert {"g": ErrorCode.NONE} == read.delete("g")
    assert [] == deleted(read)


def test_a_purge_removes_the_bytes_of_one_group_and_spares_its_next_deletion(read):
    read.delete("g", "h")

    purge(read, "h", until_ms=read.clock.wall_ms() + DAY_MS)

    assert [("g", [5, 6, 7])] == deleted(read)
    assert b"note" not in read.disk.read(FILE)
    commit(read, "h", "u", 1)
    read.delete("h")
    [newest, _] = asyncio.run(deleted_groups_at([0], asker(read)))
    assert ("h", read.clock.wall_ms() + 1) == newest[:2]
    purge(read, "h")
    assert [("g", [5, 6, 7])] == deleted(read)


def test_a_purge_stays_in_force_when_the_list_of_purges_is_full(monkeypatch):
    monkeypatch.setattr(group_purges, "PURGES_MAX", 2)
    purges, installed = group_purges.GroupPurges(), group_purges.GroupPurges()

    purges.add(
        GroupPurge(group_purges.digest_of(name), ms) for name, ms in [("a", 1), ("b", 5), ("b", 2), ("c", 3)]
    )
    installed.install(purges.saved())

    assert [1, 5, 3, 1] == [installed.purged_ms(name) for name in "abcd"]


def test_throwaway_groups_displace_only_older_groups_and_rarely_rewrite_the_file(read, monkeypatch):
    monkeypatch.setattr(kept_offsets, "GROUP_BYTES_MAX", 10_000)
    topic_id = delete(read, "t")
    before = len(read.disk.log)

    for number in range(60):
        commit(read, f"throwaway{number:02}", "u", 1)
        read.delete(f"throwaway{number:02}")

    names = [name for name, _ in deleted(read)]
    assert 15 < len(names) < 25
    assert [f"throwaway{59 - number}" for number in range(len(names))] == names
    assert (BOTH, []) == saved(read, topic_id)
    assert 10 > sum(what == "rename" and "group-offsets" in path for what, path in read.disk.log[before:])


def test_groups_that_are_deleted_together_share_one_sync(read):
    names = [f"g{number}" for number in range(30)]
    for name in names:
        commit(read, name, "u", 1)
    read.delete("g")
    before = len(read.disk.log)

    read.delete(*names)

    assert 1 == read.disk.log[before:].count(("sync", FILE))
