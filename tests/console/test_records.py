"""A topic's records without JavaScript: formats, searches, ranges, the tail's gaps, editing, and sending many."""

import shutil
from collections import Counter

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from kbroker.client.producing.partitioners import partition_of
from kbroker.console.pages.forwarding import ROUND_RECORDS_MAX
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, allow, set_acls
from tests.support.batches import with_overlong_value
from tests.support.console import (
    LIMIT_S,
    PATIENT,
    Visitor,
    all_steps,
    commit,
    console,
    hidden_fields,
    run_command_of,
)
from tests.support.mirrors import begin, transactional
from tests.support.odd_batches import store_unchecked, store_with_binary_header_name, stored_bytes
from tests.support.raw_client import RawClient, address_of
from tests.support.serialized import JAVA

NEW_YEAR_MS = 1_577_836_800_000


def parts_of(records):
    return [(each.key, each.value, tuple(each.headers)) for each in records]


@pytest.mark.parametrize(
    "query, words",
    [
        ({}, 'int32 1003 ["é"]'),
        ({"as": "hex"}, "hex 00 00 03 eb hex 5b 22"),
        ({"as": "text"}, r'\u0000\u0000\u0003\xeb ["\u00e9"]'),
        ({"as": "hex", "key_as": "auto"}, "int32 1003 hex 5b 22"),
        ({"key_as": "uuid"}, "Not decoded: a UUID has 16 bytes, not 4."),
    ],
)
def test_the_formats_of_key_and_value_are_chosen_apart(visitor, topic, send, query, words):
    send(rb'["\u00e9"]', key=JAVA["integer"])

    assert words in visitor.get(f"/topics/{topic}", **query).text


def test_the_records_of_groups_and_transactions_are_shown_and_searched(broker, visitor, topic):
    commit(broker.bootstrap_servers, topic, topic, 42)
    Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": topic}).init_transactions(
        LIMIT_S
    )

    def found(name, by, text):
        return " ".join(
            page.text for page in all_steps(visitor, visitor.get(f"/topics/{name}", by=by, q=text))
        )

    assert '{"offset": 42,' in found("__consumer_offsets", "jmespath", f"key.group == '{topic}'")
    assert '"producer_epoch": 0' in found("__transaction_state", "text", f'"transactional_id": "{topic}"')


def test_a_search_counts_the_records_that_it_could_not_judge_over_all_its_steps(visitor, topic, send):
    send(*[b'{"n": 1}', b"\xff"] * 60)

    pages = all_steps(visitor, visitor.get(f"/topics/{topic}", by="jmespath", q="value.n"))

    assert "60 records could not be searched" in pages[-1].text


def test_the_history_of_a_key_has_the_record_that_it_was_opened_from_in_any_partition(broker, visitor):
    topic = broker.create_topic("hashed-otherwise", 8)
    for partition in range(8):
        visitor.submit(f"/topics/{topic}/produce", key="anne", value=f"in-{partition}", partition=partition)

    for partition in range(8):
        history = visitor.get(f"/topics/{topic}/records/{partition}/0").link("History of this key")
        assert f"in-{partition}" in " ".join(page.text for page in all_steps(visitor, visitor.get(history)))


