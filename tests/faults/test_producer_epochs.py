"""Stock idempotent producers keep their epoch through refusals that pass. A new one may store batches twice."""

from __future__ import annotations

from contextlib import closing

import pytest

from kbroker.protocol.records import decode_records, split_batches
from kbroker.testing import FaultyBroker
from tests.compat import registry
from tests.compat.driver import CALL_LIMIT_S, Record
from tests.support.broker_process import BrokerProcess
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, fetch_request
from tests.support.routing import address_of
from tests.support.small_disk import mounted
from tests.support.waiting import eventually

pytestmark = pytest.mark.faults

RECORDS = [Record(value=b"%03d" % number + bytes(10_000)) for number in range(200)]
ALL_IN_ONE_EPOCH = (1, list(range(len(RECORDS))))


@pytest.fixture(scope="module", params=["confluent", "java"])
def client(request, tmp_path_factory):
    with closing(registry.start(request.param, tmp_path_factory.mktemp("client"))) as started:
        yield started


@pytest.fixture
def disk(tmp_path):
    one = mounted(tmp_path, "tmpfs", 64)
    yield one
    one.unmount()


def epochs_and_numbers(servers: str) -> tuple[int, list[int]]:
    """Return how many producer epochs the log has, and the numbers of its records."""
    epochs, numbers = set(), []
    with RawClient(address_of(servers)) as reader:
        while data := reader.ask(fetch_request("t", len(numbers)), 12).responses[0].partitions[0].records:
            for batch in split_batches(memoryview(bytearray(data)), cut_tail=True):
                epochs.add((batch.producer_id, batch.producer_epoch))
                numbers += [int(each.value[:3]) for each in decode_records(batch)]
    return len(epochs), numbers


def test_a_producer_keeps_its_epoch_through_a_full_disk(client, disk, tmp_path):
    with closing(BrokerProcess(tmp_path, data=disk.path / "data")) as broker:
        broker.start()
        with broker.admin() as admin:
            admin.create_topic("t")
        disk.fill(leave=400_000)

        sending = client.begin_produce(
            Endpoint(broker.bootstrap_servers), "t", RECORDS, idempotent=True, tiny=True
        )
        eventually(lambda: "log directory full" in broker.log_text())
        disk.free()
        sending.result(CALL_LIMIT_S)

        assert ALL_IN_ONE_EPOCH == epochs_and_numbers(broker.bootstrap_servers)


@pytest.mark.parametrize("error", ["KAFKA_STORAGE_ERROR", "REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS"])
def test_a_producer_keeps_its_epoch_when_a_refusal_ends_between_two_batches(client, error):
    with FaultyBroker() as broker:
        broker.create_topic("t")
        for nth in (1, 50, 100):
            broker.error("Produce", error, nth=nth)

        client.produce(Endpoint(broker.bootstrap_servers), "t", RECORDS, idempotent=True, tiny=True)

        assert ALL_IN_ONE_EPOCH == epochs_and_numbers(broker.bootstrap_servers)
        assert "OUT_OF_ORDER_SEQUENCE_NUMBER" not in {each.error for each in broker.requests("Produce")}
