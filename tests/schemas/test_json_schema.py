"""JSON Schema: its texts, `$ref`, what is refused, and the reasons of a comparison."""

import json
import socket

import pytest

from kbroker.schemas import InvalidSchema, SchemaTooLarge, comparison, incompatibilities, parse
from kbroker.schemas.json_schema import reading
from tests.schemas.samples import JSON_SCHEMAS

STRING, INTEGER, NUMBER, NULL = ({"type": name} for name in ("string", "integer", "number", "null"))
NEW = {"$schema": "https://json-schema.org/draft/2020-12/schema"}


def schema(value, references=None):
    return parse(
        "JSON",
        json.dumps(value, indent=1),
        {name: json.dumps(each) for name, each in (references or {}).items()},
    )


def opened(**properties):
    return {"type": "object", "properties": properties}


def closed(**properties):
    return {**opened(**properties), "additionalProperties": False}


def reasons(reader, writer):
    return [
        (each.path, each.kind) for each in incompatibilities(reader=schema(reader), writer=schema(writer))
    ]


def test_the_order_of_keys_changes_the_text_but_not_the_identity():
    one, other = schema({"type": "string", "title": "é"}), schema({"title": "é", "type": "string"})

    assert ('{"type":"string","title":"é"}', '{"title":"é","type":"string"}') == (
        one.text,
        one.normalized_text,
    )
    assert one.identity == other.identity


@pytest.mark.parametrize("name", JSON_SCHEMAS)
def test_a_schema_with_every_keyword_reads_its_own_data(name):
    assert [] == reasons(JSON_SCHEMAS[name], JSON_SCHEMAS[name])


@pytest.mark.parametrize("root_id", [{}, {"$id": "https://example.com/shop/order.json"}])
@pytest.mark.parametrize(
    "name", ["money.json", "../bank/money.json", "https://example.org/money.json", "urn:money"]
)
def test_a_reference_is_found_by_its_name_and_compared_and_used_to_validate(root_id, name):
    def order(cents):
        money = {"definitions": {"money": opened(cents={"$ref": "https://example.org/cents"})}}
        references = {name: money, "https://example.org/cents": cents}
        return schema({**root_id, **opened(price={"$ref": f"{name}#/definitions/money"})}, references)

    old, new = order(NUMBER), order(INTEGER)

    assert [
        "#/properties/price/properties/cents: the writer allows number, but the reader allows only integer (TYPE_NARROWED)"
    ] == [str(each) for each in incompatibilities(reader=new, writer=old)]
    assert [True, False] == [each.native().is_valid({"price": {"cents": 0.5}}) for each in (old, new)]


def test_a_ref_is_neither_downloaded_nor_read_from_a_file(tmp_path):
    (tmp_path / "money.json").write_text("{}")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        for address in (
            f"http://127.0.0.1:{server.getsockname()[1]}/money.json",
            (tmp_path / "money.json").as_uri(),
        ):
            with pytest.raises(InvalidSchema, match="cannot be resolved"):
                schema({"$ref": address})

        with pytest.raises(BlockingIOError):
            server.accept()


@pytest.mark.parametrize(
    "value, message",
    [
        ("string", "a schema must be an object, true or false"),
        ({"type": "record"}, '#/type is "record", but must be one or more of array'),
        (opened(a={"required": True}), "#/properties/a/required is true, but must be an array of names"),
        (opened(a="string"), '#/properties/a is "string", but a schema must be an object'),
        ({"properties": []}, "#/properties is .., but must be an object"),
        ({"minLength": -1}, "must be a non-negative integer"),
        ({"multipleOf": 0}, "must be a number above 0"),
        ({"$id": 7}, "id, or the name of a reference, is not a valid URI"),
        ({"$ref": "#/definitions/missing"}, "cannot be resolved"),
        ({"anyOf": [STRING, {"$ref": "#"}]}, "leads back to itself"),
    ],
)
def test_an_invalid_schema_is_refused_with_its_cause(value, message):
    with pytest.raises(InvalidSchema, match=message):
        schema(value)


