"""confluent-kafka-python's serializers: `confluent_schemas.py write|read URL SERVERS TOPIC FOLDER`.

Writes an order in each format, with a reference, once with its id before the value and once with its GUID in a header.
Reads them back and prints them as JSON. FOLDER has the generated modules of the Protobuf files.
"""

import json
import sys

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
    header_schema_id_serializer,
    prefix_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.json_format import MessageToDict, ParseDict

LIMIT_S = 60
ORDER = {"item": {"name": "Käse"}, "count": 3}
AVRO_ITEM = {"type": "record", "name": "shop.Item", "fields": [{"name": "name", "type": "string"}]}
AVRO_ORDER = {
    "type": "record",
    "name": "shop.Order",
    "fields": [{"name": "item", "type": "shop.Item"}, {"name": "count", "type": "int"}],
}
JSON_ITEM = {"type": "object", "properties": {"name": {"type": "string"}}, "required": ["name"]}
JSON_ORDER = {
    "title": "Order",
    "type": "object",
    "properties": {"item": {"$ref": "item.json"}, "count": {"type": "integer"}},
}

action, url, servers, topic, folder = sys.argv[1:]
sys.path.append(folder)
from order_pb2 import Order  # noqa: E402 - generated

registry = SchemaRegistryClient({"url": url})


def with_item(kind, name, item, order):
    subject = f"{topic}-item-{kind}"
    registry.register_schema(subject, Schema(json.dumps(item), kind))
    return Schema(json.dumps(order), kind, [SchemaReference(name, subject, 1)])


def deserializers_of(client):
    return {
        "avro": AvroDeserializer(client),
        "json": JSONDeserializer(None, schema_registry_client=client),
        "protobuf": ProtobufDeserializer(Order, schema_registry_client=client),
    }


def write():
    producer = Producer({"bootstrap.servers": servers})
    avro = with_item("AVRO", "shop.Item", AVRO_ITEM, AVRO_ORDER)
    json_schema = with_item("JSON", "item.json", JSON_ITEM, JSON_ORDER)
    # The second round registers nothing: it looks the schemas up, with a client whose cache is empty.
    for place, registers in (prefix_schema_id_serializer, True), (header_schema_id_serializer, False):
        client = SchemaRegistryClient({"url": url})
        conf = {"schema.id.serializer": place, "auto.register.schemas": registers}
        for kind, serializer, value in [
            ("avro", AvroSerializer(client, avro, conf=conf), ORDER),
            ("json", JSONSerializer(json_schema, client, conf=conf), ORDER),
            ("protobuf", ProtobufSerializer(Order, client, conf), ParseDict(ORDER, Order())),
        ]:
            context = SerializationContext(f"{topic}-{kind}", MessageField.VALUE, [])
            data = serializer(value, context)
            deserializers_of(client)[kind](data, context)  # with the schema that the client has cached
            producer.produce(topic, data, kind, headers=context.headers)
    assert 0 == producer.flush(LIMIT_S)


def read():
    deserializers = deserializers_of(registry)
    consumer = Consumer({"bootstrap.servers": servers, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    for message in consumer.consume(6, LIMIT_S):
        kind = message.key().decode()
        context = SerializationContext(f"{topic}-{kind}", MessageField.VALUE, message.headers())
        value = deserializers[kind](message.value(), context)
        print(
            json.dumps([kind, bool(message.headers()), MessageToDict(value) if kind == "protobuf" else value])
        )
    consumer.close()


{"write": write, "read": read}[action]()
