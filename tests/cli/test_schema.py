"""`kbroker schema`, and `produce` and `consume` with schemas, on our registry beside confluent-kafka's serializers."""

import json
from types import SimpleNamespace

import pytest

from kbroker.cli.arguments import complete_subjects
from kbroker.cli.connecting.registry_option import required_registry
from kbroker.client.connection import Address
from kbroker.client.errors import ClientError
from kbroker.client.settings import ClientSettings
from kbroker.testing import SchemaRegistry
from tests.cli.conftest import on_terminal
from tests.support.long import long_except
from tests.support.with_schemas import COUNTED, NOTE, application, log, order, order_schema

pytestmark = pytest.mark.slow

ORDER = '{"customer":"Zoë","total":12.50,"state":"PAID","at":"2026-11-24T10:00:00.000Z"}'


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker, topic="_schemas-of-cli") as running:
        yield running
    broker.delete_topic("_schemas-of-cli")


@pytest.fixture(autouse=True)
def named(registry, monkeypatch):
    monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", registry.url)


@pytest.fixture
def app(broker, registry):
    with application(broker.bootstrap_servers, registry.url) as running:
        yield running


@pytest.fixture
def file(tmp_path):
    def file(text, name="order.avsc", encoding="utf-8"):
        (tmp_path / name).write_text(text, encoding)
        return tmp_path / name

    return file


def test_versions_are_registered_listed_shown_and_compared(cli, topic, file):
    subject = f"{topic}/é"
    first = cli("schema", "register", subject, file(order_schema()), "-o", "json").json
    second = cli("schema", "register", subject, file(order_schema(NOTE))).out
    new_id = second.split()[-1]

    assert f"{subject} has this schema as version 2, with the id {new_id}\n" == second
    assert [[subject, "2", new_id, "AVRO"]] == cli("schema", "list", f"{topic}/").rows
    assert {**first, "type": "AVRO"} == cli("schema", "versions", subject, "-o", "json").json[0]
    assert json.loads(order_schema()) == cli("schema", "show", f"{subject}@1").json
    assert cli("schema", "show", subject).out == cli("schema", "show", new_id).out
    changes = [line for line in cli("schema", "diff", subject).out.splitlines() if line[0] in "+-"]
    assert ('+       "name": "note",' in changes, {"+"}) == (True, {line[0] for line in changes})


def test_check_ends_with_1_and_the_reasons_and_registers_nothing(cli, topic, file):
    required = file(order_schema({"name": "note", "type": "string"}), "required.avsc")
    assert f"{topic} has no version yet\n" == cli("schema", "check", topic, required, "--allow-new").out
    cli("schema", "register", topic, file(order_schema()))
    mistyped = cli("schema", "check", f"{topic}x", required, code=1).err
    assert f"did you mean {topic}? For the first version of a new subject, pass --allow-new" in mistyped

    refused = cli("schema", "check", topic, required, code=1)

    assert ("note" in refused.out, f"Error: the schema is not compatible with {topic}\n") == (
        True,
        refused.err,
    )
    assert False is cli("schema", "check", topic, required, "-o", "json", code=1).json["compatible"]
    assert "is compatible" in cli("schema", "check", topic, file(order_schema(NOTE))).out
    assert "note" in cli("schema", "register", topic, required, code=1).err
    assert 1 == len(cli("schema", "versions", topic).rows)


def test_a_reference_is_pinned_to_its_latest_version_and_encodes_with_the_schema(cli, topic, file):
    money = 'syntax = "proto3";\npackage m;\nmessage Money { int64 cents = 1; }'
    bill = 'syntax = "proto3";\nimport "money.proto";\nmessage A {}\nmessage Bill { m.Money total = 1; }'
    cli("schema", "register", f"{topic}-money", file(money, "money.txt", "utf-16"))
    cli("schema", "register", topic, file(bill, "bill.proto"), "-r", f"money.proto={topic}-money")

    cli("produce", topic, "--value-schema", f"{topic}#Bill", stdin=b'{"total": {"cents": 5}}\n')

    references = cli("schema", "show", topic, "-o", "json").json["references"]
    assert [{"name": "money.proto", "subject": f"{topic}-money", "version": 1}] == references
    assert '{"total":{"cents":5}}\n' == cli("consume", topic, "-e", "--value-as", "auto").out


@pytest.mark.parametrize(
    ("text", "code", "words"),
    [
        ('{"type": "string"}', 2, "could be Avro or JSON Schema. Pass --type"),
        (
            '{"type": "object"\n// why\n}',
            1,
            "is not valid JSON at line 2, column 1: JSON does not allow comments",
        ),
        ('{"type": "int",\n}', 1, ": remove the comma"),  # its place depends on Python's version
        ('// mine\n{"type": "object"}', 1, "JSON does not allow comments"),
        ("{“type”: “int”}", 1, "straight double quotes"),
        ('{"schema": "\\"int\\""}', 1, "Extract the schema with `jq -r .schema`"),
        ('{"type": "record"}', 1, "Invalid schema"),
        (" \n", 1, "is empty"),
    ],
)
def test_a_file_that_is_no_schema_is_refused_with_its_cause(cli, file, text, code, words):
    assert words in cli("schema", "register", "refused", file(text, "schema.json"), code=code).err


