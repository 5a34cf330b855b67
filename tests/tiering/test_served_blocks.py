"""Blocks on real sockets, and in the readers of `kbroker.testing`."""

import socket
import ssl
from random import Random

import pytest

from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from kbroker.protocol.records import decode_records, split_batches
from kbroker.testing import FaultyBroker
from kbroker.tiering import cache, reads
from tests.support.broker_certificates import BrokerCertificates
from tests.support.inside import Broker
from tests.support.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow

TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "1", "segment.bytes": str(1 << 20)}


def options_in(folder):
    return {"kbroker.bucket.url": f"file://{folder}/bucket", "kbroker.bucket.interval.ms": 1000}


def offload(broker, values):
    """Write values that fill a segment each, and wait until the disk has only the last."""
    for value in values:
        broker.produce("t", value)
    log = broker.call(lambda node: node.partitions.hosted("t", 0).log)
    eventually(lambda: len(log.segments), equals=1)


def large_values(count):
    return [Random(each).randbytes(900_000) for each in range(count)]


@pytest.mark.parametrize("is_tls", [False, True], ids=["plain", "tls"])
def test_a_stalled_client_loses_its_block_to_another_reader_and_still_gets_every_byte(
    tmp_path, monkeypatch, is_tls
):
    monkeypatch.setattr(reads, "BLOCKS_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(cache, "HOLD_SECONDS", 0.1)
    certificates, values, count = BrokerCertificates(tmp_path), large_values(3), 12
    listeners = {"listeners": "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0"} | certificates.of_broker()
    topic = FetchTopic(topic="t", partitions=[FetchPartition(partition_max_bytes=1 << 20)])
    request = FetchRequest(max_wait_ms=60_000, min_bytes=1, topics=[topic])
    with Broker(options_in(tmp_path) | listeners) as broker:
        broker.create_topic("t", config=TIERED)
        offload(broker, values)
        port, counters = broker.call(
            lambda node: (node.endpoints[is_tls].port, node.partitions.tiering.counters)
        )
        sock = socket.create_connection(("127.0.0.1", port), LIMIT_S)
        if is_tls:
            sock = ssl.create_default_context(cafile=certificates.truststore).wrap_socket(
                sock, server_hostname="localhost"
            )
        with sock, sock.makefile("rb") as stream:
            sock.sendall(b"".join(encode_request(request, 12, 1, "stalled")) * count)
            assert stream.peek(1)

            assert values == [each.value for each in broker.records("t")]

            for _ in range(count):
                frame = memoryview(stream.read(int.from_bytes(stream.read(4))))
                [data] = decode_response(FetchResponse, 12, frame)[1].responses[0].partitions
                [batch] = split_batches(memoryview(data.records))
                assert values[:1] == [each.value for each in decode_records(batch)]
            assert 4 == counters.loads  # the manifest, both blocks, and the first one again


def test_advancing_the_time_deletes_only_the_tiered_records_that_have_expired(tmp_path):
    values = large_values(4)
    with FaultyBroker(options_in(tmp_path)) as broker:
        broker.create_topic("t", config=TIERED)
        broker.produce("t", values[0])
        broker.advance(days=5)
        offload(broker, values[1:])

        broker.advance(days=5)

        assert values[1:] == [each.value for each in broker.records("t")]
