"""Pages without JavaScript: reading, changes and their commands, bad input, and brokers that are gone."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from confluent_kafka import Producer
from markupsafe import escape

from kbroker.console.app import PAGES
from kbroker.testing import Broker
from tests.support.console import KBROKER, LIMIT_S, Visitor, commit, console, run_command_of


def children_of(pid):
    found = set()
    for path in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):  # the process has ended
            if f"\nPPid:\t{pid}\n" in path.read_text(errors="replace"):
                found.add(path.parent.name)
    return found


def test_a_topic_opens_with_its_newest_records_and_pages_both_ways(visitor, topic, send):
    send(*[b"x"] * 120)

    newest = visitor.get(f"/topics/{topic}")
    middle = visitor.get(newest.link("Older"))
    oldest = visitor.get(middle.link("Older"))

    assert list(range(119, -1, -1)) == newest.offsets + middle.offsets + oldest.offsets
    assert (None, None) == (newest.link("Newer"), oldest.link("Older"))
    assert middle.offsets == visitor.get(oldest.link("Newer")).offsets


@pytest.mark.parametrize(
    "start", ["2", "-2", "2020-01-01 00:00:02", "2020-01-01T01:00:01.5+01:00", "@1577836802"]
)
def test_reading_begins_at_an_offset_or_at_a_time_in_utc(visitor, topic, send, start):
    for second in range(4):
        send(b"x", timestamp=1_577_836_800_000 + 1000 * second)

    assert [2, 3] == visitor.get(f"/topics/{topic}", **{"from": start}).offsets


def test_a_search_goes_on_by_its_link(visitor, topic, send):
    send(*[b"needle", b"hay"] * 60)

    pages = [visitor.get(f"/topics/{topic}", q="NEEDLE")]
    while more := pages[-1].link("Continue searching"):
        pages.append(visitor.get(more))

    assert list(range(118, -1, -2)) == [offset for page in pages for offset in page.offsets]
    assert "Searched all 120 offsets" in pages[-1].text


def test_a_search_reads_a_partition_that_had_no_leader_at_its_first_step(broker, visitor):
    topic = broker.create_topic("leaderless-at-first", 2)
    visitor.submit(f"/topics/{topic}/produce", value="needle", partition=1)

    assert [0] == visitor.get(f"/topics/{topic}", q="needle", at="0").offsets


@pytest.mark.parametrize(
    "query, expected",
    [("live=1&since=55.7", "since=60.7"), ("q=x&at=60.7", "at=10.7"), ("before=60.7", "before=10.7")],
)
def test_a_partition_that_is_not_read_now_keeps_its_place_in_the_next_address(
    visitor, topic, send, query, expected
):
    send(*[b"x"] * 60)

    assert expected.encode() in visitor.get(f"/topics/{topic}?{query}").body


def test_each_expression_in_the_manual_finds_its_record(visitor, topic, send):
    manual = (Path(__file__).parents[2] / "docs/console.md").read_text(encoding="utf-8")
    expressions = manual.partition("```text\n")[2].partition("```\n")[0].splitlines()
    send(b'{"total": 101}', b'{"items": [{"sku": "A-17"}]}', None, headers={"source": "web"})

    found = [visitor.get(f"/topics/{topic}", by="jmespath", q=each).offsets for each in expressions]

    assert [[0], [1], [2]] == found


@pytest.mark.parametrize("key", [b"a b", b" a ", b"\x00\xff"])
def test_the_history_of_a_key_has_its_records_and_its_tombstone(visitor, topic, send, key):
    send(b"one", key=key)
    send(key, key=key + b"2")
    send(None, key=key)

    history = visitor.get(visitor.get(f"/topics/{topic}").link("History of this key"))

    assert [2, 0] == history.offsets
    assert "tombstone" in history.text


def test_a_download_has_the_lines_of_the_command_line(broker, visitor, topic, send):
    send(b"text", b"\xff", None, key=b"k", headers=[("h", b"1")])
    consume = [*KBROKER, "consume", topic, "-e", "-o", "json", "-b", broker.bootstrap_servers]

    download = visitor.get(f"/topics/{topic}/download")

    assert subprocess.run(consume, capture_output=True, check=True, timeout=LIMIT_S).stdout == download.body
    assert "attachment" in download.headers["content-disposition"]
    assert "text" == json.loads(visitor.get(f"/topics/{topic}/download", q="tex").body)["value"]


def test_a_record_of_ten_megabytes_is_cut_on_pages_and_whole_in_its_download(visitor, topic, send):
    value = os.urandom(10_000_000)
    send(value)

    listed, alone = visitor.get(f"/topics/{topic}"), visitor.get(f"/topics/{topic}/records/0/0")

    assert len(listed.body) < 50_000
    assert len(alone.body) < 500_000
    assert "9.5 MiB · only the beginning is shown" in alone.text
    assert value == visitor.get(alone.link("Download the value")).body


def test_the_command_of_a_produced_record_sends_the_same_record(broker, visitor, topic):
    fields = {
        "key": "00 ff",
        "key_as": "hex",
        "value": "it's\r\n$(two) `lines` \\n",
        "headers": "a=1\r\na=2=3\r\n",
    }

    run_command_of(visitor.follow(visitor.submit(f"/topics/{topic}/produce", **fields)))

    expected = (b"\x00\xff", b"it's\n$(two) `lines` \\n", (("a", b"1"), ("a", b"2=3")))
    assert [expected] * 2 == [(each.key, each.value, tuple(each.headers)) for each in broker.records(topic)]


def test_a_record_is_sent_again_byte_for_byte_but_not_to_a_mistyped_topic(broker, visitor, topic, send):
    send(b"\xff\r\n", key=b"", headers=[("h", None), ("i", b"\xfe")])
    path = f"/topics/{topic}/records/0/0/resend"

    assert "There is no topic 'mistyped'" in visitor.submit(path, topic="mistyped").text
    assert 303 == visitor.submit(path, topic=topic).status

    first, second = broker.records(topic)
    assert first[2:] == second[2:]
    assert "mistyped" not in broker.topics()


def test_a_record_of_librdkafka_is_sent_again_to_its_partition_and_a_tombstone_names_it(broker, visitor):
    topic = broker.create_topic("hashed-by-crc32", 11)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    producer.produce(topic, b"x", b"anne")
    assert 0 == producer.flush(LIMIT_S)
    [partition] = [each for each in range(11) if broker.records(topic, each)]

    visitor.submit(f"/topics/{topic}/records/{partition}/0/resend", topic=topic)
    first = visitor.submit(f"/topics/{topic}/produce", key="anne", value_as="null")
    question = visitor.submit(f"/topics/{topic}/produce", key="anne", value_as="null", partitioner="murmur2")

    assert 2 == len(broker.records(topic, partition))
    assert "1 fit only crc32 and 0 fit only murmur2" in first.text
    assert f"Some producers put this key into partition {partition}" in question.text


def test_a_long_header_is_whole_on_the_page_of_its_record_and_marked_as_cut_in_a_list(visitor, topic, send):
    trace = "xü" * 200 + "\n\tat Order.<init>" * 300
    send(b"x", headers={"stacktrace": trace, "id": b"\x00\xff"})

    listed, alone = visitor.get(f"/topics/{topic}"), visitor.get(f"/topics/{topic}/records/0/0")

    assert "xüx only the beginning is shown id hex 00 ff" in listed.text
    assert str(escape(trace)) in alone.body.decode()


def test_deleting_an_internal_topic_says_what_it_holds(broker, visitor, topic):
    commit(broker.bootstrap_servers, topic, topic, 0)

    assert "group offsets" in visitor.get("/topics/__consumer_offsets/delete").text


@pytest.mark.slow
def test_a_protected_internal_topic_is_refused_without_a_question():
    with (
        Broker(kbroker_internal_topics_protected=True) as broker,
        console(broker.bootstrap_servers) as running,
    ):
        visitor, path = Visitor.with_link(running.link), "/topics/__consumer_offsets/delete"
        broker.create_topic("__consumer_offsets")
        assert "Delete the topic" in visitor.get(path).text
        broker.create_topic("orders")

        text = visitor.get(path).text

    assert ("Delete those topics first" in text, "Delete the topic" in text) == (True, False)


def test_a_shorter_retention_is_confirmed_with_both_durations_and_the_records_that_go(broker, visitor, topic):
    broker.produce(topic, b"old", timestamp=time.time_ns() // 1_000_000 - 86_400_000)
    broker.produce(topic, b"new")

    page = visitor.submit(f"/topics/{topic}/configure", config="retention.ms", value="604800").text

    assert f"Set retention.ms of {topic} to 604800 (10 min 5 s)?" in page
    assert (
        "changes from 7 d to 10 min 5 s; about 1 of 2 records will expire, "
        "and be deleted once their whole segment has expired; records from a recent backfill or replica move "
        "stay longer, usually for up to a day." in page
    )


def test_forms_take_durations_and_sizes_with_units(visitor, topic):
    visitor.submit("/new-topic", topic=f"{topic}-units", configs="retention.bytes=10GiB")
    visitor.submit(f"/topics/{topic}-units/configure", config="retention.ms", value="36h", confirmed=1)

    shown = " ".join(visitor.get(f"/topics/{topic}-units/configs").text.split())

    assert ("10737418240 10.0 GiB" in shown, "129600000 1 d 12 h" in shown) == (True, True)


def test_destructive_changes_ask_first(broker, visitor, topic):
    before = visitor.get(f"/topics/{topic}/configs").text
    changes = {
        "produce": {"key": "k", "value_as": "null"},
        "configure": {"config": "retention.ms", "value": "1"},
        "add-partitions": {"partitions": 2},
        "delete": {},
    }

    for action, fields in changes.items():
        assert b'name="confirmed"' in visitor.submit(f"/topics/{topic}/{action}", **fields).body

    assert ([], before) == (broker.records(topic), visitor.get(f"/topics/{topic}/configs").text)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["-", "-dash"])
def test_the_commands_of_a_topic_with_an_odd_name_work(broker, visitor, name):
    created = visitor.follow(
        visitor.submit("/new-topic", topic=name, partitions=2, configs="retention.ms = 5000")
    )

    run_command_of(visitor.get(created.link("Delete")))
    assert name not in broker.topics()
    run_command_of(created)

    configs = visitor.get(created.link("Configs")).text
    assert "Partitions 2 Groups Clients Configs Access Changes Config Value Set by retention.ms " in configs
    assert " 5000 5 s topic " in configs


@pytest.mark.parametrize(
    "path, status, words",
    [
        ("/topics/missing", 404, "There is no topic 'missing'"),
        ("/topics/missing/produce", 404, "There is no topic 'missing'"),
        ("/topics/missing/download", 404, "There is no topic 'missing'"),
        ("/topics/a%20%FF", 400, "is not a valid topic name. Use up to 249 ASCII"),
        ("/nothing", 404, "no page at this address"),
        ("/topics?page=x", 400, "page must be a whole number"),
        ("/topics/{}?partition=1", 400, "from 0 to 0"),
        ("/topics/{}?from=soon", 400, "'soon' is not a valid position. Expected"),
        ("/topics/{}?from=@99999999999999999999.1", 200, "No records"),
        ("/topics/{}?from=9999999999999999999", 200, "No records"),
        ("/topics/{}?after=9999999999999999999", 200, "No records"),
        ("/topics/{}?before=1.x", 400, "The offsets in this URL are invalid"),
        ("/topics/{}?q=a+%3E+1&by=jmespath", 400, "backticks"),
        ("/topics/{}?q=%22%5Cud800%22&by=jmespath", 400, "has no field"),
        ("/topics/{}?q=xyz&by=key-hex", 400, "is not hex"),
        ("/topics/{}?q=a&by=regex", 400, "Cannot search by 'regex'"),
        ("/topics/{}/records/0/9223372036854775807", 404, "no record at offset 9223372036854775807"),
        ("/topics/{}/records/1/0", 404, "has no offset 0 in partition 1"),
        ("/topics/{}/configure?config=nothing", 404, "Unknown topic config 'nothing'"),
        ("/topics/{}/add-partitions?partitions=0", 400, "from 2 to"),
    ],
)
def test_a_wrong_address_gives_a_page_that_names_the_cause(broker, visitor, topic, path, status, words):
    response = visitor.get(path.format(topic))

    assert status == response.status
    assert words in response.text
    assert "missing" not in broker.topics()


@pytest.mark.parametrize(
    "path, fields, words",
    [
        ("/new-topic", {"topic": "a b"}, "INVALID_TOPIC"),
        ("/new-topic", {"topic": "typed", "replicas": "3"}, "INVALID_REPLICATION_FACTOR"),
        ("/new-topic", {"topic": "typed", "configs": "retention.ms=7GB"}, "or a duration such as 7d"),
        ("/new-topic", {"topic": "typed", "configs": "compact"}, "is not NAME=VALUE"),
        ("/topics/{}/produce", {"value": "typed", "value_as": "hex"}, "The value is not hex"),
        ("/topics/{}/produce", {"value": "typed", "value_as": "null"}, "A tombstone cannot have a value"),
        (
            "/topics/{}/configure",
            {"config": "segment.bytes", "value": "10 GB", "confirmed": 1},
            "at most 2147483647",
        ),
        ("/topics/{}/configure", {"config": "retention.ms", "value": "soon"}, "a number of milliseconds"),
    ],
)
def test_a_refused_form_names_the_cause_and_keeps_what_was_typed(visitor, topic, path, fields, words):
    response = visitor.submit(path.format(topic), **fields)

    assert 400 == response.status
    assert words in response.text
    assert fields.get("topic", fields.get("value")).encode() in response.body


@pytest.mark.slow
def test_pages_say_that_the_broker_is_dead_and_work_again_when_it_is_back():
    with Broker() as broker, console(broker.bootstrap_servers) as running:
        visitor = Visitor.with_link(running.link)
        assert "Healthy" in visitor.get("/").text

        broker.kill()
        dead = visitor.get("/topics")
        broker.start()

        assert (503, True) == (dead.status, "Nothing is listening at" in dead.text)
        assert 200 == visitor.get("/topics").status


@pytest.mark.slow
def test_a_page_says_that_the_broker_hangs():
    with (
        socket.create_server(("127.0.0.1", 0)) as mute,
        console(f"127.0.0.1:{mute.getsockname()[1]}", limits={}) as running,
    ):
        page = Visitor.with_link(running.link).get("/topics")

    assert (503, True) == (page.status, "did not respond within" in page.text)


@pytest.mark.slow
def test_looking_creates_no_topic_and_no_group():
    with Broker() as broker, console(broker.bootstrap_servers) as running:
        visitor = Visitor.with_link(running.link)

        for path, *_ in PAGES:
            assert 500 > visitor.get(path.format(name="missing", partition=0, offset=0, reset="1")).status

        assert "No topics to show" in visitor.get("/topics", internal=1).text
        assert "No groups to show" in visitor.get("/groups").text


@pytest.mark.slow
def test_a_download_that_is_broken_off_logs_no_error_and_harms_no_page():
    with Broker() as broker, console(broker.bootstrap_servers) as running:
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        for _ in range(60):
            producer.produce("large", b"x" * 500_000)
        assert 0 == producer.flush(LIMIT_S)
        visitor = Visitor.with_link(running.link)
        cookie = "=".join(*visitor.cookies.items())
        with closing(HTTPConnection(urlsplit(running.link).netloc, timeout=LIMIT_S)) as connection:
            connection.request("GET", "/topics/large/download", headers={"Cookie": cookie})
            with connection.getresponse() as response:
                assert b'{"topic":"large"' == response.read(16)

        assert [59] == visitor.get("/topics/large", **{"from": 59}).offsets


@pytest.mark.slow
def test_dev_starts_the_console_at_the_first_request_and_again_after_its_death():
    command = [*KBROKER, "dev", "--brokers", "1", "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as dev:

        def line_with(words):
            passed = []
            for line in dev.stderr:
                if words in line:
                    return line.split()[-1]
                passed.append(line)
            pytest.fail(f"kbroker dev has ended: {passed}")

        try:
            broker_pid, link = line_with("broker 0 serves"), line_with("console at")
            if sys.platform == "linux":
                assert {broker_pid} == children_of(dev.pid)
            visitor = Visitor.with_link(link)
            os.kill(int(line_with("the console and the registry serve")), signal.SIGKILL)
            line_with("the console has exited")

            assert 200 == visitor.get("/topics").status
            pid = int(line_with("the console and the registry serve"))
            dev.terminate()
            assert 0 == dev.wait(LIMIT_S)
        finally:
            dev.kill()
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


def test_the_pages_of_a_mirrored_topic_say_that_it_follows_or_why_it_has_stopped(broker, visitor, topic):
    for state in "following", "stopped":
        broker.create_topic(f"{topic}-{state}", config={"kbroker.mirror.source": f"{state} old id <why>"})

    assert "follows the cluster old" in visitor.get(f"/topics/{topic}-following").text
    assert "the cluster old (<why>)" in visitor.get(f"/topics/{topic}-stopped/partitions").text
    assert "kbroker mirror" not in visitor.get(f"/topics/{topic}").text
