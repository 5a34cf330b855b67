"""Sends that fail halfway, open transactions and unknown lags. Each result says what it left out."""

import html
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import IncompleteRead

import pytest
from confluent_kafka import Producer

from kbroker.console.pages.forwarding import ROUND_RECORDS_MAX
from kbroker.console.pages.records import CHECKED_MATCHES_MAX
from kbroker.testing import Cluster, FaultyBroker
from tests.support.console import LIMIT_S, PATIENT, Visitor, commit, console, hidden_fields, run_command_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

# The console gives up on a lost connection at once, and waits only briefly for a transaction.
QUICK = PATIENT | {"console.clusters:RETRY_SECONDS": 0, "console.pages.records:TRANSACTION_SECONDS": 0.2}


@pytest.fixture(scope="module")
def faulty():
    with FaultyBroker() as running:
        yield running


@pytest.fixture(scope="module")
def impatient(faulty):
    with console(faulty.bootstrap_servers, limits=QUICK) as running:
        yield Visitor.with_link(running.link)


def submit(visitor, source, page, **typed):
    return visitor.post(f"/topics/{source}/send", **hidden_fields(page) | typed)


def skip_of(page):
    return html.unescape(re.search(r'name="skip" value="([^"]*)"', page.body.decode())[1])


def values_in(broker, topic):
    return [each.value for each in broker.records(topic)]


def two_partitions(broker, name):
    """Return a topic with the values 0 to 5, which alternate between its partitions, and an empty target."""
    source = broker.create_topic(name, 2)
    for number in range(6):
        broker.produce(source, b"%d" % number, partition=number % 2)
    return source, broker.create_topic(f"{name}-target", 2)


def test_a_send_that_fails_in_its_second_round_continues_without_a_gap_or_a_duplicate(
    broker, visitor, topic, send
):
    target = broker.create_topic(f"{topic}-small", 3, {"max.message.bytes": 50_000})
    values = [b"%d" % number for number in range(2 * ROUND_RECORDS_MAX + 50)]
    values[1499] *= 20_000
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for number, value in enumerate(values):
        producer.produce(topic, value, b"key-%d" % (number % 17))
    assert 0 == producer.flush(LIMIT_S)

    second = visitor.follow(submit(visitor, topic, visitor.get(f"/topics/{topic}/send"), topic=target))
    failed = submit(visitor, topic, second, topic=target)
    stored = len(broker.records(target))
    failed_again = submit(visitor, topic, failed)
    third = visitor.follow(submit(visitor, topic, failed_again, skip=skip_of(failed_again)))
    done = visitor.follow(submit(visitor, topic, third, topic=target))

    assert 400 == failed.status
    assert f"Sent {stored:,} of up to 2,050 records" in failed.text
    assert f"Starting over would duplicate {stored:,} records" in failed_again.text
    assert "offset 1499 of partition 0 was refused" in failed.text
    assert "may or may not" not in failed.text
    assert "In total, 2,049 sent and 1 skipped." in done.text
    del values[1499]
    assert sorted(values) == sorted(values_in(broker, target))
    of_the_key = [int(each.value) for each in broker.records(target) if each.key == b"key-3"]
    assert sorted(of_the_key) == of_the_key


@pytest.mark.parametrize("fault, is_stored", [("lose_response", True), ("disconnect", False)])
def test_a_lost_connection_leaves_only_the_batch_in_flight_in_doubt(faulty, impatient, fault, is_stored):
    source, target = faulty.create_topic(fault), faulty.create_topic(f"{fault}-target")
    for letter in (b"a", b"b", b"c"):
        faulty.produce(source, letter * 460_000)  # each record is sent as a batch of its own
    planned = getattr(faulty, fault)("Produce", topic=target, nth=2, times=None)
    failed = submit(impatient, source, impatient.get(f"/topics/{source}/send"), topic=target)
    planned.cancel()

    assert (503, 2 if is_stored else 1) == (failed.status, len(faulty.records(target)))
    assert "Sent 1 of 3 records" in failed.text
    assert "1 record may or may not have been written" in failed.text
    assert f"Unconfirmed records Partition of {source} Offsets 0 1 Remaining" in failed.text

    impatient.follow(submit(impatient, source, failed, **({"skip": skip_of(failed)} if is_stored else {})))

    assert [b"a", b"b", b"c"] == [value[:1] for value in values_in(faulty, target)]


def test_unconfirmed_records_that_are_not_sent_again_are_not_called_skipped(faulty, impatient):
    source, target = two_partitions(faulty, "unconfirmed")
    planned = faulty.lose_response("Produce", topic=target, times=None)
    failed = submit(impatient, source, impatient.get(f"/topics/{source}/send"), topic=target)
    planned.cancel()

    done = impatient.follow(submit(impatient, source, failed, skip=skip_of(failed)))

    assert "0 sent, 0 skipped and 6 unconfirmed, which may or may not have been written." in done.text
    assert "jq -c" not in done.text


