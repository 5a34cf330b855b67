"""Requests of fewer items than a slice whose items take long, and items that cost more than a clock shows."""

from __future__ import annotations

import dataclasses

import pytest

from kbroker.cluster.commands import AlterQuotas, CreateTopics, NewTopic, QuotaChange
from kbroker.cooperative import SLICE
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import new_uuid
from kbroker.protocol.messages import metadata, quotas, security, topics
from kbroker.protocol.messages.produce import ProduceRequest
from kbroker.protocol.records import build_batch, record
from kbroker.server.handlers.fetch import READ_AT_ONCE, handle_fetch
from kbroker.server.handlers.produce import STEP_BYTES, WRITE_BYTES
from kbroker.server.handlers.topics import DELETION_ITEMS
from kbroker.server.large_requests import Driver
from tests.server.many_partitions import fetch, stored, told
from tests.support.in_memory_broker import InMemoryBroker
from tests.support.raw_client import produce_batches
from tests.support.served import Served
from tests.support.storage import scheduler_on

pytestmark = pytest.mark.slow

NAMES = [f"x{number}" for number in range(2 * SLICE + 5)]


class OpeningClock:
    """A clock on which it takes a millisecond to open a partition, or to append its first record."""

    def __init__(self, house: InMemoryBroker, *, appending: bool) -> None:
        self._house, self._appending = house, appending
        self.wall_ms = house.broker.clock.wall_ms

    def done(self) -> int:
        partitions = self._house.partitions
        return sum(each.log.end > 0 for each in partitions) if self._appending else len(partitions)

    def monotonic(self) -> float:
        return 1 + self.done() / 1000

    def call_at(self, when, call):
        return self._house.loop.clock.call_at(when, call)  # long ago on that clock


@pytest.fixture
def house() -> InMemoryBroker:
    one = InMemoryBroker()
    return one


def timed(house: InMemoryBroker, *, appending: bool = False) -> OpeningClock:
    clock = OpeningClock(house, appending=appending)
    house.loop.driver = Driver(scheduler_on(clock).requests, house.loop.turn)
    house.services = dataclasses.replace(house.services, clock=clock, driver=house.loop.driver)
    return clock


async def in_turns(house: InMemoryBroker, request, version: int, done):
    """Return the response, and the most by which `done()` has risen in one turn."""
    served, counts = Served(house), [done()]
    served.begin(request, version)
    counts.append(done())
    while await served.step():
        counts.append(done())
    await served.finish()
    return served.response(request, version), max(map(int.__sub__, counts[1:], counts))


def production(names: str, partitions: int) -> ProduceRequest:
    batches = [(index, build_batch([record(b"%d" % index, timestamp=1)])) for index in range(partitions)]
    return produce_batches([(name, batches) for name in names], acks=1, timeout_ms=5_000)


# -- Produce and Fetch


@pytest.mark.parametrize("appending", [False, True])
async def test_a_small_produce_of_costly_batches_pauses_and_appends_each_once(house, appending):
    for name in "tu":
        house.create(name, partitions=20)
    clock = timed(house, appending=appending)

    response, most = await in_turns(house, production("tu", 20), 9, clock.done)

    assert most <= 12  # a step of the short path, and the first one of the long path
    assert [(name, [(index, 0, 0) for index in range(20)]) for name in "tu"] == [
        (topic.name, [(each.index, each.error_code, each.base_offset) for each in topic.partition_responses])
        for topic in response.responses
    ]
    assert [[b"%d" % index] for index in range(20)] == [stored(house, index) for index in range(20)]


