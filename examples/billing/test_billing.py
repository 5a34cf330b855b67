from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer

import billing


def test_an_order_gets_its_invoice(kafka_broker):
    with SchemaRegistryClient(billing.REGISTRY) as registry:
        encode = AvroSerializer(registry, conf={"auto.register.schemas": False, "use.latest.version": True})
        kafka_broker.produce(
            "shop.orders", encode({"quantity": 3, "price_cents": 250}, billing.ORDERS), key="17"
        )

        billing.serve(orders=1)

        [invoice] = kafka_broker.records("shop.invoices")
        assert b"17" == invoice.key
        assert {"total_cents": 750} == AvroDeserializer(registry)(invoice.value, billing.INVOICES)
