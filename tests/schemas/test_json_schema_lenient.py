"""The policy LENIENT of JSON Schema, on objects as pydantic writes them."""

import json

import pytest

from kbroker.schemas import incompatibilities, parse

TEXT, NUMBER = {"type": "string"}, {"type": "integer"}
OPTIONAL = {"anyOf": [TEXT, {"type": "null"}], "default": None}
CLOSED = {"additionalProperties": False}


def model(required=("id",), more=None, **properties):
    return {
        "type": "object",
        "properties": {"id": NUMBER, **properties},
        "required": list(required),
        **(more or {}),
    }


def nested(line):
    lines = {"anyOf": [{"type": "array", "items": {"$ref": "#/$defs/Line"}}, {"type": "null"}]}
    return model(lines=lines, more={"$defs": {"Line": line}})


def mapping(values):
    return {"type": "object", "additionalProperties": values}


def kinds(reader, writer, *, is_lenient):
    reader, writer = (parse("JSON", json.dumps(each)) for each in (reader, writer))
    return {each.kind for each in incompatibilities(reader=reader, writer=writer, is_lenient=is_lenient)}


@pytest.mark.parametrize(
    ("writer", "reader"),
    [
        (model(), model(note=OPTIONAL)),
        (nested(model()), nested(model(note=OPTIONAL))),
        (model(), model(["id", "note"], note=TEXT | {"default": ""})),
        (model(note=TEXT, more=CLOSED), model(more=CLOSED)),
        (model(), model(more=CLOSED)),
        (model(), model(more={"additionalProperties": TEXT})),
        (
            model(more={"additionalProperties": NUMBER}),
            model(note=TEXT, more={"additionalProperties": NUMBER}),
        ),
    ],
)
def test_only_the_lenient_policy_accepts_properties_that_come_or_go(writer, reader):
    assert (True, set()) == (
        bool(kinds(reader, writer, is_lenient=False)),
        kinds(reader, writer, is_lenient=True),
    )


@pytest.mark.parametrize(
    ("writer", "reader", "kind"),
    [
        (model(), model(["id", "note"], note=TEXT), "REQUIRED_ATTRIBUTE_ADDED"),
        (model(note=TEXT), model(note=NUMBER), "TYPE_NARROWED"),
        (nested(model(note=OPTIONAL)), nested(model(note=TEXT)), "TYPE_NARROWED"),
        (mapping(TEXT), mapping(NUMBER), "TYPE_NARROWED"),
        ({"not": model(note=TEXT)}, {"not": model()}, "NOT_TYPE_EXTENDED"),
    ],
)
def test_the_lenient_policy_still_refuses_what_breaks_the_listed_properties(writer, reader, kind):
    assert kind in kinds(reader, writer, is_lenient=True)
