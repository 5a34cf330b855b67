"""A healthy cluster returns no error that Kafka would not return, also after an idle period and while replicas move.

A client can hide a needless error by retrying, and some clients retry incorrectly. So each test checks the brokers'
error counters as well as the records.
"""

import itertools
import threading
import time
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from prometheus_client.parser import text_string_to_metric_families

from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.protocol.messages.cluster import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.testing import Cluster, FaultyBroker
from tests.compat.driver import CALL_LIMIT_S, Record
from tests.compat.group import Member, record_ids, until, write
from tests.compat.sharers import Sharers
from tests.compat.transaction_requests import describe_producers
from tests.compat.transactional import Transactional, values
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_share import Queue
from tests.support.routing import leader_of
from tests.support.waiting import eventually

SETTINGS = {
    "auto.leader.rebalance.enable": False,
    "group.initial.rebalance.delay.ms": 0,
    "group.share.min.heartbeat.interval.ms": 200,
    "group.share.heartbeat.interval.ms": 200,
    "group.share.assignment.interval.ms": 0,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "kbroker.admin.host": "127.0.0.1",
    "kbroker.admin.port": "{port:admin}",
}
WEEKEND_S = 5
EXPIRING_BEFORE_MONDAY = {
    "producer.id.expiration.ms": 2000,
    "log.retention.check.interval.ms": 200,
    "connections.max.idle.ms": 3000,
}
BROKERS = {0, 1, 2, 3}
MOVES = 6

# Kafka returns these errors in the same situations.
ALWAYS_ALLOWED = {
    # A new connection begins with the client's newest version of this request.
    ("ApiVersions", "UNSUPPORTED_VERSION"),
    # The markers of a producer's previous transaction are still being written.
    *itertools.product(("AddPartitionsToTxn", "Produce"), ["CONCURRENT_TRANSACTIONS"]),
}
ALLOWED_DURING_MOVES = {
    # The removal of a replica raises the leader epoch, and the consumer and the broker learn of it at different times.
    *itertools.product(
        ("Fetch", "ListOffsets", "OffsetForLeaderEpoch"), ("FENCED_LEADER_EPOCH", "UNKNOWN_LEADER_EPOCH")
    ),
    # The high watermark has not reached the start of the new epoch yet (KIP-207).
    ("ListOffsets", "OFFSET_NOT_AVAILABLE"),
    # The same condition, for clients that use ListOffsets versions 0 to 4.
    ("ListOffsets", "LEADER_NOT_AVAILABLE"),
}


def errors(cluster):
    """Return the number of responses with an error, by API and error, summed over all brokers."""
    found = Counter()
    for broker in cluster.brokers:
        with urllib.request.urlopen(f"http://127.0.0.1:{broker.port('admin')}/metrics") as response:
            families = list(text_string_to_metric_families(response.read().decode()))
        [family] = [each for each in families if each.name == "kbroker_request_errors"]
        for sample in family.samples:
            found[sample.labels["api"], sample.labels["error"]] += int(sample.value)
    return found


def without(allowed, errors):
    return {key: count for key, count in errors.items() if key not in allowed}


@contextmanager
def group_members(pool, clients, at, topic):
    """Yield a member of its own group for each client, once all have read the topic's first record."""

    def join(client):
        member = Member(client, at, client.name, topic)
        until("the first record is read", member.record_ids, record_ids(1, 0, 1), member)
        return member

    members = list(pool.map(join, [each for each in clients.installed("groups") if each.name != "console"]))
    try:
        yield members
    finally:
        list(pool.map(Member.leave, members))


@contextmanager
def transactional_producers(pool, clients, at, topic):
    """Yield a transactional producer of each client, once each has committed the record "first"."""

    def begin(client):
        producer = Transactional(client, at, client.name).open()
        producer.write(topic, "first", commit=True)
        return producer

    with ExitStack() as stack:
        yield [
            stack.enter_context(each) for each in pool.map(begin, clients.installed("transaction scenarios"))
        ]


