"""`consume -o json | produce -i json` makes an exact copy, or fails. The random records come from a fixed seed."""

import gzip
import io
import json
import math
import random
import re
import shutil
import struct
import subprocess
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from pathlib import Path

import fastavro
import msgspec
import pytest

from kbroker.client.decoding.names import FORMATS
from kbroker.testing import SchemaRegistry
from tests.support.fuzzing import SEED
from tests.support.odd_batches import store_with_binary_header_name, stored_bytes

pytestmark = pytest.mark.slow

RECORDS = 40
EVENTS = ("Placed", "Cancelled", "Shipped")
PROTO = 'syntax = "proto3"; package shop;' + "".join(
    f"message {name} {{ string id = 1; double total = 2; }}" for name in EVENTS
)
AVRO = {
    name: {
        "type": "record",
        "name": f"shop.{name}",
        "fields": [
            {"name": "id", "type": "string"},
            {"name": "total", "type": ["null", "string", "double"]},
            {"name": "count", "type": ["int", "long"]},
        ],
    }
    for name in EVENTS
}


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker, topic="_schemas-of-copies") as running:
        yield running
    broker.delete_topic("_schemas-of-copies")


@pytest.fixture
def register(cli, registry, monkeypatch, tmp_path):
    """Return a function that registers a schema, and returns the prefix of its records."""
    monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)

    def register(subject, schema, kind):
        (file := tmp_path / "schema").write_text(schema if kind == "protobuf" else json.dumps(schema))
        id = cli("schema", "register", subject, file, "-t", kind, "-o", "json").json["id"]
        return b"\0" + id.to_bytes(4)

    return register


@pytest.fixture
def copy(broker, topic):
    return broker.create_topic(f"{topic}-copy", partitions=3)


def text_of(chance):
    return "".join(chance.choices('aZ0 ë&/\\"\n\t\u2028😀', k=chance.randrange(6)))


def json_of(chance):
    """Return JSON with the escapes and the layout that different libraries write."""
    text = json.dumps(
        {"id": text_of(chance)}, ensure_ascii=chance.random() < 0.5, indent=chance.choice([None, 1])
    )
    return (
        text.replace("&", chance.choice(["&", "\\u0026"])).replace("/", chance.choice(["/", "\\/"])).encode()
    )


def reversible(chance):
    """Return one random sample of each format that `produce` can write."""
    return [
        None,
        b"",
        text_of(chance).encode(),
        json_of(chance),
        b"\xef\xbb\xbf" + json_of(chance) + b"\r\n",
        b' [1.0e0, NaN, "\\ud83d"] ',
        b"Zo\xeb",
        *(chance.randrange(-100, 100).to_bytes(size, signed=True) for size in (1, 2, 4, 8)),
        *(
            struct.pack(form, chance.choice([-0.0, math.inf, math.nan, chance.random()]))
            for form in (">f", ">d")
        ),
        b"\xfd" + chance.randbytes(15),
    ]


def irreversible(chance):
    """Return one random sample of each format whose text does not determine its bytes."""
    return [
        gzip.compress(json_of(chance), mtime=1),
        gzip.compress(b"\xfd\0", mtime=1),
        msgspec.msgpack.encode({"id": text_of(chance)}),
        f"hello{text_of(chance)}".encode("utf-16"),
        b'{"schema": null, "payload": %s}' % json_of(chance),
        b"\x7f\xc0\x00\x01",
        b"\0\0\1\2\3" + json_of(chance),
    ]


def headers_of(chance):
    samples = reversible(chance) + irreversible(chance)
    return [(chance.choice(["a", "b", "", "é="]), chance.choice(samples)) for _ in range(chance.randrange(4))]


def contents(broker, topic):
    return sorted(
        ((each.partition, each.offset), each.timestamp, each.key, each.value, each.headers)
        for each in broker.records(topic)
    )


def avro_event(chance, name):
    total = chance.choice([None, "NaN", text_of(chance), math.nan, -math.inf, -0.0, chance.random()])
    event = {"id": text_of(chance), "total": total, "count": (chance.choice(["int", "long"]), 7)}
    fastavro.schemaless_writer(out := io.BytesIO(), AVRO[name], event)
    return out.getvalue()


