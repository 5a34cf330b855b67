"""Dead letters by raw requests: the same records and headers as Kafka's."""

import time

import pytest

from kbroker.errors import ErrorCode as E
from kbroker.protocol.records import build_batch, decode_records, record, split_batches
from tests.support.raw_client import fetch_request, produce_request
from tests.support.raw_share import ACCEPT, GAP, REJECT, RELEASE, TAKES_LETTERS, Queue, letters_to
from tests.support.waiting import eventually


@pytest.mark.parametrize("copy", [True, False])
def test_rejected_records_and_those_that_used_up_their_deliveries_get_letters(peers, topic, copy):
    at, name, began_ms = peers["shares"].get().plain, f"dlq.{topic}", int(time.time() * 1000)
    with Queue(at, topic, partitions=3, delivery_count_limit=2, **letters_to(name, copy=copy)) as queue:
        queue.coordinator.create_led_here(name, 2, at.replicas, **TAKES_LETTERS)
        originals = [
            record(b"v%d" % at, key=b"k%d" % at, timestamp=1000, headers=[("own", b"x")]) for at in range(4)
        ]
        queue.producer.ask(produce_request(topic, build_batch(originals), partition=2), 9)
        anne, reader = queue.worker(), queue.coordinator

        def letters():
            [fetched] = reader.ask(fetch_request(name), 12).responses[0].partitions
            batches = split_batches(memoryview(fetched.records or b""))
            return [each for batch in batches for each in decode_records(batch)]

        assert [(0, 3, 1)] == anne.take(partition=2)
        assert E.NONE == anne.acknowledge((0, 3, ACCEPT, REJECT, GAP, RELEASE), partition=2)
        eventually(letters)
        assert [(3, 3, 2)] == anne.take(partition=2)
        assert E.NONE == anne.acknowledge((3, 3, RELEASE), partition=2)

        found = eventually(letters, such_that=lambda found: len(found) > 1)
        eventually(lambda: queue.progress(2)[1], such_that=lambda lag: lag == 0)

    def expected(offset, deliveries, message):
        texts = {"topic": topic, "partition": 2, "offset": offset, "group": topic}
        texts |= {"delivery.count": deliveries, "message": message}
        headers = tuple((f"__dlq.errors.{name}", str(text).encode()) for name, text in texts.items())
        return (*((b"k%d" % offset, b"v%d" % offset) if copy else (None, None)), headers)

    assert [
        expected(1, 1, "Offset rejected by client."),
        expected(3, 2, "Offset delivery count exceeded the threshold."),
    ] == [(each.key, each.value, each.headers) for each in found]
    assert all(each.timestamp >= began_ms for each in found)