def known_producers(at, topic):
    with RawClient(address_of(leader_of(at, topic).servers)) as client:
        [partition] = client.ask(describe_producers(topic), 0).topics[0].partitions
    assert 0 == partition.error_code
    return partition.active_producers


def test_clients_continue_after_an_idle_weekend(clients, helper):
    with (
        Cluster(3, SETTINGS | EXPIRING_BEFORE_MONDAY) as cluster,
        ThreadPoolExecutor(16) as pool,
        ExitStack() as stack,
    ):
        at = Endpoint(cluster[0].bootstrap_servers, replicas=3)
        for topic in ("read", "idempotent", "transactions"):
            cluster.create_topic(topic, 1, replication_factor=3)
            cluster.move_leader(topic)
        write(helper, at, "read", 1, 1)
        members = stack.enter_context(group_members(pool, clients, at, "read"))
        producers = stack.enter_context(transactional_producers(pool, clients, at, "transactions"))
        before = errors(cluster)

        # kcat cannot pause between two records.
        pausing = [each for each in clients.installed("idempotent") if each.name != "kcat"]
        records = [Record(value=b"friday"), Record(value=b"monday")]
        how = {"idempotent": True, "tiny": True, "pause_ms": WEEKEND_S * 1000}
        writes = [each.begin_produce(at, "idempotent", records, **how) for each in pausing]
        time.sleep(WEEKEND_S)  # the weekend itself, in which the brokers close the idle connections
        eventually(lambda: known_producers(at, "transactions"), "the producers to expire", equals=[])
        list(pool.map(lambda each: each.write("transactions", "monday", commit=True), producers))
        write(helper, at, "read", 1, 1)

        for member in members:
            until("each record is read once", member.look, [(0, 0), (0, 1)], member)
        for each in writes:
            each.result(CALL_LIMIT_S)
        assert {"friday": len(writes), "monday": len(writes)} == Counter(values(at, "idempotent"))
        committed = {"first": len(producers), "monday": len(producers)}
        until("all transactions are committed", lambda: Counter(values(at, "transactions")), committed)
        assert {} == without(ALWAYS_ALLOWED, errors(cluster) - before)


def move_follower(at, topic):
    """Move a follower of partition 0 to the spare broker, and wait until the old replica has been removed."""
    with RawClient(address_of(at.servers)) as client:

        def describe():
            request = MetadataRequest(topics=[MetadataRequestTopic(name=topic)])
            return client.ask(request, 12).topics[0].partitions[0]

        before = describe()
        followers = [each for each in before.replica_nodes if each != before.leader_id]
        wanted = [before.leader_id, followers[1], *BROKERS.difference(before.replica_nodes)]
        moved = ReassignableTopic(
            name=topic, partitions=[ReassignablePartition(partition_index=0, replicas=wanted)]
        )
        response = client.ask(AlterPartitionReassignmentsRequest(topics=[moved]), 0)
        assert (0, 0) == (response.error_code, response.responses[0].partitions[0].error_code)
        after = eventually(describe, "the move", such_that=lambda now: now.replica_nodes == wanted)
        assert (before.leader_id, before.leader_epoch + 1) == (after.leader_id, after.leader_epoch)