@pytest.mark.parametrize("partitions", [SLICE // 2, SLICE + 1])
async def test_a_turn_writes_the_files_of_fewer_partitions_than_a_slice(house, partitions):
    house.create("t", partitions=partitions)

    _, most = await in_turns(house, production("t", partitions), 9, lambda: len(house.partitions))

    assert most <= STEP_BYTES // WRITE_BYTES < SLICE


async def test_a_small_fetch_of_costly_partitions_pauses_and_answers_each_once(house):
    house.create("t", partitions=6 * READ_AT_ONCE)
    house.produce("t", b"a", partition=6 * READ_AT_ONCE - 1)

    response, most = await in_turns(house, fetch(range(6 * READ_AT_ONCE)), 12, timed(house).done)

    assert most <= 2 * READ_AT_ONCE
    assert [(index, 0) for index in range(6 * READ_AT_ONCE)] == [each[:2] for each in told(response)]
    assert [6 * READ_AT_ONCE - 1] == [index for index, _, size in told(response) if size]


async def test_a_waiting_fetch_leaves_many_partitions_that_move_at_once_to_the_next_request(house):
    house.create("t", partitions=SLICE + 1)
    session = (await Served(house).ask(fetch(range(SLICE + 1), session_epoch=0), 12)).session_id
    request = fetch([], session_id=session, session_epoch=1, max_wait_ms=500, topics=[])
    waiting = house.begin(handle_fetch, house.call(12), request)
    batch = build_batch([record(b"a", timestamp=1)])
    for partition in house.partitions:
        partition.append(memoryview(bytearray(batch)), 1)

    assert [] == told(await house.finished(waiting))

    request.session_epoch = 2
    assert [len(batch)] * (SLICE + 1) == [size for _, _, size in told(await Served(house).ask(request, 12))]


# -- commands, which every broker applies without a pause


async def test_many_topics_are_created_grown_and_deleted_by_several_commands(house):
    served, sizes = Served(house), []
    new = [topics.CreatableTopic(name=name, num_partitions=1, replication_factor=1) for name in NAMES]
    more = [topics.CreatePartitionsTopic(name=name, count=3, assignments=None) for name in NAMES]

    for request, version, results in (
        (topics.CreateTopicsRequest(topics=new), 4, "topics"),
        (topics.CreatePartitionsRequest(topics=more), 3, "results"),
        (topics.DeleteTopicsRequest(topic_names=NAMES), 5, "responses"),
    ):
        response = await served.ask(request, version)
        assert [(name, 0) for name in NAMES] == [
            (each.name, each.error_code) for each in getattr(response, results)
        ]
        sizes.append(len(house.proposed) - sum(sizes))

    assert [3, 5, -(-len(NAMES) // (SLICE // (3 * DELETION_ITEMS)))] == sizes
    assert {} == house.state.topics


@pytest.mark.parametrize("error", [ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER])
async def test_no_command_follows_one_that_the_cluster_has_not_decided(house, error):
    async def propose(command):
        house.proposed.append(command)
        if len(house.proposed) > 1:
            raise KafkaError(error)
        return house.do(command)

    house.services = house.services_with(propose=propose)
    new = [topics.CreatableTopic(name=name, num_partitions=1, replication_factor=1) for name in NAMES]

    response = await Served(house).ask(topics.CreateTopicsRequest(topics=new), 4)

    assert [0] * SLICE + [error] * (SLICE + 5) == [each.error_code for each in response.topics]
    assert 2 == len(house.proposed)


async def test_topics_that_metadata_creates_are_proposed_in_slices(house):
    asked = [metadata.MetadataRequestTopic(name=name) for name in NAMES]

    response, most = await in_turns(
        house, metadata.MetadataRequest(topics=asked), 9, lambda: len(house.state.topics)
    )

    assert ([0] * len(NAMES), SLICE) == ([each.error_code for each in response.topics], most)


# -- small requests with large responses

UNKNOWN_USERS = [security.UserName(name=name) for name in NAMES]


@pytest.mark.parametrize(
    ("asked", "version", "results"),
    [
        (metadata.MetadataRequest(topics=None), 9, "topics"),
        (metadata.DescribeTopicPartitionsRequest(response_partition_limit=2 * SLICE), 0, "topics"),
        (quotas.DescribeClientQuotasRequest(), 1, "entries"),
        (security.DescribeUserScramCredentialsRequest(users=UNKNOWN_USERS), 0, "results"),
    ],
)
async def test_a_listing_is_made_with_pauses(house, asked, version, results):
    house.do(CreateTopics([NewTopic(name, new_uuid(house.random), [(1,)]) for name in NAMES]))
    house.do(AlterQuotas([QuotaChange((("user", name),), {"producer_byte_rate": 1e6}) for name in NAMES]))
    served = Served(house)

    response = await served.ask(asked, version)

    assert (True, True) == (len(getattr(response, results)) >= 2 * SLICE, served.pauses >= 3)
