"""The coordinator over a real log: which groups there are, what they have committed, what a restart leaves of it."""

from __future__ import annotations

import errno

import pytest

from kbroker.cluster.commands import CreatePartitions, EpochFloor, MorePartitions, RaiseEpochs
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.coordination import shards
from kbroker.coordination.shards import spread
from kbroker.coordination.state_machine_loading import REASONS_MAX
from kbroker.errors import ErrorCode
from kbroker.groups import coordinator
from kbroker.groups.classic.kind import MEMBER_BATCHES_MAX
from kbroker.groups.coordinator import FETCHED_PER_SLICE
from kbroker.groups.events import (
    Heartbeat,
    HeartbeatResult,
    JoinResult,
    Leave,
    LeaveResult,
    LeavingMember,
    Protocol,
    Sync,
    SyncResult,
)
from kbroker.groups.group_shard import GroupShard
from tests.support.groups import GroupBroker
from tests.support.in_memory_broker import NODE

T = ("t", 0)
MINUTE_MS = 60_000


@pytest.fixture
def house():
    return GroupBroker()


# -- where a group is


@pytest.mark.parametrize(
    ("group", "expected"),
    [
        ("", 0),
        ("a", 97),
        ("group", 98629247),
        ("my-consumer-group-1", 1322913907),
        ("grüße", 98768023),
        ("😀", 1772899),
        ("of one", 1021868899),  # below 0
        ("polygenelubricants", 0),  # -2^31
        ("Ω-group😀x", 1380594234),
    ],
)
def test_the_hash_of_a_group_id_is_the_absolute_value_of_javas(group, expected):
    assert expected == spread(group)


def test_hashes_of_long_ids_are_not_cached():
    """16,384 of them are 500 MB."""
    before = shards._remembered.cache_info().currsize
    assert spread("x" * 32_767) == spread("x" * 32_767) == java_hash("x" * 32_767)
    assert before == shards._remembered.cache_info().currsize


def java_hash(ascii_only: str) -> int:
    value = 0
    for unit in ascii_only.encode():
        value = (31 * value + unit) % 2**32
    return abs(value - 2**32 if value >= 2**31 else value)


def test_a_partition_is_the_hash_modulo_the_topics_partitions():
    house = GroupBroker(partitions=50)

    assert 98629247 % 50 == house.groups.partition_of("group")


def test_a_topic_that_grows_keeps_its_groups(house):
    house.commit("group", {T: 5})
    topic = house.state.topics[GROUPS_TOPIC]
    house.do(CreatePartitions([MorePartitions(topic.id, 1, [(NODE,)] * 49)]))

    assert {T: 5} == house.committed("group")


def test_without_the_offsets_topic_there_is_no_coordinator(house):
    house.delete_topic(GROUPS_TOPIC)

    assert [ErrorCode.NOT_COORDINATOR] == house.commit("g", {T: 1})
    assert ErrorCode.NOT_COORDINATOR == house.groups.fetch("g", None).error
    assert ErrorCode.NOT_COORDINATOR == house.join("g")[0].error
    assert {"g": ErrorCode.NOT_COORDINATOR} == house.delete("g")
    assert (ErrorCode.NONE, []) == house.listed()


def test_partitions_are_opened_when_a_group_needs_them():
    house = GroupBroker(partitions=50)
    assert 0 == len(house.partitions)

    house.commit("g", {T: 1})

    assert 1 == len(house.partitions)


# -- offsets


def test_a_commit_is_answered_and_seen_once_it_is_on_the_disk(house):
    responses = house.commit("g", {T: 5}, settle=False)
    house.broker.turn.run()
    assert ([], {}) == (responses, house.committed("g"))

    house.settle()

    assert ([ErrorCode.NONE], {T: 5}) == (responses, house.committed("g"))


def test_commits_of_a_turn_are_one_batch(house):
    for number in range(20):
        house.commit(f"g{number}", {T: number}, settle=False)
    house.settle()

    partition = house.partitions.get(GROUPS_TOPIC, 0)
    assert 20 == partition.log.end
    assert 1 == len(partition.log.segments[0].recent_lasts)


