"""`kbroker produce` and `kbroker consume`: lines, keys, JSON, where to begin and where to stop."""

from __future__ import annotations

import gzip

import pytest

from kbroker.testing import Broker


def values(broker, topic):
    return sorted(each.value for each in broker.records(topic))


def test_each_line_is_a_record(cli, broker, topic):
    cli("produce", topic, stdin=b"one\n\ntwo\xff\nlast without an end")

    assert [b"", b"last without an end", b"one", b"two\xff"] == values(broker, topic)


def test_what_was_produced_is_consumed(cli, topic):
    cli("produce", topic, "-p", 0, stdin=b"one\ntwo\nthree\n")

    assert "one\ntwo\nthree\n" == cli("consume", topic, "-e").out


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
@pytest.mark.parametrize("acks", ["0", "1", "all"])
def test_every_compression_and_acknowledgement(cli, broker, topic, codec, acks):
    cli("produce", topic, "-p", 2, "--acks", acks, "-z", codec, stdin=b"value\n" * 100)

    while acks == "0" and len(broker.records(topic)) < 100:
        pass  # nobody said when they are there; the test's own limit ends this
    assert [b"value"] * 100 == values(broker, topic)


@pytest.mark.slow
def test_more_than_a_batch_holds_goes_in_several(cli, broker, topic):
    big = b"x" * 300_000

    done = cli("produce", topic, "-p", 0, "-o", "json", stdin=(big + b"\n") * 9 + b"small\n" * 120_000)

    assert 120_009 == done.json["records"]
    records = broker.records(topic, 0)
    assert (120_009, big, b"small") == (len(records), records[8].value, records[-1].value)
    assert list(range(120_009)) == [each.offset for each in records]


def test_keys_go_where_other_producers_put_them(cli, broker, topic):
    """Java's and librdkafka's (murmur2_random) put these there, of three partitions."""
    cli("produce", topic, "-K", ":", "-H", "from=here", stdin=b"foobar:1\n21:2\nabc:a:b\n")

    found = {
        each.key: (part, each.value, each.headers)
        for part in range(3)
        for each in broker.records(topic, part)
    }
    hashes = ((b"foobar", -790332482), (b"21", -973932308), (b"abc", 479470107))
    expected = {key: (hashed & 0x7FFFFFFF) % 3 for key, hashed in hashes}
    headers = (("from", b"here"),)
    assert {
        b"foobar": (expected[b"foobar"], b"1", headers),
        b"21": (expected[b"21"], b"2", headers),
        b"abc": (expected[b"abc"], b"a:b", headers),
    } == found


@pytest.mark.parametrize(
    ("name", "data", "expected"),
    [
        ("windows ends", b"apples\r\npears\r\n", [b"apples", b"pears"]),
        ("a windows end that lacks its second half", b"apples\r\npears\r", [b"apples", b"pears"]),
        ("a carriage return inside", b"50 %\r100 %\n", [b"50 %\r100 %"]),
        ("ends of old macs alone", b"apples\rpears\r", [b"apples", b"pears"]),
        ("a mark of utf-8", b"\xef\xbb\xbfapples\n", [b"apples"]),
        ("joined files with marks", b"\xef\xbb\xbfapples\n\xef\xbb\xbfpears\n", [b"apples", b"pears"]),
        ("utf-16", "apples\r\n\u00e4pfel\r\n".encode("utf-16"), [b"apples", "\u00e4pfel".encode()]),
        (
            "utf-16, big end first",
            b"\xfe\xff" + "k\n\U0001f34e".encode("utf-16-be"),
            [b"k", "\U0001f34e".encode()],
        ),
        ("latin-1", b"caf\xe9\n", [b"caf\xe9"]),
        ("zeros", b"\0\0\0\0\7abc\n", [b"\0\0\0\0\7abc"]),
        ("a mark alone", b"\xef\xbb\xbf", []),
    ],
)
def test_lines_are_text_as_editors_save_it(cli, broker, topic, name, data, expected):
    cli("produce", topic, "-p", 0, stdin=data)

    assert expected == [each.value for each in broker.records(topic)]


def test_raw_lines_keep_every_byte(cli, broker, topic):
    data = b"\xff\xfea\r\n\xef\xbb\xbfk:b\r\n\x1f\x8b\x08"

    cli("produce", topic, "-p", 0, "-i", "raw", stdin=data)

    assert data.split(b"\n") == [each.value for each in broker.records(topic)]


