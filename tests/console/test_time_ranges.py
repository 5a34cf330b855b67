"""From and Until as times, on partitions whose timestamps are out of order."""

import json
import time

import pytest

from kbroker.client.consuming.log_reader import FETCH_BYTES
from tests.support.console import LIMIT_S, PATIENT, Visitor, console, hidden_fields
from tests.support.mirrors import begin, transactional
from tests.support.timestamps import EARLIER, FROM, HOUR_MS, LATER, NOON_MS, UNTIL, write, write_windows
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

RANGE = {"from": FROM, "until": UNTIL}


def downloaded(response):
    return [json.loads(line)["offset"] for line in response.body.splitlines()]


@pytest.fixture
def pair(broker, topic):
    return broker.create_topic(f"{topic}-pair", 2)


@pytest.fixture(scope="module")
def impatient(broker):
    limits = {
        "console.pages.records:RANGE_SECONDS": 0,
        "console.pages.records:TRANSACTION_SECONDS": 100 * LIMIT_S,
    }
    with console(broker.bootstrap_servers, limits=PATIENT | limits) as running:
        yield Visitor.with_link(running.link)


@pytest.mark.parametrize(
    ("query", "offsets"),
    [
        (RANGE, [2, 4, 6]),
        (RANGE | {"q": "1"}, [4]),
        ({"from": UNTIL}, [1, 5, 7]),
        ({"until": UNTIL}, [6, 4, 3, 2, 0]),
        ({"until": UNTIL, "q": "1"}, [4, 3, 0]),
    ],
)
def test_a_page_its_download_and_its_send_have_only_the_records_of_the_range(
    broker, visitor, topic, query, offsets
):
    write(broker, topic, [EARLIER], [LATER], [0, EARLIER, 1], [LATER, 2], [LATER])
    target = broker.create_topic(f"{topic}-target", 1)

    page = visitor.get(f"/topics/{topic}", **query)
    preview = visitor.get(page.pressed("Send to a topic"))
    visitor.post(f"/topics/{topic}/send", **hidden_fields(preview), topic=target, partitioner="murmur2")

    assert (offsets, None, False) == (page.offsets, page.link("← Older"), "out of order" in page.text)
    assert sorted(offsets) == downloaded(visitor.get(page.pressed("Download")))
    values = [each.value for each in broker.records(topic) if each.offset in offsets]
    assert values == [each.value for each in broker.records(target)]


def test_a_record_outside_the_range_does_not_disturb_the_order_of_partitions(broker, visitor, pair):
    write(broker, pair, [LATER])
    write(broker, pair, [0], size=FETCH_BYTES)  # this record needs a second Fetch
    write(broker, pair, [1, 2, 3], partition=1)

    assert [1, 0, 1, 2] == visitor.get(f"/topics/{pair}", **RANGE).offsets


def test_an_age_selects_the_same_records_in_later_requests(broker, visitor, topic):
    write(broker, topic, range(60))
    age = {"from": "1m", "now": NOON_MS + 60_000}

    second = visitor.get(visitor.get(f"/topics/{topic}", **age).link("Newer →"))
    form = hidden_fields(visitor.get(f"/topics/{topic}/send", **age))
    visitor.post(f"/topics/{topic}/send", **form, topic=topic)

    assert list(range(50, 60)) == second.offsets
    assert 120 == len(broker.records(topic))
    assert "now=" not in second.link("Oldest")


def test_the_first_request_fixes_the_time_of_an_age(broker, visitor, topic, send):
    send(*[b"x"] * 60)
    began = time.time_ns() // 1_000_000

    page = visitor.get(f"/topics/{topic}", **{"from": "1h"})

    assert "now=" in page.link("Newer →")
    assert began <= int(hidden_fields(visitor.get(page.pressed("Send to a topic")))["now"])


def test_every_result_says_that_reading_stopped_early(broker, visitor, pair):
    write(broker, pair, [LATER, 0], partition=1)
    write_windows(broker, pair, 5, LATER, partition=1)
    write(broker, pair, [1], partition=1)

    pages = [visitor.get(f"/topics/{pair}{path}", **RANGE) for path in ("", "/send")]
    download = visitor.get(f"/topics/{pair}/download", **RANGE)

    assert all("the timestamps in partition 1 are out of order" in each.text for each in pages)
    assert (200, [1]) == (download.status, downloaded(download))
    assert "reading stopped early in 1 partition" in download.headers["Kbroker-Warning"]
    advised = {"from": FROM, "by": "jmespath", "q": f"timestamp < `{NOON_MS + HOUR_MS}`"}
    complete = visitor.get(f"/topics/{pair}/download", **advised)
    assert ([1, 7], None) == (downloaded(complete), complete.headers.get("Kbroker-Warning"))


def test_a_page_does_not_read_on_indefinitely_through_records_outside_the_range(broker, impatient, topic):
    write(broker, topic, [LATER])
    write_windows(broker, topic, 2, EARLIER)
    write(broker, topic, [0])

    first = impatient.get(f"/topics/{topic}", **RANGE)

    assert ([], True) == (first.offsets, "No records on this page" in first.text)
    assert [3] == impatient.get(first.link("Newer →")).offsets


def test_a_download_waits_for_no_transaction_behind_a_later_record(broker, impatient, topic):
    write(broker, topic, [LATER, 0])
    producer = transactional(broker, topic)
    begin(producer, (topic, "open", None, 0))
    write(broker, topic, [1])

    held = impatient.get(f"/topics/{topic}/download", **RANGE)
    producer.abort_transaction(LIMIT_S)

    assert (409, True) == (held.status, "An open transaction holds back" in held.text)


def test_omitted_markers_and_records_are_not_called_compacted(broker, visitor, topic):
    write(broker, topic, [0])
    producer = transactional(broker, topic)
    begin(producer, (topic, "now", None, 0))
    producer.commit_transaction(LIMIT_S)
    eventually(lambda: len(broker.records(topic, isolation="read_committed")) == 2)
    write(broker, topic, [1])

    page = visitor.get(f"/topics/{topic}", **RANGE, stored=1)

    assert ([0, 3], False) == (page.offsets, "removed by compaction" in page.text)
