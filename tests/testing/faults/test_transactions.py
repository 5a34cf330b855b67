"""Faults and events of transactional producers."""

import os

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from kbroker.protocol.messages.transactions import DescribeTransactionsRequest
from tests.support import raw_groups
from tests.support.raw_client import LIMIT_S

pytestmark = pytest.mark.slow

SEEDS = range(int(os.environ.get("KBROKER_CHAOS_SEEDS", "1")))


def producer_of(broker, transactional_id):
    config = {"bootstrap.servers": broker.bootstrap_servers, "transactional.id": transactional_id}
    # Else librdkafka 2.16 sends offsets, for ever, to a broker that it has dropped after a disconnect.
    config["metadata.recovery.strategy"] = "none"
    producer = Producer(config | {"transaction.timeout.ms": 600_000, "retry.backoff.ms": 10, "log_level": 0})
    producer.init_transactions(LIMIT_S)
    return producer


def begin(producer, value):
    producer.begin_transaction()
    producer.produce("orders", value, partition=0)
    assert 0 == producer.flush(LIMIT_S)


def committed(broker):
    return [record.value for record in broker.records("orders", isolation="read_committed")]


def state_of(client, transactional_id):
    [found] = client.ask(
        DescribeTransactionsRequest(transactional_ids=[transactional_id]), 0
    ).transaction_states
    return found.transaction_state


def test_a_fenced_producer_cannot_commit_and_holds_up_no_other(kafka_faults, client):
    zombie, other = producer_of(kafka_faults, "billing"), producer_of(kafka_faults, "mail")
    begin(zombie, b"aborted")
    begin(other, b"committed")
    other.commit_transaction(LIMIT_S)

    kafka_faults.fence_producer("billing")

    assert [b"committed"] == committed(kafka_faults)
    with pytest.raises(KafkaException) as refusal:
        zombie.commit_transaction(LIMIT_S)
    assert KafkaError._FENCED == refusal.value.args[0].code()
    with pytest.raises(KeyError, match=r"transactional id 'biling': did you mean 'billing'\?"):
        kafka_faults.fence_producer("biling")


def test_a_filter_by_transactional_id_spares_other_producers(kafka_faults, client):
    kafka_faults.error("Produce", "NOT_ENOUGH_REPLICAS", transactional_id="billing")
    kafka_faults.lose_response("EndTxn", transactional_id="billing")

    for name in ("mail", "billing"):
        producer = producer_of(kafka_faults, name)
        begin(producer, name.encode())
        producer.commit_transaction(LIMIT_S)

    assert [b"mail", b"billing"] == committed(kafka_faults)
    assert {None} == {each.fault for each in kafka_faults.requests(transactional_id="mail")}
    ends = kafka_faults.requests("EndTxn", transactional_id="billing")
    assert [False, True] == [each.answered for each in ends]


def test_a_transaction_times_out_by_its_age_and_its_id_expires_later(kafka_faults, client):
    producer = producer_of(kafka_faults, "billing")
    begin(producer, b"aborted")
    states = []

    for minutes in (4, 7, 6 * 24 * 60, 2 * 24 * 60):
        kafka_faults.advance(minutes=minutes)
        states.append(state_of(client, "billing"))

    assert ["Ongoing", "CompleteAbort", "CompleteAbort", ""] == states


@pytest.mark.parametrize("seed", SEEDS)
def test_each_transaction_counts_once_in_chaos(kafka_faults, client, seed):
    group = Consumer({"group.id": "billing", "log_level": 0})
    metadata = group.consumer_group_metadata()
    group.close()
    producer = producer_of(kafka_faults, "billing")
    chaos = kafka_faults.chaos(seed)

    for number in range(3):
        begin(producer, b"%d" % number)
        producer.send_offsets_to_transaction([TopicPartition("orders", 1, number + 1)], metadata, LIMIT_S)
        producer.commit_transaction(LIMIT_S)
    chaos.cancel()

    kafka_faults.fence_producer("billing")  # waits for the markers
    assert [b"0", b"1", b"2"] == committed(kafka_faults)
    assert {("orders", 1): 3} == raw_groups.committed(client, "billing")
