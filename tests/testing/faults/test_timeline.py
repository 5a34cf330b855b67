"""The requests that a test reads back, its waits, and the printed timeline."""

import re
import threading

import pytest

from kbroker.protocol.records import decode_records, split_batches
from kbroker.testing.faults import script, timeline
from tests.support import raw_groups
from tests.support.orders import order, write
from tests.support.raw_client import LIMIT_S, fetch_request


def printed(broker):
    """Return the lines of the timeline, without their times."""
    return [re.sub(r"^ *\d+\.\d{3}  ", "", line) for line in broker.timeline().splitlines()]


def test_requests_come_decoded_in_order_with_their_responses(kafka_faults, client):
    write(client, b"order", partition=1)
    client.ask(fetch_request("orders", partition=1), 12)
    raw_groups.commit(client, "billing", {("orders", 1): 1})

    produce, fetch, find, commit = kafka_faults.requests()

    assert ["Produce", "Fetch", "FindCoordinator", "OffsetCommit"] == [
        produce.api,
        fetch.api,
        find.api,
        commit.api,
    ]
    assert produce.number < fetch.number < commit.number
    assert ("raw", 9, -1, ["orders"]) == (
        produce.client_id,
        produce.version,
        produce.request.acks,
        produce.topics,
    )
    [batch] = split_batches(fetch.response.responses[0].partitions[0].records)
    assert [b"order"] == [record.value for record in decode_records(batch)]
    assert ("billing", {("orders", 1): 1}, True) == (commit.group, commit.offsets, commit.answered)
    assert [find, commit] == kafka_faults.requests(group="billing")
    assert [] == kafka_faults.requests(api="Produce", partition=0)


def test_clients_of_one_id_are_told_apart_by_their_connections(kafka_faults, connect):
    first, second = connect(), connect()
    for client in (first, second, first):
        write(client, b"order")

    assert [1, 2, 1] == [each.connection for each in kafka_faults.requests()]


def test_a_lost_response_can_be_read(kafka_faults, client):
    kafka_faults.lose_response("Produce")
    client.send(order(b"order"), 9)
    assert client.closed()

    [produce] = kafka_faults.requests()

    assert (0, False, "lose_response") == (
        produce.response.responses[0].partition_responses[0].base_offset,
        produce.answered,
        produce.fault,
    )


def test_wait_for_returns_a_past_request_or_waits_for_the_next(kafka_faults, client):
    kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS")
    write(client, b"refused")
    later = threading.Thread(target=write, args=(client, b"taken"))

    def is_taken(request):
        if later.ident is None:
            later.start()
        return request.error is None

    first = kafka_faults.wait_for("Produce", timeout=0)
    taken = kafka_faults.wait_for("Produce", where=is_taken, timeout=LIMIT_S)
    later.join(LIMIT_S)

    assert [first, taken] == kafka_faults.requests()
    assert taken is kafka_faults.wait_for(topic="orders", nth=2)


@pytest.mark.parametrize(
    "api, how, why",
    [
        ("Fetch", {}, "for Fetch: no client has sent Fetch"),
        ("Produce", {"topic": "order"}, "none had topic='order': did you mean 'orders'?"),
        ("Produce", {"nth": 2}, "for number 2 of Produce: 1 arrived"),
    ],
)
def test_wait_for_ends_at_its_time_limit_and_says_what_came(kafka_faults, client, api, how, why):
    write(client, b"order")

    with pytest.raises(TimeoutError, match=re.escape(why)):
        kafka_faults.wait_for(api, timeout=0.01, **how)


async def test_a_wait_that_has_blocked_an_event_loop_says_so(kafka_faults):
    with pytest.raises(TimeoutError, match=r"asyncio\.to_thread"):
        kafka_faults.wait_for("Fetch", timeout=0)


def test_a_wait_ends_while_the_test_has_frozen_the_time(kafka_faults, monkeypatch):
    with monkeypatch.context() as frozen:
        frozen.setattr("time.monotonic", lambda: 0.0)
        frozen.setattr("time.time", lambda: 0.0)
        with pytest.raises(TimeoutError, match="no client has used this broker"):
            kafka_faults.wait_for("Fetch", timeout=0.01)


def test_the_printed_timeline_marks_faults_and_counts_repetitions(kafka_faults, connect):
    client = connect("shop")
    kafka_faults.lose_response("Produce", topic="orders")
    for _ in range(3):
        client.ask(fetch_request("orders"), 12)
    raw_groups.commit(client, "billing", {("orders", 1): 7})
    kafka_faults.lose_offsets("billing")
    client.send(order(b"order"), 9)
    assert client.closed()

    assert [
        "(test)   planned: lose_response for Produce with topic='orders'",
        "#1 shop  Fetch orders-0@0 -> ok  (3 times)",
        "#1 shop  FindCoordinator group=billing -> ok",
        "#1 shop  OffsetCommit group=billing orders-1@7 -> ok",
        "(test)   lose_offsets billing",
        "#1 shop  Produce orders-0 -> ok, not sent: connection closed  <== lose_response",
    ] == printed(kafka_faults)


def test_a_long_timeline_keeps_its_faults_and_its_end(kafka_faults, client, monkeypatch):
    monkeypatch.setattr(timeline, "LINES_MAX", 2)
    kafka_faults.error("Produce", "CORRUPT_MESSAGE", nth=2)
    for partition in (0, 0, 0, 0, 1, 1):
        write(client, b"order", partition=partition)

    assert [
        "(test)  planned: error CORRUPT_MESSAGE for Produce, nth=2",
        "#1 raw  Produce orders-0 -> CORRUPT_MESSAGE  <== error CORRUPT_MESSAGE",
        "(3 lines before this one are left out)",
        *["#1 raw  Produce orders-1 -> ok"] * 2,
    ] == printed(kafka_faults)


def test_requests_refuses_to_tell_a_part_for_the_whole(kafka_faults, connect, monkeypatch):
    kafka_faults.call(lambda node: None)
    monkeypatch.setattr(script, "NOTES_BYTES_MAX", 10_000)
    client = connect()
    write(client, bytes(8_000))
    write(client, bytes(8_000), partition=1)

    with pytest.raises(RuntimeError, match="oldest requests are lost"):
        kafka_faults.requests()
    assert ["#1 raw  Produce orders-1 -> ok"] == printed(kafka_faults)