def events_of(kind, chance, register, topic):
    """Register the subject of a topic, and return random values with the bytes that their copies must have."""
    subject, indexes = f"{topic}-value", [chance.randrange(len(EVENTS)) for _ in range(RECORDS)]
    if kind == "protobuf":
        frame = register(subject, PROTO, kind)
        ids = [f"A{text_of(chance)}".encode() for _ in indexes]
        values = [
            frame + (bytes([2, 2 * index]) if index else b"\0") + bytes([10, len(id)]) + id
            for index, id in zip(indexes, ids, strict=True)
        ]
        return [(each, each) for each in values]
    if kind == "json":
        schemas = [{"title": name, "type": "object"} for name in EVENTS]
        frame = register(subject, {"title": "Event", "anyOf": schemas}, kind)
        contents = [(index, b"", json_of(chance)) for index in indexes]
    else:
        schemas = list(AVRO.values())
        frame = register(subject, schemas, kind)
        contents = [(index, bytes([2 * index]), avro_event(chance, EVENTS[index])) for index in indexes]
    # An event is written with its own schema, or with the union of all schemas.
    own = [register(f"{topic}-{name}", each, kind) for name, each in zip(EVENTS, schemas, strict=True)]
    return [
        (chance.choice([own[index], frame + branch]) + content, frame + branch + content)
        for index, branch, content in contents
    ]


@pytest.mark.parametrize("kind", ["avro", "protobuf", "json"])
def test_events_keep_their_types_and_values_and_all_else_keeps_its_bytes(
    cli, broker, registry, register, topic, copy, kind
):
    chance = random.Random(SEED)
    expected = dict(events := [*events_of(kind, chance, register, topic), (None, None)])
    keys = [each for _ in events for each in reversible(chance)]
    for (value, _), key in zip(events, keys, strict=False):
        broker.produce(topic, value, key=key, headers=headers_of(chance), partition=chance.randrange(3))

    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).out
    cli("produce", copy, "-i", "json", "--value-schema", f"{topic}-value", stdin=lines.encode())

    originals = contents(broker, topic)
    assert len(events) == len(originals)
    assert [(*rest, expected[value], headers) for *rest, value, headers in originals] == contents(
        broker, copy
    )


@pytest.mark.parametrize("format", [None, *FORMATS])
def test_a_key_and_value_without_a_schema_keep_their_bytes_or_are_refused(cli, broker, topic, copy, format):
    chance = random.Random(f"{SEED} {format}")
    exact = reversible(chance)
    samples = exact + irreversible(chance)
    for each in samples:
        broker.produce(topic, each, key=each, headers=headers_of(chance), partition=0)
    options = ("--key-as", format, "--value-as", format) if format else ()

    lines = cli("consume", topic, "-e", "-o", "json", *options).out.encode().splitlines()
    runs = [cli("produce", copy, "-i", "json", stdin=line, code=None) for line in lines]

    copied = [each[1:] for each, run in zip(contents(broker, topic), runs, strict=True) if run.code == 0]
    assert copied == [each[1:] for each in contents(broker, copy)]
    assert all("to copy the original bytes" in run.err for run in runs if run.code)
    # These formats also decode samples of other formats. A negative integer, for example, is a NaN with a payload.
    if format not in ("utf-16", "msgpack", "confluent", "float"):
        assert [] == [each for each, run in zip(exact, runs, strict=False) if run.code]


def refusal(cli, registry, topic, *options):
    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).out
    return " ".join(cli("produce", topic, "-i", "json", *options, stdin=lines.encode(), code=1).err.split())


