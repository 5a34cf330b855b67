"""Avro schemas: their texts, their references, what is refused, and the reasons of a comparison."""

import json

import pytest

from kbroker.schemas import InvalidSchema, SchemaTooLarge, incompatibilities, parse


def avro(value, references=None, **options):
    texts = {name: json.dumps(each) for name, each in (references or {}).items()}
    return parse("AVRO", json.dumps(value, indent=2), texts, **options)


def record(name="Order", /, **fields):
    return {"type": "record", "name": name, "fields": [{"name": n, "type": t} for n, t in fields.items()]}


def with_field(**field):
    return {"type": "record", "name": "Order", "fields": [field]}


def enum(*symbols, **more):
    return {"type": "enum", "name": "State", "symbols": list(symbols), **more}


def decimal(precision, scale):
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


def reasons(reader, writer):
    return [(each.path, each.kind) for each in incompatibilities(reader=avro(reader), writer=avro(writer))]


def test_the_stored_text_has_javas_order_and_no_white_space():
    field = {"default": "é", "owner": "sales", "type": {"type": "string"}, "name": "id"}

    parsed = avro({"fields": [field], "name": "shop.Order", "type": "record"})

    assert (
        '{"type":"record","name":"Order","namespace":"shop",'
        '"fields":[{"name":"id","type":"string","default":"é","owner":"sales"}]}'
    ) == parsed.text


def test_the_order_of_properties_changes_the_text_but_not_the_identity():
    one, other = avro({"type": "int", "b": 1, "a": 2}), avro({"type": "int", "a": 2, "b": 1})

    assert one.text != other.text
    assert (other.text, other.identity) == (one.normalized_text, one.identity)


def test_defaults_and_the_order_of_fields_belong_to_the_identity():
    different = [
        record(a="int", b="int"),
        record(b="int", a="int"),
        with_field(name="a", type="int", default=1),
        with_field(name="a", type="int", default=2),
    ]

    assert 4 == len({avro(each).identity for each in different})


def test_referenced_types_stay_names_in_the_text_and_are_whole_in_the_librarys_object():
    references = {
        "shop.Line": record("shop.Line", price="bank.Money"),
        "bank.Money": record("bank.Money", cents="long"),
    }

    parsed = avro(record("shop.Order", line="shop.Line"), references)

    assert '[{"name":"line","type":"Line"}]' in parsed.text
    assert "bank.Money" == parsed.native().fields["line"].type.fields["price"].type.label


def test_a_change_inside_a_reference_is_found():
    old, new = (avro(record(line="Line"), {"Line": record("Line", count=kind)}) for kind in ("long", "int"))

    assert ["Order.line.count: the reader's int cannot read the writer's long (TYPE_MISMATCH)"] == [
        str(each) for each in incompatibilities(reader=new, writer=old)
    ]


def test_a_file_with_a_byte_order_mark_is_read():
    assert '"int"' == parse("AVRO", '\ufeff"int"\r\n').text


@pytest.mark.parametrize(
    "value, message",
    [
        ("Order", 'the type "Order" is not defined'),
        ("strng", 'is not defined. Use "string"'),
        ({"type": "recrod"}, 'is not defined. Use "record"'),
        ("array", "is not defined. Use a nested object"),
        ("varchar", "or use one of boolean, bytes"),
        (7, "7 is not a valid type"),
        ({"type": "array"}, '"items" is missing'),
        ({"type": ["null", "int"]}, '"type" must be a string'),
        (["int", "int"], 'the branch "int" twice'),
        (["int", ["null"]], "cannot contain a union"),
        (record("order-line"), '"order-line" is not a valid name'),
        (record("int"), "the name of a primitive type"),
        (record(a=enum("A"), b=enum("B")), "two different definitions"),
        ({**record(), "fields": [{"name": "a", "type": "int"}] * 2}, 'the field "a" twice'),
        (enum("A", "A"), 'the symbol "A" twice'),
        (enum("A", default="B"), "not one of its symbols"),
        ({"type": "fixed", "name": "F", "size": -1}, "not a valid number of bytes"),
        (with_field(name="a", type="int", order="up"), "must be one of ascending"),
        (with_field(name="a", type="string", default=None), 'Make the type a union with "null"'),
        (with_field(name="a", type="int", default=2**31), 'the default 2147483648 of the field "Order.a"'),
        (with_field(name="a", type=record("Line", n="int"), default={}), "does not match its type"),
        (with_field(name="a", type="double", default=float("nan")), "NaN is not a finite number"),
        ({"type": "int", "note": "\ud800"}, "an unpaired surrogate"),
    ],
)
def test_an_invalid_schema_is_refused_with_its_cause(value, message):
    with pytest.raises(InvalidSchema, match=message):
        avro(value)


