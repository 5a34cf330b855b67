"""Every stock client keeps reading, and does not spin, next to a partition whose next batch has no records for it.

All clients read one topic side by side, each in its own group, because the scenarios mostly wait.
"""

from __future__ import annotations

import time
from collections import Counter
from contextlib import closing, contextmanager
from dataclasses import replace

import pytest

from kbroker.protocol.records import split_batches
from tests.compat.driver import Record
from tests.compat.group import Member, leave_all, until
from tests.support.peers import start_peer
from tests.support.raw_client import RawClient, address_of, fetch_request
from tests.support.routing import leader_of
from tests.support.waiting import eventually

FETCH = 1
PARTITIONS = 3
# A client that waits sends each broker at most four requests a second. One that spins sends hundreds.
FETCHES_PER_SECOND_MAX = 30
SCRUBBING = {"kbroker.scrub.interval.ms": "1000", "kbroker.scrub.bytes.per.second": str(1 << 30)}


@pytest.fixture(autouse=True)
def _only_kbroker(peer_kind):
    if peer_kind == "kafka":
        pytest.skip("Apache Kafka sends damaged and emptied batches as they are")


@contextmanager
def running(kind, folder, certificates, settings):
    """Yield a peer. Its consumers leave before it stops, because some clients cannot close without a broker."""
    with closing(start_peer(kind, folder, certificates, settings)) as peer:
        try:
            yield peer
        finally:
            leave_all()


def members_of_all(clients, peer, topic):
    return [Member(each, peer.recorded, f"{topic}-{each}", topic) for each in clients.installed("groups")]


def until_read(members, expected):
    def others():
        return {each.name: read for each in members if (read := each.record_ids()) != expected}

    until("every client has read the records", others, {}, *members)


def fetched(peer, topic, offset):
    """Return the error code of a Fetch from partition 0, and the record count of each batch."""
    with RawClient(address_of(leader_of(peer.plain, topic).servers)) as raw:
        [part] = raw.ask(fetch_request(topic, offset), 12).responses[0].partitions
    return part.error_code, [each.count for each in split_batches(memoryview(bytearray(part.records)))]


def spinning(peer, topic):
    """Let the clients idle for as long as a Fetch waits, and return the request counts of those that spin."""
    with RawClient(address_of(leader_of(peer.plain, topic, 1).servers)) as raw:
        began, mark = time.monotonic(), peer.proxy.mark()
        raw.ask(fetch_request(topic, 0, partition=1, max_wait_ms=2000, min_bytes=1 << 20), 12)
    counts = Counter(each.client_id for each in peer.proxy.since(mark) if each.api_key == FETCH)
    assert counts, "the proxy has seen no Fetch"
    count_max = FETCHES_PER_SECOND_MAX * (time.monotonic() - began)
    return {name: count for name, count in counts.items() if count > count_max}


@pytest.mark.parametrize("kind, leaders", [("kbroker", 1), ("cluster", PARTITIONS)])
def test_a_damaged_batch_stops_only_its_own_partition(
    kind, leaders, clients, helper, topic, certificates, tmp_path
):
    with running(kind, tmp_path, certificates, SCRUBBING) as peer:
        at = replace(peer.plain, replicas=1)
        helper.create(at, topic, partitions=PARTITIONS)
        for value in b"amount=100", b"amount=200", b"amount=300":
            helper.produce(at, topic, [Record(value=value)])
        peer.stop()
        [path] = tmp_path.glob(f"**/{topic}-0/*.log")
        path.write_bytes(path.read_bytes().replace(b"amount=200", b"amount=600"))
        peer.start()
        eventually(path.with_name("check-crcs").exists, "the scrubber finds the damage")
        assert leaders == len({leader_of(at, topic, each).servers for each in range(PARTITIONS)})
        # The drivers retry far more often than the clients' defaults, which would hide an error in the response.
        assert (0, []) == fetched(peer, topic, 1)

        members, expected = members_of_all(clients, peer, topic), {(0, 0)}
        until_read(members, expected)
        assert {} == spinning(peer, topic)
        for offset in range(3):
            for partition in 1, 2:
                helper.produce(at, topic, [Record(value=b"x")], partition=partition)
                expected.add((partition, offset))
            until_read(members, expected)

        assert [] == [str(each.error) for each in members if each.failed()]
        assert {len(expected)} == {len(each.read) for each in members}, "a client has restarted"
        assert "damaged batch not sent" in (path.parents[2] / "broker.log").read_text()


def test_an_emptied_last_batch_makes_no_client_spin(clients, helper, topic, certificates, tmp_path):
    with running("kbroker", tmp_path, certificates, {"log.cleaner.backoff.ms": "100"}) as peer:
        configs = {"cleanup_policy": "compact", "max_compaction_lag_ms": "100", "delete_retention_ms": "0"}
        helper.create(peer.plain, topic, partitions=PARTITIONS, **configs)
        for record in Record(key=b"kept"), Record(key=b"deleted", value=None):
            helper.produce(peer.plain, topic, [record], idempotent=True)
        # Only a second compaction removes the tombstone. A replica without a checkpoint compacts its entire log again.
        checkpoint = peer.process.data / "cleaner-offset-checkpoint"
        eventually(lambda: f"{topic} 0 2" in checkpoint.read_text(), "the first compaction", despite=OSError)
        peer.stop()
        checkpoint.unlink()
        peer.start()
        eventually(lambda: fetched(peer, topic, 1), "the tombstone is removed", equals=(0, [0]))

        members = members_of_all(clients, peer, topic)
        until_read(members, {(0, 0)})
        assert {} == spinning(peer, topic)
        helper.produce(peer.plain, topic, [Record(key=b"later")])
        until_read(members, {(0, 0), (0, 2)})
