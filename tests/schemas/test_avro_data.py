"""Avro to JSON and back. fastavro, which confluent-kafka's serializer uses, writes the expected bytes."""

import io
import json
import random
import signal
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import fastavro
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.protocol.records import varint
from kbroker.schemas import parse
from kbroker.schemas.data import BadData, avro_writing, codec_of
from kbroker.schemas.data.avro_nodes import graph_of
from tests.support.fuzzing import ROUNDS, SEED, mutated


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": n, "type": t} for n, t in fields.items()]}


def logical(kind, name, **properties):
    return {"type": kind, "logicalType": name, **properties}


def codec(schema, **references):
    texts = {name: json.dumps(each) for name, each in references.items()}
    return codec_of(parse("AVRO", json.dumps(schema), texts, is_new=False))


def written(schema, value):
    fastavro.schemaless_writer(out := io.BytesIO(), schema, value)
    return out.getvalue()


MONEY = logical("bytes", "decimal", precision=30, scale=2)
STATE = {"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}
EVERYTHING = record(
    "Everything",
    flag="boolean",
    count="int",
    big="long",
    ratio="float",
    exact="double",
    text="string",
    raw="bytes",
    state=STATE,
    tags={"type": "map", "values": {"type": "array", "items": ["null", "string"]}},
    mixed=["null", "long", "double", "string", "bytes", {"type": "map", "values": "int"}],
    next=["null", "Everything"],
)
LONGS, SOME_TEXT = st.integers(-(2**63), 2**63 - 1), st.text(max_size=5)
VALUES = st.recursive(
    st.none(),
    lambda inner: st.fixed_dictionaries(
        {
            "flag": st.booleans(),
            "count": st.integers(-(2**31), 2**31 - 1),
            "big": LONGS,
            "ratio": st.floats(width=32, allow_nan=False),
            "exact": st.floats(allow_nan=False),
            "text": SOME_TEXT,
            "raw": st.binary(max_size=5),
            "state": st.sampled_from(STATE["symbols"]),
            "tags": st.dictionaries(SOME_TEXT, st.lists(st.none() | SOME_TEXT, max_size=2), max_size=2),
            "mixed": st.none()
            | LONGS
            | st.just(1.0)
            | SOME_TEXT
            | st.binary(max_size=2)
            | st.just({"long": 1}),
            "next": inner,
        }
    ),
    max_leaves=2,
).filter(bool)
EVERYTHINGS = codec(EVERYTHING)


@given(VALUES)
def test_the_json_of_a_value_gives_its_bytes_again(value):
    data = written(EVERYTHING, value)

    text = EVERYTHINGS.decode(data).json.decode()

    assert data == EVERYTHINGS.encode(text).data
    assert [value[name] for name in ("big", "text", "tags")] == [
        json.loads(text)[name] for name in ("big", "text", "tags")
    ]


@pytest.mark.parametrize(
    ("schema", "value", "text"),
    [
        ("float", 0.1, "0.1"),
        ("double", float("-inf"), '"-Infinity"'),
        (MONEY, Decimal("-1234567890123456789012.30"), "-1234567890123456789012.30"),
        (
            logical("fixed", "decimal", size=4, precision=6, scale=3) | {"name": "F"},
            Decimal("-0.001"),
            "-0.001",
        ),
        (logical("int", "date"), date(1969, 12, 31), '"1969-12-31"'),
        (logical("int", "time-millis"), time(10, 30, 0, 5000), '"10:30:00.005"'),
        (logical("long", "time-micros"), time(23, 59, 59, 999_999), '"23:59:59.999999"'),
        (
            logical("long", "timestamp-millis"),
            datetime(2026, 11, 24, 10, tzinfo=UTC),
            '"2026-11-24T10:00:00.000Z"',
        ),
        (logical("long", "timestamp-nanos"), -1, '"1969-12-31T23:59:59.999999999Z"'),
        (logical("long", "local-timestamp-micros"), 1, '"1970-01-01T00:00:00.000001"'),
        (["string", "double"], float("inf"), '{"double":"Infinity"}'),
        (["string", "double"], "Infinity", '"Infinity"'),
        (["string", "double"], 1.5, "1.5"),
        (logical("string", "uuid"), UUID(int=1), '"00000000-0000-0000-0000-000000000001"'),
        (logical("long", "unheard-of"), 7, "7"),
        (
            logical("fixed", "duration", size=12) | {"name": "D"},
            b"\1\0\0\0\2\0\0\0\3\0\0\0",
            '{"months":1,"days":2,"milliseconds":3}',
        ),
        (["null", "string"], "x", '"x"'),
        (["null", {"type": "map", "values": "int"}], {"map": 1}, '{"map":1}'),
        ([record("A", n="int"), record("B", n="int")], ("B", {"n": 1}), '{"B":{"n":1}}'),
        (record("Empty"), {}, "{}"),
    ],
)
def test_a_type_has_the_json_that_people_read(schema, value, text):
    data = written(schema, value)

    assert text == codec(schema).decode(data).json.decode()
    assert data == codec(schema).encode(text).data


@pytest.mark.parametrize(
    ("schema", "text", "value"),
    [
        (["null", "string"], '{"string": "x"}', "x"),
        (["null", record("A", n="int")], '{"A": {"n": 1}}', {"n": 1}),
        (["int", "long"], "5000000000", 5_000_000_000),
        ("string", "k1", "k1"),
        ("string", "1003", "1003"),
        ("long", "1e3", 1000),
        (MONEY, '"12.5"', Decimal("12.50")),
        (logical("long", "timestamp-millis"), '"1970-01-01 01:00:01+01:00"', 1000),
        (logical("long", "timestamp-millis"), "1000", 1000),
        (record("A", note=["null", "string"]), "{}", {"note": None}),
    ],
)
def test_other_ways_to_write_a_value_are_taken(schema, text, value):
    assert written(schema, value) == codec(schema).encode(text).data


@pytest.mark.parametrize(
    ("schema", "value", "text"),
    [
        (logical("string", "uuid"), "order-17", '"order-17"'),
        (logical("string", "uuid"), "0" * 32, f'"{"0" * 32}"'),
        (logical("long", "timestamp-millis"), 1795522981822000, "1795522981822000"),
        (logical("long", "local-timestamp-micros"), -(2**63), "-9223372036854775808"),
        (logical("int", "time-millis"), 86_400_000, "86400000"),
        (logical("long", "time-micros"), -1, "-1"),
        (logical("int", "date"), 2**31 - 1, "2147483647"),
        ([logical("long", "timestamp-millis"), "double"], 2**62, '{"long":4611686018427387904}'),
    ],
)
def test_a_value_that_stops_deserializers_is_shown_but_not_encoded(schema, value, text):
    data = written("string" if isinstance(value, str) else schema, value)

    assert text == codec(schema).decode(data).json.decode()
    with pytest.raises(BadData, match=r"is not a (UUID|time|date) such as"):
        codec(schema).encode(text)


def test_a_default_or_a_time_zone_does_not_lead_to_such_a_value():
    with_default = record("A") | {
        "fields": [{"name": "id", "type": logical("string", "uuid"), "default": ""}]
    }

    with pytest.raises(BadData, match="the default of the field 'id' is invalid"):
        codec(with_default).encode("{}")
    with pytest.raises(BadData, match="is not a time"):
        codec(logical("long", "timestamp-millis")).encode('"0001-01-01T00:00:00+01:00"')


A, B, INTS = record("A", n="int"), record("B", n="int"), {"type": "map", "values": "int"}


@pytest.mark.parametrize(
    ("source", "value", "target", "copy"),
    [
        (B, {"n": 1}, [A, B], ("B", {"n": 1})),
        (["null", B], {"n": 1}, [A, B], ("B", {"n": 1})),
        ([A, B], ("B", {"n": 1}), B, {"n": 1}),
        (A, {"n": 1}, B | {"aliases": ["A"]}, {"n": 1}),
        (record("n", n="int"), {"n": 1}, record("n", n="int"), {"n": 1}),
        ([A, INTS], {"map": 1}, [A, INTS], {"map": 1}),
        ("long", 1, ["int", "long"], ("long", 1)),
        ("int", 1, ["null", "long"], 1),
        (
            record("R", x=["null", A]),
            {"x": {"n": 1}},
            record("R", x=[record("C"), A]),
            {"x": ("A", {"n": 1})},
        ),
    ],
)
def test_a_decoded_value_keeps_its_type_in_another_schema(source, value, target, copy):
    text, name, _ = codec(source).decode(written(source, value))

    assert written(target, copy) == codec(target).encode(text.decode(), decoded_as=name).data


@pytest.mark.parametrize(
    ("union", "text"),
    [
        (["null", A, B], '{"n":1}'),
        (["int", "long"], "1"),
        (["string", "double", {"type": "map", "values": "string"}], '{"double":"NaN"}'),
    ],
)
def test_a_branch_is_guessed_only_for_input_that_was_not_decoded(union, text):
    events = codec(record("R", x=union))

    assert events.encode(f'{{"x":{text}}}').data
    with pytest.raises(BadData, match=r"^x: .* matches both"):
        events.encode(f'{{"x":{text}}}', decoded_as="R")


def test_a_user_may_name_another_branch_than_the_decoded_one():
    assert b"\0\2" == codec([A, B]).encode('{"A": {"n": 1}}', decoded_as="B").data


def test_a_number_does_not_change_its_unit_because_a_user_has_wrapped_it_in_its_branch():
    source = codec(record("R", x=logical("long", "timestamp-millis")))
    target = codec(record("R", x=["null", logical("long", "timestamp-micros")]))

    with pytest.raises(BadData, match="from timestamp-millis to timestamp-micros"):
        target.encode('{"x": {"long": 1}}', decoded_as="R", original=target.conversion_from(source, "R"))


def test_a_missing_field_gets_its_default_which_has_the_stored_form():
    schema = record("A", total=MONEY)
    schema["fields"][0]["default"] = "1"

    assert b'{"total":0.49}' == codec(schema).decode(codec(schema).encode("{}").data).json


def test_the_schema_bytes_has_no_length_as_in_confluents_serializers():
    assert (b"ab", b'"ab"') == (codec("bytes").encode('"ab"').data, codec("bytes").decode(b"ab").json)


def test_a_reference_gives_its_type():
    assert b'{"state":"PAID"}' == codec(record("A", state="State"), State=STATE).decode(b"\2").json


ORDER = record(
    "Order", total=MONEY, items={"type": "array", "items": ["null", record("Item", count="int", state=STATE)]}
)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ('{"totl": 1, "items": []}', "Order has no field 'totl': did you mean total?"),
        ('{"items": []}', "the field 'total' of Order is missing, and has no default"),
        (
            '{"total": 1.005, "items": []}',
            "total: 1.005 is not a number of up to 28 digits before the point and 2 after it",
        ),
        ('{"total": 1e999999999, "items": []}', "total: 1E+999999999 is not a number"),
        (
            '{"total": 1, "items": [null, {"count": 2147483648}]}',
            "items[1].count: 2147483648 is not a 32-bit integer",
        ),
        (
            '{"total": 1, "items": [{"count": 1e-999999999}]}',
            "items[0].count: 1E-999999999 is not a 32-bit integer",
        ),
        ('{"total": 1, "items": [{"count": true}]}', "items[0].count: true is not a 32-bit integer"),
        (
            '{"total": 1, "items": [{"count": 1, "state": "new"}]}',
            'items[0].state: "new" is not one of NEW, PAID',
        ),
        ('{"total": 1, "items": [7]}', "items[0]: 7 does not match any of null, Item"),
        ('{"total": 1, "total": 2}', "an object has the field 'total' twice"),
        ("{total: 1}", "it is not JSON: expecting property name enclosed in double quotes (column 2)"),
        pytest.param("[" * 100_000, "it is nested too deeply", id="deep"),
    ],
)
def test_json_that_does_not_fit_is_refused_with_its_field(text, reason):
    with pytest.raises(BadData) as refusal:
        codec(ORDER).encode(text)

    assert str(refusal.value).startswith(reason)


