"""The files that count as a JSON Schema, and so may be sent to a registry."""

import json

import pytest

from kbroker.client.errors import ClientError
from kbroker.client.schemas.files import schema_in


@pytest.mark.parametrize(
    "schema",
    [
        True,
        {},
        {"title": "Anything", "$id": "anything"},
        {"$schema": "https://json-schema.org/draft/2020-12/schema", "title": "Anything"},
        {"type": "string"},
        {"type": ["null", "integer"]},
        {"items": {"type": "string"}},
        {"items": [{"const": None}, {}]},
        {"$ref": "order.json"},
        {"enum": ["a"]},
        {"properties": {"id": {"title": "Id"}, "note": True}},
        {"definitions": {"id": {"type": "integer"}}},
        {"additionalProperties": False},
        {"maximum": 1.5},
    ],
)
def test_a_schema_with_one_keyword_is_accepted(schema):
    text = json.dumps(schema)

    assert (text, "JSON") == schema_in(text.encode(), "file.json", "JSON")


@pytest.mark.parametrize(
    "content",
    [
        {"sasl.username": "admin", "sasl.password": "hunter2"},
        {"title": "Login", "$id": "1", "default": {"password": "hunter2"}},
        {"type": "service_account", "private_key": "hunter2"},
        {"type": [], "items": [], "token": "hunter2"},
        {
            "kind": "List",
            "items": [{}, {"kind": "Secret", "type": "Opaque", "data": {"password": "hunter2"}}],
        },
        {"$schema": "https://example.com/parameters.json", "password": "hunter2"},
        {"$schema": 1, "pattern": 1, "required": True, "not": "x", "maximum": "x", "password": "hunter2"},
        {"properties": {"tls": {}, "password": "hunter2"}},
        {"properties": "password=hunter2"},
        ["hunter2"],
        "hunter2",
    ],
)
def test_other_json_is_refused_without_being_quoted(content):
    with pytest.raises(ClientError, match=r"file\.json has no JSON Schema keyword") as raised:
        schema_in(json.dumps(content).encode(), "file.json", "JSON")

    assert "hunter2" not in str(raised.value)


def test_deeply_nested_arrays_are_accepted():
    assert "JSON" == schema_in(b'{"items":' * 400 + b"{}" + b"}" * 400, "file.json", "JSON")[1]


def test_a_file_whose_type_is_detected_is_checked_too():
    with pytest.raises(ClientError, match="has no JSON Schema keyword"):
        schema_in(b'{"$schema": "./settings.schema.json", "password": "hunter2"}', "file.json", None)
