"""A correct producer and a correct consumer in each Python client: idempotent, and committing after the work.

python chaos_clients.py CLIENT SERVERS ORDER...

Sends the orders to the partitions 0 and 1 of "orders" in turn, reads and commits all, and prints what it has read.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Iterator

LIMIT_S = 45
PER_FLUSH = 4
HEARTBEAT_MS, BACKOFF_MS, FETCH_WAIT_MS = 100, 20, 50


class Progress:
    """The orders that a consumer has read, and the offsets that it has yet to commit."""

    def __init__(self, count: int) -> None:
        self.values: list[bytes] = []
        self.uncommitted: dict[int, int] = {}
        self._count = count
        self._positions: dict[int, int] = {}  # a consumer that begins anew goes back

    def rounds(self) -> Iterator[None]:
        """Yield until all is read and each partition's end is committed."""
        deadline = time.monotonic() + LIMIT_S
        while sum(self._positions.values()) < self._count or self.uncommitted:
            assert time.monotonic() < deadline, f"read {self.values}, not committed {self.uncommitted}"
            yield

    def read(self, partition: int, offset: int, value: bytes) -> None:
        self.values.append(value)
        self.uncommitted[partition] = self._positions[partition] = offset + 1


def _chunks(orders: list[bytes]) -> Iterator[list[tuple[int, bytes]]]:
    placed = [(number % 2, value) for number, value in enumerate(orders)]
    for at in range(0, len(placed), PER_FLUSH):
        yield placed[at : at + PER_FLUSH]


def _confluent_config(servers: str) -> dict[str, object]:
    return {
        "bootstrap.servers": servers,
        "retry.backoff.ms": BACKOFF_MS,
        "reconnect.backoff.ms": BACKOFF_MS,
        "reconnect.backoff.max.ms": 5 * BACKOFF_MS,
    }


def confluent_produce(servers: str, orders: list[bytes]) -> None:
    import confluent_kafka

    errors = []
    producer = confluent_kafka.Producer(_confluent_config(servers) | {"enable.idempotence": True})
    for chunk in _chunks(orders):
        for partition, value in chunk:
            producer.produce(
                "orders", value, partition=partition, on_delivery=lambda error, _: errors.append(error)
            )
        assert 0 == producer.flush(LIMIT_S)
    assert [None] * len(orders) == errors


def confluent_consume(servers: str, count: int) -> list[bytes]:
    import confluent_kafka

    progress = Progress(count)
    consumer = confluent_kafka.Consumer(
        _confluent_config(servers)
        | {
            "group.id": "billing",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "heartbeat.interval.ms": HEARTBEAT_MS,
            # A rebalance waits so long for a member id that the client has dropped with its coordinator.
            "session.timeout.ms": 6000,
            "fetch.wait.max.ms": FETCH_WAIT_MS,
            "fetch.error.backoff.ms": BACKOFF_MS,
            # librdkafka 2.16 waits for this to join, if it has lost the join's Metadata request with its only broker.
            "topic.metadata.refresh.interval.ms": 1000,
            "max.partition.fetch.bytes": 1,  # one batch for each request
        }
    )
    try:
        consumer.subscribe(["orders"])
        for _ in progress.rounds():
            for message in consumer.consume(PER_FLUSH, FETCH_WAIT_MS / 1000):
                if not message.error():
                    progress.read(message.partition(), message.offset(), message.value())
            if offsets := [
                confluent_kafka.TopicPartition("orders", *each) for each in progress.uncommitted.items()
            ]:
                try:
                    consumer.commit(offsets=offsets, asynchronous=False)
                except confluent_kafka.KafkaException:
                    continue
                progress.uncommitted.clear()
    finally:
        consumer.close()
    return progress.values


_CONSUMER = {
    "group_id": "billing",
    "auto_offset_reset": "earliest",
    "enable_auto_commit": False,
    "heartbeat_interval_ms": HEARTBEAT_MS,
    "fetch_max_wait_ms": FETCH_WAIT_MS,
    "retry_backoff_ms": BACKOFF_MS,
    "max_partition_fetch_bytes": 200,
    "max_poll_records": PER_FLUSH,
}


def kafka_python_produce(servers: str, orders: list[bytes]) -> None:
    import kafka

    producer = kafka.KafkaProducer(
        bootstrap_servers=servers, enable_idempotence=True, retry_backoff_ms=BACKOFF_MS
    )
    try:
        for chunk in _chunks(orders):
            for sent in [producer.send("orders", value, partition=partition) for partition, value in chunk]:
                sent.get(LIMIT_S)
    finally:
        producer.close(timeout=LIMIT_S)


def kafka_python_consume(servers: str, count: int) -> list[bytes]:
    import kafka

    progress = Progress(count)
    consumer = kafka.KafkaConsumer("orders", bootstrap_servers=servers, **_CONSUMER)
    try:
        # kafka-python 3.0 never ends a second join that new metadata has caused, if a poll times out during it.
        consumer.partitions_for_topic("orders")
        for _ in progress.rounds():
            for records in consumer.poll(FETCH_WAIT_MS).values():
                for record in records:
                    progress.read(record.partition, record.offset, record.value)
            if offsets := {
                kafka.TopicPartition("orders", partition): kafka.OffsetAndMetadata(offset, "", -1)
                for partition, offset in progress.uncommitted.items()
            }:
                try:
                    consumer.commit(offsets, timeout_ms=LIMIT_S * 1000)
                except kafka.errors.KafkaError:
                    continue
                progress.uncommitted.clear()
    finally:
        consumer.close()
    return progress.values


async def _aiokafka_produce(servers: str, orders: list[bytes]) -> None:
    import aiokafka

    producer = aiokafka.AIOKafkaProducer(
        bootstrap_servers=servers, enable_idempotence=True, retry_backoff_ms=BACKOFF_MS
    )
    async with asyncio.timeout(LIMIT_S), producer:
        for chunk in _chunks(orders):
            await asyncio.gather(
                *[await producer.send("orders", value, partition=partition) for partition, value in chunk]
            )


async def _aiokafka_consume(servers: str, count: int) -> list[bytes]:
    import aiokafka

    progress = Progress(count)
    consumer = aiokafka.AIOKafkaConsumer("orders", bootstrap_servers=servers, **_CONSUMER)
    async with asyncio.timeout(LIMIT_S), consumer:
        for _ in progress.rounds():
            for records in (await consumer.getmany(timeout_ms=FETCH_WAIT_MS)).values():
                for record in records:
                    progress.read(record.partition, record.offset, record.value)
            if offsets := {
                aiokafka.TopicPartition("orders", at): offset for at, offset in progress.uncommitted.items()
            }:
                try:
                    await consumer.commit(offsets)
                except aiokafka.errors.KafkaError:
                    continue
                progress.uncommitted.clear()
    return progress.values


CLIENTS = {
    "confluent": (confluent_produce, confluent_consume),
    "kafka-python": (kafka_python_produce, kafka_python_consume),
    "aiokafka": (
        lambda *arguments: asyncio.run(_aiokafka_produce(*arguments)),
        lambda *arguments: asyncio.run(_aiokafka_consume(*arguments)),
    ),
}

if __name__ == "__main__":
    client, servers, *orders = sys.argv[1:]
    produce, consume = CLIENTS[client]
    produce(servers, [order.encode() for order in orders])
    print(*(value.decode() for value in consume(servers, len(orders))))