@pytest.mark.parametrize(
    ("data", "said"),
    [
        ("apples\n".encode("utf-16-le"), "stdin is in UTF-16 without a byte-order mark. Save it as UTF-8"),
        ("apples\n".encode("utf-32"), "stdin is in UTF-32. Save it as UTF-8"),
        ("apples\n".encode("utf-16")[:-1], "stdin is damaged UTF-16 at byte 14"),
        (gzip.compress(b"apples\n", mtime=0), "stdin is compressed. Decompress it with `gzip -dc FILE`"),
    ],
)
def test_what_is_no_text_is_not_sent(cli, broker, topic, data, said):
    failed = cli("produce", topic, stdin=data, code=1)

    assert (
        f"Error: {said} (--input whole sends it as one record, and --input raw splits the raw bytes into lines)"
        ". 0 records were acknowledged. Resume at line 1, the first unacknowledged line. "
        "Neither that line nor any later line is stored.\n" == failed.err
    )
    assert [] == broker.records(topic)


def test_short_runs_do_not_all_write_to_one_partition(cli, broker, topic):
    """Of so many, all go to one by chance once in ten to the eighteenth times."""
    used = set()
    for _ in range(40):
        cli("produce", topic, stdin=b"x\n")
        used = {part for part in range(3) if broker.records(topic, part)}
        if len(used) > 1:
            break

    assert len(used) > 1


def test_a_topic_of_small_batches_gets_small_batches(cli, broker):
    """As Java's producers do it: a batch that is too large is cut in two until it is none, whatever the topic allows."""
    small = broker.create_topic("small-batches", partitions=1, config={"max.message.bytes": "2000"})
    lines = [b"%d" % n for n in range(3_000)]

    cli("produce", small, stdin=b"\n".join(lines))

    assert lines == [each.value for each in broker.records(small)]


@pytest.mark.parametrize("options", [[], ["-K", "x"], ["-i", "json"]])
def test_a_line_that_is_too_large_is_named_with_the_count_of_records_sent(cli, broker, options):
    name = "small" + "".join(options).replace("-", "")
    small = broker.create_topic(name, config={"max.message.bytes": "2000"})
    big = b'{"value": "' + b"x" * 3_000 + b'"}\n'

    failed = cli("produce", small, *options, stdin=b'{"value":"x"}\n' + big + b'{"value":"x"}\n', code=1)

    assert failed.err.startswith("Error: line 2 is too large: ")
    assert failed.err.endswith(
        "(MESSAGE_TOO_LARGE). 1 record was acknowledged. Resume at line 2, the first unacknowledged line. "
        "Neither that line nor any later line is stored.\n"
    )
    assert 1 == len(broker.records(small))


@pytest.mark.parametrize("options", [[], ["-K", ":"]])
def test_lines_of_many_small_reads_keep_their_order_and_their_numbers(cli, broker, monkeypatch, options):
    monkeypatch.setattr("kbroker.cli.records.lines.CHUNK_BYTES", 100)
    small = broker.create_topic(f"small-reads-{len(options)}", config={"max.message.bytes": "2000"})
    lines = [b"k:%d" % n for n in range(500)]

    failed = cli("produce", small, *options, stdin=b"\n".join([*lines, b"k:" * 1500, b"k:last"]), code=1)

    assert failed.err.startswith("Error: line 501 is too large: ")
    assert list(range(500)) == [int(each.value.removeprefix(b"k:")) for each in broker.records(small)]


def test_without_acknowledgements_a_topic_with_a_low_limit_gets_every_line(cli, broker):
    small = broker.create_topic("small-unacknowledged", config={"max.message.bytes": "20000"})

    cli("produce", small, "--acks", "0", stdin=(b"x" * 400 + b"\n") * 100)

    assert 100 == len(broker.wait_for_records(small, 100))


def test_a_record_that_its_topic_refuses_is_named(cli, broker):
    compacted = broker.create_topic("compacted", config={"cleanup.policy": "compact"})

    failed = cli("produce", compacted, "-i", "json", stdin=b'{"key": "k"}\n{"value": "x"}\n', code=1)

    assert failed.err.startswith("Error: line 2 was rejected: ")
    assert failed.err.endswith(
        " (INVALID_RECORD). 0 records were acknowledged. Resume at line 1, the first unacknowledged line. "
        "Neither that line nor any later line is stored.\n"
    )


def test_an_empty_line_among_keys_and_values_is_no_record(cli, broker, topic):
    cli("produce", topic, "-K", ":", stdin=b"k:a\n\nk:b\n  \n\n")

    assert [b"a", b"b"] == values(broker, topic)


def test_a_separator_may_be_typed_as_an_escape(cli, topic):
    cli("produce", topic, "-p", 0, "-K", r"\t", stdin=b"k\tv\n")

    assert "k=>v\n" == cli("consume", topic, "-e", "-K", "=>").out


def test_a_topic_that_cannot_be_created_by_itself(cli):
    with Broker({"default.replication.factor": "3"}) as small:
        failed = cli("produce", "new", "-b", servers := small.bootstrap_servers, stdin=b"x\n", code=1)

    assert "its default.replication.factor exceeds the number of brokers" in failed.err
    assert (
        f"kbroker topic create new --replication-factor 1 -b {servers}` (INVALID_REPLICATION_FACTOR)"
        in failed.err
    )


