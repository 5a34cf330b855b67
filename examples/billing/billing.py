"""Writes an invoice for each order. It creates no topic and registers no schema: kafka.yaml declares them."""

import os
from itertools import count

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

NAME = "shop.billing"  # of the user and of the group
ORDERS = SerializationContext("shop.orders", "value")
INVOICES = SerializationContext("shop.invoices", "value")

KAFKA = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
REGISTRY = {"url": os.environ["SCHEMA_REGISTRY_URL"]}
if "KAFKA_CA" in os.environ:  # a secured cluster
    KAFKA |= {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": os.environ["KAFKA_CA"],
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": NAME,
        "sasl.password": os.environ["BILLING_PASSWORD"],
    }


def serve(orders=None):
    """Bill so many orders, or all that ever come."""
    consumer = Consumer(
        KAFKA
        | {
            "group.id": NAME,
            "group.protocol": "consumer",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    producer = Producer(KAFKA | {"enable.idempotence": True})
    consumer.subscribe([ORDERS.topic])
    with SchemaRegistryClient(REGISTRY) as registry:
        decode = AvroDeserializer(registry)
        encode = AvroSerializer(registry, conf={"auto.register.schemas": False, "use.latest.version": True})
        try:
            for _ in count() if orders is None else range(orders):
                record = consumer.poll()
                check(record.error())
                order = decode(record.value(), ORDERS)
                invoice = {"total_cents": order["quantity"] * order["price_cents"]}
                producer.produce(INVOICES.topic, encode(invoice, INVOICES), record.key(), on_delivery=check)
                producer.flush()
                consumer.commit(record, asynchronous=False)
        finally:
            consumer.close()


def check(error, record=None):
    if error is not None:
        raise KafkaException(error)


if __name__ == "__main__":
    serve()
