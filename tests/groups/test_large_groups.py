"""Groups of thousands, and thousands of groups: what is done for all of them at once is done slice by slice."""

from __future__ import annotations

import pytest

from kbroker.cooperative import PAUSE
from kbroker.errors import ErrorCode
from kbroker.groups import group_shard
from kbroker.groups.events import (
    DeleteOffsets,
    DeleteOffsetsResult,
    Heartbeat,
    HeartbeatResult,
    Join,
    JoinResult,
    Leave,
    LeaveResult,
    LeavingMember,
    Protocol,
    Sync,
    SyncResult,
)
from tests.support.groups import GroupBroker
from tests.support.raw_groups import subscription

MEMBERS = 45
SLICE = 10
T = ("t", 0)


@pytest.fixture
def house(monkeypatch) -> GroupBroker:
    monkeypatch.setattr("kbroker.cooperative.SLICE", SLICE)
    monkeypatch.setattr(group_shard, "REPLY_ITEMS", 1)
    return GroupBroker(settings={"group.initial.rebalance.delay.ms": "1000"})


def gather(house: GroupBroker, responses: list, members: int = MEMBERS) -> None:
    """A generation of so many, of which the first slice has been answered."""
    for number in range(members):
        house.groups.handle(
            "g",
            Join(
                responses.append,
                "",
                None,
                f"c{number}",
                "/127.0.0.1",
                1_800_000,
                60_000,
                "consumer",
                (Protocol("range", subscription("t")),),
                False,
                False,
            ),
        )
    while not responses:
        house.clock.advance(1000)


def sync(house: GroupBroker, joined: list[JoinResult]) -> list[SyncResult]:
    """All ask for their assignments, the leader last."""
    responses: list[SyncResult] = []
    given = tuple((each.member_id, each.member_id.encode()) for each in joined)
    for each in sorted(joined, key=lambda each: each.member_id == each.leader):
        leads = each.member_id == each.leader
        house.groups.handle(
            "g",
            Sync(responses.append, each.generation, each.member_id, None, None, None, given if leads else ()),
        )
    return responses


def test_members_of_a_generation_are_answered_slice_by_slice(house):
    responses: list[JoinResult] = []
    gather(house, responses)

    seen = [len(responses)]
    while len(responses) < MEMBERS:
        house.clock.advance(0)
        seen.append(len(responses))

    assert [10, 20, 30, 40, 45] == seen
    assert {(ErrorCode.NONE, 1)} == {(each.error, each.generation) for each in responses}
    assert [MEMBERS] == [len(each.members) for each in responses if each.members]


def test_a_request_during_many_answers_is_answered_after_them(house):
    responses: list = []
    gather(house, responses)

    house.groups.handle("g", Leave(responses.append, (LeavingMember(responses[0].member_id, None),)))
    house.settle()

    assert [JoinResult] * MEMBERS + [LeaveResult] == [type(each) for each in responses]


def test_a_heartbeat_of_a_member_that_is_answered_already_is_served(house):
    responses: list[JoinResult] = []
    gather(house, responses)
    house.settle()
    beats: list[HeartbeatResult] = []

    house.groups.handle("g", Heartbeat(beats.append, 1, responses[0].member_id, None))

    assert [HeartbeatResult(ErrorCode.NONE)] == beats


def test_a_large_group_is_written_and_assigned_slice_by_slice(house):
    joined: list[JoinResult] = []
    gather(house, joined)
    house.settle()

    responses = sync(house, joined)
    slices = 0
    while not responses:
        house.broker.settle()
        house.clock.advance(0)
        slices += 1
    house.settle()

    assert 5 <= slices  # that many to make the record, then all is there at once but the answers
    assert MEMBERS == len(responses)
    assert {each.member_id.encode() for each in joined} == {each.assignment for each in responses}
    described = house.groups.describe("g")
    assert "Stable" == described.state
    assert described == house.again().groups.describe("g")


def test_the_deletion_of_a_group_follows_its_pending_records_in_the_log(house):
    joined: list[JoinResult] = []
    gather(house, joined)
    house.settle()
    sync(house, joined)
    house.groups.handle(
        "g", Leave(joined.append, tuple(LeavingMember(each.member_id, None) for each in joined))
    )

    assert {"g": ErrorCode.NONE} == house.delete("g")

    assert (b"\0\2\0\1g", None) == (house.log_of("g")[-1].key, house.log_of("g")[-1].value)
    assert (ErrorCode.NONE, []) == house.again().listed()


def test_members_that_wait_for_their_slice_are_answered_at_a_stop(house):
    responses: list[JoinResult] = []
    gather(house, responses)
    assert SLICE == len(responses)

    house.groups.stop()

    assert [1] * MEMBERS == [each.generation for each in responses]