def test_a_response_that_is_lost_once_is_retried_without_a_duplicate(faulty):
    source, target = two_partitions(faulty, "retried")
    planned = faulty.lose_response("Produce", topic=target)
    with console(
        faulty.bootstrap_servers, limits=PATIENT | {"console.clusters:RETRY_SECONDS": 30}
    ) as running:
        visitor = Visitor.with_link(running.link)
        done = visitor.follow(submit(visitor, source, visitor.get(f"/topics/{source}/send"), topic=target))

    assert (1, 6, True) == (planned.hits, len(faulty.records(target)), "Sent 6 records" in done.text)


def test_a_send_to_a_frozen_broker_ends_with_its_form_before_the_page_times_out(faulty):
    source, target = two_partitions(faulty, "frozen")
    faulty.delay("Produce", 10 * LIMIT_S, topic=target)
    with console(
        faulty.bootstrap_servers, limits=PATIENT | {"console.pages.forwarding:WRITE_SECONDS_MAX": 3}
    ) as running:
        visitor = Visitor.with_link(running.link)
        failed = submit(visitor, source, visitor.get(f"/topics/{source}/send"), topic=target)

    assert "did not acknowledge all records within 3 s" in failed.text
    assert "6 records may or may not have been written" in failed.text


def test_records_that_the_broker_rejects_for_want_of_replicas_are_not_in_doubt(faulty, impatient):
    source, target = two_partitions(faulty, "short")
    planned = faulty.error("Produce", "NOT_ENOUGH_REPLICAS", topic=target, partition=0, times=None)
    failed = submit(impatient, source, impatient.get(f"/topics/{source}/send"), topic=target)
    planned.cancel()

    # A mistake in between leads to a new preview, which must not offer the sent records either.
    preview = submit(impatient, source, failed, topic="mistyped")
    impatient.follow(submit(impatient, source, preview, topic=target))

    assert ("Sent 3 of 6" in failed.text, "may or may not" in failed.text) == (True, False)
    assert [b"0", b"1", b"2", b"3", b"4", b"5"] == sorted(values_in(faulty, target))


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs jq")
def test_the_command_of_a_continued_round_omits_the_records_that_were_sent_before(
    broker, visitor, topic, send, tmp_path, monkeypatch
):
    target = broker.create_topic(f"{topic}-target")
    send(b"a", b"b", b"c")
    monkeypatch.chdir(tmp_path)
    (tmp_path / f"{topic}.jsonl").write_bytes(visitor.get(f"/topics/{topic}/download").body)

    sent = visitor.submit(f"/topics/{topic}/send", at=0, to=3, count=2, handled="0:1", topic=target)
    run_command_of(visitor.follow(sent))

    assert [b"a", b"c", b"a", b"c"] == values_in(broker, target)


def test_an_internal_topic_is_refused_as_a_target_before_anything_is_sent(broker, visitor, topic, send):
    send(b"a")
    commit(broker.bootstrap_servers, topic, topic, 0)

    refused = submit(visitor, topic, visitor.get(f"/topics/{topic}/send"), topic="__consumer_offsets")

    assert "Only the brokers can write to the internal topic __consumer_offsets" in refused.text
    assert "Send 1 record" in refused.text


def held_back(broker, name):
    """Write a record, one in a transaction that stays open, and two more. Return the transaction's producer."""
    broker.create_topic(name)
    broker.produce(name, b"before")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": name})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(name, b"inside")
    assert 0 == producer.flush(LIMIT_S)
    for _ in range(2):
        broker.produce(name, b"after")
    return producer


def test_a_download_says_what_an_open_transaction_holds_back(faulty, impatient):
    producer = held_back(faulty, "held")
    listed = impatient.get("/topics/held")

    asked = impatient.get(listed.pressed("Download"))
    without = impatient.get(asked.link("Download without them"))
    earlier = impatient.get("/topics/held/download", until=1)
    producer.commit_transaction(LIMIT_S)

    assert 409 == asked.status
    assert all("holds back 3 offsets in partition 0" in each.text for each in (listed, asked))
    assert [1, 1] == [len(each.body.splitlines()) for each in (without, earlier)]