def test_clients_do_not_notice_that_followers_are_moved(clients, helper):
    moved = threading.Event()

    def until_moved(step):
        """Call `step` with 0, 1, 2 and so on until the moves have ended. Return the number of calls."""
        for count in itertools.count(1):
            step(count - 1)
            if moved.wait(0.02):
                return count

    def produce(client):
        def step(call):
            records = [Record(value=f"{client} {call} {n}".encode()) for n in range(20)]
            client.produce(at, "jobs", records, tiny=True, pause_ms=10)

        return [f"{client} {call} {n}" for call in range(until_moved(step)) for n in range(20)]

    def transact(producer):
        return until_moved(lambda _: producer.write("transactions", "next", commit=True))

    def commit(member):
        until_moved(lambda _: member.commit())

    def share(sharers):
        until_moved(lambda _: sharers.poll())

    with Cluster(len(BROKERS), SETTINGS) as cluster, ThreadPoolExecutor(48) as pool, ExitStack() as stack:
        at = Endpoint(cluster[0].bootstrap_servers, replicas=3)
        cluster.create_topic("transactions", 1, replication_factor=3)
        sharers = stack.enter_context(Sharers(helper, stack.enter_context(Queue(at, "jobs"))))
        helper.produce(at, "jobs", [Record(value=b"first")])
        members = stack.enter_context(group_members(pool, clients, at, "jobs"))
        producers = stack.enter_context(transactional_producers(pool, clients, at, "transactions"))
        sharers.join()
        sharers.work_until_done()
        before = errors(cluster)

        producing = [pool.submit(produce, each) for each in clients.installed("produce")]
        transacting = [pool.submit(transact, each) for each in producers]
        others = [pool.submit(commit, each) for each in members if "commits" in each.client.can]
        others.append(pool.submit(share, sharers))
        try:
            for _, topic in itertools.product(range(MOVES), ("jobs", "transactions", GROUPS_TOPIC)):
                move_follower(at, topic)
        finally:
            moved.set()

        sent = Counter(["first", *(value for each in producing for value in each.result())])
        committed = {"first": len(producers), "next": sum(each.result() for each in transacting)}
        for each in others:
            each.result()
        assert sent == Counter(values(at, "jobs"))
        until("all transactions are committed", lambda: Counter(values(at, "transactions")), committed)
        for member in members:
            until("each record is read once", member.look, sorted(record_ids(1, 0, len(sent))), member)
        # The share consumer is slower than the producers, so its backlog grows with the duration of the moves.
        # The time limit therefore applies to each step of progress, and not to the whole backlog.
        while len(sharers.got) < len(sent):
            eventually(sharers.poll, "the share consumer to receive more records")
        sharers.work_until_done()
        assert Counter((value, 1) for value in sent) == Counter(sharers.got)
        found = errors(cluster) - before
        # @platformatic/kafka 2.15 does not advance its fetch session's epoch after a response with
        # UNKNOWN_LEADER_EPOCH, so each such response can cause one rejected Fetch. The next test shows this.
        found -= Counter({("Fetch", "INVALID_FETCH_SESSION_EPOCH"): found["Fetch", "UNKNOWN_LEADER_EPOCH"]})
        assert {} == without(ALWAYS_ALLOWED | ALLOWED_DURING_MOVES, found)


@pytest.mark.parametrize(
    "client, later_errors",
    [("platformatic", ["INVALID_FETCH_SESSION_EPOCH"]), ("java", [])],
    indirect=["client"],
)
def test_a_fetch_session_after_unknown_leader_epoch(client, helper, later_errors):
    """@platformatic/kafka repeats its session epoch and recovers with a new session. The Java consumer advances it.

    If a later version of @platformatic/kafka advances the epoch too, remove the exception from the test above.
    """
    # FaultyBroker disables fetch sessions by default.
    with FaultyBroker({"max.incremental.fetch.session.cache.slots": 10}) as broker:
        at = Endpoint(broker.bootstrap_servers)
        broker.create_topic("jobs", 1)
        write(helper, at, "jobs", 1, 1)
        member = Member(client, at, client.name, "jobs")
        until("the first record is read", member.record_ids, record_ids(1, 0, 1), member)

        # An incremental Fetch lists the partition, and can get its error, only after the fetch offset has changed.
        broker.error("Fetch", "UNKNOWN_LEADER_EPOCH", carried_out=True, topic="jobs")
        write(helper, at, "jobs", 1, 1)
        refused = broker.wait_for("Fetch", where=lambda each: each.error)
        write(helper, at, "jobs", 1, 1)
        until("each record is read once", member.record_ids, record_ids(1, 0, 3), member)
        member.leave()

        assert 0 != refused.request.session_id
        found = [each.error for each in broker.requests("Fetch") if each.error]
        assert ["UNKNOWN_LEADER_EPOCH", *later_errors] == found