# -- a topic that many groups have read


def committed(house: GroupBroker, groups: int) -> None:
    topic_id = house.create("t").id.bytes
    for number in range(groups):
        house.commit(f"g{number}", {T: house.offset(5, topic_id=topic_id)})


def test_offsets_of_a_deleted_topic_are_removed_slice_by_slice(house):
    committed(house, 10)
    before = house.partitions.get("__consumer_offsets", 0).log.end

    house.delete_topic("t")
    ends = []
    for _ in range(10):
        house.broker.settle()
        ends.append(house.partitions.get("__consumer_offsets", 0).log.end - before)
        house.clock.advance(0)

    assert ends == sorted(ends)
    assert (True, 10) == (1 <= ends[0] <= 2, ends[-1])
    assert [{}] * 10 == [house.committed(f"g{number}") for number in range(10)]
    again = house.again()
    assert [{}] * 10 == [again.committed(f"g{number}") for number in range(10)]


def test_offsets_committed_to_a_recreated_topic_stay(house):
    committed(house, 10)

    house.delete_topic("t")
    topic_id = house.create("t").id.bytes
    house.commit("g8", {T: house.offset(3, topic_id=topic_id)}, settle=False)
    house.broker.settle()  # committed
    house.commit("g9", {T: house.offset(4, topic_id=topic_id)}, settle=False)  # under way
    house.settle()

    expected = [{}] * 8 + [{T: 3}, {T: 4}]
    assert expected == [house.committed(f"g{number}") for number in range(10)]
    again = house.again()
    assert expected == [again.committed(f"g{number}") for number in range(10)]


def test_many_offsets_of_one_group_are_removed_slice_by_slice(house):
    topic_id = house.create("t", 45).id.bytes
    house.commit("g", {("t", index): house.offset(5, topic_id=topic_id) for index in range(45)})
    before = house.partitions.get("__consumer_offsets", 0).log.end

    house.delete_topic("t")
    ends = []
    for _ in range(5):
        house.broker.settle()
        ends.append(house.partitions.get("__consumer_offsets", 0).log.end - before)
        house.clock.advance(0)

    assert [10, 20, 30, 40, 45] == ends
    assert {} == house.again().committed("g")


def test_a_load_takes_no_longer_beside_many_long_jobs_of_groups_than_beside_one(monkeypatch):
    monkeypatch.setattr("kbroker.cooperative.SLICE", SLICE)

    def iterations_beside(jobs: int) -> int:
        house = GroupBroker()
        committed(house, 10)
        again = house.again(start=False)
        for _ in range(jobs):
            again.broker.scheduler.groups.add(PAUSE for _ in range(1000))
        again.groups.start()
        for iteration in range(1000):
            if not again.groups.shards.loading:
                return iteration
            again.broker.settle()
            again.clock.advance(0)
        raise AssertionError("it never loads")

    assert 2 < iterations_beside(1) == iterations_beside(50)


def test_a_removal_that_a_reload_interrupts_is_done_after_it(house):
    committed(house, 10)
    house.delete_topic("t")

    house.groups.shards.at(0).state_log.read_anew()
    house.settle()

    assert [{}] * 10 == [house.committed(f"g{number}") for number in range(10)]


def test_queued_removals_are_all_done_after_a_reload(house, caplog):
    committed(house, 10)
    house.create("u")
    house.commit("g0", {("u", 0): 6})
    house.delete_topic("t")
    house.delete_topic("u")

    house.groups.shards.at(0).state_log.read_anew()
    house.settle()

    assert [{}] * 10 == [house.committed(f"g{number}") for number in range(10)]
    assert [] == [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]


# -- very many offsets that are forgotten on demand


def kept(house: GroupBroker) -> list[tuple[str, int]]:
    """A group that has committed to two topics, and left."""
    where = [(topic, index) for topic in ("t", "u") for index in range(15)]
    house.commit("g", dict.fromkeys(where, 5))
    return where


def forget(house: GroupBroker, where: list[tuple[str, int]]) -> list[DeleteOffsetsResult]:
    responses: list[DeleteOffsetsResult] = []
    house.groups.delete_offsets("g", DeleteOffsets(responses.append, tuple(where)))
    return responses


def test_a_large_offset_delete_is_done_slice_by_slice(house):
    where = kept(house)
    before = house.partitions.get("__consumer_offsets", 0).log.end

    responses = forget(house, [*where, ("v", 0)])
    ends = []
    for _ in range(4):
        house.broker.settle()
        ends.append(house.partitions.get("__consumer_offsets", 0).log.end - before)
        house.clock.advance(0)

    assert [10, 20, 30, 30] == ends
    assert [DeleteOffsetsResult(ErrorCode.NONE, (ErrorCode.NONE,) * 31)] == responses
    assert {} == house.committed("g") == house.again().committed("g")