def test_epoch_metadata_and_topic_id_of_an_offset_survive_a_restart(house):
    offset = house.offset(7, leader_epoch=3, metadata="mine", topic_id=house.create("t").id.bytes)
    house.commit("g", {T: offset})

    assert {T: offset} == house.groups.fetch("g", [T, ("t", 1), ("u", 0)]).offsets
    assert {T: offset} == house.again().groups.fetch("g", None).offsets


def test_a_fetch_of_many_offsets_does_not_see_later_commits(house):
    count = 3 * FETCHED_PER_SLICE + 5
    house.commit("g", {("t", index): 1 for index in range(count)})
    worked, fetched = [], []

    def fetch():
        fetched.append((yield from house.groups.fetching("g", None)))

    steps = fetch()
    worked.append(next(steps))
    house.commit("g", {("t", index): 2 for index in range(count)})
    worked += steps

    assert [FETCHED_PER_SLICE] * 3 == worked
    assert {("t", index): 1 for index in range(count)} == {
        where: offset.offset for where, offset in fetched[0].offsets.items()
    }


def test_a_group_that_only_commits_is_empty_and_has_no_protocol(house):
    house.commit("g", {T: 5})

    error, [listed] = house.listed()
    assert (ErrorCode.NONE, "g", "", "Empty") == (error, listed.group_id, listed.protocol_type, listed.state)


def test_a_commit_by_a_member_of_an_unknown_group_is_refused(house):
    assert [ErrorCode.GROUP_ID_NOT_FOUND] == house.commit("g", {T: 5}, generation=0)
    assert (ErrorCode.NONE, []) == house.listed()


def test_a_refused_commit_creates_no_group(house):
    house.stable("g")

    assert [ErrorCode.UNKNOWN_MEMBER_ID] == house.commit("g", {T: 5})
    assert [ErrorCode.UNKNOWN_MEMBER_ID] == house.commit("g", {T: 5}, generation=1, member="who")
    assert {} == house.committed("g")


def test_a_commit_without_offsets_is_answered(house):
    assert [ErrorCode.NONE] == house.commit("g", {})
    assert (ErrorCode.NONE, []) == house.listed()


def test_members_of_a_group_commit_offsets(house):
    joined = house.stable("g", "t")

    assert [ErrorCode.NONE] == house.commit(
        "g", {T: 5}, generation=joined.generation, member=joined.member_id
    )
    assert {T: 5} == house.committed("g")


def test_unknown_groups_have_committed_nothing(house):
    assert (ErrorCode.NONE, {}, set()) == house.groups.fetch("nobody", [T])
    assert (ErrorCode.NONE, {}, set()) == house.groups.fetch("nobody", None)


def test_the_empty_group_id_may_commit_and_nothing_else(house):
    assert [ErrorCode.NONE] == house.commit("", {T: 5})
    assert {T: 5} == house.committed("")
    assert ErrorCode.INVALID_GROUP_ID == house.join("")[0].error
    assert ErrorCode.INVALID_GROUP_ID == house.forget("", T)[0].error
    assert {"": ErrorCode.NONE} == house.delete("")


def test_offsets_of_a_deleted_topic_are_removed(house):
    topic_id = house.create("t").id.bytes
    house.commit("g", {T: house.offset(5, topic_id=topic_id), ("u", 0): 6})

    house.delete_topic("t")
    house.settle()

    assert {("u", 0): 6} == house.committed("g")
    assert {("u", 0): 6} == house.again().committed("g")


def test_a_commit_under_way_is_removed_with_its_topic(house):
    topic_id = house.create("t").id.bytes
    house.commit("g", {T: house.offset(5, topic_id=topic_id)}, settle=False)

    house.delete_topic("t")
    house.settle()

    assert {} == house.committed("g")
    assert {} == house.again().committed("g")


