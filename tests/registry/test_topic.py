"""The topic `_schemas`: its layout, its records as Confluent and Karapace write them, and what outlives a restart."""

import json

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.testing import Broker, SchemaRegistry, StartError
from tests.support.batches import with_overlong_value
from tests.support.odd_batches import UNCHECKED, store_unchecked
from tests.support.registry import Api, RegistryProcess, optional, record
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

ORDER, ORDER_2 = record("a"), record("a", optional("b"))
COMPACTED = {"cleanup.policy": "compact"}


def confluent(kind, subject=None, version=None):
    fields = {"keytype": kind, "subject": subject, "version": version, "magic": int(kind == "SCHEMA")}
    return json.dumps(
        {name: value for name, value in fields.items() if value is not None}, separators=(",", ":")
    )


def karapace(kind, subject=None, version=None):
    """Its older keys have another order and spaces, and a global one has a null subject."""
    place = {"subject": subject} | ({} if version is None else {"version": version})
    return json.dumps(place | {"magic": int(kind == "SCHEMA"), "keytype": kind})


def schema(key, subject, version, number, text, **fields):
    value = {"subject": subject, "version": version, "id": number, "schema": text, "deleted": False} | fields
    return key("SCHEMA", subject, version), value


@pytest.fixture
def topic(broker, request):
    return broker.create_topic(f"schemas-{abs(hash(request.node.name))}", config=COMPACTED)


def write(broker, topic, *records):
    for key, value in records:
        broker.produce(topic, json.dumps(value) if isinstance(value, dict) else value, key=key)


def test_the_records_have_confluents_keys_and_values(broker, topic):
    with SchemaRegistry(broker, topic=topic) as registry:
        api = Api(registry.url)
        api.register("größe", '"int"')
        guid = api.get("/schemas/ids/1")["guid"]
        api.ok("PUT", "/config", {"compatibility": "FULL"})
        api.ok("PUT", "/mode/other", {"mode": "READONLY"})
        api.purge("gr%C3%B6%C3%9Fe")

    key = '{"keytype":"SCHEMA","subject":"größe","version":1,"magic":1}'
    deletion = '{"keytype":"DELETE_SUBJECT","subject":"größe","magic":0}'
    assert [
        (key, {"subject": "größe", "version": 1, "id": 1, "guid": guid, "schema": '"int"', "deleted": False}),
        ('{"keytype":"CONFIG","magic":0}', {"compatibilityLevel": "FULL"}),
        ('{"keytype":"MODE","subject":"other","magic":0}', {"subject": "other", "mode": "READONLY"}),
        (deletion, {"subject": "größe", "version": 1}),
        (
            '{"keytype":"NOOP","subject":"kbroker.highest.id","magic":0}',
            {"subject": "kbroker.highest.id", "id": 1},
        ),
        (key, None),
        (deletion, None),
    ] == [(each.key.decode(), each.value and json.loads(each.value)) for each in broker.records(topic)]


