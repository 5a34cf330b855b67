"""Unmodified clients that run transactions and commit offsets, and print what they are told as `history.Event`s in JSON.

    python coordinated_clients.py FIRST_NUMBER OPTIONS_AS_JSON

Their calls block while brokers are down, so they have a process that is killed with the brokers. It fences the process
before it and tells the group's offset. A line on stdin then starts the work, and the end of stdin ends the process.
"""

import itertools
import json
import os
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

TOPIC = "transactions"
PARTITIONS = 2
LIMIT_SECONDS = 80
PAUSE_SECONDS = 0.02
ABORT_EVERY = 3


def tell(kind, partition=-1, offset=-1, value=""):
    os.write(1, json.dumps([kind, partition, offset, value]).encode() + b"\n")


def run_transactions(producer, first):
    """Write one value to all partitions in each transaction. Its records count as acknowledged with the commit."""
    for number in itertools.count(first):
        value, delivered = f"transaction:{number}", []
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce(
                TOPIC, value, partition=partition, on_delivery=lambda _, sent, to=delivered: to.append(sent)
            )
        producer.flush()
        if number % ABORT_EVERY == ABORT_EVERY - 1:
            tell("aborting", value=value)
            producer.abort_transaction()
            tell("aborted", value=value)
        else:
            producer.commit_transaction()
            for sent in delivered:
                tell("acked", sent.partition(), -1 if sent.offset() is None else sent.offset(), value)
        time.sleep(PAUSE_SECONDS)


def commit_offsets(consumer, first):
    for offset in itertools.count(first):
        try:
            consumer.commit(offsets=[TopicPartition(TOPIC, 0, offset)], asynchronous=False)
        except KafkaException:
            pass  # the coordinator is away: this offset may count or not
        else:
            tell("committed", 0, offset)
        time.sleep(PAUSE_SECONDS)


def stored_offset(consumer):
    """Return the group's offset, or -1. librdkafka hands on some errors of a coordinator that still loads."""
    deadline = time.monotonic() + LIMIT_SECONDS
    while True:
        try:
            [found] = consumer.committed([TopicPartition(TOPIC, 0)], LIMIT_SECONDS)
            if found.error is not None:
                raise KafkaException(found.error)
            return max(found.offset, -1)
        except KafkaException:
            if time.monotonic() > deadline:
                raise
            time.sleep(PAUSE_SECONDS)


def main(first, options):
    consumer = Consumer(options | {"group.id": "g", "coordinator.query.interval.ms": 100})
    producer = Producer(options | {"transactional.id": "t"})
    producer.list_topics(TOPIC, LIMIT_SECONDS)
    producer.init_transactions(LIMIT_SECONDS)
    tell("found", 0, stored_offset(consumer))
    if sys.stdin.readline():
        threading.Thread(target=run_transactions, args=(producer, first)).start()
        threading.Thread(target=commit_offsets, args=(consumer, first)).start()
        sys.stdin.read()
    os._exit(0)


if __name__ == "__main__":
    main(int(sys.argv[1]), json.loads(sys.argv[2]))
