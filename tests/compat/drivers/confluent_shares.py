"""Share consumers of confluent-kafka, by the names that the test gave them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

from lines import Ask


def share_ops(common: Callable[[Ask], dict[str, Any]]) -> dict[str, Callable[[Ask], Any]]:
    """Return the operations share_*."""
    consumers: dict[str, ShareConsumer] = {}

    def join(ask: Ask) -> Any:
        own = {"group.id": ask["group"], "share.acknowledgement.mode": "explicit", "max.poll.records": 10}
        consumer = consumers[ask["sharer"]] = ShareConsumer(common(ask) | own | {"fetch.wait.max.ms": 100})
        consumer.subscribe([ask["topic"]])
        return {}

    def poll(ask: Ask) -> Any:
        consumer, records = consumers[ask["sharer"]], []
        for message in consumer.poll(0.2):
            if message.error():
                raise KafkaException(message.error())
            value = message.value().decode()
            consumer.acknowledge(message, AcknowledgeType[ask["verdicts"].get(value, "accept").upper()])
            records.append([value, message.delivery_count()])
        for error in consumer.commit_sync().values():
            if error is not None:
                raise error if isinstance(error, KafkaException) else KafkaException(error)
        return {"records": records}

    def leave(ask: Ask) -> Any:
        consumers.pop(ask["sharer"]).close()
        return {}

    return {"share_join": join, "share_poll": poll, "share_leave": leave}