@pytest.mark.parametrize(
    ("kind", "own", "other", "content"),
    [
        ("avro", AVRO["Cancelled"], AVRO["Placed"], b"\2A\0\0\0"),
        ("protobuf", PROTO, PROTO.replace("Cancelled", "Paid"), b"\2\2\n\1A"),
        ("json", {"title": "shop.Cancelled"}, {"title": "shop.Placed"}, b"{}"),
        ("json", {"$id": "shop.Cancelled"}, {"$id": "shop.Placed"}, b"{}"),
    ],
    ids=["avro", "protobuf", "json", "untitled json"],
)
def test_an_event_gets_another_type_only_if_its_line_names_none(
    cli, broker, registry, register, topic, copy, kind, own, other, content
):
    broker.produce(topic, register(topic, own, kind) + content)
    frame = register(copy, other, kind)

    error = refusal(cli, registry, topic, "--value-schema", copy)
    line = cli("consume", topic, "-e", "-o", "json", "--value-as", "auto").json
    assert "shop.Cancelled" == line.pop("value_type")
    cli("produce", copy, "-i", "json", "--value-schema", copy, stdin=json.dumps(line).encode())

    assert "its type is shop.Cancelled, but the schema has" in error
    assert "remove the field value_type" in error
    assert [frame + content.replace(b"\2\2", b"\0")] == [each.value for each in broker.records(copy)]


@pytest.mark.parametrize(
    ("value", "message", "words"),
    [
        (b"FRAME\2\2\n\1A", "#Placed", "its type is shop.Cancelled, but the message Placed was specified"),
        (b"FRAME\0\n\1A\x18\7", "", "because 2 of its bytes are in fields that its schema does not have"),
        (b'\0\0\1\2\3{"id": "A"}', "", "because its schema could not be used"),
        (b'{"id": "A"}', "", "printed as json, without a schema. Omit --value-schema"),
        (b"\xfd\xfd", "", "printed as hex, without a schema. Omit --value-schema"),
    ],
)
def test_a_value_that_the_schema_would_change_is_refused(
    cli, broker, registry, register, topic, value, message, words
):
    broker.produce(topic, value.replace(b"FRAME", register(topic, PROTO, "protobuf")))

    assert words in refusal(cli, registry, topic, "--value-schema", topic + message)
    assert 1 == len(broker.records(topic))


def avro_of(**fields):
    return {
        "type": "record",
        "name": "R",
        "fields": [{"name": name, "type": each} for name, each in fields.items()],
    }


def avro_bytes(schema, value):
    fastavro.schemaless_writer(out := io.BytesIO(), schema, value)
    return out.getvalue()


def logical(kind, name, **properties):
    return {"type": kind, "logicalType": name, **properties}


def proto_of(fields):
    return f'syntax = "proto3"; import "google/protobuf/any.proto"; message R {{ {fields} }}'


def sized(number, data):
    return bytes([number << 3 | 2, len(data)]) + data if data else b""


def evolved_avro(chance, fields="abcdefgh"):
    """Return two versions of a schema that differ in these fields, and random records in both."""
    cents, mills = (logical("bytes", "decimal", precision=20, scale=scale) for scale in (2, 3))
    colors = [{"type": "enum", "name": "E", "symbols": list(each)} for each in ("AB", "CBA")]
    changes = {
        "a": ("string", "bytes"),
        "b": (["null", "bytes"], ["string", "null"]),
        "c": ({"type": "array", "items": "float"}, {"type": "array", "items": ["null", "double"]}),
        "d": (cents, mills),
        "e": (logical("long", "timestamp-millis"), logical("long", "timestamp-micros")),
        "f": colors,
        "g": (["null", "long"], ["null", "int", "long"]),
        "h": ({"type": "map", "values": ["int", "string"]}, {"type": "map", "values": ["bytes", "double"]}),
    }
    changes = {name: changes[name] for name in fields} | {"next": (["null", "R"], ["null", "R"])}
    old, new = (avro_of(**{name: each[at] for name, each in changes.items()}) for at in (0, 1))

    def values(depth):
        text, count = text_of(chance), chance.randrange(-99, 99)
        (single,) = struct.unpack("f", struct.pack("f", chance.choice([chance.random(), math.inf])))
        same = {
            "c": [single],
            "d": Decimal(count) / 100,
            "e": datetime.fromtimestamp(count, UTC),
            "f": chance.choice("AB"),
            "g": ("long", count),
        }
        before, after = values(depth - 1) if depth else (None, None)
        return (
            same | {"a": text, "b": text.encode(), "h": {"x": text, "y": count}, "next": before},
            same
            | {"a": text.encode(), "b": text, "h": {"x": text.encode(), "y": float(count)}, "next": after},
        )

    pairs = [values(chance.randrange(3)) for _ in range(RECORDS)]
    return old, new, [(avro_bytes(old, before), avro_bytes(new, after)) for before, after in pairs]


