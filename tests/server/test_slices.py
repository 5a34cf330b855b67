"""Requests that ask for much: how often the loop breathes, and what that changes (nothing)."""

from __future__ import annotations

from typing import Any

import pytest

from kbroker.cooperative import SLICE
from kbroker.errors import ErrorCode
from kbroker.groups.events import CommitResult, Described, Listed, MemberView, Offset
from kbroker.protocol.messages.configs import ListConfigResourcesRequest
from kbroker.protocol.messages.groups import (
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    FindCoordinatorRequest,
    ListGroupsRequest,
)
from kbroker.protocol.messages.metadata import (
    DescribeTopicPartitionsRequest,
    MetadataRequest,
)
from kbroker.protocol.messages.offsets import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from kbroker.protocol.wire import ZERO_UUID
from kbroker.server.handlers.configs import handle_list_config_resources
from kbroker.server.handlers.coordinators import handle_find_coordinator
from kbroker.server.handlers.group_views import (
    DELETION_ITEMS,
    handle_delete_groups,
    handle_describe_groups,
    handle_list_groups,
)
from kbroker.server.handlers.metadata import handle_metadata
from kbroker.server.handlers.offset_fetch import handle_offset_fetch
from kbroker.server.handlers.offsets import handle_offset_commit
from kbroker.server.handlers.topic_partitions import handle_describe_topic_partitions
from tests.support.fake_groups import FakeGroups
from tests.support.in_memory_broker import InMemoryBroker

MANY = [f"group-{number}" for number in range(3 * SLICE + 5)]


@pytest.fixture
def groups() -> FakeGroups:
    groups = FakeGroups()
    groups.listed = ErrorCode.NONE, [Listed(name, "", "Empty", "classic") for name in MANY]
    return groups


@pytest.fixture
def house(groups) -> InMemoryBroker:
    house = InMemoryBroker(groups=groups)
    house.create("t", partitions=3 * SLICE + 5)
    return house


def ask(house, handler, request, version) -> tuple[Any, int]:
    """What a handler answers in the end, and how often the loop had its turn before."""
    slot, pauses = house.begin(handler, house.call(version), request), 0
    while house.loop.driver.running:
        house.step()
        pauses += 1
    return slot.response, pauses


def test_many_groups_are_described_in_slices(house):
    response, pauses = ask(house, handle_describe_groups, DescribeGroupsRequest(groups=MANY), 6)

    assert 3 == pauses
    assert MANY == [each.group_id for each in response.groups]


def test_members_count_towards_the_slices_of_describe_groups(house, groups):
    members = (MemberView("m", None, "c", "/h", b"", b""),) * SLICE
    groups.described = {name: Described(ErrorCode.NONE, "Stable", "", "", members) for name in "abcd"}

    response, pauses = ask(house, handle_describe_groups, DescribeGroupsRequest(groups=list("abcd")), 6)

    assert (4, 4) == (len(response.groups), pauses)


def test_many_groups_are_listed_in_slices(house):
    response, pauses = ask(house, handle_list_groups, ListGroupsRequest(states_filter=["Empty"]), 4)

    assert 3 == pauses
    assert MANY == [each.group_id for each in response.groups]


async def test_many_groups_are_deleted_slice_by_slice(house, groups):
    request = DeleteGroupsRequest(groups_names=[*MANY, MANY[0]])
    groups.errors = {MANY[1]: ErrorCode.NON_EMPTY_GROUP}

    response = await house.ask(handle_delete_groups, request, version=2)

    # Each group's offsets are read too, for the list of changes.
    assert DELETION_ITEMS * 3 + 1 == len(groups.asked) - len(MANY)
    assert MANY == [each.group_id for each in response.results]
    assert ErrorCode.NON_EMPTY_GROUP == response.results[1].error_code


def test_many_coordinators_are_found_in_slices(house):
    house.create("__consumer_offsets")
    request = FindCoordinatorRequest(key_type=0, coordinator_keys=MANY)

    response, pauses = ask(house, handle_find_coordinator, request, 4)

    assert 3 == pauses
    assert MANY == [each.key for each in response.coordinators]


async def test_many_coordinators_are_found_when_the_topic_had_to_be_made(house):
    request = FindCoordinatorRequest(key_type=0, coordinator_keys=MANY)

    response = await house.ask(handle_find_coordinator, request, version=4)

    assert MANY == [each.key for each in response.coordinators]