def test_a_key_search_reads_every_partition_and_counts_its_matches_over_all_steps(broker, visitor):
    topic = broker.create_topic("grown", 8)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for number in range(160):
        producer.produce(topic, b"v", JAVA["integer"] if number % 2 else b"10030", partition=number // 20)
    assert 0 == producer.flush(LIMIT_S)

    pages = all_steps(visitor, visitor.get(f"/topics/{topic}", by="key", q="1003"))

    assert 80 == sum(len(page.offsets) for page in pages)
    assert f"Found {len(pages[0].offsets)} records so far." in pages[0].text
    assert "Searched all 160 offsets. Found 80 records." in pages[-1].text


def test_a_key_search_counts_the_keys_that_it_could_not_decode(visitor, topic, send):
    send(b"v", key=b"not a uuid")

    page = visitor.get(f"/topics/{topic}", by="key", q="anne", key_as="uuid")

    assert "1 record could not be searched" in page.text


def test_a_download_and_a_send_have_the_records_of_a_key_in_all_partitions(broker, visitor):
    topic = broker.create_topic("connect-keys", 12)
    key = '{"schema":{"type":"int32"},"payload":1004}'
    for partition in range(12):
        visitor.submit(f"/topics/{topic}/produce", key=key, value="v", partition=partition)

    search = visitor.get(f"/topics/{topic}", by="key", q="1004")

    assert 12 == len(visitor.get(search.pressed("Download")).body.splitlines())
    assert "Send 12 records" in visitor.get(search.pressed("Send to a topic")).text


@pytest.mark.slow
@pytest.mark.parametrize(
    "query, offsets",
    [
        ({"until": "2020-01-01 00:00:02.000"}, [1, 0]),
        ({"from": NEW_YEAR_MS + 1000, "until": NEW_YEAR_MS + 3000}, [1, 2]),
        ({"until": 3, "q": "xyz"}, [2, 1, 0]),
        ({"from": 1, "until": 1}, []),
        ({"until": "2999-01-01"}, [3, 2, 1, 0]),
    ],
)
def test_a_page_and_its_download_end_before_an_offset_or_a_time(visitor, topic, send, query, offsets):
    for second in range(4):
        send(b"xyz", timestamp=NEW_YEAR_MS + 1000 * second)

    page = visitor.get(f"/topics/{topic}", **query)

    assert offsets == page.offsets
    assert len(offsets) == len(visitor.get(page.pressed("Download")).body.splitlines())


@pytest.mark.parametrize("start, until", [(3, 1), ("5m", "1h"), (-1, -5)])
@pytest.mark.parametrize("path", ["", "/download", "/send"])
def test_from_after_until_is_an_error(visitor, topic, path, start, until):
    refused = visitor.get(f"/topics/{topic}{path}", **{"from": start, "until": until})

    assert (400, True) == (refused.status, f"From ({start}) is after Until ({until})" in refused.text)


@pytest.mark.parametrize(
    "query, words",
    [
        ({}, "all records of {}."),
        (
            {"q": "<b>", "partition": 0, "from": "15m"},
            "of {} that contain the text <b> , in partition 0 , from 15m .",
        ),
        ({"by": "key", "q": "k", "until": 7}, "the records of {} with the key k , until 7 ."),
    ],
)
def test_the_preview_of_a_send_names_the_search(visitor, topic, query, words):
    assert words.format(topic) in visitor.get(f"/topics/{topic}/send", **query).text


def test_a_time_in_seconds_without_its_at_sign_is_refused_as_an_end(visitor, topic, send):
    send(b"xyz")

    refused = visitor.get(f"/topics/{topic}", until=NEW_YEAR_MS // 1000)

    assert ([], True) == (refused.offsets, "a time is written as @" in refused.text)


@pytest.mark.parametrize("query", [{}, {"q": "burst"}])
def test_the_gap_of_a_tail_leads_to_the_skipped_records(visitor, topic, send, query):
    send(*[b"burst"] * 120)

    tail = visitor.get(f"/topics/{topic}", live=1, since=10, **query)

    assert "60 offsets skipped" in tail.text
    assert list(range(119, 19, -1)) == tail.offsets + visitor.get(tail.link("Read them")).offsets


def test_a_damaged_record_is_marked_among_the_others_of_its_batch_and_is_not_sent(broker, visitor, topic):
    store_unchecked(broker, topic, with_overlong_value((b"k", b"one"), (b"k", b"abc"), (b"k", b"two")))
    damage = "record at offset 1 is damaged: value of 5 bytes does not fit in the 4 bytes left"

    page = visitor.get(f"/topics/{topic}")

    assert ([2, 1, 0], 1) == (page.offsets, page.body.count(b'class="badge bad">damaged'))
    assert damage in visitor.get(f"/topics/{topic}/records/0/1").text
    assert damage in visitor.get(f"/topics/{topic}/send").text
    assert "damaged" not in visitor.get(f"/topics/{topic}/records/0/2").text


def test_an_edited_record_keeps_its_frame_and_the_bytes_of_what_was_not_changed(broker, visitor, topic, send):
    headers = (("time", JAVA["time"]), ("source", b"web"), ("none", None))
    send(b'\0\0\0\0\7{"total": -1}', key=b"", headers=list(headers))
    path = f"/topics/{topic}/records/0/0/edit"
    form = {"topic": topic, "key": "", "key_as": "text", "value_as": "text", "value": '{"total": 1}'}

    assert '{"total": -1}' in visitor.get(path).text
    visitor.submit(path, **form, headers="source=web", keep=1)
    visitor.submit(path, **form, headers="source=console")

    value = b'\0\0\0\0\7{"total": 1}'
    assert [(b"", value, headers), (b"", value, (("source", b"console"),))] == parts_of(
        broker.records(topic)[1:]
    )


def test_a_header_name_that_is_not_utf8_keeps_its_bytes_when_sent_or_edited(broker, visitor, topic):
    headers = store_with_binary_header_name(broker, topic)
    target = broker.create_topic(f"{topic}-target")
    path = f"/topics/{topic}/records/0/0/edit"
    form = {"topic": target, "key": "k", "key_as": "text", "value_as": "text", "value": "edited", "keep": 1}

    assert "cannot be edited as text: caf\ufffd, \ufffd" in visitor.get(path).text
    visitor.post(f"/topics/{topic}/send", **hidden_fields(visitor.get(f"/topics/{topic}/send")), topic=target)
    visitor.submit(path, **form, headers="source=web")
    visitor.submit(path, **form, headers="source=console")

    stored = stored_bytes(broker, target)
    assert [2, 3, 3] == [stored.count(each) for each in (headers, b"\x08caf\xc3\2\xa9", b"\2\xff\2v")]


def test_a_record_that_is_too_large_for_the_form_is_not_edited(visitor, topic, send):
    send(b"x" * 2_000_000)

    assert "larger than 1 MiB" in visitor.get(f"/topics/{topic}/records/0/0/edit").text


def test_the_results_of_a_search_are_sent_as_the_preview_has_them(broker, visitor, topic, send):
    target = broker.create_topic(f"{topic}-retry")
    send(b"timeout \xff", b"invalid", b"timeout 2", key=b"k", headers=[("at", JAVA["time"])])
    preview = visitor.get(visitor.get(f"/topics/{topic}", q="timeout").pressed("Send to a topic"))
    send(b"timeout after the preview")

    mistyped = visitor.post(f"/topics/{topic}/send", **hidden_fields(preview), topic="mistyped")
    done = visitor.follow(visitor.post(f"/topics/{topic}/send", **hidden_fields(mistyped), topic=target))

    assert [0, 2] == preview.offsets
    assert "There is no topic 'mistyped'. Correct its name, or create it" in mistyped.text
    assert f"Sent 2 records to {target}." in done.text
    assert parts_of(broker.records(topic)[0:3:2]) == parts_of(broker.records(target))


def test_many_records_are_sent_in_rounds_and_once_even_to_their_own_topic(broker, visitor, topic, send):
    values = [b"%d" % number for number in range(ROUND_RECORDS_MAX + 5)]
    send(*values)

    page = visitor.get(f"/topics/{topic}/send")
    while "count" in hidden_fields(page):
        page = visitor.follow(visitor.post(f"/topics/{topic}/send", **hidden_fields(page), topic=topic))

    assert values * 2 == [each.value for each in broker.records(topic)]


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("jq") is None, reason="needs jq")
@pytest.mark.parametrize(
    "is_same_topic, partitioner", [(True, "murmur2"), (False, "murmur2"), (False, "crc32")]
)
def test_the_command_of_a_round_sends_its_records_to_the_same_partitions(
    broker, visitor, topic, tmp_path, monkeypatch, is_same_topic, partitioner
):
    source = broker.create_topic(f"{topic}-source", 4)
    target = source if is_same_topic else broker.create_topic(f"{topic}-target", 3)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for partition in range(4):
        for key in (b"earlier round", None, b"k", b"", b"\xff", b"later round"):
            producer.produce(source, b"%d" % partition, key, partition=partition)
    assert 0 == producer.flush(LIMIT_S)
    monkeypatch.chdir(tmp_path)
    (tmp_path / f"{source}.jsonl").write_bytes(visitor.get(f"/topics/{source}/download").body)

    def stored():
        return Counter((each.partition, each.key, each.value) for each in broker.records(target))

    before = stored()
    sent = visitor.submit(
        f"/topics/{source}/send", at="1.1.6.1", to="5.5.6.5", count=12, topic=target, partitioner=partitioner
    )
    by_the_page = stored() - before
    run_command_of(visitor.follow(sent))

    assert 12 == by_the_page.total()
    assert before + by_the_page + by_the_page == stored()


def hashed_by_crc32(broker, name, keys=60):
    """Create a topic whose keys librdkafka has placed, and return their partitions."""
    broker.create_topic(name, 6)
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    producer.list_topics(name, LIMIT_S)
    for number in range(keys):
        producer.produce(name, b"v", b"customer-%d" % number)
    assert 0 == producer.flush(LIMIT_S)
    return partitions_of_keys(broker, name)


def partitions_of_keys(broker, topic):
    return {(each.key, each.partition) for each in broker.records(topic)}


def test_only_a_tombstone_is_questioned_if_the_oldest_keys_fit_fewer_partitions(broker, visitor, topic):
    grown = broker.create_topic(f"{topic}-grown", 3)
    for number in range(100):
        key = b"k%d" % number
        broker.produce(grown, b"v", key=key, partition=partition_of(key, 2 if number < 20 else 3, "murmur2"))
    path = f"/topics/{grown}/produce"

    asked = visitor.submit(path, key="k1", value_as="null").text
    visitor.submit(path, key="k1", value="new")

    assert (True, True) == ("partitions were probably added" in asked, "search the topic" in asked)
    assert [b"new"] == [each.value for each in broker.records(grown) if each.value != b"v"]


def test_a_tombstone_follows_the_partitioner_of_its_topic(broker, visitor, topic):
    name = f"{topic}-crc32"
    placed, path = hashed_by_crc32(broker, name), f"/topics/{name}/produce"

    confirming = visitor.submit(path, key="customer-2", value_as="null")
    visitor.follow(visitor.post(path, **hidden_fields(confirming), confirmed=1))

    assert (61, placed) == (len(broker.records(name)), partitions_of_keys(broker, name))


@pytest.mark.parametrize("value_as", ["null", "text"])
def test_keys_that_fit_no_hash_lead_to_a_question_unless_the_partition_is_entered(
    broker, visitor, topic, value_as
):
    name = broker.create_topic(f"{topic}-own", 6)
    for key in (b"key-%d" % number for number in range(20)):
        if partition_of(key, 6, "crc32") != 5:
            broker.produce(name, b"v", key=key, partition=5)
    before, form = len(broker.records(name)), {"key": "key-1", "value_as": value_as, "confirmed": 1}

    asked = visitor.submit(f"/topics/{name}/produce", **form)
    assert (before, True) == (
        len(broker.records(name)),
        "enter its partition in the produce form" in asked.text,
    )
    visitor.submit(f"/topics/{name}/produce", **form, partition=5)

    assert before + 1 == len(broker.records(name, 5))


@pytest.mark.slow
def test_without_the_right_to_read_the_target_only_tombstones_lead_to_a_question():
    with Broker(AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as guarded:
        hashed_by_crc32(guarded, "target")
        guarded.produce("values", b"v", key=b"k")
        guarded.produce("deletions", b"v", None, key=b"k")
        guarded.produce("later", *[b"v"] * ROUND_RECORDS_MAX, None, key=b"k")
        with RawClient(address_of(guarded.bootstrap_servers)) as admin:
            set_acls(admin, allow("WRITE", "TOPIC", "target", user="ANONYMOUS"))
        with console(guarded.bootstrap_servers, limits=PATIENT) as running:
            visitor = Visitor.with_link(running.link)
            pages = [
                visitor.submit("/topics/target/produce", key="k", value_as=each) for each in ("text", "null")
            ]
            for source in "values", "deletions", "later":
                path = f"/topics/{source}/send"
                pages.append(visitor.post(path, **hidden_fields(visitor.get(path)), topic="target"))

        assert [False, True, False, True, True] == ["checked without READ" in each.text for each in pages]
        assert 62 == len(guarded.records("target"))


@pytest.mark.parametrize("answer", ["crc32", "murmur2"])
def test_too_few_keys_lead_to_a_question_whose_answer_is_used(broker, visitor, topic, answer):
    name = f"{topic}-crc32"
    placed, path = hashed_by_crc32(broker, name, keys=12), f"/topics/{name}/produce"

    asked = visitor.submit(path, key="customer-2", value="v")
    assert (12, True) == (len(broker.records(name)), "fit only crc32 and 0 fit only murmur2" in asked.text)
    visitor.follow(visitor.post(path, **hidden_fields(asked), partitioner=answer))

    assert (13, answer == "crc32") == (len(broker.records(name)), placed == partitions_of_keys(broker, name))
    assert "The partitioner must be murmur2 or crc32" in visitor.submit(path, key="k", partitioner="md5").text


@pytest.mark.parametrize("action", ["send", "produce"])
def test_a_form_is_a_repeat_of_the_answer_to_its_partitioner_question(broker, visitor, topic, send, action):
    target = f"{topic}-crc32"
    hashed_by_crc32(broker, target, keys=10)
    for number in range(60):  # so many keys that, once they are sent, the target's partitioner is clear
        send(b"v", key=b"customer-%d" % number)
    path, typed, count = {
        "send": (f"/topics/{topic}/send", {"topic": target}, 60),
        "produce": (f"/topics/{target}/produce", {"key": "customer-2", "value": "v"}, 1),
    }[action]
    form = hidden_fields(visitor.get(path)) | typed
    asked = visitor.post(path, **form, partitioner="")
    assert "Send with crc32" in asked.text
    visitor.follow(visitor.post(path, **hidden_fields(asked), partitioner="crc32"))

    for partitioner in "", "murmur2":
        repeated = visitor.post(path, **form, partitioner=partitioner)
        assert (10 + count, 303) == (len(broker.records(target)), repeated.status)
    held = visitor.follow(repeated)

    again = hidden_fields(held._replace(body=held.body.partition(b'id="repeat"')[2].partition(b"</form>")[0]))
    visitor.follow(visitor.post(path, **again))
    assert (10 + 2 * count, "murmur2") == (len(broker.records(target)), again["partitioner"])


def test_copies_follow_the_partitioner_of_their_target_or_else_that_of_their_source(broker, visitor, topic):
    source = f"{topic}-crc32"
    empty, filled = (broker.create_topic(f"{topic}-{each}", 6) for each in ("empty", "filled"))
    placed, path = hashed_by_crc32(broker, source), f"/topics/{source}/send"
    for key, _ in placed:
        broker.produce(filled, b"v", key=key)
    by_murmur2 = partitions_of_keys(broker, filled)

    sent = [
        visitor.follow(visitor.post(path, **hidden_fields(visitor.get(path)), topic=each))
        for each in (empty, filled)
    ]

    assert (placed, by_murmur2) == (partitions_of_keys(broker, empty), partitions_of_keys(broker, filled))
    assert (120, True) == (len(broker.records(filled)), placed != by_murmur2)
    assert ("--partitioner crc32" in sent[0].text, "--partitioner murmur2" in sent[1].text) == (True, True)


def test_the_command_of_a_record_prints_it_although_its_transaction_is_open(broker, visitor, topic):
    begin(producer := transactional(broker, topic), (topic, "open", None, 0))

    assert "--max-records 1 --isolation read_uncommitted" in visitor.get(f"/topics/{topic}/records/0/0").text
    producer.abort_transaction(LIMIT_S)


def test_nothing_is_sent_if_records_of_the_preview_are_gone(broker, visitor, topic, send):
    send(b"one", b"two")
    preview = visitor.get(f"/topics/{topic}/send")
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    [deleted] = admin.delete_records([TopicPartition(topic, 0, 1)]).values()
    deleted.result(LIMIT_S)

    refused = visitor.post(f"/topics/{topic}/send", **hidden_fields(preview), topic=topic)

    assert "changed since the preview" in refused.text
    assert [b"two"] == [each.value for each in broker.records(topic)]


def test_the_progress_of_a_send_skips_no_record_of_a_recreated_topic(broker, visitor, topic, send):
    send(b"first", b"second")
    path = f"/topics/{topic}/send"
    incarnation = hidden_fields(visitor.get(path))["incarnation"]

    previews = [visitor.get(path, handled="0:0", incarnation=each) for each in (incarnation, "earlier")]

    assert ["1", "2"] == [hidden_fields(each)["count"] for each in previews]


@pytest.mark.slow
def test_a_failed_send_counts_the_batches_that_were_under_way_to_other_partitions(broker):
    source = broker.create_topic("dead-letters", 2)
    target = broker.create_topic("dead-letters-small", 2, {"max.message.bytes": 600_000})
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    # Each record is a batch. Partition 0 refuses its first while the queues are full, and partition 1 has three under way.
    for time_ms, (partition, size) in enumerate([(0, 700_000), *[(0, 460_000)] * 2, *[(1, 460_000)] * 3] * 2):
        producer.produce(source, bytes(size), partition=partition, timestamp=NEW_YEAR_MS + time_ms)
    assert 0 == producer.flush(LIMIT_S)

    limits = PATIENT | {"client.producing.producer:QUEUED_BYTES_MAX": 3_000_000}
    with console(broker.bootstrap_servers, limits=limits) as running:
        visitor = Visitor.with_link(running.link)
        preview = visitor.get(f"/topics/{source}/send")
        failed = visitor.post(f"/topics/{source}/send", **hidden_fields(preview), topic=target)

    assert 3 == len(broker.records(target))
    assert "Sent 3 of 12 records" in failed.text
    assert failed.text.endswith("Offsets 0 0 to 5 1 3 to 5")