def evolved_protobuf(chance):
    """Return two versions of a schema, and random records in both."""
    same = "R next = 5; google.protobuf.Any any = 6; message Item { %s id = 1; }"
    old = "string a = 1; repeated bytes b = 2; map<string, string> c = 3; int32 d = 4; float e = 7; int32 f = 8;"
    new = "bytes a = 1; repeated string b = 2; map<string, bytes> c = 3; optional int64 d = 4; double e = 7; int32 f = 9;"
    pairs = []
    for _ in range(RECORDS):
        a, b = (chance.choice([text_of(chance), "ABCD1234"]).encode() for _ in range(2))
        start = sized(1, a) + sized(2, b) + sized(3, sized(1, b"k") + sized(2, a + b"x"))
        start += chance.choice([b"", b"\x20\7"]) + sized(5, sized(1, b))
        start += sized(6, sized(1, b"x/R.Item") + sized(2, sized(1, a)))
        single = struct.pack("<f", 1 + chance.random())
        pairs.append(
            (
                b"\0" + start + b"\x3d" + single,
                b"\0" + start + b"\x39" + struct.pack("<d", *struct.unpack("<f", single)),
            )
        )
    return proto_of(old + same % "string"), proto_of(new + same % "bytes"), pairs


@pytest.mark.parametrize(
    ("kind", "evolved"),
    [
        ("avro", evolved_avro),
        # The first change that is found turns on the conversion of all fields, so each is also tried alone.
        *(pytest.param("avro", partial(evolved_avro, fields=each), id=f"avro-{each}") for each in "abcdefgh"),
        ("protobuf", evolved_protobuf),
    ],
)
def test_records_of_an_older_version_keep_their_values(
    cli, broker, registry, register, topic, copy, kind, evolved
):
    chance = random.Random(SEED)
    old, new, pairs = evolved(chance)
    frames = register(topic, old, kind), register(copy, new, kind)
    for pair in pairs:
        version = chance.randrange(2)
        broker.produce(topic, frames[version] + pair[version], partition=0)

    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).out
    cli("produce", copy, "-i", "json", "--value-schema", copy, stdin=lines.encode())

    assert [frames[1] + after for _, after in pairs] == [each.value for each in broker.records(copy)]


@pytest.mark.parametrize(
    ("kind", "content"),
    [
        (lambda inner: {"type": "array", "items": inner}, b"\2\4\xc3\xab\0"),
        (lambda inner: {"type": "map", "values": inner}, b"\2\2k\4\xc3\xab\0"),
        (lambda inner: ["null", {"type": "array", "items": inner}], b"\2\2\4\xc3\xab\0"),
    ],
    ids=["array", "map", "union"],
)
def test_a_copy_converts_a_change_that_is_only_in_an_inner_type(
    cli, broker, registry, register, topic, copy, kind, content
):
    before = register(topic, avro_of(x=kind("string")), "avro")
    after = register(copy, avro_of(x=kind("bytes")), "avro")
    broker.produce(topic, before + content, partition=0)

    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).out
    cli("produce", copy, "-i", "json", "--value-schema", copy, stdin=lines.encode())

    assert [after + content] == [each.value for each in broker.records(copy)]


EXTENDED = 'syntax = "proto2"; message R { extensions 2 to 9; } extend R { optional %s x = 2; }'


