"""Records as the serializers of confluent-kafka-python write and read them, with their schemas in a registry."""

import json
from contextlib import contextmanager
from datetime import UTC, datetime
from decimal import Decimal

from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord

LIMIT_S = 60
FIELDS = [
    {"name": "customer", "type": "string"},
    {"name": "total", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
    {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}},
    {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
]
NOTE = {"name": "note", "type": ["null", "string"], "default": None}
COUNTED = {"title": "Counted", "type": "object", "properties": {"count": {"type": "integer"}}}


def order_schema(*further):
    return json.dumps({"type": "record", "name": "Order", "namespace": "shop", "fields": [*FIELDS, *further]})


def order(customer, total, state="NEW"):
    at = datetime(2026, 11, 24, 10, tzinfo=UTC)
    return {"customer": customer, "total": Decimal(total), "state": state, "at": at}


def log(text):
    """Return a message that is not the first of its file, and whose file imports others."""
    return LogRecord(time_unix_nano=7, attributes=[KeyValue(key="city", value=AnyValue(string_value=text))])


class Application:
    """A producer and a consumer, each with its own client of one registry."""

    def __init__(self, servers, client, reading):
        self._reading = reading
        self._producer, self._client = Producer({"bootstrap.servers": servers}), client

    def send(self, topic, value, *, key=None, schema=None, in_header=False):
        """Send a Protobuf message, JSON by the `schema` COUNTED, or else Avro. A key is an Avro string."""
        options, headers = {"schema.id.serializer": header_schema_id_serializer} if in_header else {}, []
        if isinstance(value, LogRecord):
            serializer = ProtobufSerializer(LogRecord, self._client, options)
        elif schema is COUNTED:
            serializer = JSONSerializer(json.dumps(schema), self._client, conf=options)
        else:
            serializer = AvroSerializer(self._client, schema or order_schema(), conf=options)
        data = serializer(value, SerializationContext(topic, MessageField.VALUE, headers))
        key = key and AvroSerializer(self._client, '"string"')(
            key, SerializationContext(topic, MessageField.KEY)
        )
        self._producer.produce(topic, data, key, headers=headers, partition=0)
        assert 0 == self._producer.flush(LIMIT_S)

    def read(self, topic, record, *, is_protobuf=False):
        """Return the value of a record of `Broker.records`."""
        reader = (
            ProtobufDeserializer(LogRecord, None, self._reading)
            if is_protobuf
            else AvroDeserializer(self._reading)
        )
        return reader(record.value, SerializationContext(topic, MessageField.VALUE, list(record.headers)))


@contextmanager
def application(servers, url):
    with SchemaRegistryClient({"url": url}) as client, SchemaRegistryClient({"url": url}) as reading:
        yield Application(servers, client, reading)
