"""Every reader of the client under a quota, a slow bucket and a deleted offset. Each one asks for offset 0."""

import asyncio
from contextlib import aclosing
from uuid import UUID

import pytest

from kbroker.bucket.archive.store import ArchiveStore
from kbroker.bucket.store import BucketUnavailable
from kbroker.cli.common import Failure
from kbroker.cli.restore import target
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.consuming import consumer, log_reader
from kbroker.client.errors import ClientError
from kbroker.client.producing import newest_keys
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.errors import KafkaError
from kbroker.mirror import side
from kbroker.mirror.topics import Topic
from kbroker.protocol.records import RecordBatch, build_batch, record
from kbroker.registry.topic import SchemaTopic
from kbroker.server.quotas.limits import FETCH, Quotas
from kbroker.testing import external, operations, remote_broker
from tests.support.inside import Broker
from tests.support.mirrors import run
from tests.support.raw_client import address_of
from tests.support.tiered_broker import TIERED, await_offloaded, tiering_options

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    def fail(store, block):
        raise BucketUnavailable("slow down")

    options = tiering_options(tmp_path_factory.mktemp("bucket"))
    with pytest.MonkeyPatch.context() as patch, Broker(options) as running:
        for topic, config in (
            ("throttled", {"retention.ms": -1}),
            ("deleted", {"retention.ms": -1}),
            ("slow", TIERED),
        ):
            running.create_topic(topic, config=config)
            for key in "0", "1":
                running.produce(topic, "value", key=key, timestamp=0)
        await_offloaded(running, "slow")
        run(running, "topic", "delete-records", "deleted", "--before", 1, "--partition", 0)
        run(running, "quota", "set", "--default-user", "consumer_byte_rate=1e9")
        # Reads must also fail between the tests. A read that outlived its test would otherwise fill the block cache.
        patch.setattr(ArchiveStore, "read_block", fail)
        yield running


@pytest.fixture
def throttled(monkeypatch):
    """Put the first Fetch above its quota, however slow the machine is."""

    def refuse(quotas, call, size):
        monkeypatch.undo()
        quotas.throttle(quotas.limit_for(FETCH, call), call.connection, 0.05, quotas.now())
        return False

    monkeypatch.setattr(Quotas, "fetched", refuse)
    yield
    assert Quotas.fetched is not refuse


@pytest.fixture
def slow(monkeypatch):
    """Shorten the readers' waits for blocks, which never arrive from the bucket."""
    monkeypatch.setattr(consumer, "STALL_SECONDS", 0)
    monkeypatch.setattr(log_reader, "REMOTE_SECONDS_MAX", 0.1)
    monkeypatch.setattr(target, "REMOTE_SECONDS_MAX", 0)
    monkeypatch.setattr(side, "REMOTE_WAIT_MS", 1)
    monkeypatch.setattr(
        remote_broker, "can_start", lambda: False
    )  # runs the fixtures' client in this process
    monkeypatch.setattr(operations, "REMOTE_SECONDS_MAX", 0.1)


async def consume(cluster, topic):
    def stop(words):
        raise ClientError(words)

    async with aclosing(consumer.Consumer(cluster, {(topic, 0): 0}, on_stall=stop).read()) as chunks:
        chunk = await anext(chunks)
    return chunk if isinstance(chunk, consumer.Gap) else [each.base_offset for each in chunk.batches]


async def browse(cluster, topic):
    stretches = (await log_reader.LogReader.open(cluster, topic, [0])).forwards(0, range(2))
    return [batch.base_offset async for each in stretches for batch, _ in each.batches]


async def sample_keys(cluster, topic):
    sample = newest_keys.Sample(cluster, topic)
    await sample.begin(await cluster.leader_id(topic, 0), [0])
    return "late" if sample.is_late else [int(key) for key, _ in sample.values]


async def mirror(cluster, topic):
    return (await side.Side(side.SOURCE, cluster).read(Topic(topic, UUID(int=0), 1), 0, 0)).outcome


async def registry(cluster, topic):
    return [each.base_offset for each in (await SchemaTopic(cluster, topic).fetch(0)).batches]


async def restore(cluster, topic):
    batch = RecordBatch(memoryview(build_batch([record(b"value", key=b"0")])))
    return await target.has_batch(cluster, TopicWriter(topic, UUID(int=0), 1, ""), 0, batch)


async def external_broker(cluster, topic):
    with external.ExternalBroker(str(min(cluster.bootstrap))) as outside:
        return [each.offset for each in outside.records(topic)]


TOPICS = "throttled", "deleted", "slow"
# A part of the result or the error, by topic. The mirror and the registry ask again later.
EXPECTED = {
    consume: ("[0, 1]", "wanted=0, found=1", "waiting for offset 0 of slow-0"),
    browse: ("[0, 1]", "[1]", "offset 0 of slow-0 is tiered, and has not arrived"),
    sample_keys: ("late", "[1]", "late"),
    mirror: ("THROTTLING_QUOTA_EXCEEDED", "Outcome.OUT_OF_RANGE", "slow-0 returned no records at offset 0"),
    registry: ("[]", "the topic deleted cannot be read: the partition has no record", "[]"),
    restore: ("True", "False", "slow may already be restored"),
    external_broker: ("[0, 1]", "[1]", "offset 0 of slow-0 is tiered, and has not arrived"),
}


@pytest.mark.parametrize("read", EXPECTED)
@pytest.mark.parametrize("topic", TOPICS)
async def test_no_reader_takes_a_response_without_records_for_the_end(broker, topic, read, request):
    if topic != "deleted":
        request.getfixturevalue(topic)

    async with asyncio.timeout(60), Cluster([Address(*address_of(broker.bootstrap_servers))]) as cluster:
        try:
            found = await read(cluster, topic)
        except (ClientError, KafkaError, Failure, TimeoutError) as error:
            found = error

    assert EXPECTED[read][TOPICS.index(topic)] in str(found)
