"""`produce`, `records` and `wait_for_records` with schemas, checked against confluent-kafka's serializers."""

import asyncio
import json
import signal
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from kbroker.testing import Broker, Cluster, ExternalBroker, SchemaRegistry, schema_records
from tests.support.python_runs import ALONE, run
from tests.support.registry import Api, record

pytestmark = pytest.mark.slow

_numbers = count()
VALUE = {"file_name": "Zoë.txt"}
AVRO = record({"name": "file_name", "type": "string"})
JSON = json.dumps(
    {"title": "File", "type": "object", "properties": {"file_name": {"pattern": r"^\p{Lu}|^Z"}}}
)
PLAIN_JSON = JSON.replace(r"^\\p{Lu}|", "")


def protobuf_class():
    file = descriptor_pb2.FileDescriptorProto(name="files.proto", package="files", syntax="proto3")
    file.message_type.add(name="File").field.add(name="file_name", number=1, type="TYPE_STRING")
    added = descriptor_pool.DescriptorPool().AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(added.message_types_by_name["File"])


@pytest.fixture(scope="module")
def broker():
    with Broker() as one:
        yield one


@pytest.fixture(scope="module")
def api(broker):
    with SchemaRegistry(broker) as registry:
        yield Api(registry.url)


@pytest.fixture
def topic():
    return f"schemas-{next(_numbers)}"


def values(records):
    return [each.value for each in records]


@pytest.mark.parametrize("has_header", [False, True], ids=["prefix", "header"])
@pytest.mark.parametrize("kind", ["avro", "protobuf", "json"])
def test_confluents_serializers_and_the_broker_read_each_others_records(broker, api, topic, kind, has_header):
    conf = {"schema.id.serializer": header_schema_id_serializer} if has_header else {}
    message = protobuf_class()
    value = message(**VALUE) if kind == "protobuf" else VALUE
    with SchemaRegistryClient({"url": api.url}) as client:
        write, read = {
            "avro": lambda: (AvroSerializer(client, AVRO, conf=conf), AvroDeserializer(client)),
            "protobuf": lambda: (
                ProtobufSerializer(message, client, conf),
                ProtobufDeserializer(message, schema_registry_client=client),
            ),
            "json": lambda: (
                JSONSerializer(PLAIN_JSON, client, conf=conf),
                JSONDeserializer(None, schema_registry_client=client),
            ),
        }[kind]()
        context = SerializationContext(topic, "value", [])
        theirs = write(value, context)
        broker.produce(topic, theirs, key="ann", headers=context.headers)
        subject = f"{topic}-value"
        schema = api.get(f"/subjects/{subject}/versions/1")["guid"] if has_header else subject
        ours, _ = broker.produce(topic, VALUE, None, value_schema=schema)

        assert value == read(ours.value, SerializationContext(topic, "value", list(ours.headers)))
    assert (theirs, tuple(context.headers)) == (ours.value, ours.headers)
    assert [(b"ann", VALUE, 0), (None, VALUE, 0), (None, None, 0)] == [
        (each.key, each.value, each.partition) for each in broker.wait_for_records(topic, 3, decode=True)
    ]


def test_keys_have_their_own_schema_and_data_without_a_schema_stays_bytes(broker, api, topic):
    broker.produce(topic, "text", key=17, key_schema=api.register(f"{topic}-key", '"long"'))
    broker.produce(topic, b"", key=(17).to_bytes(8))

    assert [(17, b"text"), ((17).to_bytes(8), b"")] == [
        each[2:4] for each in broker.records(topic, decode=True)
    ]


