"""A transactional producer of kafka-python."""

from __future__ import annotations

from typing import Any

from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from transactions import LIMIT_S, still_missing

from lines import Ask


class KafkaPythonTransactional:
    def __init__(self, settings: dict[str, Any], ask: Ask) -> None:
        self._settings = settings
        self._producer = KafkaProducer(
            **settings, transactional_id=ask["transactional_id"], transaction_timeout_ms=ask["timeout_ms"]
        )
        self._producer.init_transactions()

    def begin(self) -> None:
        self._producer.begin_transaction()

    def send(self, topic: str, values: list[tuple[int, bytes]]) -> None:
        for sent in [self._producer.send(topic, value, partition=partition) for partition, value in values]:
            sent.get(LIMIT_S)

    def copy(self, ask: Ask) -> None:
        consumer = KafkaConsumer(
            ask["topic"],
            **self._settings,
            group_id=ask["group"],
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
            fetch_max_wait_ms=100,
        )
        try:
            source = TopicPartition(ask["topic"], 0)
            read: list[Any] = []
            for count in still_missing(read, ask["count"]):
                # a poll that ends while its join waits leaves the member standing still
                read += consumer.poll(LIMIT_S * 1000, max_records=count).get(source, [])
            self.send(ask["target"], [(0, each.value.upper()) for each in read])
            offsets = {source: OffsetAndMetadata(read[-1].offset + 1, "", -1)}
            self._producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
        finally:
            consumer.close()

    def end(self, commit: bool) -> None:
        (self._producer.commit_transaction if commit else self._producer.abort_transaction)()

    def close(self) -> None:
        self._producer.close(timeout=5)