def test_offsets_of_a_deleted_topic_are_removed_after_a_crash(house):
    topic_id = house.create("t").id.bytes
    house.commit("g", {T: house.offset(5, topic_id=topic_id), ("u", 0): 6})
    house.groups.stop()
    house.delete_topic("t")
    house.create("t")

    again = house.again(crash="all")

    assert {("u", 0): 6} == again.committed("g")
    assert {("u", 0): 6} == again.again().committed("g")


@pytest.mark.parametrize("alive", [0, 7, 20])
def test_a_topic_deleted_while_groups_are_loaded_leaves_no_offsets(house, monkeypatch, alive):
    house.create("t")
    for number in range(20):
        house.commit(f"g{number}", {T: 5})
    again = house.again(start=False)
    finish = GroupShard.finish

    def interrupted(shard):
        for number, step in enumerate(finish(shard)):
            if number == alive:
                again.delete_topic("t")
            yield step
        if alive == 20:
            again.delete_topic("t")

    monkeypatch.setattr(GroupShard, "finish", interrupted)
    again.groups.start()
    again.settle()

    assert [{}] * 20 == [again.committed(f"g{number}") for number in range(20)]


def test_offsets_of_a_topic_that_does_not_exist_stay(house):
    """A Kafka's log may hold offsets of topics that others hold."""
    house.commit("g", {T: house.offset(5, topic_id=bytes(range(16)))})

    assert {T: 5} == house.again().committed("g")


def test_a_topic_of_the_same_name_has_no_offsets_of_the_other(house):
    house.commit("g", {T: house.offset(5, topic_id=bytes(range(16))), ("t", 1): 6})
    house.create("t")

    assert {("t", 1): 6} == house.committed("g")
    assert {} == house.groups.fetch("g", [T]).offsets


# -- OffsetDelete


def test_offset_delete_removes_offsets(house):
    house.commit("g", {T: 5, ("t", 1): 6})

    [forgotten] = house.forget("g", T, ("t", 7))

    assert (ErrorCode.NONE, (ErrorCode.NONE, ErrorCode.NONE)) == forgotten
    assert {("t", 1): 6} == house.committed("g")
    assert {("t", 1): 6} == house.again().committed("g")


def test_offset_delete_refuses_topics_that_members_subscribe_to(house):
    joined = house.stable("g", "t")
    house.commit("g", {T: 5, ("u", 0): 6}, generation=joined.generation, member=joined.member_id)

    [forgotten] = house.forget("g", T, ("u", 0))

    assert (ErrorCode.NONE, (ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC, ErrorCode.NONE)) == forgotten
    assert {T: 5} == house.committed("g")


def test_offset_delete_refuses_groups_whose_members_are_no_consumers(house):
    house.join("g", protocol_type="connect")

    assert ErrorCode.NON_EMPTY_GROUP == house.forget("g", T)[0].error


def test_offset_delete_of_an_unknown_group_is_refused(house):
    assert ErrorCode.GROUP_ID_NOT_FOUND == house.forget("nobody", T)[0].error


# -- members


def test_members_of_an_unknown_group_are_unknown(house):
    responses: list[object] = []

    house.groups.handle("g", Heartbeat(responses.append, 1, "m", None))
    house.groups.handle("g", Sync(responses.append, 1, "m", None, None, None, ()))
    house.groups.handle("g", Leave(responses.append, (LeavingMember("m", None), LeavingMember("", "i"))))
    unknown = ErrorCode.UNKNOWN_MEMBER_ID

    assert [
        HeartbeatResult(unknown),
        SyncResult(unknown),
        LeaveResult(ErrorCode.NONE, (("m", None, unknown), ("", "i", unknown))),
    ] == responses
    assert unknown == house.join("g", "m")[0].error
    assert (ErrorCode.NONE, []) == house.listed()


def test_a_refused_join_creates_no_group(house):
    assert ErrorCode.INVALID_SESSION_TIMEOUT == house.join("g", session_timeout_ms=1)[0].error
    assert (ErrorCode.NONE, []) == house.listed()


