"""A topic from Confluent 8 or Karapace: its settings, its schemas, and the check of them after a start."""

import json
import os
from base64 import b64decode

import pytest

from kbroker.testing import SchemaRegistry
from tests.support.registry import Api, RegistryProcess, optional, record
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

ALL_CONTEXTS = ":.__GLOBAL:"
PROTOBUF = {"schemaType": "PROTOBUF"}
SHADOWED = """syntax = "proto3"; package io.confluent.demo; import "confluent/meta.proto";
    message User { string name = 1 [(.confluent.field_meta).tags = "PII"]; }"""


@pytest.fixture
def topic_with(broker, request):
    """Return a topic with these records, each given as its key type and its value."""

    def create(*records):
        topic = broker.create_topic(
            f"old-{abs(hash(request.node.name))}", config={"cleanup.policy": "compact"}
        )
        for kind, value in records:
            key = {"keytype": kind} | {name: value[name] for name in ("subject", "version") if name in value}
            broker.produce(topic, json.dumps(value), key=json.dumps(key))
        return topic

    return create


def version(subject, number, schema_id, text, **fields):
    return "SCHEMA", {"subject": subject, "version": number, "id": schema_id, "schema": text, **fields}


def test_a_schema_with_a_shadowed_option_can_be_used_after_its_registration(api):
    schema_id = api.register("users", SHADOWED, **PROTOBUF)

    assert b"PII" in b64decode(api.get(f"/schemas/ids/{schema_id}?format=serialized")["schema"])
    assert "(.confluent.field_meta)" in api.get(f"/schemas/ids/{schema_id}")["schema"]
    assert schema_id == api.register("users", SHADOWED, **PROTOBUF)
    assert schema_id + 1 == api.register("users", f"{SHADOWED} message Other {{}}", **PROTOBUF)


def test_a_schema_whose_stored_form_could_not_be_read_is_refused(api):
    # The text format in an option's value has no leading dot, so its printed name `shop.shop.note` is shadowed.
    text = """syntax = "proto2"; package shop.shop; import "google/protobuf/descriptor.proto";
        message Rule { extensions 1 to 9; }
        extend Rule { optional string note = 1; }
        extend google.protobuf.FileOptions { optional Rule rule = 50001; }
        option (rule) = { [note]: "a" };"""

    response = api.send("POST", "/subjects/rules/versions", {"schema": text, **PROTOBUF})

    assert 42201 == response.body["error_code"]
    assert "cannot read the form in which it would store it" in response.body["message"]
    assert [] == api.get("/subjects")


def test_stored_texts_that_protoc_rejects_keep_their_text_and_id_and_can_be_used(broker, topic_with):
    texts = {
        "reserved": (
            'syntax = "proto3"; message A { reserved 2; reserved "note"; string id = 1; }',
            'syntax = "proto3";\n\nmessage A {\n  reserved 2, "note";\n\n  string id = 1;\n}\n',
        ),
        "shadowed": (SHADOWED, SHADOWED.replace("(.", "(")),
    }
    topic = topic_with(
        *(version(name, 1, at, texts[name][1], **PROTOBUF) for at, name in enumerate(texts, 1))
    )

    with SchemaRegistry(broker, topic=topic) as registry:
        api = Api(registry.url)
        for schema_id, (subject, (original, stored)) in enumerate(texts.items(), 1):
            assert stored == api.get(f"/schemas/ids/{schema_id}")["schema"]
            assert b"proto3" in b64decode(api.get(f"/schemas/ids/{schema_id}?format=serialized")["schema"])
            assert schema_id == api.register(subject, original, **PROTOBUF)
        api.ok("PUT", "/mode/copy", {"mode": "IMPORT"})
        assert 9 == api.register("copy", texts["reserved"][1].replace("A", "B"), id=9, **PROTOBUF)


def test_the_subjects_that_cannot_be_used_are_logged_after_a_start(broker, topic_with):
    missing = [{"name": "Gone", "subject": "gone", "version": 1}]
    topic = topic_with(
        version("fine", 1, 1, record("a")),
        version("copy", 1, 1, record("a")),
        version("proto", 1, 2, "message A { Missing m = 1; }", **PROTOBUF),
        version("proto", 2, 3, 'syntax = "proto3"; message A {}', **PROTOBUF),
        version("proto", 3, 4, "message {", **PROTOBUF),
        version("json", 1, 5, "{", schemaType="JSON"),
        version("dangling", 1, 6, '["null", "Gone"]', references=missing),
        version("xml", 1, 7, "<a/>", schemaType="XML"),
        version("deleted", 1, 8, "{", deleted=True),
    )

    with RegistryProcess(broker.bootstrap_servers, "--topic", topic) as registry:
        eventually(lambda: "stored schemas checked" in registry.log(), "the end of the check")
        log = registry.log()

    lines = [each.partition("cannot be used ")[2] for each in log.splitlines() if "cannot be used" in each]
    assert [
        "subject=dangling versions=1",
        "subject=json versions=1",
        "subject=proto versions=1,3",
        "subject=xml versions=1",
    ] == [each.partition(" reason=")[0] for each in lines]
    assert "Missing" in lines[2]
    assert "schemas=7 unusable_subjects=4" in log