def test_a_file_without_keywords_is_not_sent_as_the_next_version_of_a_json_schema(cli, topic, file):
    refused = cli("schema", "register", topic, file('{"owner": "t"}', "a.json"), "--type", "json", code=1)
    keyword = " ".join(refused.err.split()).partition("If it is a schema, add ")[2].rstrip(".")
    cli("schema", "register", topic, file(f'{{"owner": "t", {keyword}}}', "a.json"))

    for command in "check", "register":
        said = cli("schema", command, topic, file('{"password": "hunter2"}', "login.json"), code=1).err
        assert (True, False) == ("no JSON Schema keyword" in " ".join(said.split()), "hunter2" in said)
    assert 1 == len(cli("schema", "versions", topic).rows)


def test_a_missing_schema_or_registry_is_named_with_the_fix(cli, nobody):
    assert (
        "there is no subject 'nothing'. To list the subjects, run `kbroker schema list`"
        in cli("schema", "show", "nothing", code=1).err
    )
    assert "has no schema 999999" in cli("schema", "show", "999999", code=1).err
    assert (
        "(Connection refused). Start the registry"
        in cli("schema", "list", "--schema-registry", nobody, code=1).err
    )


def test_only_a_cluster_on_this_machine_goes_with_the_usual_address(monkeypatch):
    monkeypatch.delenv("KBROKER_SCHEMA_REGISTRY")

    local = required_registry(ClientSettings((Address("localhost", 9092),)), None)

    assert "http://localhost:8081" == str(local.settings)
    with pytest.raises(ClientError, match="no schema registry is configured"):
        required_registry(ClientSettings((Address("kafka.invalid", 9092),)), None)


def test_a_properties_file_names_the_registry_and_a_wrong_address_hinders_no_other_subcommand(
    cli, registry, file, monkeypatch, topic
):
    cli("schema", "register", topic, file(order_schema()))
    monkeypatch.setenv("KBROKER_SCHEMA_REGISTRY", "no address")
    cli("consume", topic, "-e")
    monkeypatch.delenv("KBROKER_SCHEMA_REGISTRY")

    properties = file(f"schema.registry.url={registry.url}\n", "client.properties")

    assert 1 == len(cli("schema", "versions", topic, "--command-config", properties).rows)


def test_subjects_are_completed_and_their_table_fits_80_columns(cli, topic, file, environment, process):
    subject = f"{topic}-com.example.orders.events.v1.OrderWasPlacedByACustomer-value"
    cli("schema", "register", subject, file(order_schema()))
    environment["COLUMNS"] = "80"

    lines = on_terminal(process, "schema", "versions", subject).decode().splitlines()

    assert [subject] == complete_subjects(SimpleNamespace(params={}), None, f"{topic}-com")
    assert ("compatibility BACKWARD" in lines[0], []) == (
        True,
        [each for each in lines[2:] if len(each) > 80],
    )


@pytest.mark.parametrize("in_header", long_except([False, True], False))
def test_consume_decodes_what_the_serializers_write(cli, registry, app, broker, topic, in_header):
    logs, counts = (broker.create_topic(f"{topic}-{name}") for name in ("logs", "counts"))
    app.send(topic, order("Zoë", "12.5", "PAID"), key="k1", in_header=in_header)
    app.send(logs, log("Köln"), in_header=in_header)
    app.send(counts, {"count": 1}, schema=COUNTED, in_header=in_header)

    def consumed(topic, *options):
        return cli("consume", topic, "-e", "--schema-registry", registry.url, *options)

    assert f'"k1" {ORDER}\n' == consumed(topic, "-K", " ").out
    assert {"string_value": "Köln"} == consumed(logs).json["attributes"][0]["value"]
    assert ["protobuf", "json"] == consumed(logs, "-o", "json").json["value_format"][1:]
    assert {"count": 1} == consumed(counts).json


def test_an_address_in_the_environment_leaves_the_bytes_alone_unless_a_format_is_asked_for(cli, app, topic):
    app.send(topic, order("Zoë", "12.5", "PAID"))

    assert "value_base64" in cli("consume", topic, "-e", "-o", "json").json
    assert f"{ORDER}\n" == cli("consume", topic, "-e", "--value-as", "auto", "-g", topic).out


