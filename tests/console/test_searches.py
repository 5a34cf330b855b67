"""Searches that meet a failing registry, deleted records or 64-bit integers, and searches that only count."""

import json
import re
import threading
from contextlib import contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from kbroker.client.search.long_integers import SAMPLED_BYTES_MAX, SAMPLED_RECORDS
from tests.support.batches import with_overlong_value
from tests.support.console import LIMIT_S, PATIENT, Visitor, all_steps, console, hidden_fields
from tests.support.odd_batches import store_unchecked
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

NEW_YEAR_MS, DAY_MS = 1_577_836_800_000, 86_400_000
# These bytes are also schema id 7 with three bytes of data, and nothing in them shows which is meant.
AMBIGUOUS = (123456789).to_bytes(8)
SMALL = (42).to_bytes(8)


def last_step(visitor, topic, **query):
    return all_steps(visitor, visitor.get(f"/topics/{topic}", **query))[-1]


def delete_before(broker, topic, offsets):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    for done in admin.delete_records([TopicPartition(topic, *each) for each in offsets.items()]).values():
        done.result(LIMIT_S)


@contextmanager
def failing_registry():
    """Serve the Avro schema "string" for every id, after the failure that the server's `status` selects."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            if server.status is None:
                ended.wait()
                return
            refusal = {"error_code": server.status, "message": "refused on purpose"}
            body = json.dumps({"schema": '"string"'} if server.status == 200 else refusal).encode()
            self.send_response(server.status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    ended = threading.Event()
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server
        finally:
            ended.set()
            server.shutdown()


@pytest.fixture(scope="module")
def stepwise(broker):
    """A registry, and a visitor of its console. That console counts one response per step, and soon forgets failures."""
    limits = PATIENT | {
        "console.pages.selection:SCHEMA_SECONDS": 30,
        "console.pages.records:FIRST_SEARCH_SECONDS": 0,
        "console.pages.records:SEARCH_SECONDS": 0,
        "console.pages.records:STEP_SECONDS_MAX": 0,
        "client.schemas.registry:READ_SECONDS": 1,
        "client.schemas.catalog:FAILURE_SECONDS": 0.05,
        "client.schemas.catalog:FAILURE_FACTOR": 0,
    }
    with failing_registry() as registry:
        url = f"http://127.0.0.1:{registry.server_port}"
        with console(broker.bootstrap_servers, "--schema-registry", url, limits=limits) as running:
            yield registry, Visitor.with_link(running.link)


@pytest.mark.parametrize(
    "status, cause",
    [(500, "refused on purpose"), (401, "login"), (None, "respond")],
    ids=["500", "login", "hang"],
)
def test_a_search_names_a_failing_registry_and_works_once_it_has_recovered(
    stepwise, topic, send, status, cause
):
    registry, visitor = stepwise
    send(b"\0" + (status or 1).to_bytes(4) + b"\x08paid")
    registry.status = status

    failed = [visitor.get(f"/topics/{topic}", q="paid", only=only) for only in ("", "count")]
    registry.status = 200

    for page in failed:
        message = page.text.lower()
        assert (503, True, True) == (page.status, "the schema registry at" in message, cause in message), (
            message
        )
        assert ("no record matches" in message, "could not be searched" in message) == (False, False)
    eventually(lambda: visitor.get(f"/topics/{topic}", q="paid").offsets, equals=[0])


@pytest.mark.parametrize("query", [{}, {"from": "beginning"}])
def test_a_search_says_that_the_rest_of_its_records_were_deleted(broker, visitor, topic, send, query):
    send(*[b"match"] * 120)
    paused = visitor.get(f"/topics/{topic}", q="match", **query)
    shown = len(paused.offsets)
    delete_before(broker, topic, {0: 120})

    done = visitor.get(paused.link("Continue searching"))

    assert "were deleted" not in paused.text
    assert f"Records were deleted during this search, so {120 - shown} offsets could not be" in done.text
    assert f"Searched {shown} offsets. Found {shown} records." in done.text


@pytest.mark.parametrize(
    "query, deleted, missed",
    [
        ({}, {0: 10, 1: 30}, 40),
        ({"from": "beginning"}, {0: 10}, 0),  # these offsets have been searched
        ({"from": "beginning"}, {1: 150}, 150),
        ({"from": "beginning", "until": 120}, {1: 150}, 120),
    ],
)
def test_a_search_counts_each_deleted_offset_that_it_had_left_once(
    broker, visitor, topic, query, deleted, missed
):
    name = broker.create_topic(f"{topic}-two", 2)
    for partition in range(2):
        broker.produce(name, *[b"match"] * 150, partition=partition, timestamp=NEW_YEAR_MS + partition)
    paused = visitor.get(f"/topics/{name}", q="match", **query)
    delete_before(broker, name, deleted)

    steps = all_steps(visitor, paused)

    found = 2 * query.get("until", 150) - missed
    assert len(steps) > 2
    assert [str(missed)] * bool(missed) == re.findall(r"so (\d+) offsets could not", steps[-1].text)
    assert f"{found} offsets. Found {found} records." in steps[-1].text


@pytest.mark.parametrize(
    "query, words",
    [
        ({"by": "jmespath", "q": "value.n == `1`"}, "Searched all 363 offsets. Found 180 records."),
        ({"by": "jmespath", "q": "value.n", "from": 0}, "3 records could not be searched"),
        ({"from": 1, "until": 101}, "Searched all 300 offsets. Found 300 records."),
    ],
)
def test_a_count_adds_up_its_steps_and_lists_no_record(broker, stepwise, topic, query, words):
    name, (_, visitor) = broker.create_topic(f"{topic}-three", 3), stepwise
    for partition in range(3):
        broker.produce(name, *[b'{"n": 1}', b'{"n": 2}'] * 60, b"\xff", partition=partition)

    steps = all_steps(visitor, visitor.get(f"/topics/{name}", only="count", **query))

    assert (True, []) == (len(steps) >= 3, [offset for step in steps for offset in step.offsets])
    assert words in steps[-1].text


def test_a_count_includes_markers_and_aborted_records_only_if_a_list_would(broker, visitor, topic, send):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": topic})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(topic, b"aborted")
    assert 0 == producer.flush(LIMIT_S)
    producer.abort_transaction(LIMIT_S)
    send(b"kept")

    for stored, words in (("", "3 offsets. Found 1 record."), (1, "3 offsets. Found 3 records.")):
        count = partial(last_step, visitor, topic, only="count", stored=stored)
        eventually(count, such_that=lambda page, words=words: words in page.text)


def test_a_count_does_not_take_a_damaged_record_for_a_match(broker, visitor, topic):
    store_unchecked(broker, topic, with_overlong_value((b"k", b"one"), (b"k", b"abc"), (b"k", b"two")))

    text = last_step(visitor, topic, q="one", only="count").text

    assert ("Found 1 record." in text, "1 record could not be searched" in text) == (True, True)


@pytest.mark.parametrize("query", [{}, {"q": "x"}])
def test_the_same_date_in_from_and_until_offers_the_whole_day(visitor, topic, send, query):
    for time_ms in (-1, 0, DAY_MS - 1, DAY_MS):
        send(b"x", timestamp=NEW_YEAR_MS + time_ms)

    date, moment = (
        visitor.get(f"/topics/{topic}", **query, **{"from": text, "until": text})
        for text in ("2020-01-01", "2020-01-01 12:00")
    )
    day = visitor.get(date.link("Show the whole day"))

    assert [True, True, False] == ["are the same time" in each.text for each in (date, moment, day)]
    assert ([1, 2], None) == (day.offsets, moment.link("Show the whole day"))


def test_long_keys_are_searched_as_integers_if_an_early_key_can_only_be_one(broker, visitor, topic):
    name = broker.create_topic(f"{topic}-longs", 2)
    for partition, key in ((0, AMBIGUOUS), (1, AMBIGUOUS), (1, SMALL)):
        broker.produce(name, b"v", key=key, partition=partition)
    search = {"by": "key", "q": 42}

    download = visitor.get(f"/topics/{name}/download", **search)
    before_the_evidence = last_step(visitor, name, until=1, **search)
    preview = visitor.get(f"/topics/{name}/send", by="jmespath", q="key > `100`")
    visitor.follow(visitor.post(f"/topics/{name}/send", **hidden_fields(preview) | {"topic": topic}))

    assert (200, 1) == (download.status, len(download.body.splitlines()))
    assert "No record matches" in before_the_evidence.text
    assert [AMBIGUOUS] * 2 == [each.key for each in broker.records(topic)]


def test_integer_values_are_no_evidence_of_integer_keys(visitor, topic, send):
    send(SMALL, key=AMBIGUOUS)

    refused = visitor.get(f"/topics/{topic}/download", by="key", q=42)

    assert (409, True) == (refused.status, "1 record could not be searched" in refused.text)
    assert 200 == visitor.get(f"/topics/{topic}/download", by="key", q=42, key_as="int").status


@pytest.mark.parametrize("count, size", [(SAMPLED_RECORDS, 1), (1, SAMPLED_BYTES_MAX)])
def test_a_key_beyond_the_sample_is_evidence_only_for_itself(visitor, topic, send, count, size):
    send(*[b"v" * size] * count)
    send(b"v", key=AMBIGUOUS)
    send(b"v", key=(123456789 + 128).to_bytes(8))

    assert "1 record could not be searched" in last_step(visitor, topic, by="key", q=42).text


def test_long_keys_need_no_evidence_if_the_registry_cannot_decode_them(stepwise, topic, send):
    registry, visitor = stepwise
    registry.status = 200
    send(b"v", key=AMBIGUOUS)

    assert "No record matches" in last_step(visitor, topic, by="key", q=42).text
