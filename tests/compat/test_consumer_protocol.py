"""Stock clients with `group.protocol=consumer` (KIP-848): sharing, static members, patterns, transactions, migration."""

from __future__ import annotations

from functools import partial

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.messages.consumer_groups import ConsumerGroupDescribeRequest
from kbroker.protocol.messages.groups import ListGroupsRequest
from kbroker.testing import FaultyBroker
from kbroker.testing.faults.timeline import Request
from tests.compat.driver import Client, Record
from tests.compat.group import LIMIT_S, Member, offsets, record_ids, settled, until, write
from tests.compat.scenario import each_client
from tests.compat.transactional import Transactional
from tests.support.peers import Endpoint, Peer
from tests.support.raw_client import RawClient, address_of
from tests.support.routing import coordinator_of
from tests.support.waiting import eventually

PARTITIONS = 4
each_consumer = each_client("new groups")
NewMember = partial(Member, protocol="consumer")


@pytest.fixture
def at(consumer_peer: Peer, helper: Client, topic: str) -> Endpoint:
    """The broker, with five records in each partition of the test's topic."""
    helper.create(consumer_peer.plain, topic, partitions=PARTITIONS)
    write(helper, consumer_peer.plain, topic, PARTITIONS, 5)
    # librdkafka's admin client crashes when an OffsetFetch gets NOT_COORDINATOR, as it may from a new broker.
    eventually(partial(error_of_coordinator, consumer_peer.plain, topic), equals=ErrorCode.GROUP_ID_NOT_FOUND)
    return consumer_peer.plain


def error_of_coordinator(at: Endpoint, group: str) -> int:
    with RawClient(address_of(coordinator_of(at, group).servers)) as raw:
        return int(raw.ask(ConsumerGroupDescribeRequest(group_ids=[group]), 1).groups[0].error_code)


def type_of(at: Endpoint, group: str) -> str | None:
    with RawClient(address_of(coordinator_of(at, group).servers)) as raw:
        listed = raw.ask(ListGroupsRequest(), 5).groups
    return next((each.group_type for each in listed if each.group_id == group), None)


def read_all(helper: Client, at: Endpoint, topic: str, end: int, *members: Member) -> None:
    """Wait until the group has committed `end` in every partition."""
    until(
        "all is committed",
        lambda: offsets(helper, at, topic, topic, PARTITIONS),
        [end] * PARTITIONS,
        *members,
    )


@each_consumer
def test_members_share_partitions_and_go_on_at_each_others_offsets(
    client: Client, helper: Client, at: Endpoint, topic: str
) -> None:
    first = NewMember(client, at, topic, topic)
    read_all(helper, at, topic, 5, first)
    second = NewMember(client, at, topic, topic)
    settled(helper, at, topic, PARTITIONS, [first, second])
    write(helper, at, topic, PARTITIONS, 5)
    read_all(helper, at, topic, 10, first, second)

    assert (30, 10, "consumer") == (len(first.look()), len(second.look()), type_of(at, topic))
    assert 2 == len(first.revoked), "the first member reads on in the partitions that it keeps"

    first.leave()
    write(helper, at, topic, PARTITIONS, 5)
    read_all(helper, at, topic, 15, second)
    assert sorted(record_ids(PARTITIONS, 0, 15)) == sorted(first.read + second.look())


@each_consumer
def test_a_rebalance_completes_although_the_response_with_the_revocation_is_late(
    client: Client, helper: Client
) -> None:
    """librdkafka abandons a heartbeat after one heartbeat interval. It checks for such timeouts once per second."""
    with FaultyBroker({"group.consumer.heartbeat.interval.ms": 200}) as broker:
        at = Endpoint(broker.bootstrap_servers)
        broker.create_topic("jobs", PARTITIONS)
        write(helper, at, "jobs", PARTITIONS, 5)
        first = NewMember(client, at, "jobs", "jobs")
        read_all(helper, at, "jobs", 5, first)

        delay = broker.delay("ConsumerGroupHeartbeat", 3, client_id=first.name, times=None)
        second = NewMember(client, at, "jobs", "jobs")
        broker.wait_for(
            "ConsumerGroupHeartbeat", client_id=first.name, where=is_late_revocation, timeout=LIMIT_S
        )
        delay.cancel()

        settled(helper, at, "jobs", PARTITIONS, [first, second])
        write(helper, at, "jobs", PARTITIONS, 5)
        read_all(helper, at, "jobs", 10, first, second)
        assert (30, 10) == (len(first.look()), len(second.look()))
        first.leave()
        second.leave()