def test_times_and_long_decimals_keep_their_values(broker, api, topic):
    at = {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}
    total = {
        "name": "total",
        "type": {"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2},
    }
    api.register(topic, record(at, total))
    totals, time = [12.1, Decimal("12345678901234567890.12")], datetime(2026, 11, 24, tzinfo=UTC)

    broker.produce(topic, *({"at": time, "total": each} for each in totals), value_schema=topic)

    expected = [{"at": "2026-11-24T00:00:00.000Z", "total": each} for each in totals]
    assert expected == values(broker.records(topic, decode=True))


def test_a_subject_means_its_latest_version_and_many_records_keep_their_order(
    broker, api, topic, monkeypatch
):
    monkeypatch.setattr(schema_records, "REQUEST_ITEMS", 2)
    api.register(topic, record("a"))
    broker.produce(topic, {"a": 0}, None, {"a": 1}, {"a": 2}, value_schema=topic)
    api.register(topic, record("a", {"name": "b", "type": "int", "default": 7}))
    broker.produce(topic, {"a": 3}, value_schema=topic)
    broker.produce(topic, {"a": 4}, value_schema=f"{topic}@1")

    expected = [{"a": 0}, None, {"a": 1}, {"a": 2}, {"a": 3, "b": 7}, {"a": 4}]
    assert expected == values(broker.records(topic, decode=True))


def test_errors_name_their_cause_and_nothing_is_written(broker, api, topic):
    id = api.register(topic, record("count"))
    with pytest.raises(ValueError, match=r"values\[1\]: .* no field 'cont': did you mean count"):
        broker.produce(topic, {"count": 1}, {"cont": 2}, {"count": 3}, value_schema=topic)
    with pytest.raises(ValueError, match="there is no subject 'missing'"):
        broker.produce(topic, {}, value_schema="missing")
    with pytest.raises(TypeError, match="pass `value_schema`"):
        broker.produce(topic, {"count": 1})
    with pytest.raises(TypeError, match="base64 for Protobuf"):
        broker.produce(topic, {"count": b"1"}, value_schema=topic)
    assert topic not in broker.topics()

    broker.produce(topic, b"\0" + (id + 1).to_bytes(4) + b"\2")
    with pytest.raises(ValueError, match=f"offset 0 in partition 0 .* has no schema {id + 1}"):
        broker.records(topic, decode=True)
    api.register(f"{topic}-late", record("late"))
    assert [{"late": 1}] == values(broker.records(topic, decode=True))


def test_threads_and_event_loops_can_encode_and_no_signal_handler_is_set(broker, api, topic, monkeypatch):
    api.ok("POST", f"/subjects/{topic}/versions", {"schemaType": "JSON", "schema": JSON})
    broker.create_topic(topic)
    monkeypatch.delattr(signal, "setitimer")

    async def produce():
        broker.produce(topic, VALUE, value_schema=topic)

    asyncio.run(produce())
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda _: asyncio.run(produce()), range(8)))

    assert [VALUE] * 9 == values(broker.records(topic, decode=True))
    with pytest.raises(ValueError, match="file_name: 'zoë' does not match"):
        broker.produce(topic, {"file_name": "zoë"}, value_schema=topic)


def test_an_external_broker_uses_the_registry_of_its_cluster(broker, api, topic):
    api.register(topic, AVRO)
    with Broker() as other, SchemaRegistry(other), ExternalBroker(broker.bootstrap_servers) as external:
        external.produce(topic, VALUE, value_schema=topic)
        assert [VALUE] == values(external.records(topic, decode=True))
        with Broker() as third, pytest.raises(RuntimeError, match="Several schema registries"):
            third.produce(topic, VALUE, value_schema=topic)


def test_a_registry_works_on_a_secured_cluster(topic):
    with Cluster(1, secure=True) as cluster, SchemaRegistry(cluster) as registry:
        Api(registry.url).register(topic, AVRO)
        cluster.produce(topic, VALUE, value_schema=topic)
        assert [VALUE] == values(cluster.records(topic, decode=True))


FIXTURE_TESTS = """
import sys
import pytest

def test_without_a_registry(kafka_broker):
    kafka_broker.produce("orders", "plain")
    assert [] == [name for name in sys.modules if "schema" in name and name.startswith("kbroker")]
    with pytest.raises(RuntimeError, match="Add the `kafka_schema_registry` fixture"):
        kafka_broker.records("orders", decode=True)

@pytest.mark.parametrize("fixture", ["kafka_broker", "kafka_faults"])
def test_with_the_registry(kafka_schema_registry, kafka_topic, fixture, request):
    broker = request.getfixturevalue(fixture)
    broker.produce(kafka_topic, 17, value_schema="orders-value")
    assert [17] == [record.value for record in broker.records(kafka_topic, decode=True)]
"""


def test_the_fixtures_share_the_registry_in_a_secured_run(tmp_path):
    (tmp_path / "kafka.yaml").write_text("""schemas: [{subject: orders-value, schema: '"int"'}]""")

    assert "3 passed" in run(
        tmp_path, FIXTURE_TESTS, "--kbroker-apply=kafka.yaml", "--kbroker-secure", plugins=ALONE
    )
