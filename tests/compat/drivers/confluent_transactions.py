"""A transactional producer of confluent-kafka."""

from __future__ import annotations

from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from transactions import LIMIT_S, POLL_S, still_missing

from lines import Ask, Failed


class ConfluentTransactional:
    def __init__(self, settings: dict[str, Any], ask: Ask) -> None:
        self._settings = settings
        own = {"transactional.id": ask["transactional_id"], "transaction.timeout.ms": ask["timeout_ms"]}
        self._producer = Producer(settings | own)
        self._producer.init_transactions(LIMIT_S)

    def begin(self) -> None:
        self._producer.begin_transaction()

    def send(self, topic: str, values: list[tuple[int, bytes]]) -> None:
        errors: list[Any] = []
        self._producer.list_topics(topic, LIMIT_S)  # else it looks for a new topic once a second
        for partition, value in values:
            self._producer.produce(
                topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error)
            )
        if self._producer.flush(LIMIT_S):
            raise Failed(None, "not everything was delivered in time")
        for error in filter(None, errors):
            raise KafkaException(error)

    def copy(self, ask: Ask) -> None:
        own = {"group.id": ask["group"], "enable.auto.commit": False, "auto.offset.reset": "earliest"}
        own["group.protocol"] = ask["protocol"]
        consumer = Consumer(
            self._settings | own | {"isolation.level": "read_committed", "fetch.wait.max.ms": 100}
        )
        try:
            consumer.subscribe([ask["topic"]])
            read: list[Any] = []
            for count in still_missing(read, ask["count"]):
                read += consumer.consume(count, POLL_S)
            for error in filter(None, (each.error() for each in read)):
                raise KafkaException(error)
            self.send(ask["target"], [(0, each.value().upper()) for each in read])
            offsets = [TopicPartition(ask["topic"], 0, read[-1].offset() + 1)]
            self._producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), LIMIT_S)
        finally:
            consumer.close()

    def end(self, commit: bool) -> None:
        (self._producer.commit_transaction if commit else self._producer.abort_transaction)(LIMIT_S)

    def close(self) -> None:
        del self._producer  # close() would flush, which a fenced producer cannot