def test_a_join_with_too_much_metadata_is_refused():
    """The metadata stays in memory until the member's session ends, with or without its connection."""
    house = GroupBroker(topic={"max.message.bytes": "1000"})
    most = 1000 * MEMBER_BATCHES_MAX
    small = Protocol("range", bytes(500))

    def join(rest: bytes) -> list[JoinResult]:
        return house.join("g", protocols=(small, Protocol("sticky", rest)))

    [refused] = join(bytes(most - 499))
    assert (ErrorCode.MESSAGE_TOO_LARGE, (ErrorCode.NONE, [])) == (refused.error, house.listed())
    [joined] = join(bytes(most - 500))
    assert (ErrorCode.NONE, 1) == (joined.error, joined.generation)


def test_a_member_id_that_is_never_used_leaves_no_group(house):
    assert ErrorCode.MEMBER_ID_REQUIRED == house.join("g", needs_member_id=True)[0].error
    assert 1 == len(house.listed()[1])

    house.clock.advance(10_200)
    house.settle()

    assert (ErrorCode.NONE, []) == house.listed()


def test_members_go_on_after_a_restart(house):
    joined = house.stable("g", "t")

    again = house.again()
    responses: list[object] = []
    again.groups.handle("g", Heartbeat(responses.append, joined.generation, joined.member_id, None))

    assert [HeartbeatResult(ErrorCode.NONE)] == responses
    described = again.groups.describe("g")
    assert ("Stable", "range") == (described.state, described.protocol_name)
    assert [(joined.member_id, b"mine")] == [(each.member_id, each.assignment) for each in described.members]


@pytest.mark.parametrize("crash", ["none", "all"])
def test_a_generation_that_was_answered_outlives_a_crash(house, crash):
    joined = house.stable("g", "t")

    again = house.again(crash=crash)

    assert [ErrorCode.NONE] == again.commit(
        "g", {T: 5}, generation=joined.generation, member=joined.member_id
    )


def test_a_member_without_heartbeats_is_removed_after_a_restart_too(house):
    house.stable("g", "t")

    again = house.again()
    again.clock.advance(10_200)
    again.settle()

    assert "Empty" == again.groups.describe("g").state
    assert "Empty" == again.again().groups.describe("g").state


def test_a_stop_answers_waiting_members_not_coordinator(house):
    house.stable("g")
    waiting = house.join("g")
    assert [] == waiting

    house.groups.stop()

    assert [ErrorCode.NOT_COORDINATOR] == [each.error for each in waiting]
    assert ErrorCode.COORDINATOR_NOT_AVAILABLE == house.groups.fetch("g", None).error


def test_the_deletion_of_the_topic_ends_all_groups(house):
    house.stable("g")
    waiting = house.join("g")

    house.delete_topic(GROUPS_TOPIC)

    assert [ErrorCode.NOT_COORDINATOR] == [each.error for each in waiting]
    house.create(GROUPS_TOPIC, 1)
    assert (ErrorCode.NONE, []) == house.listed()
    assert [ErrorCode.NONE] == house.commit("g", {T: 1})


# -- looking at groups, and deleting them


def test_an_unknown_group_is_described_as_dead(house):
    assert (ErrorCode.GROUP_ID_NOT_FOUND, "Dead") == house.groups.describe("nobody")[:2]


@pytest.mark.slow
def test_groups_without_members_are_deleted(house):
    house.commit("simple", {T: 5, ("t", 1): 6})
    house.stable("busy")

    assert {
        "simple": ErrorCode.NONE,
        "busy": ErrorCode.NON_EMPTY_GROUP,
        "nobody": ErrorCode.GROUP_ID_NOT_FOUND,
    } == house.delete("simple", "busy", "nobody", "simple")
    assert {} == house.committed("simple")
    again = house.again()
    assert ["busy"] == [each.group_id for each in again.listed()[1]]
    assert {} == again.committed("simple")


def test_a_deletion_of_no_groups_is_answered(house):
    assert {} == house.delete()


def test_a_commit_under_way_is_deleted_with_its_group(house):
    house.commit("g", {T: 5}, settle=False)

    assert {"g": ErrorCode.NONE} == house.delete("g")
    assert {} == house.committed("g")
    assert {} == house.again().committed("g")


