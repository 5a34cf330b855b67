"""Faults of requests, as a client of bytes sees them."""

from collections import Counter

import pytest

from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.offsets import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from kbroker.protocol.messages.security import SaslAuthenticateRequest, SaslHandshakeRequest
from kbroker.testing import ErrorCode, FaultyBroker
from tests.support import raw_groups
from tests.support.orders import order, values, write
from tests.support.raw_client import LIMIT_S, RawClient, address_of, fetch_request

NEVER_MS = 10 * 60_000


def test_an_error_happens_once_and_the_record_is_not_written(kafka_faults, client):
    fault = kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS")

    assert [19, 0] == [write(client, b"refused"), write(client, b"taken")]
    assert ([b"taken"], 1) == (values(kafka_faults), fault.hits)


def test_a_fault_hits_a_connection_that_repeats_its_produce(kafka_faults, client):
    """Such requests take the pass in any other broker."""
    kafka_faults.error("Produce", ErrorCode.NOT_LEADER_OR_FOLLOWER, nth=4, times=2)

    assert [0, 0, 0, 6, 6, 0] == [write(client, b"order") for _ in range(6)]


def test_a_fault_without_an_end_lasts_until_it_is_cancelled(kafka_faults, client):
    outage = kafka_faults.error("Produce", 19, times=None)
    during = [write(client, b"order") for _ in range(3)]

    outage.cancel()

    assert ([19, 19, 19], 0, 3) == (during, write(client, b"order"), outage.hits)


def test_faults_for_the_same_request_take_turns_and_each_counts_all_requests(kafka_faults, client):
    kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS")
    kafka_faults.error("Produce", "NOT_LEADER_OR_FOLLOWER")
    kafka_faults.error("Produce", "CORRUPT_MESSAGE", nth=4)

    assert [19, 6, 0, 2] == [write(client, b"order") for _ in range(4)]


@pytest.mark.parametrize(
    "error, how", [("NOT_ENOUGH_REPLICAS_AFTER_APPEND", {}), ("REQUEST_TIMED_OUT", {"carried_out": True})]
)
def test_an_error_after_the_write_leaves_the_record(kafka_faults, client, error, how):
    kafka_faults.error("Produce", error, **how)

    [response] = client.ask(order(b"written"), 9).responses[0].partition_responses

    assert (ErrorCode[error], -1, [b"written"]) == (
        response.error_code,
        response.base_offset,
        values(kafka_faults),
    )


def test_an_error_of_one_partition_leaves_the_rest_of_the_request_served(kafka_faults, client):
    kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic="orders", partition=0)
    request = order(b"zero")
    request.topic_data[0].partition_data += order(b"one", partition=1).topic_data[0].partition_data

    [topic] = client.ask(request, 9).responses

    assert {0: 19, 1: 0} == {each.index: each.error_code for each in topic.partition_responses}
    assert [b"one"] == values(kafka_faults)


def test_a_filter_by_name_finds_a_topic_that_the_request_names_by_id(kafka_faults, client):
    payments, refunds = client.create("payments"), client.create("refunds")
    kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic="refunds")

    responses = [client.ask(order(b"1", topic=each), 13).responses[0] for each in (payments, refunds)]

    assert [(payments, 0), (refunds, 19)] == [
        (each.topic_id, each.partition_responses[0].error_code) for each in responses
    ]


def test_a_filter_by_client_id_or_group_spares_the_others(kafka_faults, connect):
    shop, audit = connect("shop"), connect("audit")
    kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS", client_id="audit")
    kafka_faults.error("OffsetCommit", "ILLEGAL_GENERATION", group="billing")

    assert [0, 19] == [write(shop, b"1"), write(audit, b"2")]
    assert [0, 22] == [raw_groups.commit(shop, group, {("orders", 0): 1}) for group in ("mail", "billing")]
    assert [{("orders", 0): 1}, {}] == [raw_groups.committed(shop, group) for group in ("mail", "billing")]


