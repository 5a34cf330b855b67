"""Unmodified clients that write and read until SIGTERM, and print what they are told as `history.Event`s in JSON.

    python stock_clients.py ROLE TOPIC PARTITIONS OPTIONS_AS_JSON [FILE]

Their settings are the defaults, but for idempotence, and a consumer that starts at the beginning and does no re-bootstrap.
FILE has further settings of librdkafka's producer, in JSON.
"""

import itertools
import json
import os
import signal
import sys
import time
from functools import partial
from pathlib import Path

# Between two records of a partition. Brokers spend most of a test's CPU time on these requests, so CI sends fewer.
PAUSE_MS = 40 if os.environ.get("SHORT") == "yes" else 10
FLUSH_SECONDS = 80
# Segments of the smallest size roll every few seconds.
PADDING = [("padding", bytes(100 * PAUSE_MS))]

PARENT = os.getppid()
signals = []


def running():
    return not signals and os.getppid() == PARENT


def tell(kind, partition=-1, offset=-1, value="", sent_at=0.0):
    os.write(1, json.dumps([kind, partition, offset, value, sent_at, time.monotonic()]).encode() + b"\n")


def from_file():
    return json.loads(Path(sys.argv[5]).read_text()) if sys.argv[5:] else {}


def to_send(name, partitions):
    for number in itertools.takewhile(lambda _: running(), itertools.count()):
        yield from ((partition, f"{name}:{number}") for partition in range(partitions))
        time.sleep(PAUSE_MS / 1000)


def librdkafka(name, topic, partitions, options):
    from confluent_kafka import Producer

    def delivered(value, sent_at, error, message):
        if error is not None:
            return tell("error", value=f"{value}: {error}")
        offset = message.offset()
        return tell("acked", message.partition(), -1 if offset is None else offset, value, sent_at)

    producer = Producer({"enable.idempotence": True} | from_file() | options)
    for partition, value in to_send(name, partitions):
        told = partial(delivered, value, time.monotonic())
        producer.produce(topic, value, partition=partition, headers=PADDING, on_delivery=told)
        producer.poll(0)
    if left := producer.flush(FLUSH_SECONDS):
        tell("error", value=f"{name}: {left} records have no answer")


def kafka_python(name, topic, partitions, options):
    from kafka import KafkaProducer

    def delivered(value, sent_at, result):
        tell("acked", result.partition, result.offset, value, sent_at)

    producer = KafkaProducer(
        bootstrap_servers=options["bootstrap.servers"].split(","), enable_idempotence=True
    )
    for partition, value in to_send(name, partitions):
        sent_at = time.monotonic()
        future = producer.send(topic, value.encode(), partition=partition, headers=PADDING)
        future.add_callback(delivered, value, sent_at)
        future.add_errback(lambda error, value=value: tell("error", value=f"{value}: {error!r}"))
    producer.flush(FLUSH_SECONDS)
    producer.close()


def consumer(name, topic, partitions, options):
    from confluent_kafka import Consumer

    def assigned(_, parts):
        for part in parts:
            tell("assigned", part.partition)

    def committed(error, parts):
        for part in parts:
            if error is None and part.error is None and part.offset >= 0:
                tell("committed", part.partition, part.offset)

    # The main thread of librdkafka 2.16 can hang when a re-bootstrap fails an OffsetForLeaderEpoch request.
    options = options | {"metadata.recovery.strategy": "none"}
    member = Consumer(options | {"group.id": topic, "auto.offset.reset": "earliest", "on_commit": committed})
    member.subscribe([topic], on_assign=assigned)
    while running():
        message = member.poll(0.1)
        if message is not None and message.error():
            tell("error", value=f"{name}: {message.error()}")
        elif message is not None:
            tell("read", message.partition(), message.offset(), message.value().decode())
    member.close()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    role = {"librdkafka": librdkafka, "kafka-python": kafka_python, "consumer": consumer}[sys.argv[1]]
    role(sys.argv[1], sys.argv[2], int(sys.argv[3]), json.loads(sys.argv[4]))
