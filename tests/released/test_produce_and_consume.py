"""The first promise, for pipes: what `produce` takes and `consume` prints (docs/cli.md of 12eea7e)."""

from __future__ import annotations

import json
import signal
import subprocess

import pytest

from tests.released.commands import has
from tests.released.served import COMMAND
from tests.released.wire import LIMIT_S

pytestmark = pytest.mark.slow

YEAR_2030_MS = 1_893_456_000_000


def test_keys_choose_partitions_as_javas_producers_do(run):
    run("topic create keys -p 3")
    run("produce keys --key-separator :", "k1:1\nk2:2\nk3:3\nk4:4\nk5:5\n")

    placed = {record["key"]: record["partition"] for record in run.records("consume keys -e -o json")}
    assert {"k1": 2, "k2": 0, "k3": 1, "k4": 1, "k5": 0} == placed


def test_consume_prints_values_or_keys_and_values(run):
    run("topic create printed")
    run(r"produce printed -K '\t'", "k1\torder 1\nk2\torder 2\n")

    assert "order 1\norder 2\n" == run("consume printed --stop-at-end --raw")
    assert "k1 => order 1\nk2 => order 2\n" == run("consume printed -e -K ' => '")
    assert "k1:order 1\n" == run("consume printed --key-separator : --max-records 1")


def test_consume_prints_a_line_of_json_for_each_record(run):
    run("topic create as-json")
    run("produce as-json -H source=import --header n=1 -K :", "k:v\n")

    [record] = run.records("consume as-json -e --output json")
    expected = {"topic": "as-json", "partition": 0, "offset": 0, "key": "k", "value": "v"}
    assert has(expected | {"headers": {"source": "import", "n": "1"}}, record)
    assert isinstance(record["timestamp"], int)


def test_produce_takes_json_and_consume_gives_the_same(run):
    lines = [
        {
            "key": "k",
            "value": {"total": 7},
            "headers": {"h": "1"},
            "partition": 1,
            "timestamp": YEAR_2030_MS - 1,
        },
        {"value": None, "partition": 1, "timestamp": YEAR_2030_MS},
        {"key_base64": "AP8=", "value_base64": "/w==", "partition": 1, "headers": [["a", "1"], ["a", "2"]]},
        {"headers_base64": [["a", "/w=="]], "partition": 1, "topic": "other", "offset": 7},
    ]
    run("topic create from-json -p 2 -c message.timestamp.after.max.ms=9223372036854775807")
    run("produce from-json --input json", "".join(json.dumps(line) + "\n" for line in lines))

    text = run("consume from-json -e -o json")
    found = [json.loads(line) for line in text.splitlines()]
    lines[0]["value"] = '{"total": 7}'
    lines[3] = {"headers_base64": [["a", "/w=="]], "value": None}
    for line, record in zip(lines, found, strict=True):
        assert has(line, record)

    run("topic create copied -p 2 -c message.timestamp.after.max.ms=9223372036854775807")
    run("produce copied -i json", text)
    assert text.replace('"from-json"', '"copied"') == run("consume copied -e -o json")


def test_produce_reports_records_as_json(run):
    run("topic create reported")

    assert has({"topic": "reported", "records": 2}, run.json("produce reported -o json", "1\n2\n"))


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_produce_compresses_with(run, codec):
    run(f"topic create codec-{codec}")
    acks = {"none": "0", "gzip": "1"}.get(codec, "all")
    run(f"produce codec-{codec} --compression {codec} --acks {acks} -p 0", "value\n")

    # with --acks 0 nobody says when it is there
    assert "value\n" == run(f"consume codec-{codec} -n 1 -p 0")


def test_consume_begins_where_it_is_told(run):
    run("topic create begun -p 2 -c message.timestamp.after.max.ms=9223372036854775807")
    times = [1, YEAR_2030_MS, YEAR_2030_MS + 1000]
    records = [{"value": str(index), "partition": 1, "timestamp": time} for index, time in enumerate(times)]
    run("produce begun -i json --allow-expired", "".join(json.dumps(record) + "\n" for record in records))

    for where, values in {
        "beginning": "0\n1\n2\n",
        "end": "",
        "1": "1\n2\n",
        "-1": "2\n",
        "15m": "1\n2\n",
        "2030-01-01T00:00:01Z": "2\n",
        f"@{YEAR_2030_MS + 1}": "2\n",
    }.items():
        assert values == run(f"consume begun --from {where} -e -p 0 --partition 1"), f"--from {where}"


def test_a_group_resumes_at_its_committed_offsets(run):
    run("topic create followed")
    run("produce followed", "1\n2\n3\n")

    assert "1\n2\n" == run("consume followed --group readers -n 2")
    assert "3\n" == run("consume followed -g readers -e")


@pytest.mark.parametrize("number, status", [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_consumer_that_is_stopped_ends_without_a_word(run, number, status):
    topic = f"stopped-{status}"
    run(f"topic create {topic}")
    run(f"produce {topic}", "1\n")
    # what a shell starts in its background ignores Ctrl-C, and so do the processes that it starts
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    consumer = subprocess.Popen(
        [*COMMAND, "consume", topic], stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=run.environment
    )
    signal.signal(signal.SIGINT, before)
    assert b"1\n" == consumer.stdout.readline()

    consumer.send_signal(number)

    assert (b"", b"") == consumer.communicate(timeout=LIMIT_S)
    assert status == consumer.returncode


def test_a_consumer_whose_reader_has_gone_ends_with_141(run):
    run("topic create unread")
    run("produce unread", "line\n" * 100_000)
    consumer = subprocess.Popen(
        [*COMMAND, "consume", "unread"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=run.environment
    )
    consumer.stdout.readline()
    consumer.stdout.close()

    assert 141 == consumer.wait(LIMIT_S)
    assert b"" == consumer.stderr.read()
    consumer.stderr.close()