def test_a_download_says_that_it_omits_records_that_could_not_be_searched(visitor, topic, send):
    send(*[b'{"n": 1}'] * 60, b"\xff", b'{"n": 1}')
    search = visitor.get(f"/topics/{topic}", by="jmespath", q="value.n")

    asked = visitor.get(search.pressed("Download"))

    assert (409, False) == (asked.status, "transaction" in asked.text)
    assert all("1 record could not be searched" in each.text for each in (search, asked))
    downloads = [visitor.get(each.link("Download without them")) for each in (search, asked)]
    assert [61, 61] == [len(each.body.splitlines()) for each in downloads]


def test_a_download_fails_at_a_late_record_that_cannot_be_searched(faulty, capsys):
    faulty.produce("late", *[b'{"n": 1}'] * (CHECKED_MATCHES_MAX + 1), b"\xff", b'{"n": 1}')
    with console(faulty.bootstrap_servers) as running:
        download = partial(
            Visitor.with_link(running.link).get, "/topics/late/download", by="jmespath", q="value.n"
        )

        with pytest.raises(IncompleteRead):
            download()

        assert CHECKED_MATCHES_MAX + 2 == len(download(partial=1).body.splitlines())
    assert f"offset {CHECKED_MATCHES_MAX + 1} could not be searched" in capsys.readouterr().err


def test_a_download_names_both_an_open_transaction_and_records_that_could_not_be_searched(faulty, impatient):
    producer = held_back(faulty, "both")

    asked = impatient.get("/topics/both/download", by="jmespath", q="value.n", until=2)
    producer.commit_transaction(LIMIT_S)

    assert (True, True) == ("holds back 1 offset" in asked.text, "could not be searched" in asked.text)


def test_a_download_waits_for_a_transaction_that_ends(faulty):
    producer = held_back(faulty, "awaited")
    limits = PATIENT | {"console.pages.records:TRANSACTION_SECONDS": 30}
    with console(faulty.bootstrap_servers, limits=limits) as running, ThreadPoolExecutor(1) as threads:
        download = threads.submit(Visitor.with_link(running.link).get, "/topics/awaited/download")
        # Three requests find the log's bounds, and the fourth belongs to the wait.
        faulty.wait_for("ListOffsets", topic="awaited", client_id="kbroker-console", nth=4, timeout=LIMIT_S)
        producer.commit_transaction(LIMIT_S)

        assert 4 == len(download.result().body.splitlines())


def test_a_send_waits_at_an_open_transaction_and_continues_there(faulty, impatient):
    producer, target = held_back(faulty, "waiting"), faulty.create_topic("waiting-target")

    preview = impatient.get("/topics/waiting/send")
    waiting = impatient.follow(submit(impatient, "waiting", preview, topic=target))
    producer.abort_transaction(LIMIT_S)
    faulty.produce("waiting", b"after the first preview")
    rest = eventually(lambda: impatient.get(waiting.link("Check again")), such_that=lambda page: page.offsets)
    impatient.follow(submit(impatient, "waiting", rest, topic=target))

    assert all("holds back 3 offsets in partition 0" in each.text for each in (preview, waiting))
    assert "No more records" not in waiting.text
    assert [b"before", b"after", b"after"] == values_in(faulty, target)


def test_a_group_with_an_offline_partition_has_not_caught_up():
    with Cluster(3) as cluster:
        cluster.create_topic("known")
        cluster.create_topic("offline", replication_factor=1)
        for name, offset in (("known", 1), ("offline", 0)):
            cluster.produce(name, b"a")
            commit(cluster.bootstrap_servers, "halfway", name, offset)
        down = cluster.leader_of("offline")
        cluster.stop(down)
        servers = cluster[(down + 1) % 3].bootstrap_servers
        with console(servers, limits=PATIENT | {"console.clusters:SHORT_WAIT_SECONDS": 0.5}) as running:
            visitor = Visitor.with_link(running.link)

            listed, own = (
                eventually(
                    partial(visitor.get, path), such_that=lambda page: "0 + 1 partition unknown" in page.text
                )
                for path in ("/groups", "/groups/halfway")
            )
            refused = [visitor.get(f"/topics/offline/{path}") for path in ("send", "empty", "records/0/0")]

    assert all("A partition is unavailable" in each.text for each in refused)
    assert "halfway Empty 0 + 1 partition unknown – " in listed.text
    assert "Lag in time – " in own.text


def test_the_list_of_groups_warns_of_a_commit_beyond_the_end(broker, visitor, topic, send):
    send(b"a")
    commit(broker.bootstrap_servers, f"{topic}-ahead", topic, 9)
    commit(broker.bootstrap_servers, f"{topic}-level", topic, 1)

    listed = visitor.get(f"/topics/{topic}/groups").text

    assert f"{topic}-ahead Empty 0 beyond the end 0" in listed
    assert f"{topic}-level Empty 0 caught up 0" in listed
