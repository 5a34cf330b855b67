"""The file of `kbroker apply` as people write and save it. No broker runs here."""

import json
import re
from pathlib import Path

import jsonschema
import pytest
import yaml

from kbroker.client.resending import receipts
from kbroker.provisioning import acl_entries, document, entries
from kbroker.provisioning.definitions import SECTIONS, Group, Topic, WrongDefinition
from kbroker.provisioning.files import Files, Source
from kbroker.provisioning.json_schema import json_schema
from tests.support.acls import allow, deny

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples/billing/kafka.yaml"
TEXT = EXAMPLE.read_text()
PAGES = (ROOT / "docs/apply.md").read_text() + (ROOT / "docs/pruning.md").read_text()
GUIDE = re.findall(r"```yaml\n(.*?)```", PAGES, re.DOTALL)
[EXPORT] = re.findall(r"```json\n(.*?)```", (ROOT / "docs/moving.md").read_text(), re.DOTALL)


@pytest.fixture(autouse=True, params=["libyaml", "python"])
def parser(request, monkeypatch):
    if request.param == "python":
        monkeypatch.setattr(document, "_LOADER", yaml.BaseLoader)


def read(text):
    return Files(Source(text if isinstance(text, bytes) else text.encode(), str(EXAMPLE.parent))).definitions


def refusal(text):
    with pytest.raises(WrongDefinition) as raised:
        read(text)
    return str(raised.value)


@pytest.mark.parametrize(
    "saved",
    [
        pytest.param(TEXT.encode("utf-8-sig"), id="BOM"),
        pytest.param(TEXT.replace("\n", "\r\n").encode("utf-16"), id="PowerShell"),
        pytest.param(TEXT.replace("\n", "\r"), id="CR"),
        pytest.param(TEXT.replace("\n", "  \n").rstrip(), id="trailing spaces"),
        pytest.param(f"%YAML 1.1\n---\n{TEXT}...\n", id="markers"),
        pytest.param(f"---\n# nothing\n---\n{TEXT}---\n", id="empty documents"),
        pytest.param(yaml.safe_dump(yaml.safe_load(TEXT)), id="sorted"),
        pytest.param(yaml.safe_dump(yaml.safe_load(TEXT), default_flow_style=True), id="flow"),
        pytest.param(yaml.safe_dump(yaml.safe_load(TEXT), canonical=True), id="tagged"),
        pytest.param(json.dumps(yaml.safe_load(TEXT), indent="\t"), id="JSON"),
    ],
)
def test_the_forms_of_a_file_give_the_same_definitions(saved):
    assert read(TEXT) == read(saved)


@pytest.mark.parametrize(
    "name", ["no", "on", "010", "0x1F", "1:30", "1e3", "1.10", "2024-01-02", "1_000", "="]
)
def test_a_name_stays_as_it_was_typed(name):
    assert [Group(name, {})] == read(f"groups:\n- name: {name}\n  configs:").groups


def test_configs_take_units_lists_and_the_flags_of_yaml():
    text = "topics: [{name: t, configs: {retention.ms: 7d, cleanup.policy: [compact, delete], preallocate: off}}]"
    configs = {"retention.ms": "604800000", "cleanup.policy": "compact,delete", "preallocate": "false"}

    assert [Topic("t", None, None, configs)] == read(text).topics


def test_a_merge_key_yields_to_own_keys_and_to_earlier_anchors():
    text = """
x-large: &large {partitions: 12}
x-usual: &usual {partitions: 3, configs: {retention.ms: 1s}}
topics:
  - {<<: [*large, *usual], name: a}
  - {name: b, partitions: 1, <<: *usual}
"""
    configs = {"retention.ms": "1000"}
    assert [Topic("a", 12, None, configs), Topic("b", 1, None, configs)] == read(text).topics


def test_a_quoted_merge_key_is_an_ordinary_key():
    with pytest.raises(WrongDefinition, match="<<"):
        read('topics: [{"<<": {partitions: 3}, name: a}]')


def test_a_short_acl_gives_each_resource_the_operations_that_it_has():
    text = """
acls:
  - {principal: "User:anne", operations: [consume, Write], topic: [a, b], group: g, prefixed: yes}
  - {principal: "User:anne", operations: all, cluster: true, deny: true, host: "::1"}
"""
    assert [
        *(allow(each, "TOPIC", name, prefixed=True) for name in "ab" for each in ("READ", "WRITE")),
        allow("READ", "GROUP", "g", prefixed=True),
        deny("ALL", "CLUSTER", host="0:0:0:0:0:0:0:1"),
    ] == read(text).acls


