"""`kbroker produce --input json`: records as lines of JSON, and what helps where a line is something else."""

from __future__ import annotations

import json
import re

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.cli.records.json_lines import JsonSource
from kbroker.client.consuming.record_json import document
from kbroker.protocol.record import Record
from tests.support.encoded import seeded


def test_json_lines_go_in_and_come_out_the_same(cli, broker, topic):
    line = (
        b'{"key": "k", "value": {"a": [1, 2]}, "headers": {"h": "1", "n": null}, "partition": 1, "timestamp": 4}\n'
        b'{"key_base64": "/w==", "value": null, "partition": 1, "timestamp": 5}\n'
        b'{"value": "text", "headers": [["h", "1"], ["h", "2"]], "partition": 1, "timestamp": 6}\n'
    )
    cli("produce", topic, "-i", "json", "--allow-expired", stdin=line)

    first = cli("consume", topic, "-e", "-o", "json")
    copy = broker.create_topic(f"{topic}-copy", partitions=3)
    cli("produce", copy, "-i", "json", "--allow-expired", stdin=first.out.encode())
    second = cli("consume", copy, "-e", "-o", "json")

    partition_fields = {"topic": topic, "partition": 1}
    assert [
        {
            **partition_fields,
            "offset": 0,
            "timestamp": 4,
            "key": "k",
            "value": '{"a": [1, 2]}',
            "headers": {"h": "1", "n": None},
        },
        {**partition_fields, "offset": 1, "timestamp": 5, "key_base64": "/w==", "value": None},
        {
            **partition_fields,
            "offset": 2,
            "timestamp": 6,
            "key": None,
            "value": "text",
            "headers": [["h", "1"], ["h", "2"]],
        },
    ] == first.lines
    assert [{**each, "topic": copy} for each in first.lines] == second.lines


DATA = st.none() | st.binary(max_size=8) | st.text(max_size=8).map(str.encode)
HEADERS = st.lists(st.tuples(st.text(max_size=3), DATA), max_size=3).map(tuple)


@seeded
@given(DATA, DATA, HEADERS, st.integers(-1, 1 << 60))
def test_any_record_that_consume_writes_is_read_the_same(key, value, headers, timestamp):
    line = msgspec.json.encode(document(("orders", 2), Record(7, timestamp, key, value, headers)))

    record, partition = JsonSource(None, None, (), None, None)._read(line, 1, 0)

    assert (2, (-1, timestamp, key, value, headers)) == (partition, record)


def as_kcat_writes(data):
    """Control characters, quotes and backslashes are escaped. All other bytes stand as they are."""
    if data is None:
        return b"null"
    return b'"%s"' % re.sub(rb'[\0-\x1f"\\]', lambda found: b"\\u%04X" % found[0][0], data)


@seeded
@given(st.none() | st.binary(max_size=12), DATA)
def test_any_bytes_in_a_line_of_kcat_are_read_the_same(key, value):
    key_text, value_text = as_kcat_writes(key), as_kcat_writes(value)
    line = b'{"tstype":"create","ts":5,"headers":["h",%s],"key":%s,"payload":%s}' % (
        key_text,
        key_text,
        value_text,
    )

    assert ((-1, 5, key, value, (("h", key),)), None) == JsonSource(None, None, (), None, None)._read(
        line, 1, 0
    )


@pytest.mark.parametrize("form", [{"a": "/w==", "b": None}, [["a", "/w=="], ["b", None]]])
def test_headers_of_bytes_are_an_object_or_a_list(cli, broker, topic, form):
    cli("produce", topic, "-p", 0, "-i", "json", stdin=json.dumps({"headers_base64": form}).encode())

    assert [(("a", b"\xff"), ("b", None))] == [record.headers for record in broker.records(topic, 0)]


def test_a_time_in_seconds_is_sent_as_it_stands_and_told_of(cli, broker, topic):
    """A copy of records must have their times, whatever they are."""
    cli("topic", "alter", topic, "-c", "retention.ms=-1")
    lines = b'{"timestamp": 5}\n{"timestamp": 1766069000}\n{"timestamp": 1766069001}\n'

    done = cli("produce", topic, "-p", 0, "-i", "json", stdin=lines)

    assert (
        "line 2: timestamp 1766069000 is in the 1970s. Timestamps are in milliseconds, not seconds\n"
        == done.err
    )
    assert [5, 1_766_069_000, 1_766_069_001] == [record.timestamp for record in broker.records(topic, 0)]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_json_is_read_as_editors_save_it(cli, broker, topic, encoding):
    cli(
        "produce",
        topic,
        "-i",
        "json",
        stdin='{"value": "\xe4pfel"}\r\n\r\n{"value": {"n": 1}}\r\n'.encode(encoding),
    )

    assert ["\xe4pfel".encode(), b'{"n": 1}'] == [record.value for record in broker.records(topic)]


