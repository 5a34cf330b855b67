"""Transactions that version 0.4.0 stored: committed, aborted, and open when its broker was killed.

python -m tests.released.test_transactions    writes the archive, with the installed version
"""

from __future__ import annotations

import signal

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from tests.released import archives
from tests.released.served import Served
from tests.released.written import Writer

NAME = "4/transactions/killed"
DESCRIBE_TRANSACTIONS = 65
LIMIT_S = 60


def consumer_of(broker):
    options = {"group.id": "billing", "isolation.level": "read_committed", "enable.partition.eof": True}
    return Consumer({"bootstrap.servers": broker.address, "enable.auto.commit": False, **options})


def producer_of(broker):
    producer = Producer({"bootstrap.servers": broker.address, "transactional.id": "billing-1"})
    producer.init_transactions(LIMIT_S)
    return producer


def producer_id_of(broker):
    with broker.wire() as wire:
        [state] = wire.ask(DESCRIBE_TRANSACTIONS, 0, transactional_ids=["billing-1"]).transaction_states
    return state.producer_id


@pytest.mark.slow
def test_transactions_of_a_release_are_read_whole_and_their_producer_goes_on(tmp_path):
    data, expected = archives.unpack(NAME, tmp_path)

    with Served(data) as broker:
        producer, consumer, values = producer_of(broker), consumer_of(broker), []
        producer.begin_transaction()
        producer.produce("orders", b"new")
        producer.commit_transaction(LIMIT_S)
        consumer.assign([TopicPartition("orders", 0, 0)])
        while values[-1:] != ["new"]:
            message = consumer.poll(LIMIT_S)
            if message.error() is None:
                values.append(message.value().decode())
            else:
                assert KafkaError._PARTITION_EOF == message.error().code()
        [committed] = consumer.committed([TopicPartition("orders", 0)], LIMIT_S)
        consumer.close()

        assert (["committed", "new"], 1) == (values, committed.offset)
        assert expected["producer_id"] == producer_id_of(broker)


def write(folder):
    with Served(folder / "data") as broker:
        producer = producer_of(broker)
        with broker.wire() as wire:
            Writer(wire).create("orders", 1, {"retention.ms": "-1"})
        transact(broker, producer, "committed", 1).commit_transaction(LIMIT_S)
        transact(broker, producer, "aborted", 2).abort_transaction(LIMIT_S)
    with Served(folder / "data", stopped_by=signal.SIGKILL) as broker:
        transact(broker, producer_of(broker), "open", 3)
        return {"producer_id": producer_id_of(broker)}


def transact(broker, producer, value, offset):
    consumer = consumer_of(broker)
    producer.begin_transaction()
    producer.produce("orders", value.encode())
    producer.send_offsets_to_transaction(
        [TopicPartition("orders", 0, offset)], consumer.consumer_group_metadata(), LIMIT_S
    )
    producer.flush(LIMIT_S)
    consumer.close()
    return producer


if __name__ == "__main__":
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, ["data"])