def test_a_check_that_cannot_run_is_logged_and_blames_no_subject(broker, topic_with, tmp_path):
    topic = topic_with(version("fine", 1, 1, record("a")))
    (tmp_path / "sitecustomize.py").write_text(
        "import os, sys\nif '-P' in sys.orig_argv and 'check_process' in sys.orig_argv[3]: os._exit(3)\n"
    )

    with RegistryProcess(broker.bootstrap_servers, "--topic", topic, PYTHONPATH=str(tmp_path)) as registry:
        eventually(lambda: "stored schemas not checked" in registry.log(), "the warning")

        assert "exited with status 3" in registry.log()
        assert "cannot be used" not in registry.log()
        assert ["fine"] == registry.api.get("/subjects")


def test_a_check_whose_parser_is_not_installed_does_not_count_as_done(broker, topic_with, tmp_path):
    topic = topic_with(version("proto", 1, 1, 'syntax = "proto3"; message A {}', schemaType="PROTOBUF"))
    (tmp_path / "sitecustomize.py").write_text(
        "import sys\nif 'check_process' in ' '.join(sys.orig_argv): sys.modules['google.protobuf'] = None\n"
    )
    path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))

    with RegistryProcess(broker.bootstrap_servers, "--topic", topic, PYTHONPATH=path) as registry:
        eventually(lambda: "checked" in registry.log(), "the end of the check")

        assert "stored schemas not checked" in registry.log()


def test_confluents_defaults_for_all_contexts_are_the_lowest_layer(broker, topic_with):
    topic = topic_with(
        version("orders", 1, 1, record("a")),
        ("CONFIG", {"subject": ALL_CONTEXTS, "compatibilityLevel": "FULL_TRANSITIVE", "normalize": True}),
        ("MODE", {"subject": ALL_CONTEXTS, "mode": "READONLY"}),
        ("CONFIG", {"subject": ":.other:", "compatibilityLevel": "NONE"}),
    )
    second = {"schema": record("a", optional("b"))}

    with SchemaRegistry(broker, topic=topic) as registry:
        api = Api(registry.url)
        assert "FULL_TRANSITIVE" == api.get("/config/orders?defaultToGlobal=true")["compatibilityLevel"]
        assert 42205 == api.code("POST", "/subjects/orders/versions", second)

        api.ok("PUT", "/mode", {"mode": "READWRITE"})
        api.ok("PUT", "/config", {"compatibility": "FORWARD"})
        assert 2 == api.ok("POST", "/subjects/orders/versions", second)["id"]
        assert {"compatibilityLevel": "FORWARD", "normalize": True} == api.get("/config")
        assert "FULL_TRANSITIVE" == api.get(f"/config/{ALL_CONTEXTS}")["compatibilityLevel"]

        for path in (f"/mode/{ALL_CONTEXTS}", f"/config/{ALL_CONTEXTS}", "/mode", "/config"):
            api.ok("DELETE", path)
        assert ({"compatibilityLevel": "BACKWARD"}, {"mode": "READWRITE"}) == (
            api.get("/config"),
            api.get("/mode"),
        )
        assert 42208 == api.code("POST", f"/subjects/{ALL_CONTEXTS}/versions", second)


def test_an_inherited_version_property_has_the_new_versions_number(api):
    api.register("orders", record("a"), metadata={"properties": {"confluent:version": "1", "owner": "shop"}})
    api.register("orders", record("a", optional("deleted")))
    api.ok("DELETE", "/subjects/orders/versions/2")

    first, again = (api.register("orders", record("a", optional("b"))) for _ in range(2))

    assert first == again
    assert {"confluent:version": "3", "owner": "shop"} == api.get(f"/schemas/ids/{first}")["metadata"][
        "properties"
    ]
    assert [1, 3] == [
        api.get(f"/subjects/orders/metadata?key=confluent:version&value={each}")["version"] for each in (1, 3)
    ]


def test_a_logical_policy_is_lenient_and_unsupported_policies_are_logged(broker, topic_with):
    policies = {"LOGICAL": 200, "LOGICAL_V3": 200, "FUTURE": 409}
    old, new = (
        json.dumps({"type": "object", "properties": each}) for each in ({}, {"a": {"type": "string"}})
    )
    topic = topic_with(
        *(version(name, 1, 1, old, schemaType="JSON") for name in policies),
        *(("CONFIG", {"subject": name, "compatibilityPolicy": name}) for name in policies),
    )

    with RegistryProcess(broker.bootstrap_servers, "--topic", topic) as registry:
        body = {"schema": new, "schemaType": "JSON"}

        assert policies == {
            name: registry.api.send("POST", f"/subjects/{name}/versions", body).status for name in policies
        }
        assert "policy=LOGICAL applied=LENIENT" in registry.log()
        assert "policy=FUTURE applied=STRICT" in registry.log()