def test_an_offset_delete_spares_topics_subscribed_to_meanwhile(house):
    where = kept(house)
    responses = forget(house, where)

    joined: list[JoinResult] = []
    house.groups.handle(
        "g",
        Join(
            joined.append,
            "",
            None,
            "c",
            "/1",
            10_000,
            60_000,
            "consumer",
            (Protocol("range", subscription("u")),),
            False,
            False,
        ),
    )
    house.clock.advance(1000)
    house.settle()

    refused = [error is ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC for error in responses[0].partitions]
    assert [False] * 10 == refused[:10]
    assert [not gone for gone in refused] == [each not in house.committed("g") for each in where]
    assert house.committed("g") == house.again().committed("g")


def test_an_offset_delete_ends_when_its_group_is_deleted(house):
    responses = forget(house, kept(house))

    assert {"g": ErrorCode.NONE} == house.delete("g")
    house.settle()

    assert [DeleteOffsetsResult(ErrorCode.NOT_COORDINATOR)] == responses


# -- a commit of very many offsets


def commit(house: GroupBroker, value: int, count: int = 45) -> list[ErrorCode]:
    return house.commit("g", {("t", index): value for index in range(count)}, settle=False)


def test_records_of_a_large_commit_are_made_slice_by_slice(house):
    responses = commit(house, 5)

    slices = 1
    while not house.log_of("g"):
        house.broker.settle()
        house.clock.advance(0)
        slices += 1
    house.settle()

    assert 6 == slices  # and the turn in which they are written
    assert [ErrorCode.NONE] == responses
    assert {("t", index): 5 for index in range(45)} == house.committed("g") == house.again().committed("g")


def test_a_committed_large_commit_is_seen_whole(house):
    responses = commit(house, 5)
    while not responses:
        house.broker.settle()
        house.clock.advance(0)
    assert house.groups.shards.at(0).groups["g"].offsets._storing is not None  # not all are stored yet

    assert {("t", index): 5 for index in range(45)} == house.committed("g")


def test_commits_of_a_group_apply_in_the_order_of_the_log(house):
    commit(house, 5)
    commit(house, 6)
    house.commit("g", {T: 7}, settle=False)
    house.settle()

    assert house.committed("g") == house.again().committed("g")


def test_a_large_commit_of_a_group_deleted_meanwhile_is_refused(house):
    house.commit("g", {T: 4})
    responses = commit(house, 5)

    assert {"g": ErrorCode.NONE} == house.delete("g")

    assert [ErrorCode.NOT_COORDINATOR] == responses
    assert (ErrorCode.NONE, []) == house.listed()
    assert (ErrorCode.NONE, []) == house.again().listed()


def test_a_large_commit_of_a_generation_that_ended_meanwhile_overwrites_nothing(house):
    """The next generation has committed by then, and was told that it counts."""
    first = house.join("g", topics=["t"])
    house.clock.advance(1000)
    [joined] = first
    house.sync("g", joined)
    offsets = {("t", index): 5 for index in range(45)}
    late = house.commit("g", offsets, generation=1, member=joined.member_id, settle=False)

    house.groups.handle("g", Leave(lambda _: None, (LeavingMember(joined.member_id, None),)))
    early = house.commit("g", {T: 7}, settle=False)
    house.settle()

    assert ([ErrorCode.NONE], [ErrorCode.UNKNOWN_MEMBER_ID]) == (early, late)
    assert {T: 7} == house.committed("g") == house.again().committed("g")


def test_a_large_commit_that_cannot_be_written_is_refused(house):
    offsets = {("t", index): house.offset(5, metadata="x" * 40_000) for index in range(45)}
    broken = []
    house.broker.scheduler.broken = lambda queue, error: broken.append(queue)

    responses = house.commit("g", offsets)

    assert ([ErrorCode.UNKNOWN_SERVER_ERROR], ["groups"]) == (responses, broken)
    assert {} == house.committed("g")


@pytest.mark.parametrize(("group", "looked_up"), [("new", 3), ("classic", 6)])  # with __consumer_offsets
def test_the_topics_that_a_join_may_need_are_looked_up_in_slices_and_once(monkeypatch, group, looked_up):
    house = GroupBroker()
    for name in "abcde":
        house.create(name)
    house.stable("classic", "e")
    monkeypatch.setattr("kbroker.cooperative.SLICE", 2)

    first, second = (list(house.groups.prepare_join(group, "abc")) for _ in range(2))

    assert (2, looked_up, []) == (max(first), sum(first), second)