def test_a_group_created_again_after_its_deletion_is_a_new_one(house):
    house.commit("g", {T: 5, ("t", 1): 6})
    deleted: list[dict[str, ErrorCode]] = []
    house.groups.delete(["g"], deleted.append)
    house.commit("g", {T: 7})

    assert [{"g": ErrorCode.NONE}] == deleted
    assert {T: 7} == house.committed("g")
    assert {T: 7} == house.again().committed("g")


def test_a_group_whose_deletion_fails_after_its_timeout_is_still_there():
    house = GroupBroker({"kbroker.trash.keep.ms": "0"})  # so that the first turn writes the tombstones
    house.commit("g", {T: 5})
    deleted: list[dict[str, ErrorCode]] = []
    house.groups.delete(["g"], deleted.append)
    house.broker.turn.run()
    house.clock.advance(5_000)
    house.disk.fail = lambda what, path: errno.EIO if what == "sync" else None
    house.settle()

    assert [{"g": ErrorCode.COORDINATOR_NOT_AVAILABLE}] == deleted
    assert {T: 5} == house.committed("g")


def test_a_group_whose_deletion_fails_is_still_there(house):
    house.commit("g", {T: 5, ("t", 1): 6})
    house.disk.fail = lambda what, path: errno.ENOSPC if what == "append" else None

    assert {"g": ErrorCode.NOT_COORDINATOR} == house.delete("g")
    assert {T: 5, ("t", 1): 6} == house.committed("g")


def test_a_commit_under_way_outlives_a_deletion_that_fails_though_there_is_a_new_group(house):
    house.commit("g", {T: 5})
    responses = house.commit("g", {("t", 1): 6}, settle=False)
    house.broker.turn.run()
    house.disk.fail = lambda what, path: errno.ENOSPC if what == "append" else None
    deleted: list[dict[str, ErrorCode]] = []
    house.groups.delete(["g"], deleted.append)
    house.commit("g", {("t", 2): 7}, settle=False)
    house.settle()

    assert [{"g": ErrorCode.NOT_COORDINATOR}] == deleted
    assert 1 == len(responses)
    assert {T: 5, ("t", 1): 6} == house.committed("g") == house.again().committed("g")


# -- what is kept for how long


def test_expired_offsets_are_removed_with_their_group():
    house = GroupBroker(settings={"offsets.retention.minutes": "60"})
    house.commit("old", {T: 5})
    house.clock.advance(59 * MINUTE_MS)
    house.settle()
    house.commit("new", {T: 6})
    house.clock.advance(10 * MINUTE_MS)
    house.settle()

    assert ["new"] == [each.group_id for each in house.listed()[1]]
    assert ["new"] == [each.group_id for each in house.again().listed()[1]]


def test_an_offset_with_a_commit_under_way_does_not_expire():
    house = GroupBroker(settings={"offsets.retention.minutes": "60"})
    house.commit("g", {T: 5})
    house.clock.now_ms += 61 * MINUTE_MS
    house.commit("g", {T: 6}, settle=False)
    house.clock.advance(0)
    house.settle()

    assert {T: 6} == house.committed("g")
    assert {T: 6} == house.again().committed("g")


def test_groups_without_members_and_offsets_are_removed():
    house = GroupBroker()
    house.stable("g")
    house.clock.advance(10_200)
    house.settle()
    assert 1 == len(house.listed()[1])

    house.clock.advance(10 * MINUTE_MS)
    house.settle()

    assert (ErrorCode.NONE, []) == house.listed()
    assert (ErrorCode.NONE, []) == house.again().listed()


# -- loading


def test_many_kinds_of_damaged_records_make_few_log_lines(house, caplog):
    house.commit("g", {T: 5})
    [shard] = house.groups.shards
    unknown_types = [(bytes([1, number]), b"") for number in range(100)]
    shard.state_log.append(unknown_types, lambda error: None, lambda: None)
    house.settle()

    house.again()

    told = [line for line in caplog.messages if "records left out" in line]
    assert REASONS_MAX + 1 == len(told)
    assert "other reasons" in told[-1]
    assert f"count={100 - REASONS_MAX}" in told[-1]