@pytest.mark.parametrize("in_header", long_except([False, True], False))
def test_filters_see_decoded_records_and_leave_their_bytes_alone(
    cli, registry, app, topic, nobody, in_header
):
    for customer, state in (("Ann", "NEW"), ("Zoë", "PAID")):
        app.send(topic, order(customer, "12.5", state), key="k1", in_header=in_header)
    paid = ("consume", topic, "-e", "--filter", "value.state == 'PAID'")

    [stored] = cli("consume", topic, "-e", "-k", "k1", "--value", "paid", "-o", "json").lines

    assert (1, True) == (stored["offset"], "value_base64" in stored)
    assert f"{ORDER}\n" == cli(*paid, "--schema-registry", registry.url).out
    assert "cannot be reached" in cli(*paid, "--schema-registry", nobody, code=1).err


@pytest.mark.parametrize("in_header", long_except([False, True], True))
def test_the_deserializers_read_what_produce_encodes(cli, app, broker, topic, in_header):
    logs, copy = (broker.create_topic(f"{topic}-{name}") for name in ("logs", "copy"))
    app.send(topic, order("Ann", "1"))
    app.send(logs, log("Köln"))
    names = [f"{each}-value" for each in (topic, logs)]
    if in_header:
        names = [cli("schema", "show", name, "-o", "json").json["guid"] for name in names]

    cli("produce", copy, "--value-schema", names[0], stdin=f"\ufeff{ORDER}\r\n\r\n".encode())
    printed = cli("consume", logs, "-e", "--value-as", "auto", "-o", "json").out
    cli("produce", copy, "-i", "json", "--value-schema", f"{names[1]}#LogRecord", stdin=printed.encode())

    avro, protobuf = broker.records(copy)
    assert order("Zoë", "12.5", "PAID") == app.read(topic, avro)
    assert log("Köln") == app.read(logs, protobuf, is_protobuf=True)
    assert in_header == bool(avro.headers)


def test_produce_encodes_keys_as_the_serializer_does_and_leaves_a_tombstone_null(cli, app, broker, topic):
    app.send(topic, order("Ann", "1"), key="k1")
    schemas = ("--key-schema", f"{topic}-key", "--value-schema", f"{topic}-value")

    cli("produce", topic, "-p", "0", "-K", ":", "-Z", *schemas, stdin=b"k1:\n")

    first, second = broker.records(topic)
    assert (first.key, None) == (second.key, second.value)


def test_produce_names_the_line_and_the_field_that_do_not_fit(cli, app, broker, topic):
    app.send(topic, {"count": 1}, key="k1", schema=COUNTED)
    schema = ("--value-schema", f"{topic}-value")
    decoded = cli("consume", topic, "-e", "--key-as", "auto", "--value-as", "auto", "-o", "json").out.encode()

    wrong = cli("produce", topic, *schema, stdin=b'\n{"count": "2"}\n', code=1).err

    assert (
        f"line 2 has a value that does not match the schema {topic}-value: count: '2' is not of type" in wrong
    )
    assert "Pass --key-schema" in cli("produce", topic, "-i", "json", *schema, stdin=decoded, code=1).err
    assert "Add --value-schema" in cli("produce", topic, "--schema-registry", "a", code=2).err
    assert 1 == len(broker.records(topic))


def test_a_copy_of_decoded_lines_keeps_keys_that_are_numbers_or_binary(cli, app, broker, topic):
    copy, keys = (
        broker.create_topic(f"{topic}-copy"),
        [b"\0\0\3\xec", (2**30).to_bytes(8), b"\xfe\1", b"k", None],
    )
    app.send(topic, order("Ann", "1"))
    for key in keys:
        broker.produce(topic, broker.records(topic)[0].value, key=key, partition=0)
    lines = cli("consume", topic, "-e", "-o", "json", "--key-as", "auto", "--value-as", "auto").out

    cli("produce", copy, "-i", "json", "--value-schema", f"{topic}-value", stdin=lines.encode())

    assert [None, *keys] == [each.key for each in broker.records(copy)]
    assert "Pass --value-schema" in cli("produce", copy, "-i", "json", stdin=lines.encode(), code=1).err


def test_indented_json_is_refused_as_lines_with_the_option_that_sends_it(cli, app, broker, topic):
    app.send(topic, {"count": 1}, schema=COUNTED)
    command, indented = ("produce", topic, "--value-schema", f"{topic}-value"), b'{\n  "count": 2\n}\n'

    assert "--input whole to send stdin as one record" in cli(*command, stdin=indented, code=1).err
    assert "jq -c '.[]'" in cli(*command, stdin=b"[\n%s]" % indented, code=1).err
    assert "remove the comma" in cli(*command, stdin=b'{"count": 2,}', code=1).err
    cli(*command, "--input", "whole", stdin=indented)
    assert 2 == len(broker.records(topic))


