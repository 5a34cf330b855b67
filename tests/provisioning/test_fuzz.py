"""Mutated files of `kbroker apply` and of schemas. Seeded; `make fuzz` runs many rounds from a new seed."""

import json
import random
from contextlib import suppress

import pytest

from kbroker.client.errors import ClientError
from kbroker.client.schemas.faults import without_quotes
from kbroker.client.schemas.files import schema_in
from kbroker.provisioning.definitions import WrongDefinition
from kbroker.provisioning.files import Files, Source
from kbroker.schemas import AVRO, JSON, PROTOBUF, SchemaError, parse
from tests.schemas.rounds import SEED, rounds

FILE = """\
prefixes: [shop.]
principals: ["User:shop.*"]
x-usual: &usual {partitions: 2, configs: {retention.ms: 7d, cleanup.policy: [compact, delete]}}
topics:
  - {<<: *usual, name: shop.orders}
groups:
  - name: shop.jobs
    configs: {share.auto.offset.reset: earliest}
users: [ann, {name: shop.web, password_env: WEB}]
acls:
  - {principal: "User:shop.web", operations: "read, write", topic: [shop.], prefixed: yes, host: 192.0.2.0/24}
quotas:
  - {entity: {user: shop.web, client-id: null}, limits: {producer_byte_rate: 1.5MiB}}
schemas:
  - {subject: shop.id, schema: '"long"', compatibility: full}
  - {subject: shop.value, file: value.avsc, references: [{name: Id, subject: shop.id, version: 1}]}
"""
# Every name and text of these schemas has the word "secret".
FIELDS = [
    {"name": "secret_a", "type": ["null", "secret_R"], "default": None, "order": "ignore"},
    {"name": "secret_b", "type": {"type": "enum", "name": "secret_E", "symbols": ["secret_x", "secret_y"]}},
    {
        "name": "secret_c",
        "type": {"type": "array", "items": {"type": "fixed", "name": "secret_F", "size": 1}},
    },
]
PROPERTIES = {"secret_a": {"$ref": "#/$defs/secret_d"}, "secret_b": {"type": "string", "title": "secret"}}
SCHEMAS = {
    AVRO: json.dumps({"type": "record", "name": "secret_R", "fields": FIELDS}, indent=1),
    JSON: json.dumps(
        {"properties": PROPERTIES, "required": ["secret_a"], "$defs": {"secret_d": {}}}, indent=1
    ),
    PROTOBUF: 'syntax = "proto3";\nmessage secret_M {\n secret_M secret_a = 1;\n string secret_b = 2;\n}',
}
WORDS = [
    *"[]{}:,\"'\n\t#&*!|-\\\0",
    "null",
    "~",
    "*usual",
    "<<: ",
    "1e999",
    "\\ud800",
    '"secret"',
    "[]",
    "{}",
    "0",
]


def mutated(chance, text):
    """Replace a few short parts, or whole strings, by words of the syntax or by other parts."""
    for _ in range(chance.randint(1, 3)):
        if chance.random() < 0.5 and len(parts := text.split('"')) > 2:
            at = chance.randrange(1, len(parts) - 1, 2)
            new = chance.choice([f'"{chance.choice(parts[1::2])}"', chance.choice(WORDS)])
            text = '"'.join(parts[:at]) + new + '"'.join(parts[at + 1 :])
        else:
            at, other = chance.randrange(len(text)), chance.randrange(len(text))
            new = chance.choice([chance.choice(WORDS), text[other : other + chance.randrange(30)]])
            text = text[:at] + new + text[at + chance.randrange(8) :]
    return text


def test_a_mutated_file_is_read_or_refused_in_words(tmp_path):
    (tmp_path / "value.avsc").write_text('["null", "Id"]')
    chance, accepted = random.Random(SEED), 0
    for _ in range(rounds(300)):
        texts = [FILE, mutated(chance, FILE)][chance.randrange(2) :]
        with suppress(WrongDefinition):
            Files(*(Source(text.encode(), str(tmp_path)) for text in texts)).passwords({"WEB": "word"})
            accepted += 1
    assert accepted


@pytest.mark.parametrize("kind", [AVRO, JSON, pytest.param(PROTOBUF, marks=pytest.mark.slow)])
def test_no_error_about_a_mutated_schema_quotes_it(kind):
    chance, faults = random.Random(SEED), set()
    for _ in range(rounds(60 if kind == PROTOBUF else 900)):
        try:
            text, _ = schema_in(mutated(chance, SCHEMAS[kind]).encode(), "file", kind)
            parse(kind, text)
        except ClientError as error:
            faults.add(str(error))
        except SchemaError as error:
            faults.add(without_quotes(error, "file", text))
    assert faults
    assert [] == [each for each in faults if "secret" in each]


@pytest.mark.parametrize(
    ("kind", "right", "wrong", "words"),
    [
        (AVRO, '"null",', '"nul",', "line 5, column 3: it uses a type that is not defined"),
        (AVRO, '"null",', '"secret_R",', "line 5, column 3: a union has a duplicate branch"),
        (AVRO, '"default": null', '"default": 1', "line 5, column 3: the field's default does not match"),
        (AVRO, '"secret_y"', '"secret_x"', "line 16, column 12: the enum has a duplicate symbol"),
        (AVRO, '"secret_b"', '"secret_a"', "line 14, column 3: an earlier field has the same name"),
        (JSON, '"string"', '"strng"', 'line 6, column 15: "type" must be one or more of'),
        (JSON, "#/$defs", "#/$def", "line 3, column 15: the $ref cannot be resolved"),
        pytest.param(
            PROTOBUF, "= 2", "= 1", "line 4: a field's number is used twice", marks=pytest.mark.slow
        ),
        (PROTOBUF, "\nmessage", '\nimport "secret";\nmessage', "line 2: an import is not built in"),
    ],
)
def test_an_error_about_a_schema_gives_the_place_and_the_rule(kind, right, wrong, words):
    text = SCHEMAS[kind].replace(right, wrong)

    with pytest.raises(SchemaError) as raised:
        parse(kind, text)

    assert without_quotes(raised.value, "file", text).startswith(f"file, {words}")