def test_the_metadata_of_all_topics_is_built_in_slices(house):
    for name in "uv":
        house.create(name, partitions=SLICE)
    house.create("w")

    response, pauses = ask(house, handle_metadata, MetadataRequest(topics=None), 12)

    assert (list("tuvw"), 3) == ([topic.name for topic in response.topics], pauses)


def test_offsets_of_many_groups_are_fetched_in_slices(house, groups):
    groups.offsets = {name: {("t", 0): Offset(7, -1, "", 1, -1, ZERO_UUID)} for name in MANY}
    request = OffsetFetchRequest(
        groups=[
            OffsetFetchRequestGroup(
                group_id=name, topics=[OffsetFetchRequestTopics(name="t", partition_indexes=[0])]
            )
            for name in MANY
        ]
    )

    response, pauses = ask(house, handle_offset_fetch, request, 8)

    assert 9 <= pauses  # a group, its offset and its answer count
    assert MANY == [each.group_id for each in response.groups]


@pytest.mark.parametrize("version", [7, 8, 10])
def test_many_offsets_of_a_group_are_fetched_in_slices(house, groups, version):
    partitions = range(3 * SLICE)
    groups.offsets["g"] = {
        ("t", index): Offset(index, -1, "", 1, -1, ZERO_UUID) for index in reversed(partitions)
    }
    of_group = OffsetFetchRequestGroup(group_id="g", topics=None)
    request = OffsetFetchRequest(group_id="g", topics=None, groups=[of_group] if version > 7 else [])

    response, pauses = ask(house, handle_offset_fetch, request, version)

    [topic] = response.groups[0].topics if version > 7 else response.topics
    assert list(partitions) == [each.partition_index for each in topic.partitions]
    assert list(partitions) == [each.committed_offset for each in topic.partitions]
    assert 6 <= pauses


async def test_many_offsets_are_committed_in_slices(house, groups):
    groups.response = CommitResult(ErrorCode.NONE)
    partitions = [
        OffsetCommitRequestPartition(partition_index=index, committed_offset=index)
        for index in (*range(3 * SLICE + 5), 9 * SLICE)
    ]
    house.services = house.services_with(groups=groups, clock=house.clock)
    request = OffsetCommitRequest(
        group_id="g", topics=[OffsetCommitRequestTopic(name="t", partitions=partitions)]
    )

    response, pauses = ask(house, handle_offset_commit, request, 8)

    assert 3 == pauses
    assert [(("t", 0), 0), (("t", SLICE), SLICE)] == [
        ((topic, index), offset.offset) for topic, index, offset in groups.event.offsets[::SLICE][:2]
    ]
    errors = [each.error_code for each in response.topics[0].partitions]
    assert [ErrorCode.NONE] * (3 * SLICE + 5) + [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION] == errors


def test_a_commit_with_many_topics_and_no_partitions_is_handled_in_slices(house):
    request = OffsetCommitRequest(group_id="g", topics=[OffsetCommitRequestTopic(name=name) for name in MANY])

    response, pauses = ask(house, handle_offset_commit, request, 8)

    assert 3 == pauses
    assert MANY == [each.name for each in response.topics]


async def test_an_error_of_a_large_commit_is_that_of_each_partition_that_there_is(house, groups):
    groups.response = CommitResult(ErrorCode.ILLEGAL_GENERATION)
    house.services = house.services_with(groups=groups, clock=house.clock)
    partitions = [OffsetCommitRequestPartition(partition_index=index) for index in (9 * SLICE, *range(SLICE))]
    request = OffsetCommitRequest(
        group_id="g", topics=[OffsetCommitRequestTopic(name="t", partitions=partitions)]
    )

    response = await house.ask(handle_offset_commit, request, version=8)

    errors = [each.error_code for each in response.topics[0].partitions]
    assert [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION] + [ErrorCode.ILLEGAL_GENERATION] * SLICE == errors


def test_many_resources_are_listed_in_slices(house):
    for number in range(SLICE):
        house.create(f"more-{number}")

    response, pauses = ask(
        house, handle_list_config_resources, ListConfigResourcesRequest(resource_types=[2]), 1
    )

    assert (SLICE + 1, 1) == (len(response.config_resources), pauses)


def test_a_large_page_of_partitions_is_made_in_slices(house):
    house.create("u", partitions=SLICE)
    request = DescribeTopicPartitionsRequest(topics=[], response_partition_limit=5 * SLICE)
    house.settings.apply_dynamic("", {"max.request.partition.size.limit": str(5 * SLICE)})

    response, pauses = ask(house, handle_describe_topic_partitions, request, 0)

    assert ["t", "u"] == [each.name for each in response.topics]
    assert 1 <= pauses