@pytest.mark.parametrize("subcommand", ["produce", "consume"])
def test_an_invalid_topic_name_is_refused(cli, subcommand):
    failed = cli(subcommand, "b/d", stdin=b"x\n", code=1)

    assert failed.err.startswith(
        "Error: 'b/d' is not a valid topic name. Use up to 249 ASCII letters, digits, "
    )


@pytest.mark.parametrize(
    ("args", "stdin", "said"),
    [
        (["-K", ":"], b"a:b\nno key\n", "line 2 has no ':' after its key. 0 records were acknowledged"),
        (
            ["-p", "3"],
            b"x\n",
            "line 1 cannot be sent: topic {} has no partition 3 (its partition count is 3). "
            "To add partitions, run `kbroker topic alter {} ",
        ),
        (
            [],
            b"x" * 2_000_000,
            ". To allow larger batches, run `kbroker topic alter {} --config max.message.bytes=N` (MESSAGE_TOO_LARGE)",
        ),
    ],
)
def test_lines_that_cannot_be_sent_are_named(cli, topic, args, stdin, said):
    failed = cli("produce", topic, *args, stdin=stdin, code=1)

    assert said.replace("{}", topic) in failed.err
    assert 1 == failed.err.count("\n")


@pytest.fixture
def ten(cli, topic):
    """Ten records in partition 0, a second apart."""
    lines = [
        b'{"value": "%d", "partition": 0, "timestamp": %d}' % (n, 1_700_000_000_000 + n * 1000)
        for n in range(10)
    ]
    cli("produce", topic, "-i", "json", "--allow-expired", stdin=b"\n".join(lines))
    return topic


@pytest.mark.parametrize(
    ("where", "expected"),
    [
        ("beginning", range(10)),
        ("7", range(7, 10)),
        ("99", []),
        ("-3", range(7, 10)),
        ("-99", range(10)),
        ("end", []),
        ("@1700000006500", range(7, 10)),
        ("2023-11-14T22:13:28Z", range(8, 10)),
        ("2099-01-01", []),
        ("1h", []),
    ],
)
def test_reading_begins_where_it_is_told_to(cli, ten, where, expected):
    assert list(map(str, expected)) == cli("consume", ten, "-e", "--from", where).out.split()


@pytest.mark.parametrize(
    ("where", "said"),
    [
        ("10", ""),
        ("11", "offset 11 is beyond the end offset 10. Starting from the end\n"),
        (
            "1766069000123",
            "offset 1766069000123 is beyond the end offset 10. Starting from the end (a time is written as @1766069000 "
            "or 2026-11-24T10:00:00Z)\n",
        ),
    ],
)
def test_an_offset_beyond_the_end_is_told_of(cli, ten, where, said):
    alone = cli("consume", ten, "-e", "--from", where)
    member = cli("consume", ten, "-e", "--from", where, "-g", f"beyond-{where}")

    assert [("", said)] * 2 == [(alone.out, alone.err), (member.out, member.err)]


def test_reading_stops_after_as_many_records_as_were_wanted(cli, ten):
    assert ["2", "3", "4"] == cli("consume", ten, "--from", "2", "-n", 3).out.split()
    assert ["2"] == [
        line["value"] for line in cli("consume", ten, "--from", "2", "-n", 1, "-o", "json").lines
    ]


def test_one_partition_of_many(cli, ten):
    cli("produce", ten, "-p", 2, stdin=b"elsewhere\n")

    assert "elsewhere\n" == cli("consume", ten, "-e", "-p", 2).out
    assert (
        f"topic {ten} has no partition 7. Its partition count is 3"
        in cli("consume", ten, "-p", 7, code=2).err
    )


def test_an_invalid_position_is_a_usage_error(cli, topic):
    assert (
        "'tomorrow' is not a valid position. Expected"
        in cli("consume", topic, "--from", "tomorrow", code=2).err
    )


def test_a_topic_that_is_not_there(cli):
    assert "there is no topic 'never-was'" in cli("consume", "never-was", "-e", code=1).err


def test_an_empty_topic_ends_at_once(cli, topic):
    assert "" == cli("consume", topic, "-e").out


def test_batches_of_all_sizes_are_read(cli, broker, topic):
    """Half of a batch is before the offset that was asked for."""
    cli("produce", topic, "-p", 0, stdin=b"".join(b"%d\n" % n for n in range(1000)))
    cli("produce", topic, "-p", 0, "-z", "zstd", stdin=b"".join(b"%d\n" % n for n in range(1000, 2000)))

    assert list(map(str, range(500, 2000))) == cli("consume", topic, "-e", "--from", 500).out.split()
    assert list(map(str, range(500, 1700))) == cli("consume", topic, "--from", 500, "-n", 1200).out.split()


def test_consume_stops_at_an_offset_inside_of_a_batch(cli, broker, topic):
    broker.produce(topic, "a", "b", "c", partition=0)

    assert "a\nb\n" == cli("consume", topic, "-p", 0, "--until", 2).out
