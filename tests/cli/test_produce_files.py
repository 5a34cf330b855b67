"""`kbroker produce` as kcat's users know it: files, tombstones and the lines of `kcat -J`. Examples and hints are run."""

from __future__ import annotations

import os
import pty
import re
import shlex
import subprocess

import pytest
from confluent_kafka import Producer

from kbroker.cli.records import lines
from tests.cli.conftest import LIMIT_S
from tests.support.clients import require

ORDER = b'{\r\n  "id": 1\r\n}\n'
EVERY_BYTE = bytes(range(256))


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "order.json").write_bytes(ORDER)
    return tmp_path


def pairs(broker, topic):
    return [(record.key, record.value) for record in broker.records(topic)]


def run_line(cli, line):
    """Run a line of a shell with `echo`, `|` and `<`, and with kbroker in this process."""
    data = b""
    for command in line.split(" | "):
        program, *words = shlex.split(command)
        if "<" in words:
            with open(words.pop(), "rb") as file:
                data = file.read()
            words.remove("<")
        if program == "kbroker":
            data = cli(*words, stdin=data).out.encode()
        else:
            run = subprocess.run(
                [program, *words], input=data, capture_output=True, check=True, timeout=LIMIT_S
            )
            data = run.stdout
    return data


def test_each_file_is_one_record_byte_for_byte(cli, broker, topic, folder):
    files = {
        "marked": b"\xef\xbb\xbfa\n",
        "all": EVERY_BYTE * 3000,
        "empty": b"",
        os.fsdecode(b"z\xe4.gz"): b"\x1f\x8b\x08",
    }
    for name, data in files.items():
        (folder / name).write_bytes(data)

    cli("produce", topic, "order.json", *files, "-k", "k1", "-H", "h=1")

    assert [(b"k1", data) for data in (ORDER, *files.values())] == pairs(broker, topic)
    assert {(("h", b"1"),)} == {record.headers for record in broker.records(topic)}


def test_all_of_stdin_is_one_record_with_input_whole(cli, broker, topic):
    cli("produce", topic, "-i", "whole", stdin=EVERY_BYTE)

    assert [(None, EVERY_BYTE)] == pairs(broker, topic)


def test_empty_values_and_keys_are_null_only_with_the_flag(cli, broker, topic):
    cli("produce", topic, "-p", 0, "-K", ":", stdin=b"k1:\n")
    cli("produce", topic, "-p", 0, "-K", ":", "-Z", stdin=b"k1:\r\n\nk2: \n:v\n")
    cli("produce", topic, "-p", 0, "-k", "k3", "-Z", os.devnull)

    assert [(b"k1", b""), (b"k1", None), (b"k2", b" "), (None, b"v"), (b"k3", None)] == pairs(broker, topic)


def test_a_tombstone_goes_to_the_partition_of_its_key(cli, broker, topic):
    cli("produce", topic, "-K", ":", stdin=b"a:1\nb:1\nc:1\nd:1\n")
    cli("produce", topic, "-K", ":", "-Z", stdin=b"a:\nb:\nc:\nd:\n")

    keys = [{record.key for record in broker.records(topic, partition)} for partition in range(3)]
    assert (8, 4) == (len(pairs(broker, topic)), sum(map(len, keys)))


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("order.json gone", "there is no file 'gone'\n"),
        ("gone.json", "there is no file 'gone.json'\n"),
        ("order.json .", ". cannot be sent: it is a directory"),
        ("-", "--input whole to send it as one record"),
        ("order.json -i json", "To send each line as a record, put < before the file name"),
        ("order.json -K :", "To send each line as a record, put < before the file name"),
        ("-i whole -K :", "Set the key with -k KEY"),
        ("-k a -K :", "both set the key"),
        ("-i json -k a", "--record-key cannot be used with --input json"),
        ("-i json -Z", 'Use "value": null for a tombstone'),
        ("--repartition", "only applies to --input json"),
        ("-i json --repartition -p 0", "both choose the partition"),
    ],
)
def test_a_wrong_file_or_options_in_conflict_send_nothing(cli, broker, topic, folder, words, said):
    assert said in cli("produce", topic, *words.split(), stdin=b"a:b\n", code=2).err
    assert [] == pairs(broker, topic)


def test_a_file_that_is_too_large_is_named(cli, topic, folder, monkeypatch):
    (folder / "large.bin").write_bytes(bytes(2 << 20))

    said = cli("produce", topic, "-p", 0, "order.json", "large.bin", code=1).err
    assert re.search("large.bin is too large: .*max.message.bytes.* 1 record was acknowledged", said)
    assert "Resume at large.bin, the first unacknowledged file." in said
    assert cli("produce", topic, "large.bin", code=1).err.endswith("The record was not stored.\n")

    monkeypatch.setattr(lines, "LINE_BYTES_MAX", 1 << 20)
    assert (
        "large.bin cannot be sent: it is larger than the maximum"
        in cli("produce", topic, "large.bin", code=2).err
    )
    assert (
        "/dev/zero cannot be read: it is larger than the maximum"
        in cli("produce", topic, "/dev/zero", code=1).err
    )