@pytest.mark.parametrize("text", ['"a"', '"abc"'])
def test_a_fixed_value_of_another_size_is_refused(text):
    fixed = codec({"type": "fixed", "name": "F", "size": 2})

    assert b"ab" == fixed.encode('"ab"').data
    with pytest.raises(BadData):
        fixed.encode(text)


@pytest.mark.parametrize("text", ['"2026-11-24T10:00:00"', '"2026-11-24T10:00:00.0001Z"', '"24.11.2026"'])
def test_a_time_is_not_guessed_or_rounded(text):
    with pytest.raises(BadData, match="is not a time such as"):
        codec(logical("long", "timestamp-millis")).encode(text)


def doubling(levels):
    """Return a record of no bytes that has 2 ** levels records."""
    schema = record("R0")
    for level in range(1, levels):
        schema = record(f"R{level}", a=schema, b=f"R{level - 1}")
    return schema


@pytest.mark.parametrize(
    ("schema", "data", "reason"),
    [
        ({"type": "array", "items": "null"}, varint(2**60), "more values than the decoder allows"),
        ({"type": "array", "items": "null"}, varint(9000) * 100, "more values than the decoder allows"),
        (doubling(30), b"", "more values than the decoder allows"),
        ("string", varint(2**40) + b"x", "ends before its last field"),
        ("string", varint(-1), "a length is negative"),
        ("long", b"\xff" * 100, "more than 64 bits"),
        (MONEY, varint(5000) + b"\x7f" * 5000, "a decimal has more than 1,000 bytes"),
        (record("Chain", next=["null", "Chain"]), b"\2" * 5000, "nested too deeply"),
        (
            {"type": "array", "items": record("A", **{"n" * 2000: "null"})},
            varint(4900) + b"\0",
            "larger than 8 MiB",
        ),
        ("string", bytes(2 << 20), "1 MiB, the limit for decoding"),
        ("int", b"\2\2", "1 extra bytes after its last field"),
        ("boolean", b"\2", "a boolean has the invalid value 2"),
        (STATE, b"\1", "the enum State has no entry at index -1"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_forged_bytes_are_refused_in_little_memory(schema, data, reason):
    reader = codec(schema)
    tracemalloc.start()
    try:
        with pytest.raises(BadData, match=reason):
            reader.decode(data)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < 2 << 20


def in_a_small_stack(function, *arguments):
    """Call a function in a thread that has musl's default stack size."""
    before = threading.stack_size(128 << 10)
    try:
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(function, *arguments).result()
    finally:
        threading.stack_size(before)


def chain(levels):
    return b"\2" * (levels - 1) + b"\0", '{"next":' * levels + "null" + "}" * levels


def tree(levels):
    records = levels // 2
    return b"\2" * (records - 1) + b"\0" * records, '{"next":[' * records + "]}" * records


@pytest.mark.parametrize(
    ("inner", "nested"),
    [(["null", "A"], chain), ({"type": "array", "items": "A"}, tree)],
    ids=["chain", "tree"],
)
def test_data_may_be_nested_up_to_the_limits_even_in_a_small_stack(inner, nested):
    deep = codec(record("A", next=inner))

    assert nested(1000)[1] == in_a_small_stack(deep.decode, nested(1000)[0]).json.decode()
    assert nested(800)[0] == in_a_small_stack(deep.encode, nested(800)[1]).data
    with pytest.raises(BadData, match="nested too deeply"):
        in_a_small_stack(deep.decode, nested(1002)[0])
    with pytest.raises(BadData, match="nested too deeply"):
        in_a_small_stack(deep.encode, nested(802)[1])
    with pytest.raises(BadData, match=r"^next.*: 7 does not match|^next.*: 7 is not an object"):
        in_a_small_stack(deep.encode, nested(798)[1].replace("null", "7").replace("[]", "[7]"))


def test_a_default_that_contains_itself_is_refused():
    endless = codec(record("A") | {"fields": [{"name": "next", "type": "A", "default": {}}]})

    with pytest.raises(BadData, match="nested too deeply"):
        in_a_small_stack(endless.encode, "{}")


def test_signal_handlers_run_while_a_value_is_written():
    branches = ["null", *(record(f"R{number}") for number in range(500))]
    schema = graph_of(
        parse("AVRO", json.dumps({"type": "array", "items": branches}), {}, is_new=False).native()
    )
    signals = []

    def interrupt_at_the_fifth(number, frame):
        # Signals that are pending together run the handler only once.
        signals.append(number)
        if len(signals) == 5:
            raise InterruptedError

    before = signal.signal(signal.SIGVTALRM, interrupt_at_the_fifth)
    signal.setitimer(signal.ITIMER_VIRTUAL, 0.005, 0.005)
    try:
        with pytest.raises(InterruptedError):
            avro_writing.bytes_of(schema, [None] * 100_000, 500_000)
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)


def test_items_may_come_in_several_blocks_with_or_without_their_size():
    data = b"\2\2\2\0" + b"\3\x08\2\4\0\0" + b"\0"

    assert (
        b"[[1],[2],[]]"
        == codec({"type": "array", "items": {"type": "array", "items": "int"}}).decode(data).json
    )


def test_unions_inside_unions_end_after_a_number_of_attempts():
    schema = record("A", next=["null", "A", record("B", next=["null", "A", "B"])])

    with pytest.raises(BadData, match="Specify the union branches"):
        codec(schema).encode('{"next":' * 40 + "7" + "}" * 40)


def test_mutated_bytes_and_json_are_refused_or_keep_their_meaning():
    chance, schema = (
        random.Random(SEED),
        record("All", order=ORDER, at=logical("long", "timestamp-micros"), text="string"),
    )
    reader = codec(schema)
    text = b'{"order":{"total":1.5,"items":[null,{"count":1,"state":"NEW"}]},"at":"2026-11-24T10:00:00.5Z","text":"x"}'
    data = reader.encode(text.decode()).data
    for _ in range(ROUNDS):
        try:
            json.loads(reader.decode(mutated(chance, data)).json)
        except BadData:
            pass
        try:
            encoded = reader.encode(mutated(chance, text).decode(errors="replace")).data
        except BadData:
            continue
        assert encoded == reader.encode(reader.decode(encoded).json.decode()).data