def test_a_batch_does_not_overtake_the_refused_first_batch_of_its_producer(kafka_faults, client):
    kafka_faults.error("Produce", "REQUEST_TIMED_OUT")

    def send(sequence):
        return write(client, b"%d" % sequence, producer_id=7, producer_epoch=0, base_sequence=sequence)

    assert [7, 19, 0, 0] == [send(0), send(1), send(0), send(1)]


def test_a_fetch_with_an_error_does_not_wait_for_its_other_partitions(kafka_faults, client):
    kafka_faults.error("Fetch", "OFFSET_OUT_OF_RANGE", partition=1)
    request = fetch_request("orders", max_wait_ms=NEVER_MS, session_epoch=0)
    request.topics[0].partitions += fetch_request("orders", partition=1).topics[0].partitions

    response = client.ask(request, 12)

    assert {0: 0, 1: 1} == {
        each.partition_index: each.error_code for each in response.responses[0].partitions
    }
    assert 0 == response.session_id


@pytest.mark.parametrize(
    "error, of_group, of_partitions", [("NOT_COORDINATOR", 16, []), ("UNSTABLE_OFFSET_COMMIT", 0, [88])]
)
def test_an_error_of_offset_fetch_stands_where_clients_look_for_it(
    kafka_faults, client, error, of_group, of_partitions
):
    raw_groups.find(client, "billing")
    kafka_faults.error("OffsetFetch", error, group="billing")
    topics = [OffsetFetchRequestTopics(name="orders", partition_indexes=[0])]
    asked = [OffsetFetchRequestGroup(group_id=name, topics=topics) for name in ("billing", "mail")]

    groups = {each.group_id: each for each in client.ask(OffsetFetchRequest(groups=asked), 8).groups}

    assert (of_group, 0) == (groups["billing"].error_code, groups["mail"].error_code)
    assert of_partitions == [
        each.error_code for topic in groups["billing"].topics for each in topic.partitions
    ]


def test_an_error_for_one_partition_joins_the_absent_offsets_of_its_topic(kafka_faults, client):
    raw_groups.find(client, "billing")
    kafka_faults.error("OffsetFetch", "UNSTABLE_OFFSET_COMMIT", topic="orders", partition=1)
    topics = [OffsetFetchRequestTopics(name="orders", partition_indexes=[2, 1, 0])]
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="billing", topics=topics)])

    [topic] = client.ask(request, 8).groups[0].topics

    assert [(2, 0), (0, 0), (1, 88)] == [(each.partition_index, each.error_code) for each in topic.partitions]


def test_an_error_of_metadata_waits_for_a_request_with_a_topic_and_keeps_the_brokers(kafka_faults, client):
    kafka_faults.error("Metadata", "LEADER_NOT_AVAILABLE")
    named = MetadataRequest(topics=[MetadataRequestTopic(name="orders")])

    responses = [client.ask(request, 12) for request in (MetadataRequest(topics=None), named, named)]

    assert [(1, 0), (1, 5), (1, 0)] == [(len(each.brokers), each.topics[0].error_code) for each in responses]


def test_a_lost_response_follows_the_write_and_spares_the_requests_around_it(kafka_faults, client):
    kafka_faults.lose_response("Produce", nth=2)

    for value in (b"answered", b"written", b"never read"):
        client.send(order(value), 9)

    assert 0 == client.receive().responses[0].partition_responses[0].error_code
    assert client.closed()
    assert [b"answered", b"written"] == values(kafka_faults)


def test_a_disconnect_waits_for_earlier_responses_and_carries_nothing_out(kafka_faults, connect):
    client = connect("victim")
    kafka_faults.disconnect(client_id="victim", nth=2)
    client.send(fetch_request("orders", partition=1, max_wait_ms=NEVER_MS), 12)
    client.send(order(b"dropped"), 9)
    kafka_faults.wait_for("Produce", timeout=LIMIT_S)

    write(connect(), b"wakes the fetch", partition=1)

    assert client.receive().responses[0].partitions[0].records
    assert client.closed()
    assert [b"wakes the fetch"] == values(kafka_faults)


