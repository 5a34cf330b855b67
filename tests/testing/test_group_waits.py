"""`wait_for_consumer`, `wait_until_consumed` and `commit_offsets`, their async forms, and their timeout messages."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count

import anyio
import pytest
from confluent_kafka import Producer

from kbroker.protocol.messages.groups import LeaveGroupRequest
from kbroker.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from kbroker.protocol.messages.own import DescribeReadersRequest
from kbroker.protocol.messages.security import AclCreation, CreateAclsRequest
from kbroker.protocol.messages.topics import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from kbroker.security.acls import CLUSTER_NAME, Operation, Pattern, Permission, Resource
from kbroker.server.readers import LOOKUP_PARTITIONS_MAX, LOOKUPS_MAX
from kbroker.testing import Broker, Cluster, ErrorCode, ExternalBroker, waiting
from kbroker.testing.group_checks import SHOWN_MAX
from tests.support import raw_groups
from tests.support.python_runs import run
from tests.support.raw_client import RawClient, address_of, fetch_request
from tests.support.waiting import LIMIT_S, eventually
from tests.testing.services import aiokafka_service, confluent_service, kafka_python_service, share_service

pytestmark = pytest.mark.slow

PARTITIONS = 6
SERVICES = {
    "confluent-kafka": confluent_service,
    "cooperative": partial(
        confluent_service, settings={"partition.assignment.strategy": "cooperative-sticky"}
    ),
    "consumer-protocol": partial(confluent_service, settings={"group.protocol": "consumer"}),
    "share": share_service,
    "kafka-python": kafka_python_service,
}
_numbers = count()


@pytest.fixture(scope="module")
def broker():
    with Broker() as one:
        yield one


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, offsets_topic_num_partitions=3, share_coordinator_state_topic_num_partitions=3) as one:
        yield one


@pytest.fixture(scope="module")
def external(broker):
    with ExternalBroker(broker.bootstrap_servers) as one:
        yield one


@pytest.fixture(scope="module")
def inside():
    with Broker() as one:
        one.call(lambda node: None)
        yield one


@pytest.fixture
def each(request):
    return request.getfixturevalue(request.param)


def on(*kinds):
    return pytest.mark.parametrize("each", kinds, indirect=True)


@pytest.fixture
def name():
    """The name of a topic, and of a group, that no test has used."""
    return f"waits-{next(_numbers)}"


@pytest.fixture
def connect(broker):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(RawClient(address_of(broker.bootstrap_servers)))


def fill(broker, topic):
    """Write one record to each partition, and return the values."""
    return [broker.produce(topic, f"{index}", partition=index)[0].value for index in range(PARTITIONS)]


def why(wait, *arguments, **options):
    with pytest.raises(TimeoutError) as failed:
        wait(*arguments, timeout=0, **options)
    return str(failed.value)


def assignment(topic):
    """Return a classic assignment of partition 0."""
    return b"\0\0\0\0\0\1" + len(topic).to_bytes(2) + topic.encode() + b"\0\0\0\1\0\0\0\0\xff\xff\xff\xff"


# -- services with default settings


@on("broker", "cluster")
@pytest.mark.parametrize("service", SERVICES)
def test_a_ready_service_gets_the_next_record_of_every_partition(each, service, name):
    each.create_topic(name, PARTITIONS)
    each.produce(name, "old")

    with SERVICES[service](each, name, name) as values:
        each.wait_for_consumer(name, name, timeout=LIMIT_S)
        written = fill(each, name)
        eventually(lambda: len(values) >= PARTITIONS, "the records")

    each.wait_until_consumed(name, name, timeout=LIMIT_S)
    assert written == sorted(values)


@on("broker", "inside")
@pytest.mark.parametrize("has_group", [True, False])
def test_an_aiokafka_service_runs_while_the_test_awaits_it(each, name, has_group):
    each.create_topic(name, PARTITIONS)
    group = name if has_group else None

    async def scenario():
        async with aiokafka_service(each, group, name) as values:
            await each.wait_for_consumer_async(group, name, timeout=LIMIT_S)
            written = fill(each, name)
            await asyncio.to_thread(eventually, lambda: len(values) >= PARTITIONS, "the records")
        assert written == sorted(values)

    asyncio.run(scenario())


def test_an_external_cluster_is_ready_only_with_offsets(broker, external, name):
    broker.create_topic(name, PARTITIONS)
    with confluent_service(broker, name, name):
        broker.wait_for_consumer(name, name, timeout=LIMIT_S)
        assert "Call `commit_offsets` before" in why(external.wait_for_consumer, name, name)
        with pytest.raises(RuntimeError, match="has members"):
            external.commit_offsets(name, name)

    external.commit_offsets(name, name)
    assert "No consumer has joined" in why(external.wait_for_consumer, name, name)
    with confluent_service(broker, name, name):
        external.wait_for_consumer(name, name, timeout=LIMIT_S)
        assert "Only 1 of 2 consumers" in why(external.wait_for_consumer, name, name, members=2)


# -- which fetches count


def test_a_fetch_that_was_waiting_before_the_first_wait_counts(broker, connect, name):
    broker.create_topic(name)
    raw_groups.join(connect(), name, assignment(name))
    connect().send(fetch_request(name, max_wait_ms=60_000), 11)
    connect().ask(fetch_request(name, 1), 11)  # a round trip, after which the broker has the first request

    broker.wait_for_consumer(name, name, timeout=LIMIT_S / 2)


def test_only_a_valid_fetch_since_the_assignment_on_an_open_connection_counts(broker, connect, name):
    broker.create_topic(name)
    connect().send(fetch_request(name, max_wait_ms=60_000), 11)
    raw_groups.join(connect(), name, assignment(name))
    unfetched = "has not fetched partition 0 since its assignment"
    assert unfetched in why(broker.wait_for_consumer, name, name)

    consumer = connect()
    assert (
        ErrorCode.OFFSET_OUT_OF_RANGE
        == consumer.ask(fetch_request(name, 5), 11).responses[0].partitions[0].error_code
    )
    assert unfetched in why(broker.wait_for_consumer, name, name)

    consumer.ask(fetch_request(name), 11)
    broker.wait_for_consumer(name, name, timeout=0)

    consumer.close()
    eventually(lambda: not connect().ask(DescribeReadersRequest(topic=name), 0).fetches[1:], "the close")
    assert unfetched in why(broker.wait_for_consumer, name, name)


@pytest.mark.parametrize("has_asked", [True, False])
def test_a_fetch_counts_only_once_every_member_has_its_assignment(broker, connect, name, has_asked):
    broker.create_topic(name)
    group = raw_groups.Group(connect, name)
    leader, follower = group.settled(2)
    why(broker.wait_for_consumer, name, name)  # starts to record fetches
    leader.send_join()
    group.until_rebalancing()
    follower.send_join()
    assert [0, 0] == [leader.joined().error_code, follower.joined().error_code]
    consumer, unfetched = connect(), "has not fetched partition 0 since its assignment"

    if has_asked:
        follower.send_sync()
        consumer.ask(fetch_request(name), 11)
    leader.send_sync({follower.member_id: assignment(name)})
    leader.synced()
    if not has_asked:
        consumer.ask(fetch_request(name), 11)
        assert unfetched in why(broker.wait_for_consumer, name, name)
        follower.send_sync()
    follower.synced()
    assert unfetched in why(broker.wait_for_consumer, name, name)

    consumer.ask(fetch_request(name), 11)
    stranger = group.member()
    stranger.send_sync()
    assert ErrorCode.UNKNOWN_MEMBER_ID == stranger.synced()[0]
    broker.wait_for_consumer(name, name, timeout=0)


def test_the_fetch_of_another_wait_is_not_a_consumer(broker, external, name):
    broker.produce(name, "one")
    why(broker.wait_for_consumer, None, name)

    why(external.wait_until_consumed, name, name)

    assert "No consumer without a group" in why(broker.wait_for_consumer, None, name)


def test_a_fetch_from_a_former_leader_does_not_count(cluster, name):
    cluster.create_topic(name, 2, replication_factor=3)
    former = cluster.leader_of(name, 0)
    cluster.move_leader(name, 1, to=former)  # so that the wait keeps asking that broker
    why(cluster.wait_for_consumer, None, name)  # starts to record fetches

    with RawClient(address_of(cluster.brokers[former].bootstrap_servers)) as consumer:
        for partition in 0, 1:
            consumer.ask(fetch_request(name, partition=partition), 11)
        cluster.wait_for_consumer(None, name, timeout=0)

        cluster.move_leader(name, 0)

        why(cluster.wait_for_consumer, None, name)


def test_a_lookup_is_recorded_for_the_first_partitions_and_its_repetition_displaces_nothing(
    broker, connect, name
):
    broker.create_topic(name, LOOKUP_PARTITIONS_MAX + 1)
    last = LOOKUP_PARTITIONS_MAX - 1
    for index in (1, last, last + 1):
        broker.produce(name, "one", partition=index)
    raw = connect()

    def look_up(indexes):
        parts = [ListOffsetsPartition(partition_index=index, timestamp=-1) for index in indexes]
        raw.ask(ListOffsetsRequest(replica_id=-1, topics=[ListOffsetsTopic(name=name, partitions=parts)]), 5)

    look_up(range(LOOKUP_PARTITIONS_MAX + 1))
    for _ in range(LOOKUPS_MAX):
        look_up([1])

    lookups = raw.ask(DescribeReadersRequest(topic=name), 0).lookups
    assert [(1, 1), (last, 1)] == sorted((each.partition, each.offset) for each in lookups)


def test_an_incremental_fetch_counts_for_the_partitions_of_its_session(broker, connect, name):
    broker.create_topic(name)
    consumer = connect()
    session_id = consumer.ask(fetch_request(name, session_epoch=0), 11).session_id
    raw_groups.join(connect(), name, assignment(name))
    assert "has not fetched" in why(broker.wait_for_consumer, name, name)

    incremental = fetch_request(name, session_id=session_id, session_epoch=1)
    incremental.topics.clear()
    consumer.ask(incremental, 11)

    broker.wait_for_consumer(name, name, timeout=0)


def test_two_groups_with_one_client_id_need_two_fetching_connections(broker, connect, name):
    broker.create_topic(name)
    for group in (name, f"{name}-other"):
        raw_groups.join(connect(), group, assignment(name))
    why(broker.wait_for_consumer, name, name)

    connect().ask(fetch_request(name), 11)
    assert f"same client id as group '{name}-other'" in why(broker.wait_for_consumer, name, name)
    assert "No consumer without a group" in why(broker.wait_for_consumer, None, name)

    connect().ask(fetch_request(name), 11)
    broker.wait_for_consumer(name, name, timeout=0)


def test_a_committed_offset_counts_only_within_the_log(broker, connect, name):
    broker.create_topic(name)
    broker.commit_offsets(name, name, 1)
    raw_groups.join(connect(), name, assignment(name))
    assert "has not fetched" in why(broker.wait_for_consumer, name, name)

    broker.produce(name, "one")
    broker.wait_for_consumer(name, name, timeout=0)


def test_a_member_that_has_disconnected_is_not_ready_and_is_named(broker, connect, name):
    broker.create_topic(name)
    broker.commit_offsets(name, name)
    dead = raw_groups.join(connect(), name, assignment(name))
    broker.wait_for_consumer(name, name, timeout=0)

    successor = raw_groups.Member(connect(), name).named()  # connected, and with the same client id
    dead.client.close()
    asked = DescribeReadersRequest(topic=name, groups=[name])
    eventually(lambda: not successor.client.ask(asked, 0).groups[0].connected_members, "the close")
    not_closed = f"Member '{dead.member_id}' (client id"
    assert not_closed in why(broker.wait_for_consumer, name, name)

    successor.send_join()
    eventually(lambda: "is rebalancing" in why(broker.wait_for_consumer, name, name), "the rebalance")
    assert not_closed in why(broker.wait_for_consumer, name, name)

    # End the rebalance, which later timeouts on this broker would report.
    connect().ask(LeaveGroupRequest(group_id=name, member_id=dead.member_id), 0)
    successor.joined()
    successor.leave()


def test_a_member_that_has_reconnected_is_ready(broker, connect, name):
    broker.create_topic(name)
    broker.commit_offsets(name, name)
    member = raw_groups.join(connect(), name, assignment(name))
    member.client.close()
    asked, raw = DescribeReadersRequest(topic=name, groups=[name]), connect()
    eventually(lambda: not raw.ask(asked, 0).groups[0].connected_members, "the close")

    raw_groups.beat(raw, name, member)

    broker.wait_for_consumer(name, name, timeout=0)


def test_readers_are_described_only_with_permission_for_the_topic_and_the_group(name):
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
    with (
        Broker(acls | {"allow.everyone.if.no.acl.found": True}) as broker,
        RawClient(address_of(broker.bootstrap_servers)) as raw,
    ):
        broker.create_topic(name)
        raw_groups.join(raw, name, assignment(name))
        found = []
        for kind, resource in (
            (Resource.GROUP, name),
            (Resource.TOPIC, name),
            (Resource.CLUSTER, CLUSTER_NAME),
        ):
            found.append(raw.ask(DescribeReadersRequest(topic=name, groups=[name]), 0))
            reserving = AclCreation(
                resource_type=kind,
                resource_name=resource,
                resource_pattern_type=Pattern.LITERAL,
                principal="User:somebody",
                host="*",
                operation=Operation.ALL,
                permission_type=Permission.ALLOW,
            )
            raw.ask(CreateAclsRequest(creations=[reserving]), 3)
        found.append(raw.ask(DescribeReadersRequest(topic=name, groups=[name]), 0))

    denied = [(ErrorCode.TOPIC_AUTHORIZATION_FAILED, 0), (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, 0)]
    assert [(0, 1), (0, 0), *denied] == [(each.error_code, len(each.groups)) for each in found]


# -- consumption


@on("broker", "cluster", "external")
def test_markers_and_aborted_or_open_transactions_are_not_waited_for(each, name):
    each.create_topic(name, 2)
    producer = Producer({"bootstrap.servers": each.bootstrap_servers, "transactional.id": name})
    producer.init_transactions(LIMIT_S)

    def transact(end):
        producer.begin_transaction()
        producer.produce(name, b"one", partition=0)
        producer.flush(LIMIT_S)
        end(LIMIT_S)

    transact(producer.commit_transaction)
    why(each.wait_until_consumed, name, name)
    transact(producer.abort_transaction)
    transact(producer.flush)
    why(each.wait_until_consumed, name, name)

    each.commit_offsets(name, name, {0: 1})
    each.wait_until_consumed(name, name, timeout=LIMIT_S)
    producer.abort_transaction(LIMIT_S)


def test_an_empty_topic_is_consumed_only_by_a_group_that_reads_it(broker, connect, name):
    broker.create_topic(name)
    raw_groups.join(connect(), name, assignment(name))
    raw_groups.join(connect(), f"{name}-other", assignment("other"))

    broker.wait_until_consumed(name, name, timeout=0)
    assert "No consumer has joined group 'typo'" in why(broker.wait_until_consumed, "typo", name)
    assert "does not read the topic" in why(broker.wait_until_consumed, f"{name}-other", name)


@pytest.mark.parametrize("share", [False, True])
def test_a_topic_is_not_consumed_while_only_its_last_partition_is_behind(broker, name, share):
    broker.create_topic(name, 2)
    for partition in 0, 1:
        broker.produce(name, "one", partition=partition)

    broker.commit_offsets(name, name, {0: 1, 1: 0}, share=share)
    why(broker.wait_until_consumed, name, name)

    broker.commit_offsets(name, name, {1: 1}, share=share)
    broker.wait_until_consumed(name, name)


def test_an_offset_of_a_deleted_topic_does_not_count_as_consumed(broker, connect, name):
    broker.produce(name, "one", "two")
    broker.commit_offsets(name, name)
    broker.delete_topic(name)
    broker.produce(name, "three")
    why(broker.wait_until_consumed, name, name)

    broker.commit_offsets(name, name, 2)  # as a consumer does that outlives the topic
    raw_groups.join(connect(), name, assignment(name))

    assert "has the invalid offset 2" in why(broker.wait_until_consumed, name, name)


def test_a_record_that_compaction_removes_is_no_longer_waited_for(name, monkeypatch):
    eager = {"cleanup.policy": "compact", "max.compaction.lag.ms": 1, "segment.ms": 1}
    with Broker(log_cleaner_backoff_ms=20, log_retention_check_interval_ms=20) as broker:
        broker.create_topic(name, config=eager)
        broker.produce(name, "consumed", key="one")
        broker.commit_offsets(name, name)
        broker.produce(name, "replaced", key="two")
        why(broker.wait_until_consumed, name, name)

        def replace():
            broker.produce(name, "after the wait began", key="two")
            eventually(lambda: [each.offset for each in broker.records(name)], equals=[0, 2])

        act_between_checks(monkeypatch, [replace])
        broker.wait_until_consumed(name, name, timeout=LIMIT_S)

        assert 2 == broker.lag(name, name)


def test_deleted_records_are_not_waited_for(broker, connect, name):
    broker.produce(name, "one", "two")
    broker.commit_offsets(name, name, "earliest")
    raw_groups.join(connect(), name, assignment(name))
    assert "is at offset 0 in partition 0, which ends at 2" in why(broker.wait_until_consumed, name, name)

    deleted = DeleteRecordsTopic(name=name, partitions=[DeleteRecordsPartition(partition_index=0, offset=2)])
    connect().ask(DeleteRecordsRequest(topics=[deleted], timeout_ms=30_000), 1)

    broker.wait_until_consumed(name, name, timeout=0)


@on("broker", "cluster", "external")
@pytest.mark.parametrize("share", [False, True])
def test_offsets_are_set_to_the_end_the_start_or_numbers(each, name, share):
    each.create_topic(name, 2)
    each.produce(name, "one", "two", partition=1)

    found = []
    for to in ("latest", "earliest", {1: 1}, 0):
        each.commit_offsets(name, name, to, share=share)
        found.append([offset for _, offset in sorted(each.committed_offsets(name).items())])

    assert [[0, 2], [0, 0], [0, 1], [0, 0]] == found
    with pytest.raises(KeyError, match="no partition 2"):
        each.commit_offsets(name, name, {2: 0})
    with pytest.raises(ValueError, match="Invalid to='end'"):
        each.commit_offsets(name, name, "end")


# -- records


def act_between_checks(monkeypatch, actions):
    """Make a wait run one action after each check, and time out after the last one."""

    def poll(look, *_):
        for action in actions:
            if found := look():
                return found
            action()
        return look()

    monkeypatch.setattr(waiting, "poll", poll)


@on("broker", "cluster", "external")
@pytest.mark.parametrize("partition", [None, 1])
def test_a_wait_does_not_read_a_topic_that_is_too_short(each, name, partition, monkeypatch):
    reads, read = [], each._records
    monkeypatch.setattr(each, "_records", lambda *arguments: reads.append(arguments) or read(*arguments))
    write = partial(each.produce, name, "one", partition=1)
    act_between_checks(monkeypatch, [tuple, partial(each.create_topic, name, 3), *[write, tuple] * 5])

    found = each.wait_for_records(name, 5, partition=partition)

    assert (5, 2) == (len(found), len(reads))


@on("broker", "external")
def test_a_wait_counts_only_committed_records(each, name):
    each.create_topic(name)
    producer = Producer({"bootstrap.servers": each.bootstrap_servers, "transactional.id": name})
    producer.init_transactions(LIMIT_S)

    def transact(value, end):
        producer.begin_transaction()
        producer.produce(name, value)
        producer.flush(LIMIT_S)
        end(LIMIT_S)

    aborted = partial(transact, b"aborted", producer.abort_transaction)
    committed = partial(transact, b"committed", producer.commit_transaction)
    with ThreadPoolExecutor() as pool:
        waited = pool.submit(each.wait_for_records, name, 2, isolation="read_committed", timeout=10 * LIMIT_S)
        for step in (aborted, committed, aborted, committed):
            step()

        assert [b"committed"] * 2 == [record.value for record in waited.result(LIMIT_S)]


# -- messages


def test_a_timeout_says_that_nobody_reads_the_produced_record(broker, connect, name):
    raw_groups.join(connect(), name, assignment("deleted"))
    broker.produce(name, "one")

    assert f"Likely cause: No consumer has joined a group on '{name}'" in why(broker.wait_for_records, "out")


@on("broker", "cluster", "external")
def test_a_timeout_says_whether_the_input_was_consumed_and_which_other_topics_were_written(each, name):
    orders, invoice, invoices, old = (f"{name}.{part}" for part in ("orders", "invoice", "invoices", "old"))
    each.produce(old, "from an earlier test", timestamp=time.time_ns() // 1_000_000 - 600_000)
    each.create_topic(invoice, 2)
    each.produce(invoice, "misplaced", partition=1)
    each.produce(invoices, "one")
    each.produce(orders, "one", "two", timestamp=7)
    each.commit_offsets(name, orders, 1)
    each.commit_offsets(f"{name}-done", orders, 2)

    message = why(each.wait_for_records, invoices, 2)

    assert [
        f"  '{orders}' (by `produce`): not consumed by group '{name}', which has not committed all records; "
        f"consumed by group '{name}-done'",
        f"  '{invoice}': no group reads it",
    ] == message.partition("Other topics written since the test began:\n")[2].splitlines()[:2]
    assert (False, False) == (old in message, f"  '{invoices}'" in message)


def test_a_timeout_ignores_the_former_readers_of_a_topic_that_has_a_reader(broker, connect, name):
    broker.produce(name, "one")
    broker.commit_offsets(f"{name}-former", name)
    raw_groups.join(connect(), name, assignment(name))

    line = f"'{name}' (by `produce`): not consumed by group '{name}', which has not committed all records\n"
    assert line in why(broker.wait_for_records, "out")


def test_a_timeout_lists_a_limited_number_of_topics_and_none_of_an_earlier_test(tmp_path):
    tests = (
        "import time, pytest\n"
        "def test_many(kafka_broker):\n"
        "    for number in range(12):\n"
        "        kafka_broker.produce(f't{number}', 'one')\n"
        "    with pytest.raises(TimeoutError, match='reads it\\n  and 2 more'):\n"
        "        kafka_broker.wait_for_records('out', timeout=0)\n"
        "    time.sleep(1)\n"
        "def test_none(kafka_broker):\n"
        "    with pytest.raises(TimeoutError, match='No other topic has records'):\n"
        "        kafka_broker.wait_for_records('out', timeout=0)\n"
    )

    assert "2 passed" in run(tmp_path, tests)


def test_a_timeout_lists_the_groups_on_the_topic_first(broker, connect, name):
    with ExitStack() as stack:
        for group in (*(f"a-{name}-{number}" for number in range(SHOWN_MAX)), name):
            member = raw_groups.Group(connect, group).member()
            member.join()
            member.send_sync({member.member_id: assignment(group)})
            member.synced()
            stack.callback(
                member.client.ask, LeaveGroupRequest(group_id=group, member_id=member.member_id), 0
            )

        assert f"Groups:\n  '{name}': Stable" in why(broker.wait_for_records, name)


def test_a_timeout_ignores_the_record_of_an_earlier_test(broker, name, monkeypatch):
    monkeypatch.setenv("PYTEST_CURRENT_TEST", "test_a.py::test_one (setup)")
    broker.produce(name, "one")

    monkeypatch.setenv("PYTEST_CURRENT_TEST", "test_a.py::test_one (call)")
    assert name in why(broker.wait_for_records, "out").partition("Likely cause")[2]
    monkeypatch.setenv("PYTEST_CURRENT_TEST", "test_a.py::test_two (call)")
    assert "where `produce` last wrote" not in why(broker.wait_for_records, "out")


def test_a_timeout_is_raised_although_the_broker_has_stopped_before_the_explanation(monkeypatch):
    with Broker() as broker:
        monkeypatch.setattr(waiting, "poll", lambda check, *_: check() or broker.stop())

        message = why(broker.wait_for_records, "out")

    assert "there is no topic 'out'" in message
    assert "The groups could not be listed: the broker is not running" in message


def test_waits_work_on_a_cluster_that_does_not_list_groups_or_transactions(kafka_faults, name, request):
    broker, external = kafka_faults, ExternalBroker(kafka_faults.bootstrap_servers)
    request.addfinalizer(external.stop)
    for api in ("ListGroups", "ListTransactions"):
        broker.error(api, "CLUSTER_AUTHORIZATION_FAILED", times=None)
    broker.produce(name, "one")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": name})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(name, b"open")
    producer.flush(LIMIT_S)

    assert "The groups could not be listed" in why(external.wait_until_consumed, name, name)
    broker.commit_offsets(name, name, 1)
    external.wait_until_consumed(name, name, timeout=0)
    producer.abort_transaction(LIMIT_S)


def test_a_timeout_suggests_the_group_that_reads_the_topic(broker, connect, name):
    broker.produce(name, "one")
    broker.commit_offsets(f"{name}-stopped", name, "earliest")
    raw_groups.join(connect(), name, assignment(name))
    suggestion = f"Did you mean '{name}'?"

    assert suggestion in why(broker.wait_for_consumer, "typo", name)
    assert suggestion in why(broker.wait_for_consumer, None, name)
    assert suggestion in why(broker.wait_until_consumed, "typo", name)
    assert "Did you mean" not in why(broker.wait_for_consumer, f"{name}-stopped", name)
    assert "Did you mean" not in why(broker.wait_for_records, name, 2)


def test_a_timeout_shows_the_topics_of_a_group_that_reads_another_topic(broker, connect, name):
    output = broker.create_topic(f"{name}-output")
    raw_groups.join(connect(), name, assignment(name))

    for wait in (broker.wait_for_consumer, broker.wait_until_consumed):
        assert f"is assigned the topics ['{name}']. Check its subscription." in why(wait, name, output)


@on("broker", "cluster")
def test_a_timeout_says_that_the_consumer_started_after_the_record(each, name):
    each.produce(name, "early")
    with confluent_service(each, name, name):
        each.wait_for_consumer(name, name, timeout=LIMIT_S)
        message = why(each.wait_for_records, "out")
        each.produce(name, "in time")
        assert "started after" not in why(each.wait_for_records, "out")

    assert f"Likely cause: The consumer of group '{name}' started after the record" in message
    assert f"\n  '{name}': Stable, 1 member (client id 'rdkafka'), topics ['{name}']" in message


def test_a_timeout_says_that_a_consumer_without_a_group_started_after_the_record(broker, name):
    broker.produce(name, "early")

    async def scenario():
        async with aiokafka_service(broker, None, name):
            await broker.wait_for_consumer_async(None, name, timeout=LIMIT_S)
            cause = "A consumer without a group started after the record.* Await `wait_for_consumer_async`"
            with pytest.raises(TimeoutError, match=cause):
                await broker.wait_for_records_async("out", timeout=0)
            assert "Await `wait_for_consumer_async`" in why(broker.wait_for_records, "out")

    asyncio.run(scenario())


def test_a_timeout_says_that_a_group_is_rebalancing(broker, connect, name):
    broker.create_topic(name)
    raw_groups.join(connect(), name, assignment(name))
    raw_groups.Member(connect(), name).named().send_join()
    cause = f"Group '{name}' is rebalancing (PreparingRebalance)"

    eventually(lambda: cause in why(broker.wait_for_records, name), "the rebalance")
    assert cause in why(broker.wait_for_consumer, name, name)


# -- async


def test_a_blocking_wait_in_an_event_loop_names_its_async_form(broker, name):
    async def scenario():
        assert "Use `await broker.wait_for_consumer_async(...)`" in why(broker.wait_for_consumer, name, name)
        with pytest.raises(TimeoutError) as failed:
            await broker.wait_for_consumer_async(name, name, timeout=0)
        assert "event loop" not in str(failed.value)

    asyncio.run(scenario())


@on("broker", "external")
def test_waits_run_concurrently_under_anyio_and_end_when_cancelled(each, name):
    async def scenario():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(each.wait_for_records_async, name, 2, timeout=10 * LIMIT_S))
            await anyio.wait_all_tasks_blocked()
            written = each.produce(name, "one")
            assert written == await each.wait_for_records_async(name, timeout=LIMIT_S)
            tasks.cancel_scope.cancel()

    anyio.run(scenario)

    eventually(
        lambda: not any("kbroker-wait" in thread.name for thread in threading.enumerate()), "the threads' end"
    )


@pytest.mark.parametrize("rest", ["pass", "assert kafka_broker.topics() == ['invoices']"])
def test_a_forgotten_await_is_reported_whether_or_not_the_test_fails_later(tmp_path, rest):
    tests = f"def test_it(kafka_broker):\n    kafka_broker.wait_until_consumed_async('billing', 'orders')\n    {rest}\n"

    assert "`wait_until_consumed_async` was called without `await`" in run(tmp_path, tests, status=1)