@pytest.mark.parametrize(
    "right, wrong, line, words",
    [
        ("    partitions: 3", "\tpartitions: 3", 6, "spaces, not tabs"),
        ("    partitions: 3", "\xa0\xa0\xa0\xa0partitions: 3", 6, "invisible character '\\xa0'"),
        ("    partitions: 3", "    partitions: 3\n    partitions: 4", 7, "twice, first on line 6"),
        ("    partitions: 3", "     partitions: 3", 6, "Check the indentation"),
        ("partitions: 3", "partition: 3", 6, "did you mean partitions?"),
        ("partitions: 3", "partitions: 010", 6, "octal"),
        ("partitions: 3", "partitions: 1:30", 6, "Use a number from 1"),
        ("partitions: 3", "partitions: -1", 6, "omit it to use the default"),
        ("partitions: 3", "partitions: ${PARTITIONS}", 6, "variables are not expanded"),
        ("partitions: 3", "partitions: {{ count }}", 6, "render it first"),
        ("partitions: 3", "partitions: !ENV COUNT", 6, "tags are not supported"),
        ("partitions: 3", "partitions: *count", 6, "is undefined or that contains the alias itself"),
        ("partitions: 3", "partitions: 3\x07", 6, "character '\\x07'"),
        ("retention.ms: 7d", "retention.ms: 0700", 8, "octal"),
        ("retention.ms: 7d", "- retention.ms=7d", 7, "NAME: VALUE"),
        ("retention.ms: 7d", "retention.ms: ~", 8, "is null"),
        ("cleanup.policy: compact", "{cleanup.policy: compact,delete}", 12, '"compact,delete" in quotes'),
        ("cleanup.policy: compact", "cleanup.policy:", 12, "is empty"),
        ("name: shop.invoices", "name: shop_orders", 9, "collides"),
        ("\ngroups:", "---\ngroups:", 14, "second document"),
        ("\ngroups:", "\ngroup:", 14, "did you mean groups?"),
        ("name: shop.billing", "name: \u201cshop.billing\u201d", 15, "typographic quotes"),
        ("[shop.]", "[shop.*]", 2, "contains *"),
        ("[shop.]", '[""]', 2, "is empty"),
        ("[shop.]", "[_]", 2, "internal topics"),
        ("topic: shop.orders", "topic: *", 26, "quotes around *"),
        ("topic: shop.orders", "topic: shop.*", 26, "prefixed: true"),
        ("topic: shop.orders", "topic:", 26, "is empty"),
        ("[consume]", "[produce]", 25, "operations for a group are read"),
        ("[consume]", "[consume]\n    deny: maybe", 26, "true or false"),
        ("{user: shop.billing}", "{user: }", 33, "is empty"),
        ("1MiB", "1.000", 34, "ambiguous"),
        ("order.avsc", "absent.avsc", 37, "absent.avsc cannot be read"),
        ("backward", "back", 39, "Choose from NONE"),
    ],
)
def test_a_fault_is_named_with_its_line_and_its_fix(right, wrong, line, words):
    message = refusal(TEXT.replace(right, wrong, 1))

    assert (f"line {line}", True) == (message.partition(":")[0], words in message), message


@pytest.mark.parametrize("section", SECTIONS)
@pytest.mark.parametrize("rest", ["", "\n#  - name: a\n", " null", ' ""'])
def test_a_section_without_entries_is_refused(section, rest):
    assert f"line 2: `{section}` has no entries. Use `{section}: []`" in refusal(
        f"prefixes: [a.]\n{section}:{rest}"
    )


@pytest.mark.parametrize(
    "entry",
    [
        "topics:\n- name: a.b\n  configs:",
        "groups:\n- name: a.b\n  configs:",
        "quotas:\n- entity: {user: a.b}\n  limits:",
    ],
)
def test_bare_configs_and_limits_are_refused_in_a_file_that_can_prune_them(entry):
    assert ": {}` to leave it empty" in refusal(f"prefixes: [a.]\n{entry}")
    assert read(f"{entry} {{}}") == read(entry)


@pytest.mark.parametrize("length", range(len(receipts.PREFIX) + 1))
def test_no_prefix_can_claim_the_receipts_of_resent_letters(length):
    assert re.search(
        "is empty|internal topics", refusal(f'prefixes: ["{receipts.PREFIX[:length]}"]\ntopics: []')
    )


