"""Convert between JSON lines and Avro records with confluent-kafka, as a user's script would.

Usage: python confluent_avro.py produce|consume BOOTSTRAP REGISTRY_URL TOPIC
"""

from __future__ import annotations

import json
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext


def produce(bootstrap: str, url: str, topic: str) -> None:
    """Write the lines of stdin with the subject's latest schema."""
    registry = SchemaRegistryClient({"url": url})
    serialize = AvroSerializer(registry, registry.get_latest_version(f"{topic}-value").schema)
    context = SerializationContext(topic, MessageField.VALUE)
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 50})
    for line in sys.stdin:
        producer.produce(topic, serialize(json.loads(line), context))
    producer.flush()


def consume(bootstrap: str, url: str, topic: str) -> None:
    """Print the records of partition 0."""
    deserialize = AvroDeserializer(SchemaRegistryClient({"url": url}))
    context = SerializationContext(topic, MessageField.VALUE)
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "script",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
        }
    )
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    while True:
        for message in consumer.consume(1_000, 0.1):
            if (error := message.error()) is None:
                print(json.dumps(deserialize(message.value(), context)))
            elif error.code() == KafkaError._PARTITION_EOF:
                consumer.close()
                return
            else:
                raise KafkaException(error)


if __name__ == "__main__":
    {"produce": produce, "consume": consume}[sys.argv[1]](*sys.argv[2:])
