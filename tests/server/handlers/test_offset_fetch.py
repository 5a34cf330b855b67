"""OffsetFetch: committed offsets of one group and of many, by name and by id, in each version."""

from __future__ import annotations

import pytest

from kbroker.errors import ErrorCode
from kbroker.groups.events import FetchedOffsets, Offset
from kbroker.protocol.codec import decode, encode_body
from kbroker.protocol.messages.offsets import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from kbroker.protocol.wire import ZERO_UUID
from kbroker.server.handlers.offset_fetch import UNIFORM_MAX, handle_offset_fetch
from tests.support.fake_groups import FakeGroups
from tests.support.groups import GroupBroker
from tests.support.in_memory_broker import InMemoryBroker

NO_SUCH_ID = bytes(range(16))


@pytest.fixture
def groups() -> FakeGroups:
    groups = FakeGroups()
    groups.offsets["group"] = {
        ("t", 1): Offset(7, 3, "hi", 1, -1, ZERO_UUID),
        ("t", 0): Offset(6, -1, "", 1, -1, ZERO_UUID),
        ("gone", 0): Offset(5, -1, "", 1, -1, ZERO_UUID),
    }
    return groups


@pytest.fixture
def house(groups: FakeGroups) -> InMemoryBroker:
    house = InMemoryBroker(groups=groups)
    house.create("t", partitions=2)
    return house


async def fetch(house: InMemoryBroker, request: OffsetFetchRequest, version: int) -> OffsetFetchResponse:
    response = await house.ask(handle_offset_fetch, request, version=version)
    return decode(OffsetFetchResponse, version, encode_body(response, version))


def seen(topics) -> list:
    return [
        (
            topic.name,
            [
                (each.partition_index, each.committed_offset, each.committed_leader_epoch, each.metadata)
                for each in topic.partitions
            ],
        )
        for topic in topics
    ]


def one(topics: list[tuple[str, list[int]]] | None, group_id: str = "group") -> OffsetFetchRequest:
    return OffsetFetchRequest(
        group_id=group_id,
        topics=None
        if topics is None
        else [OffsetFetchRequestTopic(name=name, partition_indexes=indexes) for name, indexes in topics],
    )


def named(
    topics: list[tuple[str | bytes, list[int]]] | None, group_id: str = "group"
) -> OffsetFetchRequestGroup:
    return OffsetFetchRequestGroup(
        group_id=group_id,
        topics=None
        if topics is None
        else [
            OffsetFetchRequestTopics(topic_id=topic, partition_indexes=indexes)
            if isinstance(topic, bytes)
            else OffsetFetchRequestTopics(name=topic, partition_indexes=indexes)
            for topic, indexes in topics
        ],
    )


@pytest.mark.parametrize("version", range(1, 8))
async def test_q46_committed_offsets_are_returned_and_minus_one_for_the_others(house, version):
    response = await fetch(house, one([("t", [1, 9]), ("nowhere", [0])]), version)

    epoch = 3 if version >= 5 else -1
    assert [("t", [(1, 7, epoch, "hi"), (9, -1, -1, "")]), ("nowhere", [(0, -1, -1, "")])] == seen(
        response.topics
    )
    assert [0, 0, 0] == [each.error_code for topic in response.topics for each in topic.partitions]


@pytest.mark.parametrize("version", range(2, 8))
async def test_q46_null_is_all_of_a_groups_offsets(house, version):
    response = await fetch(house, one(None), version)

    epoch = 3 if version >= 5 else -1
    assert [("gone", [(0, 5, -1, "")]), ("t", [(0, 6, -1, ""), (1, 7, epoch, "hi")])] == seen(response.topics)


async def test_an_empty_topic_list_returns_no_offsets(house):
    response = await fetch(house, one([]), 7)

    assert [] == response.topics


@pytest.mark.parametrize(
    ("version", "whole", "each"), [(1, 0, [16]), (2, 16, [16]), (3, 16, [16]), (4, 16, []), (7, 16, [])]
)
async def test_a_group_of_another_coordinator_is_an_error_of_all(house, groups, version, whole, each):
    groups.fetch_error = ErrorCode.NOT_COORDINATOR

    response = await fetch(house, one([("t", [1])]), version)

    assert whole == response.error_code
    assert each == [found.error_code for topic in response.topics for found in topic.partitions]


@pytest.mark.parametrize("version", (8, 9))
async def test_q46_many_groups_are_answered_from_v8_on(house, version):
    request = OffsetFetchRequest(
        groups=[named([("t", [1, 9])]), named(None), named(None, "nobody")], require_stable=True
    )

    response = await fetch(house, request, version)

    assert ["group", "group", "nobody"] == [group.group_id for group in response.groups]
    assert [
        [("t", [(1, 7, 3, "hi"), (9, -1, -1, "")])],
        [("gone", [(0, 5, -1, "")]), ("t", [(0, 6, -1, ""), (1, 7, 3, "hi")])],
        [],
    ] == [seen(group.topics) for group in response.groups]


@pytest.mark.parametrize("version", (8, 9, 10))
async def test_a_group_that_is_named_too_often_is_refused(house, version):
    """Of 10 KB that name it 2,000 times the answer would be 2,000 times all its offsets."""
    request = OffsetFetchRequest(groups=[named(None)] * 11 + [named(None, "nobody")])

    response = await fetch(house, request, version)

    assert [42] * 11 + [0] == [group.error_code for group in response.groups]
    assert not any(group.topics for group in response.groups)
    allowed = await fetch(house, OffsetFetchRequest(groups=[named(None)] * 10), version)
    assert [0] * 10 == [group.error_code for group in allowed.groups]


