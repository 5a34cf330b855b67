"""An envelope of change data capture, with the properties and defaults that Debezium and Connect's converter write."""

import io
import json
from decimal import Decimal

import fastavro

from kbroker.schemas import incompatibilities, parse
from kbroker.schemas.data import codec_of


def typed(kind, name, **properties):
    return {"type": kind, "connect.version": 1, "connect.name": name, **properties}


def nullable(name, kind):
    return {"name": name, "type": ["null", kind], "default": None}


def envelope(*added):
    price = typed(
        "bytes", "org.apache.kafka.connect.data.Decimal", logicalType="decimal", precision=64, scale=2
    )
    unscaled = [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}]
    columns = [
        {"name": "id", "type": {"type": "int", "connect.default": 0, "connect.type": "int16"}, "default": 0},
        {"name": "price", "type": price | {"connect.default": "\0"}, "default": "\0"},
        {"name": "at", "type": typed("long", "io.debezium.time.MicroTimestamp"), "default": 0},
        nullable(
            "weight",
            {
                "type": "record",
                "name": "VariableScaleDecimal",
                "namespace": "io.debezium.data",
                "fields": unscaled,
            },
        ),
        *added,
    ]
    snapshot = typed("string", "io.debezium.data.Enum") | {
        "connect.parameters": {"allowed": "true,last,false"}
    }
    source = [
        {"name": "snapshot", "type": [snapshot | {"connect.default": "false"}, "null"], "default": "false"}
    ]
    fields = [
        nullable("before", {"type": "record", "name": "Value", "fields": columns}),
        nullable("after", "Value"),
        {
            "name": "source",
            "type": {"type": "record", "name": "Source", "namespace": "io.debezium", "fields": source},
        },
        {"name": "op", "type": "string"},
        nullable("transaction", {"type": "record", "name": "block", "namespace": "event", "fields": []}),
    ]
    return {"type": "record", "name": "Envelope", "namespace": "db-1.2024_shop.orders", "fields": fields}


def test_a_change_is_shown_and_sent_again_with_the_same_bytes():
    row = {"id": 7, "price": Decimal("12.50"), "at": 5, "weight": {"scale": 1, "value": b"\x0f"}}
    written = io.BytesIO()
    fastavro.schemaless_writer(written, envelope(), {"after": row, "source": {}, "op": "c"})
    codec = codec_of(parse("AVRO", json.dumps(envelope())))

    shown = codec.decode(written.getvalue()).json.decode()

    assert shown == (
        '{"before":null,"after":{"id":7,"price":12.50,"at":5,"weight":{"scale":1,"value":"\\u000f"}},'
        '"source":{"snapshot":"false"},"op":"c","transaction":null}'
    )
    assert written.getvalue() == codec.encode(shown).data


def test_a_table_may_gain_a_nullable_column_but_none_without_a_default():
    def kinds(column):
        reader, writer = (parse("AVRO", json.dumps(each)) for each in (envelope(column), envelope()))
        return {each.kind for each in incompatibilities(reader=reader, writer=writer)}

    assert set() == kinds(nullable("note", "string"))
    assert "READER_FIELD_MISSING_DEFAULT_VALUE" in kinds({"name": "note", "type": "string"})