@pytest.mark.parametrize("key", [confluent, karapace])
def test_another_registrys_topic_opens_with_its_ids_levels_and_deletions(broker, topic, key):
    spaced = json.dumps(json.loads(ORDER), sort_keys=True)
    references = [{"name": "Order", "subject": "orders", "version": 1}]
    write(
        broker,
        topic,
        (key("NOOP"), None),
        schema(key, "orders", 1, 7, spaced, schemaType="AVRO", references=None, ts=1, offset=2),
        schema(key, "orders", 2, 9, ORDER_2, deleted=True),
        schema(
            key, "lists", 1, 10, '{"type":"array","items":"Order"}', references=references, guid="their-guid"
        ),
        schema(key, "hidden", 1, 11, '"int"'),
        (key("DELETE_SUBJECT", "hidden"), {"subject": "hidden", "version": 1}),
        schema(key, "cleared", 1, 12, '"long"', deleted=True),
        (key("CLEAR_SUBJECT", "cleared"), {"subject": "cleared"}),
        schema(key, "removed", 1, 40, '"float"'),
        (key("SCHEMA", "removed", 1), None),
        (key("CONFIG"), {"subject": None, "compatibilityLevel": "FULL"}),
        (key("CONFIG", "orders"), {"subject": "orders", "compatibilityLevel": "NONE"}),
        (key("MODE", "lists"), {"subject": "lists", "mode": "READONLY"}),
    )

    with SchemaRegistry(broker, topic=topic) as registry:
        api = Api(registry.url)

        assert ["lists", "orders"] == api.get("/subjects")
        assert ["hidden", "lists", "orders"] == api.get("/subjects?deleted=true")
        assert [spaced, ORDER_2, '"int"'] == [
            api.get(f"/schemas/ids/{number}")["schema"] for number in (7, 9, 11)
        ]
        assert references == api.get("/schemas/guids/their-guid")["references"]
        assert ["FULL", "NONE"] == [
            api.get(path)["compatibilityLevel"] for path in ("/config", "/config/orders")
        ]
        assert {"mode": "READONLY"} == api.get("/mode/lists")
        assert 7 == api.register("orders", ORDER)
        assert 41 == api.register("orders", '"bytes"')
        assert [1, 3] == api.get("/subjects/orders/versions")


RULE = {"name": "r", "type": "CEL", "tags": ["b", "a"], "params": {"y": "1", "x": "2"}, "expr": "true"}


# The GUIDs are those of Confluent's Java client 8.3.1.
@pytest.mark.parametrize(
    ("fields", "guid"),
    [
        ({"metadata": {"properties": {"owner": "shop"}}}, "60825139-86f7-29dd-4b6d-a9fe8f410b58"),
        ({"metadata": {}}, "cecc02e2-232b-87f1-1b0c-aa0e70dbb74d"),
        (
            {"metadata": {"tags": {"\uff5a": ["b", "a"], "😀": ["c"]}, "sensitive": ["z", "y"]}},
            "4f97e478-67be-5660-4036-815121d77303",
        ),
        (
            {"ruleSet": {"domainRules": [RULE, RULE | {"name": "a", "mode": "READ", "disabled": True}]}},
            "59c54935-1d54-4bc7-6e93-4f3cc04de991",
        ),
        ({"md5": "AAECAwQFBgcICQoLDA0ODw=="}, "00010203-0405-0607-0809-0a0b0c0d0e0f"),
    ],
)
def test_a_schema_keeps_the_guid_that_confluent_gave_it(broker, topic, fields, guid):
    write(broker, topic, schema(confluent, "m", 1, 22, '"string"', **fields))

    with SchemaRegistry(broker, topic=topic) as registry:
        api = Api(registry.url)
        api.ok("DELETE", "/subjects/m/versions/1")

        assert (22, guid) == (api.get(f"/schemas/guids/{guid}")["id"], api.get("/schemas/ids/22")["guid"])


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_guid_that_an_earlier_release_gave_out_still_resolves(broker, topic, is_stored):
    metadata, earlier = {"properties": {"owner": "shop"}}, "c63e8e15-1c79-359f-71d4-2bd6f029a5f9"
    fields = {"metadata": metadata} | ({"guid": earlier} if is_stored else {})
    write(broker, topic, schema(confluent, "m", 1, 22, '"string"', **fields))

    with SchemaRegistry(broker, topic=topic) as registry:
        api = Api(registry.url)
        again = api.ok("POST", "/subjects/other/versions", {"schema": '"string"', "metadata": metadata})

        assert (22, is_stored) == (again["id"], again["guid"] == earlier)
        for guid in (earlier, "60825139-86f7-29dd-4b6d-a9fe8f410b58"):
            assert 22 == api.get(f"/schemas/guids/{guid}")["id"]


def test_a_permanent_deletion_leaves_no_spelling_of_a_key_for_compaction_to_keep(broker, topic):
    write(
        broker,
        topic,
        schema(karapace, "a", 1, 1, ORDER),
        (karapace("CONFIG"), {"compatibilityLevel": "NONE"}),
    )

    with SchemaRegistry(broker, topic=topic) as registry:
        api = Api(registry.url)
        api.ok("DELETE", "/subjects/a/versions/1")
        api.ok("DELETE", "/subjects/a/versions/1?permanent=true")
        api.ok("DELETE", "/config")

    kept = {each.key: each.value for each in broker.records(topic)}
    assert [confluent("NOOP", "kbroker.highest.id")] == [key.decode() for key, value in kept.items() if value]


