"""Later files, such as an environment's, and lists of files in one value. No broker runs here."""

import pytest

from kbroker.provisioning.definitions import Group, Quota, Topic, WrongDefinition
from kbroker.provisioning.files import Files
from kbroker.text.path_lists import paths_in

BASE = """\
prefixes: [shop.]
principals: [User:a]
topics: [{name: shop.a, partitions: 2, replication_factor: 1, configs: {retention.ms: 1, segment.ms: 2}}]
groups: [{name: shop.g, configs: {a: 1, b: 2}}]
quotas: [{entity: {user: a, client-id: b}, limits: {x: 1, y: 2}}]
users: [{name: a, password_file: secret}, {name: b, password_file: secret}]
acls: [{principal: User:a, operations: read, topic: shop.a}]
schemas: [{subject: s, file: s.avsc, compatibility: full, references: [{name: n, subject: other}]}]
"""


@pytest.fixture
def merged(tmp_path, monkeypatch):
    """Read the base file and a later one, each from a folder with a password and a schema of its own."""
    monkeypatch.chdir(tmp_path)
    for folder, schema in (("base", '"int"'), ("prod", '"long"')):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "secret").write_text(f"of {folder}")
        (tmp_path / folder / "s.avsc").write_text(schema)

    def read(later, base=BASE):
        (tmp_path / "base/k.yaml").write_text(base)
        (tmp_path / "prod/k.yaml").write_text(later)
        return Files.at(["base/k.yaml", "prod/k.yaml"])

    return read


def test_a_later_file_replaces_single_fields_configs_and_limits_and_adds_entries(merged):
    found = merged("""\
topics: [{name: shop.b}, {name: shop.a, partitions: 6, configs: {segment.ms: 3}}]
groups: [{name: shop.g, configs: {b: 3}}]
quotas: [{entity: {client-id: b, user: a}, limits: {y: 3}}]
acls: [{principal: User:b, operations: write, topic: shop.a}]
principals: [User:b]
""").definitions

    assert [Topic("shop.a", 6, 1, {"retention.ms": "1", "segment.ms": "3"}), Topic("shop.b")] == found.topics
    assert [Group("shop.g", {"a": "1", "b": "3"})] == found.groups
    assert [Quota({"user": "a", "client-id": "b"}, {"x": 1, "y": 3})] == found.quotas
    assert ("User:a", "User:b") == tuple(acl.principal for acl in found.acls) == found.principals


@pytest.mark.parametrize(
    "source, password", [("password_file: secret", "of prod"), ("password_env: A", "of A")]
)
def test_a_later_source_of_a_password_replaces_the_earlier_one_and_a_bare_name_does_not(
    merged, source, password
):
    files = merged(f"users: [{{name: a, {source}}}, b]")

    assert {"a": password, "b": "of base"} == files.passwords({"A": "of A"}).found


@pytest.mark.parametrize(
    "fields, expected",
    [
        ("file: s.avsc", ('"long"', "FULL", 1)),
        ("schema: '\"bytes\"'", ('"bytes"', "FULL", 1)),
        ("compatibility: none", ('"int"', "NONE", 1)),
        ("references: []", ('"int"', "FULL", 0)),
    ],
)
def test_a_later_entry_of_a_schema_replaces_the_fields_that_it_has(merged, fields, expected):
    [subject] = merged(f"schemas: [{{subject: s, {fields}}}]").definitions.schemas

    assert expected == (subject.schema, subject.compatibility, len(subject.references))


@pytest.mark.parametrize(
    "later, base, fault",
    [
        ("topics: []\nprefixes: [pay.]", BASE, r"prod/k.yaml: line 2: it has the prefixes \[pay.\]"),
        ("prefixes: [shop., pay.]", BASE, "prod/k.yaml: line 1: it has the prefixes"),
        ("prefixes: [pay.]", "topics: []", "prod/k.yaml: line 1: it has the prefixes"),
        ("topics: [{name: shop_a}]", BASE, "prod/k.yaml: line 1: topic shop_a collides"),
        (
            "schemas: [{subject: t, type: avro}]",
            BASE,
            "prod/k.yaml: line 1: schema t has no schema text, and no preceding file defines it",
        ),
        ("schemas: [{subject: s, file: no}]", BASE, "prod/k.yaml: line 1: schema s: "),
        (
            "schemas: [{subject: s, type: avro}]",
            BASE.replace("s.avsc", "no"),
            "base/k.yaml: line 8: schema s",
        ),
        ("topics:\n- name: shop.b\n  configs:", BASE, "prod/k.yaml: line 3: .* has no values"),
        ("topics: []", "topics: [", "base/k.yaml: line 1: invalid YAML"),
        ("", BASE, "prod/k.yaml: it is empty"),
    ],
    ids=lambda each: each[:24],
)
def test_a_fault_is_named_with_its_file(merged, later, base, fault):
    with pytest.raises(WrongDefinition, match=f"^{fault}"):
        merged(later, base)


@pytest.mark.parametrize("value", ["a b", "a,b", "a, b", "a:b", "\na\nb"])
def test_a_value_is_a_list_of_paths_unless_it_names_a_file(tmp_path, value):
    assert [f"{tmp_path}/a", f"{tmp_path}/b"] == paths_in(value, str(tmp_path))
    (tmp_path / value).touch()
    assert [f"{tmp_path}/{value}"] == paths_in(value, str(tmp_path))
