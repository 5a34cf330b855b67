"""DescribeLogDirs, AlterReplicaLogDirs."""

from uuid import UUID

import pytest

from kbroker.cluster.commands import CreateTopics, NewTopic
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.cluster import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
)
from kbroker.server.handlers.log_dirs import handle_alter_replica_log_dirs, handle_describe_log_dirs
from tests.support.in_memory_broker import NODE, PLAIN, InMemoryBroker


@pytest.fixture
def house():
    house = InMemoryBroker()
    return house


async def log_dir(house, asked=None, *, version=5):
    topics = (
        None
        if asked is None
        else [DescribableLogDirTopic(topic=name, partitions=list(indexes)) for name, indexes in asked]
    )
    request = DescribeLogDirsRequest(topics=topics)
    [result] = (await house.ask(handle_describe_log_dirs, request, version=version)).results
    assert house.directory.path == result.log_dir
    return result


def sizes(result):
    return {
        (topic.name, each.partition_index): each.partition_size
        for topic in result.topics
        for each in topic.partitions
    }


@pytest.mark.parametrize("version", range(1, 6))
async def test_every_partition_is_shown_with_its_size(house, version):
    """Also those that nobody has touched yet: they have no files, and are not opened for the answer."""
    house.create("a", 2)
    house.create("b")
    house.produce("a", b"x" * 100, partition=1)

    result = await log_dir(house, version=version)

    assert ErrorCode.NONE == result.error_code
    shown = sizes(result)
    assert {("a", 0), ("a", 1), ("b", 0)} == set(shown)
    assert 0 == shown["a", 0] == shown["b", 0]
    assert house.partitions.get("a", 1).log.size == shown["a", 1] > 100
    assert 1 == len(house.partitions)


async def test_partitions_are_chosen_and_unknown_ones_left_out(house):
    house.create("a", 2)
    house.create("b")

    result = await log_dir(house, [("a", [1, 9, -1, 1]), ("no", [0]), ("b", [])])

    assert {("a", 1): 0} == sizes(result)
    assert ["a"] == [topic.name for topic in result.topics]


async def test_a_topic_that_is_named_twice_is_told_once(house):
    house.create("a", 2)

    result = await log_dir(house, [("a", [0]), ("a", [1, 0])])

    assert [("a", [0, 1])] == [
        (topic.name, [each.partition_index for each in topic.partitions]) for topic in result.topics
    ]


async def test_an_empty_list_asks_for_the_directory_alone(house):
    house.create("a")

    assert [] == (await log_dir(house, [])).topics


async def test_partitions_of_other_brokers_are_not_here(house):
    house.register(2, PLAIN)
    house.create("theirs", replicas=(2,))

    assert {} == sizes(await log_dir(house))


async def test_the_free_space_is_told(house):
    result = await log_dir(house)

    assert 0 < result.usable_bytes <= result.total_bytes
    assert not result.is_cordoned


async def test_a_failed_directory_says_so(house):
    house.create("a")
    house.directory.health.fail("gone")

    result = await log_dir(house)

    assert (ErrorCode.KAFKA_STORAGE_ERROR, []) == (result.error_code, result.topics)


async def test_a_replica_is_confirmed_in_the_one_log_directory_and_in_no_other(house):
    house.register(2, PLAIN)
    house.do(CreateTopics([NewTopic("t", UUID(int=7), [(NODE,), (2,)])]))
    topics = [AlterReplicaLogDirTopic(name="t", partitions=[0, 1, 2])]
    dirs = [AlterReplicaLogDir(path=path, topics=topics) for path in (f"{house.directory.path}/", "/other")]

    response = await house.ask(
        handle_alter_replica_log_dirs, AlterReplicaLogDirsRequest(dirs=dirs), version=2
    )

    assert [
        [ErrorCode.NONE, ErrorCode.REPLICA_NOT_AVAILABLE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION],
        [ErrorCode.LOG_DIR_NOT_FOUND] * 3,
    ] == [[each.error_code for each in topic.partitions] for topic in response.results]