@pytest.mark.parametrize(
    ("old", "new", "before", "after"),
    [
        (EXTENDED % "string", EXTENDED % "bytes", b"\x12\4ABCD", b"\x12\4ABCD"),
        (proto_of("enum E { A = 0; } E x = 1;"), proto_of("enum E { A = 0; } optional E x = 1;"), b"", b""),
    ],
    ids=["extension", "unset enum"],
)
def test_a_protobuf_field_that_changes_alone_keeps_its_value(
    cli, broker, registry, register, topic, copy, old, new, before, after
):
    frames = register(topic, old, "protobuf"), register(copy, new, "protobuf")
    broker.produce(topic, frames[0] + b"\0" + before, partition=0)

    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).out
    cli("produce", copy, "-i", "json", "--value-schema", copy, stdin=lines.encode())

    assert [frames[1] + b"\0" + after] == [each.value for each in broker.records(copy)]


@pytest.mark.parametrize(
    ("old", "new", "value", "words"),
    [
        ("bytes", "string", b"\xff", "from bytes to string"),
        ("int", "float", 2**24 + 1, "from int to float"),
        ("double", ["null", "float"], 0.1, "from double to float"),
        ("bytes", logical("bytes", "decimal", precision=4), b"12", "from bytes to decimal"),
        (logical("int", "date"), "string", 1, "from date to string"),
        (
            logical("long", "timestamp-millis"),
            logical("long", "timestamp-micros"),
            10**15,
            "from timestamp-millis",
        ),
        ("bytes x = 1;", "string x = 1;", b"\n\1\xff", "from bytes to string"),
        ("string x = 1;", "int32 x = 1;", b"\n\0017", "from string to integer"),
        (
            "map<string, int32> x = 1;",
            "map<int32, int32> x = 1;",
            b"\n\5\n\0017\x10\1",
            "the type of its keys",
        ),
        ("int32 x = 1;", "int32 old = 1; int32 x = 2;", b"\x08\7", "its number from 1 to 2"),
        (
            "enum E { A = 0; B = 1; } E x = 1;",
            "enum E { A = 0; C = 1; B = 2; } E x = 1;",
            b"\x08\1",
            "the numbers of R.E",
        ),
    ],
)
def test_a_field_that_cannot_keep_its_value_is_refused_with_a_fix(
    cli, broker, registry, register, topic, copy, old, new, value, words
):
    if str(old).endswith(";"):
        kind, old, new, content = "protobuf", proto_of(old), proto_of(new), b"\0" + value
    else:
        kind, old, new, content = "avro", avro_of(x=old), avro_of(x=new), avro_bytes(old, value)
    broker.produce(topic, (frame := register(topic, old, kind)) + content)
    register(copy, new, kind)

    error = refusal(cli, registry, topic, "--value-schema", copy)

    assert f"the field x has changed {words}" in error
    assert f"original schema (id {int.from_bytes(frame)} " in error
    assert "remove the field value_fingerprint" in error
    assert 1 == len(broker.records(topic))


@pytest.mark.parametrize(
    ("old", "new", "before", "after"),
    [("string", "bytes", b"\4\xc3\xab", b"\xc3\xab"), ("bytes", "string", b"\xc3\xab", b"\4\xc3\xab")],
)
def test_a_key_of_a_primitive_type_is_converted(
    cli, broker, registry, register, topic, copy, old, new, before, after
):
    broker.produce(topic, None, key=register(topic, old, "avro") + before)
    frame = register(copy, new, "avro")

    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).out
    cli("produce", copy, "-i", "json", "--key-schema", copy, stdin=lines.encode())

    assert [frame + after] == [each.key for each in broker.records(copy)]