@pytest.mark.parametrize(
    ("form", "text", "digits"),
    [
        ("int32", "1004", "000003ec"),
        ("int64", " -2", "fffffffffffffffe"),
        ("float32", "1.5", "3fc00000"),
        ("hex", "10 04", "1004"),
        ("uuid", "95b11a16-6e11-49f6-2331-3cf50d71d3ef", "95b11a166e1149f623313cf50d71d3ef"),
    ],
)
def test_produce_sends_keys_and_values_in_a_plain_format(cli, broker, topic, form, text, digits):
    cli("produce", topic, "-K", ":", "--key-as", form, "--value-as", form, stdin=f"{text}:{text}\n".encode())

    assert [(digits, digits)] == [(each.key.hex(), each.value.hex()) for each in broker.records(topic)]


def test_a_key_that_does_not_fit_its_plain_format_is_refused_with_its_line(cli, topic):
    for key in (b"2147483648", b"1,004", b"1_0", b"\xff"):
        refused = cli("produce", topic, "-K", ":", "--key-as", "int32", stdin=b"\n%s:a\n" % key, code=1).err
        assert (
            "line 2 has a key that does not match the format int32: expected a whole number from -2147483648"
            in refused
        )
    assert "int32" in cli("produce", topic, "-k", "1", "--key-as", "int", code=2).err
    assert "--key-as needs keys" in cli("produce", topic, "--key-as", "hex", code=2).err


def test_a_wrong_address_of_the_registry_or_of_the_brokers_is_named_with_the_fix(cli, registry, file):
    with_path = ("--schema-registry", f"{registry.url}/api")
    for command in (("list",), ("show", "1"), ("check", "a", file('"int"'))):
        assert f"{registry.url}, without the path?" in cli("schema", *command, *with_path, code=1).err
    assert (
        ". Specify a broker's port"
        in cli("topic", "list", "-b", registry.url.removeprefix("http://"), code=1).err
    )


def test_hex_behind_a_schema_id_names_the_option_of_the_registry_once(cli, broker, topic, monkeypatch):
    monkeypatch.delenv("KBROKER_SCHEMA_REGISTRY")
    broker.produce(topic, *[b"\0\0\0\0\7\x54"] * 2)

    assert 1 == cli("consume", topic, "-e", "--value-as", "auto").err.count("id 7. Pass --schema-registry")


def test_the_floor_of_ids_rises_and_never_falls(cli, topic, file):
    floor = cli("schema", "id-floor", "-o", "json").json["floor"] + 1000

    assert (
        f"the next id is {floor + 1}\n"
        == cli("schema", "id-floor", floor).out
        == cli("schema", "id-floor", 0).out
    )
    assert (
        floor + 1
        == cli("schema", "register", topic, file('{"type":"fixed","name":"F","size":7}'), "-o", "json").json[
            "id"
        ]
    )
    assert "so that at least one id remains available" in cli("schema", "id-floor", 2**31, code=1).err


def test_a_version_and_a_subject_are_deleted_softly_and_then_for_good(cli, topic, file):
    first = cli("schema", "register", topic, file(order_schema({**NOTE, "doc": topic})), "-o", "json").json[
        "id"
    ]
    cli("schema", "register", topic, file(order_schema()))

    assert (
        f"deleted version 2 of {topic}; old records stay readable\n"
        == cli("schema", "delete", f"{topic}@latest").out
    )
    assert "--permanent to also remove" in cli("schema", "delete", f"{topic}@2", code=1).err
    assert [1] == cli("schema", "delete", topic, "-o", "json").json["versions"]
    assert topic in cli("schema", "show", first).out
    assert f"deleted versions 1, 2 of {topic} for good\n" == cli("schema", "delete", topic, "--permanent").out
    assert "has no schema" in cli("schema", "show", first, code=1).err
    assert "there is no subject" in cli("schema", "delete", topic, code=1).err


def test_permanent_deletes_a_live_version_in_one_step(cli, topic, file):
    cli("schema", "register", topic, file(order_schema()))

    assert [1] == cli("schema", "delete", f"{topic}@1", "--permanent", "-o", "json").json["versions"]


def test_the_level_and_the_policy_of_a_subject_are_set_and_reset(cli, topic):
    def said(*options):
        return cli("schema", "compatibility", topic, *options).out.removeprefix(f"{topic} has the level ")

    assert "FULL_TRANSITIVE and the policy STRICT\n" == said("--level", "FULL_transitive") == said()
    assert "FULL_TRANSITIVE and the policy LENIENT\n" == said("--policy", "lenient")
    assert "the registry has the level BACKWARD and the policy STRICT\n" == cli("schema", "compatibility").out
    assert "BACKWARD and the policy STRICT\n" == said("--reset") == said("--reset")
    assert "the subject is empty" in cli("schema", "compatibility", "", "--level", "none", code=2).err