def test_records_that_cannot_be_read_or_parsed_stop_nothing(broker, topic):
    wrong_default = record(optional("x") | {"default": None})
    write(
        broker,
        topic,
        ("no JSON", "{}"),
        (confluent("SCHEMA", "torn", 1), '{"id":'),
        (confluent("DELETE_SUBJECT", "torn"), {"version": "all"}),
        (confluent("EXPORTER", "future"), "{}"),
        schema(confluent, "lenient", 1, 1, wrong_default),
        schema(confluent, ":.staging:other", 1, 1, '"int"'),
        schema(confluent, "broken", 1, 2, "no Avro"),
    )

    with RegistryProcess(broker.bootstrap_servers, "--topic", topic) as registry:
        api = registry.api

        assert (["broken", "lenient"], wrong_default) == (
            api.get("/subjects"),
            api.get("/schemas/ids/1")["schema"],
        )
        assert 1 == api.register("lenient", json.dumps(json.loads(wrong_default), indent=1))
        assert (
            "version 1 cannot be parsed"
            in api.refusal("POST", "/subjects/broken/versions", {"schema": ORDER})[1]
        )
        assert "records skipped" in registry.log()
        assert "count=4" in registry.log()
        assert "another kind of registry" not in registry.log()


def test_a_damaged_record_is_skipped_and_named_by_its_offset():
    key, value = schema(confluent, "after", 1, 1, '"int"')
    batch = with_overlong_value((b"torn", b"abc"), (key.encode(), json.dumps(value).encode()))
    with Broker(UNCHECKED) as broker:
        store_unchecked(broker, broker.create_topic("schemas"), batch)
        command = f"config set topic schemas cleanup.policy=compact --yes -b {broker.bootstrap_servers}"
        assert 0 == CliRunner().invoke(main, command).exit_code

        with RegistryProcess(broker.bootstrap_servers, "--topic", "schemas") as registry:
            assert ["after"] == registry.api.get("/subjects")
            assert "the record at offset 0 is damaged" in registry.log()


def test_a_foreign_writer_is_read_and_warned_of(broker, topic):
    with RegistryProcess(broker.bootstrap_servers, "--topic", topic) as registry:
        write(broker, topic, schema(confluent, "theirs", 1, 5, '"int"'))

        eventually(lambda: "another kind of registry writes to the topic" in registry.log(), "the warning")
        assert (6, 1) == (registry.api.register("ours", ORDER), registry.api.metric("foreign_batches_total"))


@pytest.mark.parametrize(
    ("partitions", "policy", "words"),
    [
        (2, "compact", "has 2 partitions"),
        (1, "delete", "would delete"),
        (1, "compact,delete", "would delete"),
    ],
)
def test_a_topic_that_would_lose_schemas_or_their_order_is_refused(broker, partitions, policy, words):
    topic = broker.create_topic(f"wrong-{partitions}-{len(policy)}", partitions, {"cleanup.policy": policy})

    with pytest.raises(StartError, match=words):
        SchemaRegistry(broker, topic=topic).start()


def test_an_id_with_two_schemas_keeps_its_first_meaning_and_is_warned_of(broker, topic):
    write(broker, topic, schema(confluent, "first", 1, 1, ORDER), schema(confluent, "second", 1, 1, '"int"'))

    with RegistryProcess(broker.bootstrap_servers, "--topic", topic) as registry:
        api = registry.api
        api.ok("DELETE", "/subjects/first/versions/1")

        assert [ORDER, '"int"'] == [
            api.get(f"/schemas/ids/1{query}")["schema"] for query in ("", "?subject=second")
        ]
        assert (1, True) == (api.metric("ambiguous_ids"), "ids name several schemas" in registry.log())