def test_the_lines_of_kcat_copy_a_topic(cli, broker, topic):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    headers = [("h", b"1"), ("h", b"\xff"), ("null", None)]
    producer.produce(
        topic, '{"a": "東京 🙂"}\n', "k", partition=2, timestamp=1_700_000_000_000, headers=headers
    )
    producer.produce(topic, EVERY_BYTE, b"\0\0\3\xeb", partition=1)
    producer.produce(topic, None, b"gone", partition=1)
    producer.produce(topic, b"", None, partition=0)
    assert 0 == producer.flush(LIMIT_S)
    kcat = [require("kcat", "apt-get install kcat"), "-b", broker.bootstrap_servers, "-F", os.devnull]
    kcat += ["-X", "fetch.wait.max.ms=10", "-C", "-t", topic, "-e", "-J"]
    printed = subprocess.run(kcat, capture_output=True, check=True, timeout=LIMIT_S).stdout
    copy = broker.create_topic(f"{topic}-copy", partitions=3)

    done = cli("produce", copy, "-i", "json", "--allow-expired", stdin=printed)

    for partition in range(3):
        assert broker.records(topic, partition) == broker.records(copy, partition)
    assert "is not valid UTF-8, so its bytes are sent unchanged" in done.err


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (b'{"key":"k","payload":null,"payload_error":"truncated"}', "Run kcat without -s"),
        (b'{"value_schema_id":7,"payload":{"a":1}}', "Run kcat without -s"),
        (b'{"headers":["h"],"payload":"x"}', "headers must be a list of alternating names and values"),
        (
            b'{"headers":[["a","1"],["b","2"]],"payload":"x"}',
            "headers must be a list of alternating names and values",
        ),
        (b'{"payload":"x","value":"y"}', "there is no field 'payload'. Use value instead"),
        (b'{"schema":{},"payload":{"a":1}}', "there is no field 'schema'"),
        (
            b'{"timestamp":"2026-11-24T10:00:00Z","payload":"x"}',
            "has no field 'timestamp'. Rename payload to value",
        ),
        (b'{"tstype":"create","key":"k"}', "a line from kcat -J must have a payload"),
        (b'{"tstype":"create","payload":"x","remark":1}', "kcat -J format has no field 'remark'"),
        (b'{"ts":"noon","payload":"x"}', "timestamp must be a whole number of milliseconds"),
        (b'{"ts":5,"payload":"x', "the object continues on the next line"),
    ],
)
def test_a_line_of_kcat_that_does_not_tell_its_record_is_refused(cli, topic, line, said):
    assert said in cli("produce", topic, "-i", "json", stdin=line, code=1).err


def test_each_example_of_the_help_does_what_it_shows(cli, broker, folder):
    (folder / "key-and-value.txt").write_text("".join(f"key{number}:{number}\n" for number in range(9)))
    broker.create_topic("orders", partitions=3)
    examples = re.findall(r"^ +((?:echo|kbroker) .*)", cli("produce", "--help").out, re.M)

    for example in examples:
        run_line(cli, example)

    assert (5, [(None, b"hello")]) == (len(examples), pairs(broker, "greetings"))
    assert [ORDER, None] == [value for key, value in pairs(broker, "copy") if key == b"k1"]
    assert (11, set(pairs(broker, "orders"))) == (len(pairs(broker, "copy")), set(pairs(broker, "copy")))
    cli("topic", "delete", "orders", "greetings", "copy")


@pytest.mark.parametrize(
    ("option", "command", "expected"),
    [
        ("-m", "echo VALUE | kbroker produce TOPIC", [b"VALUE"]),
        ("--file", "kbroker produce TOPIC FILE", [b"a\nb\n"]),
        ("-D", "kbroker produce TOPIC FILE", [b"a\nb\n"]),
        ("-l", "kbroker produce TOPIC < FILE", [b"a", b"b"]),
        ("-c", "head -n N FILE | kbroker produce TOPIC", [b"a"]),
        ("-T", "tee COPY < FILE | kbroker produce TOPIC", [b"a", b"b"]),
        ("--tombstone", "echo KEY: | kbroker produce TOPIC -K : -Z", [None]),
    ],
)
def test_the_command_in_a_hint_of_produce_sends_what_was_meant(
    cli, broker, topic, folder, option, command, expected
):
    (folder / "FILE").write_bytes(b"a\nb\n")
    assert command in cli("produce", topic, option, code=2).err

    run_line(cli, command.replace("TOPIC", topic).replace(" N ", " 1 "))

    assert expected == [value for _, value in pairs(broker, topic)]


@pytest.mark.parametrize(
    ("option", "words", "expected"),
    [
        ("-D", "-f '%s;'", b"a;b;"),
        ("-O", r"-f '%o %s\n'", b"0 a\n1 b\n"),
        ("-s", "--value-as int", b"97\n98\n"),
        ("-Q", r"-p 0 --from @MILLISECONDS -e -n 1 --isolation read_uncommitted -f '%o\n'", b"1\n"),
    ],
)
def test_the_options_in_a_hint_of_consume_print_what_was_meant(cli, topic, option, words, expected):
    stdin = b'{"value":"a","timestamp":1700000000000}\n{"value":"b","timestamp":1700000000009}'
    cli("produce", topic, "-p", 0, "-i", "json", "--allow-expired", stdin=stdin)
    assert words in cli("consume", topic, option, code=2).err

    assert expected == run_line(
        cli, f"kbroker consume {topic} -e {words.replace('MILLISECONDS', '1700000000005')}"
    )


@pytest.mark.slow
def test_the_summary_on_a_terminal_has_a_unit_that_fits_the_size(process, topic):
    ours, theirs = pty.openpty()
    with open(ours, "rb", buffering=0) as terminal, open(theirs, "wb") as stderr:
        producing = process("produce", topic, stdin=subprocess.PIPE, stderr=stderr)
        producing.communicate(b"hello\n", timeout=LIMIT_S)

        assert re.match(rb"sent 1 record \(6 B\) in [\d.]+ m?s\r\n", terminal.read(4096))
