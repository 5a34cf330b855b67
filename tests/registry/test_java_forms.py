"""Schemas in the forms that Java's serializers send: they register, are found again, and evolve."""

import json

import pytest

from kbroker.schemas import parse
from tests.schemas.java_texts import EDITION, EDITION_OF_JAVA, PAIRS, TWO_AFTER_MAP, TWO_AFTER_MAP_OF_JAVA
from tests.support.registry import optional, record

ADDRESS = {"type": "record", "name": "Address", "fields": [{"name": "city", "type": "string"}]}
REFERENCES = [{"name": "Address", "subject": "address", "version": 1}]


def protobuf(text):
    return {"schemaType": "PROTOBUF", "schema": text}


def order(address):
    return record({"name": "to", "type": address}, {"name": "from", "type": "Address"})


def test_javas_map_finds_the_version_of_the_proto_file_and_evolves(api):
    written, javas = PAIRS["maps"]
    first = api.register("a", **protobuf(written))

    assert (
        first == api.ok("POST", "/subjects/a", protobuf(javas))["id"] == api.register("b", **protobuf(javas))
    )
    assert first < api.register(
        "a", **protobuf(javas.replace("string id = 2;", "string id = 2; int32 n = 4;"))
    )
    assert 409 == api.code(
        "POST", "/subjects/a/versions", protobuf(javas.replace("string value", "int32 value"))
    )


@pytest.mark.parametrize(
    ("written", "javas"),
    [(TWO_AFTER_MAP, TWO_AFTER_MAP_OF_JAVA), (EDITION, EDITION_OF_JAVA)],
    ids=["indexes", "edition"],
)
def test_java_gets_a_version_of_its_own_where_its_deserializer_would_misread_the_file(api, written, javas):
    api.register("a", **protobuf(written))

    added = api.ok("POST", "/subjects/a/versions", protobuf(javas))

    assert (2, javas) == (added["version"], added["schema"])
    assert added == api.ok("POST", "/subjects/a", protobuf(javas.replace("\n\n", "\n")))


@pytest.mark.parametrize("nested", ["message Line {}", "message Line {} message Note {}"])
def test_a_text_of_another_registry_is_found_with_its_map_before_or_after_the_nested_messages(api, nested):
    """Python's client sends a descriptor, which has the order of the .proto file."""
    head, labels = 'syntax = "proto3"; message Order {', "map<string, string> labels = 1;"
    api.ok("PUT", "/mode/a", {"mode": "IMPORT"})
    number = api.register("a", **protobuf(f"{head} {labels}\n\n  {nested} }}"), id=5000)
    api.ok("DELETE", "/mode/a")

    for body in (f"{labels} {nested}", f"{nested} {labels}"):
        sent = protobuf(parse("PROTOBUF", f"{head} {body} }}").serialized)

        assert number == api.ok("POST", "/subjects/a", sent)["id"] == api.register("a", **sent)


def test_an_avro_schema_with_its_references_inside_finds_the_version_that_refers_to_them(api):
    api.register("address", json.dumps(ADDRESS))
    first = api.register("a", order("Address"), references=REFERENCES)

    found = api.ok("POST", "/subjects/a", {"schema": order(ADDRESS)})

    assert (first, REFERENCES, first) == (found["id"], found["references"], api.register("a", order(ADDRESS)))
    other = ADDRESS | {"fields": [*ADDRESS["fields"], optional("zip")]}
    assert 40403 == api.code("POST", "/subjects/a", {"schema": order(other)})


def test_a_version_that_has_the_inlined_text_keeps_its_id(api):
    api.register("address", json.dumps(ADDRESS))
    inlined = api.register("a", order(ADDRESS))
    api.register("a", order("Address"), references=REFERENCES)

    assert inlined == api.register("a", json.dumps(json.loads(order(ADDRESS)), indent=1))


def test_avro_may_have_comments(api):
    text = '/* "a" */ {"type": "fixed", // b */\n "name": "F", "doc": "http://c /* d */", "size": 1} // e'

    stored = api.ok("POST", "/subjects/a/versions", {"schema": text})["schema"]

    assert '{"type":"fixed","name":"F","doc":"http://c /* d */","size":1}' == stored
    assert 42201 == api.code("POST", "/subjects/a/versions", {"schema": '"int" /* no end'})