def test_the_id_of_another_registry_is_not_trusted(cli, broker, registry, register, topic, copy):
    old, new, content = avro_of(x="string"), avro_of(x="bytes"), avro_bytes("string", "ë")
    broker.produce(topic, register(topic, old, "avro") + content)
    line = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).json
    frame = register(copy, new, "avro")
    # In the source's registry, the original schema had the id that the target schema has here.
    line["value_format"][0] = f"schema {int.from_bytes(frame)}"

    def produce(line, schema, code=0):
        return cli(
            "produce",
            copy,
            "-i",
            "json",
            "--value-schema",
            schema,
            stdin=json.dumps(line).encode(),
            code=code,
        )

    assert "does not have it. Register that schema" in " ".join(produce(line, copy, code=1).err.split())
    produce(line, topic)
    register(topic, new, "avro")
    produce(line, topic)
    del line["value_fingerprint"]
    produce(line, copy)

    values = [register(topic, old, "avro") + content, frame + content, frame + b"\2\xeb"]
    assert sorted(values) == sorted(each.value for each in broker.records(copy))


def test_a_value_gets_another_schema_format_only_on_request(cli, broker, registry, register, topic, copy):
    broker.produce(topic, register(topic, avro_of(x="bytes"), "avro") + b"\x08ABCD")
    register(copy, proto_of("bytes x = 1;"), "protobuf")

    assert "decoded from avro, but the schema is protobuf" in refusal(
        cli, registry, topic, "--value-schema", copy
    )


@pytest.mark.skipif(shutil.which("jq") is None, reason="needs jq")
def test_the_filter_in_the_guide_changes_only_its_field(cli, broker, registry, register, topic, copy):
    guide = (Path(__file__).parents[2] / "docs/records-with-schemas.md").read_text()
    (program,) = re.findall(r"^jq -c '(.*)'$", guide, re.MULTILINE)
    schema = avro_of(id="long", total=logical("bytes", "decimal", precision=30, scale=4), customer="string")
    frame, numbers = (
        register(topic, schema, "avro"),
        {"id": 2**62 + 1, "total": Decimal("1234567890123456789.0001")},
    )
    ann, joanna, corrected = (
        frame + avro_bytes(schema, numbers | {"customer": each}) for each in ("ann", "joanna", "Ann")
    )
    for value in (ann, None, joanna):
        broker.produce(topic, value, partition=0)

    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url).out
    edited = subprocess.run(
        ["jq", "-c", program], input=lines.encode(), capture_output=True, check=True
    ).stdout
    cli("produce", copy, "-i", "json", "--value-schema", topic, stdin=edited)

    assert [corrected, None, joanna] == [each.value for each in broker.records(copy)]


def test_a_key_is_not_written_in_another_format_or_without_its_compression(
    cli, broker, registry, register, topic, copy
):
    broker.produce(topic, None, key=b"\0\0\0\7")
    broker.produce(copy, None, key=gzip.compress(register(topic, "string", "avro") + b"\4k1"))

    assert "in the format int32, not int64" in refusal(cli, registry, topic, "--key-as", "int64")
    assert "decoded from gzip" in refusal(cli, registry, copy, "--key-schema", topic)


def test_a_key_of_a_protobuf_wrapper_type_is_copied(cli, broker, registry, register, topic, copy):
    wrappers = 'syntax = "proto3"; package google.protobuf; message Int64Value { int64 value = 1; } '
    frame = register(topic, wrappers + "message StringValue { string value = 1; }", "protobuf")
    for key in (b"\2\2\n\2k1", b"\2\2", b"\0\x08\7"):
        broker.produce(topic, "a", key=frame + key, partition=0)

    lines = cli("consume", topic, "-e", "-o", "json", "--schema-registry", registry.url)
    cli("produce", copy, "-i", "json", "--key-schema", topic, stdin=lines.out.encode())

    assert ['"k1"', '""', "7"] == [each["key"] for each in lines.lines]
    assert contents(broker, topic) == contents(broker, copy)


@pytest.mark.parametrize(
    "options", [(), ("--value-as", "auto"), ("--search", "caf"), ("--filter", "headers.source == 'web'")]
)
def test_a_header_name_that_is_not_utf8_keeps_its_bytes(cli, broker, topic, copy, options):
    headers = store_with_binary_header_name(broker, topic)

    lines = cli("consume", topic, "-e", "-o", "json", *options)
    cli("produce", copy, "-i", "json", "--compression", "none", stdin=lines.out.encode())

    assert 1 == stored_bytes(broker, copy).count(headers)