def test_a_fault_in_json_has_its_line_too():
    assert refusal(EXPORT.replace('"DENY"', '"FORBID"')).startswith('line 8: entry 2 of "acls"')


@pytest.mark.parametrize(
    "line",
    ["password: {}", "password: {}: x", "password: '{}", "password_env: {}!", "password: *{}", "password:{}"],
)
def test_a_password_in_the_file_is_refused_and_not_repeated(line):
    assert "hunter2" not in refusal(TEXT.replace("password_env: BILLING_PASSWORD", line.format("hunter2")))


def test_aliases_that_multiply_and_deep_nesting_are_refused():
    levels = "".join(f"x-{n + 1}: &a{n + 1} [{f'*a{n}, ' * 10}]\n" for n in range(30))

    assert "aliases expand to more than" in refusal(f"x-0: &a0 [x]\n{levels}")
    assert "is undefined or that contains the alias itself" in refusal("topics: &a [*a]")
    assert "levels deep" in refusal("topics: " + "[" * 100)


def test_schemas_come_behind_those_that_they_refer_to_and_a_circle_is_refused():
    def text(*links):
        entry = "{{subject: {}, schema: '\"int\"', references: [{{name: n, subject: {}}}]}}"
        return f"schemas: [{', '.join(entry.format(*link) for link in links)}]"

    assert ["b", "a"] == [each.name for each in read(text("ab", "bc")).schemas]
    assert "form a cycle" in refusal(text("ab", "ba"))


def test_passwords_come_from_variables_and_from_files_beside_the_file(tmp_path):
    (tmp_path / "b").write_bytes("secret b\r\n".encode("utf-16"))
    users = [f"{{name: {name}, password_env: {name.upper()}}}" for name in "acd"]
    (tmp_path / "f").write_text(f"users: [{', '.join(users)}, {{name: b, password_file: b}}, e]")

    assert (
        {"a": "secret a", "b": "secret b"},
        {"c": "in C, the password is empty", "d": "the variable D is not set"},
        [],
    ) == Files.at([str(tmp_path / "f")]).passwords({"A": "secret a", "C": ""})


def test_a_newline_at_the_end_of_a_variable_is_dropped_with_a_warning():
    found, _, [warning] = Files(Source(b"users: [{name: a, password_env: A}]")).passwords({"A": "secret\n"})

    assert ({"a": "secret"}, True) == (found, warning.startswith("the newline at the end of A is dropped"))


@pytest.mark.parametrize(
    "text, fix",
    [
        ("topics:\n- name: a\n  configs:\n  retention.ms: 7d", "`retention.ms`. Indent it below `configs:`"),
        ("quotas:\n- entity: {user: a}\n  producer_byte_rate: 1", "Indent it below `limits:`"),
        ("topics:\n- name: a\nretention.ms: 7d", "Indent it below `configs:`"),
        ("principals:\ntopics: []", "Use `principals: []` to match no principals"),
        ("principals: [ann]", "Use User:ann"),
        ("principals: [user:ann]", "Use User:ann"),
        ("principals: ['User:*']", "would match every team's ACLs"),
        ("principals: User:a, User:b", "Use a list"),
    ],
)
def test_a_misplaced_key_and_a_wrong_principal_are_refused_with_their_fix(text, fix):
    assert fix in refusal(text)


def test_the_json_schema_admits_the_manuals_files_and_no_mistyped_field():
    validator = jsonschema.Draft7Validator(json_schema())
    validator.check_schema(json_schema())

    for text in (TEXT, EXPORT, *GUIDE):
        validator.validate(yaml.safe_load(text))
        assert read(text).topics
    assert not validator.is_valid(yaml.safe_load(TEXT.replace("partitions", "partition")))


def test_the_json_schema_has_the_fields_that_are_read():
    sections = json_schema()["properties"]

    def fields(section, form=0):
        item = sections[section]["items"]
        return set((item["anyOf"][form] if "anyOf" in item else item)["properties"])

    assert {"$schema", *entries.KEYS} == set(sections)
    assert {name: set(each) for name, each in entries.FIELDS.items()} == {
        name: fields(name) for name in entries.FIELDS
    }
    assert [set(acl_entries.SHORT_FIELDS), set(acl_entries.LONG_FIELDS)] == [
        fields("acls"),
        fields("acls", 1),
    ]