def test_while_groups_are_loaded_requests_get_load_in_progress():
    house = GroupBroker()
    house.commit("g", {T: 5})
    again = house.again(start=False)
    again.groups.start()
    loading = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS

    assert [loading] == again.commit("g", {T: 6}, settle=False)
    assert loading == again.groups.fetch("g", None).error
    assert (loading, []) == again.listed()
    assert loading == again.groups.describe("g").error
    again.settle()
    assert {T: 5} == again.committed("g")


def raise_epochs(house, *, by):
    topic = house.state.topics[GROUPS_TOPIC]
    floors = [EpochFloor(topic.id, at, each.leader_epoch + by) for at, each in enumerate(topic.partitions)]
    house.do(RaiseEpochs(floors))
    house.settle()


def test_the_groups_are_served_without_interruption_in_the_next_leader_epoch(house):
    house.commit("g", {T: 5})
    waiting = house.commit("g", {T: 6}, settle=False)

    raise_epochs(house, by=1)

    assert [ErrorCode.NONE] == waiting
    assert {T: 6} == house.committed("g")


def test_the_groups_are_loaded_again_after_a_missed_leader_epoch(house):
    house.commit("g", {T: 5})
    waiting = house.commit("g", {T: 6}, settle=False)

    raise_epochs(house, by=2)

    assert [ErrorCode.NOT_COORDINATOR] == waiting
    assert house.committed("g") in ({T: 5}, {T: 6})
    assert [ErrorCode.NONE] == house.commit("g", {T: 7})


def test_one_step_of_expiry_checks_fewer_groups_if_they_have_many_offsets(monkeypatch):
    house = GroupBroker(settings={"offsets.retention.minutes": "1"})
    for number in range(5):
        house.commit(f"g{number}", {("t", index): 1 for index in range(10)})
    monkeypatch.setattr(coordinator, "OFFSETS_PER_SLICE", 15)
    looked: list[str] = []
    monkeypatch.setattr(
        GroupShard, "expire", lambda shard, hosted, *times_ms: looked.append(hosted.group.group_id)
    )

    house.clock.advance(10 * MINUTE_MS)
    assert 2 == len(looked)
    for _ in range(3):
        house.clock.advance(100)

    assert [f"g{number}" for number in range(5)] == looked


def test_a_group_with_thousands_of_commits_under_way_knows_them_all(house):
    responses = [house.commit("g", {("t", number): 5}, settle=False) for number in range(1000)]
    [hosted] = house.groups.hosted_groups()
    assert 1000 == len(hosted.offsets.partitions(lambda topic: True))

    house.settle()

    assert [[ErrorCode.NONE]] * 1000 == responses
    assert (False, 1000) == (hosted.offsets.has_pending_commits, len(house.committed("g")))


def test_a_disk_that_refuses_writes_is_logged_once_and_no_offset_is_lost(caplog):
    house = GroupBroker(settings={"offsets.retention.minutes": "1"})
    for number in range(5):
        house.commit(f"g{number}", {T: number})
    house.disk.fail = lambda what, path: errno.ENOSPC if what == "append" else None

    house.clock.advance(10 * MINUTE_MS)
    house.settle()

    assert 1 == sum("old offsets not forgotten" in line for line in caplog.messages)
    assert 5 == len(house.listed()[1])


# -- what the broker's log says


def test_a_rebalance_logs_one_line_at_its_begin_and_one_at_its_end(house, caplog):
    """An operator sees the reason of a rebalance without asking the members."""
    caplog.set_level("INFO", logger="kbroker")
    first = house.stable("g", "t")
    house.join("g", reason="x" * 30_000)

    stable, rebalances = [line for line in caplog.messages if line.startswith("group ") and "group=g" in line]

    assert f"group stable group=g generation={first.generation} members=1" == stable
    assert rebalances.startswith(f'group rebalances group=g generation={first.generation} why="c joins: xxx')
    assert len(rebalances) < 300