def test_a_stored_schema_may_have_a_wrong_default_and_a_wrong_name():
    parsed = avro(with_field(name="order-id", type="string", default=None), is_new=False)

    assert ["order-id"] == list(parsed.native().fields)


@pytest.mark.parametrize(
    "reader, writer, expected",
    [
        (record(a="double"), record(a="int", b="int"), []),
        (record(a="int", b="int"), record(a="int"), [("Order.b", "READER_FIELD_MISSING_DEFAULT_VALUE")]),
        (with_field(name="b", type="int", default=0), record(a="int"), []),
        (with_field(name="b", type="int", aliases=["a"]), record(a="int"), []),
        (
            with_field(name="b", type="int", aliases=["a"]),
            record(a="int", b="int"),
            [("Order.b", "AMBIGUOUS_ALIAS")],
        ),
        (record("shop.Sale"), record("shop.Order"), [("Sale", "NAME_MISMATCH")]),
        ({**record("shop.Sale"), "aliases": ["Order"]}, record("shop.Order"), []),
        (record("new.Order"), record("old.Order"), []),
        (record(a=["null", "int"]), record(a=["null", "string"]), [("Order.a", "MISSING_UNION_BRANCH")]),
        (["null", record(a="int")], record(a="long"), [("union.a", "TYPE_MISMATCH")]),
        (record(a=enum("A")), record(a=enum("A", "B")), [("Order.a", "MISSING_ENUM_SYMBOLS")]),
        (enum("A", default="A"), enum("A", "B"), []),
        (record(a=decimal(9, 3)), record(a=decimal(9, 2)), [("Order.a", "DECIMAL_SCALE_MISMATCH")]),
        (decimal(12, 2), decimal(9, 2), []),
        (record(next=["null", "Order"], a="long"), record(next=["null", "Order"], a="int"), []),
    ],
)
def test_a_reason_names_the_field(reader, writer, expected):
    assert expected == reasons(reader, writer)


@pytest.mark.long
def test_a_union_of_two_thousand_events_is_compared_within_the_limit():
    events = [record(f"Event{number}", id="int") for number in range(2000)]

    assert [] == reasons(events[::-1], events)


@pytest.mark.long
def test_a_comparison_of_too_many_steps_is_refused():
    """Each of the reader's records has the name of each of the writer's, and all pairs fail at the last field."""
    wide = {f"f{number}": "int" for number in range(40)}
    reader, writer = (
        [record(f"n{number}.Event", **wide, **last) for number in range(100)] for last in ({"x": "int"}, {})
    )
    reader.append(record("last.Event"))

    with pytest.raises(SchemaTooLarge, match="more than 500,000 steps"):
        reasons(reader, writer)


def test_a_long_chain_of_named_types_is_refused_before_the_stack_ends():
    chain = [record("R0"), *(record(f"R{number + 1}", inner=f"R{number}") for number in range(1000))]
    last = avro("R1000", {"chain": chain})

    with pytest.raises(SchemaTooLarge, match="more than 150 levels deep"):
        incompatibilities(reader=last, writer=last)
    with pytest.raises(SchemaTooLarge, match="nested deeper than 100 levels"):
        avro(chain[::-1])


@pytest.mark.parametrize("levels", [101, 20_000])
def test_deep_nesting_is_refused(levels):
    def nested(count):
        return parse("AVRO", '{"type":"array","items":' * count + '"int"' + "}" * count)

    assert [] == incompatibilities(reader=nested(100), writer=nested(100))
    with pytest.raises(SchemaTooLarge, match="nested deeper than 100 levels"):
        nested(levels)