def is_late_revocation(heartbeat: Request) -> bool:
    """Return whether a heartbeat's response was delayed, and left the member with half of the partitions."""
    assignment = heartbeat.response and heartbeat.response.assignment
    kept = [len(topic.partitions) for topic in assignment.topic_partitions] if assignment else []
    return heartbeat.fault is not None and kept == [PARTITIONS // 2]


# franz-go 1.22 closes without naming its instance id, which Apache Kafka refuses too.
@pytest.mark.parametrize("client", ["confluent", "java"], indirect=True)
def test_a_static_member_restarts_without_a_rebalance(
    client: Client, helper: Client, at: Endpoint, topic: str
) -> None:
    static, other = (
        NewMember(client, at, topic, topic, instance_id="one"),
        NewMember(client, at, topic, topic),
    )
    settled(helper, at, topic, PARTITIONS, [static, other])
    read_all(helper, at, topic, 5, static, other)
    other.look()
    revoked = list(other.revoked)

    static.leave()
    successor = NewMember(client, at, topic, topic, instance_id="one")
    write(helper, at, topic, PARTITIONS, 5)
    read_all(helper, at, topic, 10, successor, other)

    other.look()
    assert (10, revoked) == (len(successor.look()), other.revoked)


@pytest.mark.parametrize("client", ["confluent", "java"], indirect=True)
def test_a_static_member_changes_its_protocol_in_both_directions_without_a_rebalance(
    client: Client, helper: Client, at: Endpoint, topic: str
) -> None:
    static, other = Member(client, at, topic, topic, instance_id="one"), Member(client, at, topic, topic)
    settled(helper, at, topic, PARTITIONS, [static, other])
    read_all(helper, at, topic, 5, static, other)
    other.look()
    revoked = list(other.revoked)

    for end, protocol in (10, "consumer"), (15, "classic"):
        static.leave()
        static = Member(client, at, topic, topic, instance_id="one", protocol=protocol)
        eventually(partial(type_of, at, topic), equals=protocol)
        write(helper, at, topic, PARTITIONS, 5)
        read_all(helper, at, topic, end, static, other)
        settled(helper, at, topic, PARTITIONS, [static, other])

        other.look()
        assert (protocol, 10, revoked) == (protocol, len(static.look()), other.revoked)


@each_consumer
def test_a_member_reads_the_topics_that_its_pattern_matches(
    client: Client, helper: Client, at: Endpoint, topic: str
) -> None:
    member = NewMember(client, at, topic, topic, pattern=f"^{topic}[[:space:]]*$")

    read_all(helper, at, topic, 5, member)

    assert (record_ids(PARTITIONS, 0, 5), "consumer") == (member.record_ids(), type_of(at, topic))


@each_consumer
@pytest.mark.parametrize("cooperative", [False, True], ids=["eager", "cooperative"])
def test_a_classic_group_is_upgraded_and_downgraded_while_it_reads(
    client: Client, cooperative: bool, helper: Client, at: Endpoint, topic: str
) -> None:
    old = Member(client, at, topic, topic, cooperative=cooperative)
    read_all(helper, at, topic, 5, old)

    new = NewMember(client, at, topic, topic)
    write(helper, at, topic, PARTITIONS, 5)
    settled(helper, at, topic, PARTITIONS, [old, new])
    write(helper, at, topic, PARTITIONS, 5)
    read_all(helper, at, topic, 15, old, new)
    assert ("consumer", True) == (type_of(at, topic), len(new.look()) >= 10)

    new.leave()
    write(helper, at, topic, PARTITIONS, 5)
    settled(helper, at, topic, PARTITIONS, [old])
    read_all(helper, at, topic, 20, old)
    assert ("classic", record_ids(PARTITIONS, 0, 20)) == (
        type_of(at, topic),
        old.record_ids() | set(new.read),
    )


@each_consumer
def test_a_member_commits_its_offsets_in_a_transaction(
    client: Client, helper: Client, consumer_peer: Peer, topic: str
) -> None:
    at, target = consumer_peer.plain, f"{topic}-out"
    for name in (topic, target):
        helper.create(at, name)
    helper.produce(at, topic, [Record(value=b"a"), Record(value=b"b")])

    with Transactional(client, at, topic).open() as producer:
        producer.begin()
        producer.copy(topic, topic, target, 2, protocol="consumer")
        producer.end(commit=True)

    eventually(lambda: offsets(helper, at, topic, topic, 1), equals=[2])
    assert "consumer" == type_of(at, topic)
