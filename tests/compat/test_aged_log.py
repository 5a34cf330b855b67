"""Every stock client reads a compacted log with a history, at both isolation levels and from several offsets."""

from __future__ import annotations

import pytest

from tests.compat.aged_log import SETTINGS, TOPIC, AgedLog
from tests.compat.driver import CALL_LIMIT_S
from tests.compat.group import Member, until
from tests.compat.scenario import each_client
from tests.support.peers import start_peer
from tests.support.raw_share import configure
from tests.support.waiting import eventually

READ_MS_MAX = 30_000
# These give their user the markers too, and kafka-go also aborted records: with Apache Kafka as well.
SHOWS_MARKERS = ("kafka-go", "platformatic")

each_isolation = pytest.mark.parametrize("committed", [False, True], ids=["uncommitted", "committed"])


@pytest.fixture(scope="module")
def aged(peer_kind, certificates, tmp_path_factory):
    """The log, on three brokers: a single one keeps nothing for followers."""
    kind = "kafka" if peer_kind == "kafka" else "cluster"
    peer = start_peer(kind, tmp_path_factory.mktemp("aged"), certificates, SETTINGS)
    try:
        log = AgedLog(peer)
        log.write()
        yield log
    finally:
        peer.close()


def offsets_for(client, aged, start, committed):
    committed = committed and client.name != "kafka-go"
    offsets = [each.offset for each in aged.records(start, committed=committed)]
    return sorted(offsets + aged.markers(start)) if client.name in SHOWS_MARKERS else offsets


@each_client("consume", "committed")
@each_isolation
def test_a_client_reads_an_aged_log_from_any_offset(client, committed, aged):
    expected = {start: offsets_for(client, aged, start, committed) for start in [0, *aged.starts]}

    reads = {
        start: client.begin_consume(
            aged.at, TOPIC, start or "earliest", len(offsets), committed=committed, timeout_ms=READ_MS_MAX
        )
        for start, offsets in expected.items()
    }

    found = {start: read.result(CALL_LIMIT_S)["records"] for start, read in reads.items()}
    assert expected == {start: [each["offset"] for each in records] for start, records in found.items()}


@pytest.mark.parametrize("client", ["confluent"], indirect=True)
def test_a_fetch_does_not_wait_for_more_bytes_at_the_end_of_an_old_segment(client, aged):
    [first, *_] = aged.records(0, committed=False)

    found = client.consume(
        aged.at, TOPIC, "earliest", 1, min_bytes=1 << 20, max_wait_ms=50_000, timeout_ms=READ_MS_MAX
    )

    assert [first.offset] == [each.offset for each in found]


@each_client("share groups")
def test_a_share_consumer_gets_each_record_of_an_aged_log(client, aged, topic):
    configure(aged.at, topic, auto_offset_reset="earliest", isolation_level="read_committed")
    expected = sorted(each.value.decode() for each in aged.records(0, committed=True))
    found = []

    def poll():
        found.extend(
            value for value, _ in client.call("share_poll", aged.at, sharer=topic, verdicts={})["records"]
        )
        return sorted(found)

    client.call("share_join", aged.at, sharer=topic, group=topic, topic=TOPIC)
    try:
        eventually(poll, equals=expected)
    finally:
        client.call("share_leave", aged.at, sharer=topic)


@pytest.mark.parametrize("client", ["kafkajs"], indirect=True)
@each_isolation
def test_a_client_that_reads_only_in_groups_reads_an_aged_log_from_any_offset(
    client, committed, aged, helper, topic
):
    members = {}
    for start in [0, *aged.starts]:
        group = f"{topic}-{start}"
        if start:
            helper.call("alter_offset", aged.at, group=group, topic=TOPIC, partition=0, offset=start)
        members[start] = Member(client, aged.at, group, TOPIC, committed=committed)

    for start, member in members.items():
        expected = [(0, offset) for offset in offsets_for(client, aged, start, committed)]
        until(f"all is read from {start}", member.look, expected, member)
