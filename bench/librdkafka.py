"""A consumer of confluent-kafka, that is librdkafka."""

from __future__ import annotations

from confluent_kafka import Consumer

SILENCE_S_MAX = 30


def consume_by_group(port: int, topic: str, group: str, *, records: int) -> None:
    """Read a topic's first records as the only member of a group, and commit their offsets."""
    consumer = Consumer(
        {"bootstrap.servers": f"127.0.0.1:{port}", "group.id": group, "auto.offset.reset": "earliest"}
    )
    try:
        consumer.subscribe([topic])
        for seen in range(records):
            if (message := consumer.poll(SILENCE_S_MAX)) is None:
                raise TimeoutError(f"{records - seen} records did not come")
            if error := message.error():
                raise RuntimeError(f"consume: {error}")
    finally:
        consumer.close()