@pytest.mark.parametrize(
    "narrow, wide, path, kind",
    [
        (INTEGER, NUMBER, "#", "TYPE_NARROWED"),
        (STRING, {"type": ["string", "null"]}, "#", "TYPE_NARROWED"),
        (STRING, {"oneOf": [NULL, STRING]}, "#", "TYPE_NARROWED"),
        ({"oneOf": [NULL, STRING]}, {"type": ["string", "null", "array"]}, "#", "SUM_TYPE_NARROWED"),
        ({"allOf": [STRING, {"maxLength": 3}]}, {"allOf": [STRING]}, "#", "MAX_LENGTH_ADDED"),
        ({"enum": ["a"]}, {"enum": ["b", "a"]}, "#", "ENUM_ARRAY_NARROWED"),
        ({"enum": [1, 3]}, {**INTEGER, "maximum": 3}, "#", "ENUM_ADDED"),
        ({**STRING, "minLength": 2}, {**STRING, "minLength": 1}, "#", "MIN_LENGTH_INCREASED"),
        ({"exclusiveMaximum": 5}, {"maximum": 5}, "#", "EXCLUSIVE_MAXIMUM_DECREASED"),
        ({"maximum": 5, "exclusiveMaximum": True}, {"maximum": 5}, "#", "EXCLUSIVE_MAXIMUM_DECREASED"),
        ({"multipleOf": 0.3}, {"multipleOf": 0.1}, "#", "MULTIPLE_OF_CHANGED"),
        ({**STRING, "pattern": "^a"}, STRING, "#", "PATTERN_CHANGED"),
        ({"type": "array", "uniqueItems": True}, {"type": "array"}, "#", "UNIQUE_ITEMS_ADDED"),
        ({"items": INTEGER}, {"items": NUMBER}, "#/items", "TYPE_NARROWED"),
        (
            {"items": [NULL], "additionalItems": False},
            {"items": [NULL, NULL], "additionalItems": False},
            "#/items/1",
            "TYPE_NARROWED",
        ),
        ({**NEW, "prefixItems": [NULL, NULL]}, {**NEW, "prefixItems": [NULL]}, "#/items/1", "TYPE_NARROWED"),
        ({"contains": INTEGER}, {"contains": NUMBER}, "#", "CONTAINS_NARROWED"),
        (opened(a=STRING), opened(), "#/properties/a", "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"),
        (closed(), closed(a=STRING), "#/properties/a", "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
        (closed(), opened(), "#/additionalProperties", "ADDITIONAL_PROPERTIES_REMOVED"),
        (
            {**opened(a=STRING), "required": ["a"]},
            opened(a=STRING),
            "#/properties/a",
            "REQUIRED_ATTRIBUTE_ADDED",
        ),
        (
            {**closed(), "patternProperties": {"^n_": INTEGER}},
            {**closed(n_a=NUMBER), "patternProperties": {"^n_": NUMBER}},
            "#/properties/n_a",
            "TYPE_NARROWED",
        ),
        (
            {**closed(), "patternProperties": {"^n_": INTEGER}},
            {**closed(), "patternProperties": {"^n_": INTEGER, "^s_": STRING}},
            "#/additionalProperties",
            "ADDITIONAL_PROPERTIES_REMOVED",
        ),
        (
            {**NEW, "allOf": [opened(a=NULL)], "unevaluatedProperties": False},
            {**NEW, "allOf": [opened(a=NULL, b=NULL)], "unevaluatedProperties": False},
            "#/properties/b",
            "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
        ),
        (
            {"dependencies": {"a": ["b", "c"]}},
            {"dependencies": {"a": ["b"]}},
            "#/dependencies/a",
            "DEPENDENCY_ARRAY_EXTENDED",
        ),
        ({"not": NUMBER}, {"not": INTEGER}, "#", "NOT_TYPE_EXTENDED"),
        (
            {"if": STRING, "then": {"maxLength": 1}},
            {"if": STRING, "then": {"maxLength": 2}},
            "#/then",
            "MAX_LENGTH_DECREASED",
        ),
        (
            closed(next={"$ref": "#"}, n=INTEGER),
            closed(next={"$ref": "#"}, n=NUMBER),
            "#/properties/n",
            "TYPE_NARROWED",
        ),
    ],
)
def test_a_constraint_may_loosen_but_not_tighten(narrow, wide, path, kind):
    assert [] == reasons(wide, narrow)
    assert (path, kind) == reasons(narrow, wide)[0]


@pytest.mark.parametrize(
    "one, other",
    [
        ({"type": ["string", "null"]}, {"anyOf": [NULL, STRING]}),
        ({"enum": ["a", "b"]}, {"oneOf": [{"const": "b"}, {"const": "a"}]}),
        (opened(), opened(a={"title": "anything"})),
        ({"definitions": {"a": STRING}, **opened(a={"$ref": "#/definitions/a"})}, opened(a=STRING)),
        ({**opened(), "additionalProperties": STRING}, {**opened(a=STRING), "additionalProperties": STRING}),
    ],
)
def test_another_spelling_is_compatible_both_ways(one, other):
    assert [] == reasons(one, other) + reasons(other, one)


@pytest.mark.parametrize(
    "reader, writer, value",
    [
        ({**closed(a={**STRING, "default": ""}), "required": ["a"]}, closed(), {}),
        ({"oneOf": [INTEGER, NUMBER]}, {"oneOf": [INTEGER]}, 1),
        (opened(a=STRING), {"properties": {"a": STRING}}, 7),
        (
            {**NEW, "anyOf": [opened(a=STRING), opened()], "unevaluatedProperties": False},
            {**NEW, **closed(a=NULL)},
            {"a": None},
        ),
    ],
)
def test_the_listed_exceptions_are_accepted_although_a_value_can_fail(reader, writer, value):
    assert [] == reasons(reader, writer)
    assert [True, False] == [schema(each).native().is_valid(value) for each in (writer, reader)]


def test_a_pattern_that_could_backtrack_for_ever_is_not_run():
    reader = {
        **opened(**{"a" * 60 + "!": STRING}),
        "patternProperties": {"^(a+)+$": INTEGER, "a*" * 20 + "b": NULL},
    }

    assert [] == reasons(reader, reader)


@pytest.mark.long
def test_large_unions_and_enums_are_compared_within_the_limit():
    events = {"oneOf": [closed(kind={"const": number}, id=STRING) for number in range(1000)]}

    assert [] == reasons(events, events)
    assert [] == reasons({"enum": list(range(20_001))}, {"enum": list(range(20_000))})


@pytest.mark.parametrize(
    "branch",
    [lambda n: closed(kind={"const": n}), lambda n: closed(**{f"p{n}": STRING}), lambda n: {"enum": [n]}],
)
def test_many_branches_are_matched_in_any_order(branch):
    events = list(map(branch, range(200)))

    assert [] == reasons({"oneOf": events[::-1]}, {"oneOf": events})


def test_a_long_search_for_matching_branches_is_refused_early():
    events = [closed(n={**INTEGER, "minimum": number, "maximum": number}) for number in range(200)]

    with pytest.raises(
        SchemaTooLarge,
        match=r"matching branches .* more than 100,000 steps\. Keep the branches in the same order",
    ):
        reasons({"oneOf": events[::-1]}, {"oneOf": events})


def test_a_comparison_of_too_many_steps_is_refused(monkeypatch):
    wide = schema(closed(**{f"p{number}": STRING for number in range(100)}))
    monkeypatch.setattr(comparison, "COMPARISON_STEPS_MAX", 1000)

    with pytest.raises(SchemaTooLarge, match="more than 1,000 steps"):
        incompatibilities(reader=wide, writer=wide)


@pytest.mark.long
def test_a_large_value_costs_a_comparison_no_more_than_a_small_one():
    branches = [{"const": [number]} for number in range(1000)]

    assert ("#", "SUM_TYPE_NARROWED") == reasons({"anyOf": branches}, {"const": [0] * 20_000})[0]


def test_refs_that_each_search_a_whole_reference_end_at_the_time_limit(monkeypatch):
    monkeypatch.setattr(reading, "PARSER_SECONDS_MAX", 0.05)
    large = {"definitions": {**{str(number): STRING for number in range(3000)}, "a": {"$id": "#a"}}}

    with pytest.raises(SchemaTooLarge, match=r"\$ref takes more than"):
        schema({"allOf": [{"$ref": "folder/large.json#a"}] * 1000}, {"large.json": large})


def test_a_schema_that_grows_beyond_the_limit_when_it_is_printed_is_refused():
    text = f'{{"title":"{"x" * 999_000}","examples":[{",".join(["1e15"] * 100)}]}}'

    with pytest.raises(SchemaTooLarge, match="after reformatting"):
        parse("JSON", text)


def test_a_long_chain_of_refs_is_read_but_not_compared():
    chain = {str(number): opened(next={"$ref": f"#/definitions/{number + 1}"}) for number in range(1000)}
    parsed = schema({"definitions": {**chain, "1000": {}}, "$ref": "#/definitions/0"})

    with pytest.raises(SchemaTooLarge, match="levels deep"):
        incompatibilities(reader=parsed, writer=parsed)
