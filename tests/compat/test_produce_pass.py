"""The Produce requests of stock clients are of the usual kind, which the broker serves without decoding them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from kbroker.node.node import Node
from kbroker.protocol.records import split_batches
from tests.compat.driver import Client, Record
from tests.compat.scenario import each_client
from tests.support.inside import Broker
from tests.support.peers import Endpoint
from tests.support.served import passed_by
from tests.support.storage import region_bytes

RECORDS = [Record(key=b"%d" % number, value=b"v" * 200) for number in range(10)]


@pytest.fixture(scope="module")
def broker(peer_kind: str) -> Iterator[Broker]:
    if peer_kind != "kbroker":
        pytest.skip("the test looks into a broker of its own")
    with Broker() as started:
        yield started


def passed(node: Node) -> int:
    return passed_by(node._parts.dispatcher)


def batches_in(node: Node, topic: str) -> int:
    log = node.partitions.get(topic, 0).log
    region = log.read(0, up_to=log.end, max_bytes=1 << 20, min_one=True)
    return len(split_batches(memoryview(region_bytes(region))))


@each_client("idempotent", "tiny")
def test_the_requests_of_an_idempotent_producer_take_the_fast_path(
    client: Client, broker: Broker, topic: str
):
    broker.create_topic(topic)
    assert broker.call(lambda node: node.partitions.get(topic, 0).is_leader)  # opens the log
    before = broker.call(passed)

    client.produce(Endpoint(broker.bootstrap_servers), topic, RECORDS, idempotent=True, tiny=True, pause_ms=5)

    batches = broker.call(lambda node: batches_in(node, topic))
    assert [each.value for each in RECORDS] == [each.value for each in broker.records(topic)]
    assert 0 < batches <= broker.call(passed) - before