def test_an_error_of_a_produce_without_a_response_closes_the_connection(kafka_faults, client):
    kafka_faults.error("Produce", "NOT_LEADER_OR_FOLLOWER", nth=2)

    client.send(order(b"written", acks=0), 9)
    client.send(order(b"refused", acks=0), 9)

    assert client.closed()
    assert [b"written"] == values(kafka_faults)


def test_a_delayed_request_is_carried_out_and_holds_up_only_its_own_connection(kafka_faults, connect):
    kafka_faults.delay("Produce", NEVER_MS / 1000, client_id="slow")
    slow = connect("slow")
    slow.send(order(b"held"), 9)
    slow.send(order(b"behind it"), 9)
    kafka_faults.wait_for("Produce", nth=2, timeout=LIMIT_S)

    assert 0 == write(connect(), b"of another")
    assert [b"held", b"behind it", b"of another"] == values(kafka_faults)
    assert [False, False, True] == [each.answered for each in kafka_faults.requests("Produce")]


def test_a_delayed_response_arrives_with_its_records(kafka_faults, client):
    write(client, b"order")
    kafka_faults.delay("Fetch", 0.01)

    assert b"order" in bytes(client.ask(fetch_request("orders"), 12).responses[0].partitions[0].records)


def test_a_waiting_fetch_ends_with_its_connection(kafka_faults, connect):
    kafka_faults.call(lambda node: None)
    with connect() as client:
        client.send(fetch_request("orders", max_wait_ms=NEVER_MS), 12)
    fetch = kafka_faults.wait_for("Fetch", timeout=LIMIT_S)

    write(connect(), b"would wake it")

    assert (None, False) == (kafka_faults.requests("Fetch")[0].response, fetch.answered)


@pytest.mark.parametrize("how", [FaultyBroker.restart, FaultyBroker.kill, lambda broker: broker.call(id)])
def test_faults_and_the_timeline_outlive_a_restart_a_kill_and_the_move_for_call(kafka_faults, connect, how):
    fault = kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS", nth=2)
    write(connect(), b"before")

    how(kafka_faults)
    kafka_faults.start()

    assert (19, 1) == (write(connect(), b"after"), fault.hits)
    assert [None, "NOT_ENOUGH_REPLICAS"] == [each.error for each in kafka_faults.requests("Produce")]


def test_a_request_that_acls_deny_is_in_the_timeline():
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
    with FaultyBroker(acls) as broker, RawClient(address_of(broker.bootstrap_servers)) as client:
        broker.create_topic("orders")
        broker.error("Produce", "NOT_ENOUGH_REPLICAS")

        assert [19, 29] == [write(client, b"1"), write(client, b"2")]

    assert ["NOT_ENOUGH_REPLICAS", "TOPIC_AUTHORIZATION_FAILED"] == [each.error for each in broker.requests()]


def test_a_request_that_is_worked_on_in_slices_gets_its_fault(kafka_faults, client):
    kafka_faults.error("Metadata", "LEADER_NOT_AVAILABLE", topic="orders")
    names = ["orders", *(f"unknown-{number}" for number in range(3000))]
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=name) for name in names], allow_auto_topic_creation=False
    )

    responses = [client.ask(request, 12) for _ in range(2)]

    assert [{3: 3000, 5: 1}, {3: 3000, 0: 1}] == [
        Counter(topic.error_code for topic in each.topics) for each in responses
    ]


def test_a_client_with_a_login_gets_its_fault_and_its_password_is_not_recorded():
    module = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_shop="secret";'
    options = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms": "PLAIN"}
    options["listener.name.sasl_plaintext.plain.sasl.jaas.config"] = module
    with FaultyBroker(options) as broker, RawClient(address_of(broker.bootstrap_servers)) as client:
        broker.create_topic("orders")
        broker.disconnect(nth=2)
        client.ask(SaslHandshakeRequest(mechanism="PLAIN"), 1)
        client.ask(SaslAuthenticateRequest(auth_bytes=b"\0shop\0secret"), 2)

        assert 0 == write(client, b"written")
        client.send(order(b"dropped"), 9)
        assert client.closed()

    assert ["Produce", "Produce"] == [each.api for each in broker.requests()]