async def test_a_partition_that_is_named_too_often_is_refused(house):
    """Each time its metadata would be told, up to 4 KB."""
    response = await fetch(house, one([("t", [1] * 11)]), 7)
    assert (42, []) == (response.error_code, response.topics)
    many = await fetch(house, OffsetFetchRequest(groups=[named([("t", [1] * 11)])]), 8)
    assert [42] == [group.error_code for group in many.groups]

    for allowed in ([1] * 10, [1, *range(50, 100)], [77] * 100):
        assert 0 == (await fetch(house, one([("t", allowed)]), 7)).error_code


async def test_a_group_is_refused_and_the_others_are_answered(house, groups):
    groups.fetch_error = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS

    response = await fetch(house, OffsetFetchRequest(groups=[named([("t", [1])]), named(None)]), 9)

    assert [("group", 14, []), ("group", 14, [])] == [
        (group.group_id, group.error_code, group.topics) for group in response.groups
    ]


async def test_from_v10_on_topics_have_ids(house, groups):
    known = house.state.topics["t"].id.bytes
    request = OffsetFetchRequest(groups=[named([(known, [1, 9]), (NO_SUCH_ID, [0])]), named(None)])

    response = await fetch(house, request, 10)

    asked, everything = response.groups
    assert [
        (known, [(1, 7, 0), (9, -1, 0)]),
        (NO_SUCH_ID, [(0, -1, ErrorCode.UNKNOWN_TOPIC_ID)]),
    ] == [
        (
            topic.topic_id,
            [(each.partition_index, each.committed_offset, each.error_code) for each in topic.partitions],
        )
        for topic in asked.topics
    ]
    assert [known] == [topic.topic_id for topic in everything.topics], "what is gone has no id to say"
    assert [("group", [("t", 1), ("t", 9)]), ("group", None)] == groups.asked


# Topics without offsets


async def entries(house, version: int, *topics: tuple[str, list[int]], stable: bool = False) -> list:
    """Return the index, offset and error code of each requested partition."""
    request = one(list(topics)) if version < 8 else OffsetFetchRequest(groups=[named(list(topics))])
    request.require_stable = stable
    response = await fetch(house, request, version)
    return [
        [(each.partition_index, each.committed_offset, each.error_code) for each in topic.partitions]
        for topic in (response.topics if version < 8 else response.groups[0].topics)
    ]


@pytest.mark.parametrize("version", [4, 9])
async def test_a_topic_without_offsets_is_not_looked_up_and_keeps_the_requests_order(house, groups, version):
    found = await entries(house, version, ("u", [2, 0, 7, 0]), ("t", [1]), ("v", []))

    assert [[(2, -1, 0), (0, -1, 0), (7, -1, 0), (0, -1, 0)], [(1, 7, 0)], []] == found
    assert [("group", [("t", 1)])] == groups.asked


@pytest.mark.parametrize("version", [4, 9])
async def test_the_first_commit_in_a_topic_and_its_deletion_show_at_once(version):
    house, asked = GroupBroker(), [("t", [1, 0]), ("u", [1, 0])]
    for name in "tu":
        house.create(name, partitions=2)
    absent = [(1, -1, 0), (0, -1, 0)]
    assert [absent, absent] == await entries(house, version, *asked)

    house.commit("group", {("t", 0): 3})
    assert [[(1, -1, 0), (0, 3, 0)], absent] == await entries(house, version, *asked)

    house.commit("group", {("u", 1): 4})
    house.forget("group", ("t", 0))
    assert [absent, [(1, 4, 0), (0, -1, 0)]] == await entries(house, version, *asked)
    assert {"u"} == house.groups.topics_with_offsets("group", ["t", "u"])


async def test_a_broker_that_is_not_the_coordinator_does_not_report_absent_offsets():
    house = GroupBroker()
    house.leased = False

    assert [[(0, -1, ErrorCode.NOT_COORDINATOR)]] == await entries(house, 1, ("t", [0]))


@pytest.mark.parametrize("version", [7, 9])
async def test_a_topics_first_offset_is_unstable_while_its_transaction_is_open(house, groups, version):
    groups.fetch = lambda *_: FetchedOffsets(ErrorCode.NONE, {}, frozenset({("u", 1)}))

    assert [[(0, -1, 0), (1, -1, 88)]] == await entries(house, version, ("u", [0, 1]), stable=True)
    assert [[(0, -1, 0), (1, -1, 0)]] == await entries(house, version, ("u", [0, 1]))


@pytest.mark.parametrize(
    ("topics", "partitions", "pauses"),
    [(900, 10, 0), (3100, 1, 3), (3, UNIFORM_MAX, 3), (1, UNIFORM_MAX + 1, 16)],
)
def test_topics_without_offsets_are_answered_in_slices(house, topics, partitions, pauses):
    request = one([(f"u{number}", list(range(partitions))) for number in range(topics)])

    house.begin(handle_offset_fetch, house.call(7), request)

    for _ in range(pauses):
        assert house.loop.driver.running
        house.step()
    assert not house.loop.driver.running