@pytest.mark.parametrize(
    ("stdin", "said"),
    [
        (b'{"value": "x"}\n{"value": \n', "line 2 is not a valid JSON record"),
        pytest.param(b'{"value": ' + b"[" * 800 + b"]" * 800 + b"}", "nested deeper than 800", id="deep"),
        (b'{"value_base64": "!"}\n', "line 1 is not a valid JSON record"),
        (b'{"key": "k", "valeu": "x"}\n', "there is no field 'valeu': did you mean value?"),
        (b'{"\x1b[2J": "x"}\n', "is not a valid JSON record"),
        (b'{"magic": "x"}\n', "there is no field 'magic'. Choose from value, key, value_base64, "),
        (b'{"body": "x"}\n', "there is no field 'body'. Use value instead"),
        (
            b'{"value": "x", "value_base64": "eA=="}\n',
            "it has both value and value_base64. Remove one of them",
        ),
        (b'{"value_base64": "eA"}\n', "a base64 field contains invalid base64 (Incorrect padding)"),
        (b'{"value": {"n": NaN}}\n', "JSON does not support NaN or Infinity. Use null or a string"),
        (b'{"value": "\\ud83d"}\n', "a string contains an unpaired surrogate"),
        (
            b'{"headers": {"n": 1}}\n',
            'each header must have a name and a string value, as in {"headers": {"name": "1"}}',
        ),
        (b'{"headers": [{"key": "n", "value": "1"}]}\n', "each header must have a name and a string value"),
        (
            b'{"value": "x", "partition": 9}\n',
            "line 1 cannot be sent: topic {} has no partition 9 (its partition count is 3)",
        ),
        (
            b'{\n  "value": "x"\n}\n',
            "the object continues on the next line. To put each object on one line, run `jq -c . FILE`",
        ),
        (
            b'[\n  {"value": "x"}\n]\n',
            "it starts an array. To put each object on its own line, run `jq -c '.[]' FILE`",
        ),
        (
            b'[{"value": "x"}]\n',
            "it starts an array. To put each object on its own line, run `jq -c '.[]' FILE`",
        ),
        (
            b'{"value": "x"}{"value": "y"}\n',
            "extra text after the object. To put each object on its own line, run `jq -c . FILE`",
        ),
        (b'{"value": "x"},\n', "the object is followed by a comma. Remove the comma"),
        (
            b"hello\n",
            'expected an object such as {"value": "x"}. If each line is a plain value, omit --input json',
        ),
        (b"{'value': 'x'}\n", "names and strings must be in straight double quotes"),
        ("{\u201cvalue\u201d: 1}\n".encode(), "names and strings must be in straight double quotes"),
        (
            b'{"key": "k", "value": {"drink": "Caf\xe9"}}\n',
            "it is not valid UTF-8 (byte 0xe9), and may be Latin-1 or Windows-1252",
        ),
        (
            b'{"key": "k", "value": "Caf\xe9"}\n',
            "it is not valid UTF-8 (byte 0xe9), and may be Latin-1 or Windows-1252",
        ),
    ],
)
def test_a_line_that_is_no_record_is_named_with_what_helps(cli, broker, topic, stdin, said):
    failed = cli("produce", topic, "-i", "json", stdin=stdin, code=1)

    assert said.replace("{}", topic) in failed.err
    assert 1 == failed.err.count("\n")
    assert [] == broker.records(topic)


@pytest.mark.slow
def test_what_came_before_a_bad_line_is_told(cli, broker, topic):
    """Lines are taken in chunks: those of the bad line's own are not sent."""
    chunk = b'{"value": "good"}\n' * 50_000

    failed = cli("produce", topic, "-i", "json", stdin=chunk + b"bad\n", code=1)

    stored = len(broker.records(topic))
    assert f". {stored} records were acknowledged. Resume at line {stored + 1}," in failed.err
    assert 0 < stored < 50_000
