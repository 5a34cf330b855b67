"""The routes and error codes of Confluent's API, over HTTP."""

import hashlib
import json
import uuid
from base64 import b64decode

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from tests.support.registry import optional, record

ORDER, ORDER_2, ORDER_3 = record("a"), record("a", optional("b")), record("a", optional("b"), optional("c"))
ITEM = record("price", name="Item")
WITH_ITEM = record({"name": "item", "type": "Item"})
RULES = {"domainRules": [{"name": "encrypt", "kind": "TRANSFORM", "type": "ENCRYPT", "tags": ["PII"]}]}


def item_at(version, subject="item"):
    return [{"name": "Item", "subject": subject, "version": version}]


def test_a_registered_schema_is_found_by_id_guid_version_and_text(api):
    guid = str(uuid.UUID(bytes=hashlib.md5(ORDER.encode()).digest()))

    response = api.ok(
        "POST", "/subjects/orders-value/versions?normalize=False", {"schema": ORDER, "new": "field"}
    )

    number = response["id"]
    assert {"subject": "orders-value", "version": 1, "id": number, "guid": guid, "schema": ORDER} == response
    assert response == api.get(f"/schemas/ids/{number}") == api.get(f"/schemas/guids/{guid}")
    assert [{"context": ".", "id": number}] == api.get(f"/schemas/guids/{guid}/ids")
    assert number == api.get(f"/schemas/ids/{number}?fetchMaxId=true")["maxId"]
    for version in ("1", "latest", "-1"):
        assert response == api.get(f"/subjects/orders-value/versions/{version}")
    assert response == api.ok(
        "POST", "/subjects/orders-value", {"schema": json.dumps(json.loads(ORDER), indent=4)}
    )
    assert (
        ORDER
        == api.get(f"/schemas/ids/{number}/schema")
        == api.get("/subjects/orders-value/versions/1/schema")
    )


def test_equal_schemas_share_an_id_and_a_subject_gets_no_second_version_of_one(api):
    first = api.register("a", '{"type": "string"}')

    assert [first, first] == [api.register("b", '"string"'), api.register("a", ' "string" ')]
    assert [1] == api.get("/subjects/a/versions")
    assert ["a", "b"] == api.get(f"/schemas/ids/{first}/subjects")
    assert [{"subject": "a", "version": 1}, {"subject": "b", "version": 1}] == api.get(
        f"/schemas/ids/{first}/versions"
    )


def test_schemas_that_differ_only_in_a_default_have_different_ids(api):
    assert api.register("a", record(optional("x"))) != api.register(
        "a", record(optional("x") | {"default": 1})
    )


@pytest.mark.parametrize("by_config", [False, True])
def test_normalize_stores_the_sorted_form(api, by_config):
    if by_config:
        api.ok("PUT", "/config", {"normalize": True})

    path = "/subjects/a/versions" + ("" if by_config else "?normalize=True")
    stored = api.ok("POST", path, {"schema": '{"type":"string","z":1,"b":2}'})["schema"]

    assert '{"type":"string","b":2,"z":1}' == stored


def test_lists_take_a_prefix_a_page_and_deleted_versions(api):
    for subject, schema in [("a1", ORDER), ("a1", ORDER_2), ("a2", ORDER), ("b", ORDER)]:
        api.register(subject, schema)
    api.ok("DELETE", "/subjects/a2")

    def schemas(query):
        return [(each["subject"], each["version"]) for each in api.get(f"/schemas?{query}")]

    assert ["a1", "b"] == api.get("/subjects?limit=-1") == api.get("/subjects/?subjectPrefix=:*:")
    assert ["a1", "a2"] == api.get("/subjects?subjectPrefix=a&deleted=True")
    assert (
        ["a2"] == api.get("/subjects?deletedOnly=true") == api.get("/subjects?deleted=true&offset=1&limit=1")
    )
    assert [("a1", 2), ("b", 1)] == schemas("latestOnly=true")
    assert [("a1", 1), ("a1", 2), ("a2", 1)] == schemas("deleted=true&subjectPrefix=a")
    assert ["AVRO", "JSON", "PROTOBUF"] == api.get("/schemas/types")


@pytest.mark.parametrize("subject", ["google/type/money.proto", "a b+c%2F", "größe", "a?b#c", ":a"])
def test_a_subject_may_have_any_printable_character(api, subject):
    api.register(subject, ORDER)

    assert [subject] == api.get("/subjects")


@pytest.mark.parametrize(
    ("code", "method", "path", "body"),
    [
        (404, "GET", "/associations/resources/-/orders?resourceType=topic", None),
        (405, "PUT", "/subjects", {}),
        (40401, "GET", "/subjects/none/versions", None),
        (40401, "GET", "/subjects/none/versions/latest", None),
        (40401, "POST", "/subjects/none", {"schema": ORDER}),
        (40401, "DELETE", "/subjects/none", None),
        (40401, "DELETE", "/config/a", None),
        (40402, "GET", "/subjects/a/versions/2", None),
        (40402, "DELETE", "/subjects/a/versions/2", None),
        (40402, "POST", "/compatibility/subjects/a/versions/2", {"schema": ORDER}),
        (40403, "GET", "/schemas/ids/2147483647", None),
        (40403, "GET", "/schemas/ids/one", None),
        (40403, "GET", f"/schemas/guids/{uuid.UUID(int=0)}", None),
        (40403, "POST", "/subjects/a", {"schema": ORDER_2}),
        (40405, "DELETE", "/subjects/a?permanent=true", None),
        (40407, "DELETE", "/subjects/a/versions/1?permanent=true", None),
        (40408, "GET", "/config/a", None),
        (40409, "GET", "/mode/a", None),
        (42201, "POST", "/subjects/a/versions", {"schema": "{"}),
        (42201, "POST", "/subjects/a/versions", {}),
        (42201, "POST", "/subjects/a/versions", {"schema": {"type": "string"}}),
        (42201, "POST", "/subjects/a/versions", {"schema": ORDER, "schemaType": "XML"}),
        (42201, "POST", "/subjects/b/versions", {"schema": record(optional("x") | {"default": "no int"})}),
        (42201, "POST", "/subjects/b/versions", {"schema": '{"type":"string","note":"\\ud800"}'}),
        (42201, "POST", "/subjects/b/versions", {"schema": WITH_ITEM, "references": item_at(1)}),
        (42201, "POST", "/subjects/b/versions", {"schema": WITH_ITEM, "references": item_at(2**70)}),
        (42201, "POST", "/subjects/a/versions", {"schema": ORDER_2, "version": 7}),
        (42202, "GET", "/subjects/a/versions/0", None),
        (42202, "GET", "/subjects/a/versions/first", None),
        (42202, "GET", "/subjects/a/versions/" + "9" * 5000, None),
        (42203, "PUT", "/config", {"compatibility": "SIDEWAYS"}),
        (42203, "PUT", "/config", {"compatibilityLevel": "NONE"}),
        (42203, "PUT", "/config", {"compatibilityLevel": "NONE", "normalize": True}),
        (42203, "PUT", "/config", {"compatibilityPolicy": "EASY"}),
        (42203, "PUT", "/config", {"compatibility": "NONE", "normalise": True}),
        (42203, "PUT", "/config", {"validateRules": True}),
        (42204, "PUT", "/mode", {"mode": "WRITEONLY"}),
        (42205, "POST", "/subjects/a/versions", {"schema": ORDER_2, "id": 2_000_000}),
        (42205, "PUT", "/mode", {"mode": "IMPORT"}),
        (42208, "POST", "/subjects/a%00b/versions", {"schema": ORDER}),
        (42208, "POST", "/subjects/:.staging:a/versions", {"schema": ORDER}),
        (42208, "POST", f"/subjects/{'a' * 1001}/versions", {"schema": ORDER}),
        (42209, "POST", "/subjects/a/versions", {"schema": " " * 1_000_001}),
        (42209, "POST", "/subjects/a/versions", {"schema": ORDER, "metadata": {"a": "x" * 100_000}}),
        (42209, "POST", "/subjects/a/versions", b'{"metadata":' + b'{"a":' * 20 + b"1" + b"}" * 21),
        (42209, "POST", "/subjects/a/versions", b'{"metadata":' + b'{"a":' * 100_000),
        (42209, "POST", "/subjects/a/versions", {"schema": ORDER, "references": item_at(1) * 201}),
        (400, "POST", "/subjects/a/versions", b"{'schema': 1}"),
        (400, "POST", "/subjects/a/versions", b'{"schema": "\xff"}'),
        (400, "POST", "/subjects/a/versions", b""),
        (400, "GET", "/subjects/%ff/versions", None),
        (400, "GET", "/subjects?limit=many", None),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_request_that_cannot_be_served_gets_confluents_code(api, code, method, path, body):
    api.register("a", ORDER)

    assert code == api.code(method, path, body)
    assert [("a", 1)] == [(each["subject"], each["version"]) for each in api.get("/schemas?deleted=true")]


def test_a_body_beyond_the_limit_is_refused_before_it_is_sent(api):
    assert 42209 == api.code("POST", "/subjects/a/versions", headers={"Content-Length": str(1 << 40)})


def test_only_json_is_taken_as_a_body(api):
    for kind in (
        "application/json; charset=UTF-8",
        "application/vnd.schemaregistry+json",
        "application/octet-stream",
    ):
        assert (
            200 == api.send("POST", "/subjects/a/versions", {"schema": ORDER}, {"Content-Type": kind}).status
        )
    assert 415 == api.code("POST", "/subjects/a/versions", {"schema": ORDER}, {"Content-Type": "text/plain"})


def test_a_schema_of_the_largest_size_is_stored(api):
    schema = '{"type":"string","note":"' + '\\"' * 499_000 + '"}'

    number = api.register("a", schema)
    api.register("b", ORDER)

    assert schema == api.get(f"/schemas/ids/{number}")["schema"]


def test_a_protobuf_file_and_its_descriptor_are_one_schema_and_each_is_answered_in_its_form(api):
    as_text = {"schemaType": "PROTOBUF", "schema": "message Empty {}"}
    stored = api.ok("POST", "/subjects/a/versions", as_text)
    descriptor = api.get(f"/schemas/ids/{stored['id']}?format=serialized")["schema"]

    assert "Empty" == FileDescriptorProto.FromString(b64decode(descriptor)).message_type[0].name
    assert "message Empty" in stored["schema"]
    for path in ("/subjects/a/versions", "/subjects/a"):
        assert stored | {"schema": descriptor} == api.ok("POST", path, as_text | {"schema": descriptor})
    assert stored["id"] == api.register("b", descriptor, schemaType="PROTOBUF")
    assert stored["schema"] == api.get("/subjects/b/versions/1/schema")


def test_a_subject_changes_its_schema_type_only_at_the_level_none(api):
    as_avro = api.register("a", '{"type":"array","items":"string"}')
    body = {"schemaType": "JSON", "schema": '{"type":"array"}'}
    assert 409 == api.code("POST", "/subjects/a/versions", body)

    api.ok("PUT", "/config/a", {"compatibility": "NONE"})

    assert "JSON" == api.get(f"/schemas/ids/{api.register('a', **body)}")["schemaType"]
    assert "schemaType" not in api.get(f"/schemas/ids/{as_avro}")


# -- compatibility


def test_an_incompatible_schema_is_refused_with_its_field_and_can_be_checked_before(api):
    api.register("a", ORDER)
    body = {"schema": record("a", "amount")}

    code, message = api.refusal("POST", "/subjects/a/versions", body)

    assert 409 == code
    assert message.startswith("Schema being registered is incompatible with an earlier schema")
    assert "amount" in message
    for versions in ("versions", "versions/1", "versions/latest"):
        assert {"is_compatible": False} == api.ok("POST", f"/compatibility/subjects/a/{versions}", body)
    assert "amount" in api.ok("POST", "/compatibility/subjects/a/versions?verbose=true", body)["messages"][0]
    assert {"is_compatible": True} == api.ok("POST", "/compatibility/subjects/new/versions/latest", body)


@pytest.mark.parametrize(
    ("level", "accepted"),
    [
        ("NONE", {"adds", "drops", "needs b", "lacks a"}),
        ("BACKWARD", {"drops", "needs b", "lacks a"}),
        ("BACKWARD_TRANSITIVE", {"drops", "lacks a"}),
        ("FORWARD", {"adds", "needs b", "lacks a"}),
        ("FORWARD_TRANSITIVE", {"adds", "needs b"}),
        ("FULL", {"needs b", "lacks a"}),
        ("FULL_TRANSITIVE", set()),
    ],
)
def test_a_level_decides_the_direction_and_the_versions_of_a_comparison(api, level, accepted):
    api.register("a", record("k", "a"))
    api.register("a", record("k", optional("a"), optional("b")))
    changed = {
        "adds": record("k", "a", "new"),
        "drops": record("a"),
        "needs b": record("k", "a", "b"),
        "lacks a": record("k"),
    }

    assert {"compatibility": level} == api.ok("PUT", "/config/a", {"compatibility": level.lower()})

    path = "/compatibility/subjects/a/versions"
    assert accepted == {
        name for name, text in changed.items() if api.ok("POST", path, {"schema": text})["is_compatible"]
    }


def test_a_subjects_level_overrides_the_global_one_until_it_is_deleted(api):
    assert {"compatibilityLevel": "BACKWARD"} == api.get("/config")
    api.ok("PUT", "/config", {"compatibility": "FULL"})
    api.ok("PUT", "/config/a", {"compatibility": "NONE"})
    api.ok("PUT", "/config/a", {"normalize": True})

    assert (
        {"compatibilityLevel": "NONE", "normalize": True}
        == api.get("/config/a")
        == api.ok("DELETE", "/config/a")
    )
    assert (
        {"compatibilityLevel": "FULL"}
        == api.get("/config/a?defaultToGlobal=true")
        == api.ok("DELETE", "/config")
    )
    assert {"compatibilityLevel": "BACKWARD"} == api.get("/config")


def test_a_config_that_was_read_may_be_sent_back_with_another_level(api):
    """Python's client keeps the level that it has read beside the one that is set."""
    api.ok("PUT", "/config", api.get("/config") | {"compatibility": "FULL"})

    assert {"compatibilityLevel": "FULL"} == api.get("/config")


def test_the_lenient_policy_lets_an_open_object_gain_a_property_until_it_is_removed(api):
    def body(*names):
        properties = {name: {"type": "string"} for name in names}
        return {"schemaType": "JSON", "schema": json.dumps({"type": "object", "properties": properties})}

    api.register("a", **body("id"))
    assert "LENIENT" in api.refusal("POST", "/subjects/a/versions", body("id", "note"))[1]

    assert {"compatibilityPolicy": "LENIENT"} == api.ok("PUT", "/config", {"compatibilityPolicy": "lenient"})
    assert 2 == api.ok("POST", "/subjects/a/versions", body("id", "note"))["version"]

    api.ok("PUT", "/config", {"compatibilityPolicy": None})
    assert 409 == api.code("POST", "/subjects/a/versions", body("id", "note", "more"))


def test_validate_fields_keeps_a_reserved_name_out_and_reserved(api):
    def refusal(schema, reserved):
        body = {"schema": schema, "metadata": {"properties": {"confluent:reserved": reserved}}}
        return api.refusal("POST", "/subjects/a/versions", body)[1]

    api.ok("PUT", "/config/a", {"validateFields": True})
    api.register("a", ORDER, metadata={"properties": {"confluent:reserved": "x, y"}})

    assert "'x' is reserved" in refusal(record("a", optional("x")), "x, y")
    assert "'y' was reserved" in refusal(ORDER_2, "x")
    api.register("a", ORDER_2)


def test_without_validate_new_schemas_a_wrong_default_is_accepted(api):
    body = {"schema": record(optional("x") | {"default": None})}
    assert 42201 == api.code("POST", "/subjects/a/versions", body)

    api.ok("PUT", "/config/a", {"validateNewSchemas": False})

    assert 1 == api.ok("POST", "/subjects/a/versions", body)["version"]


def test_an_alias_stands_for_its_subject(api):
    number = api.register("a", ORDER)
    api.ok("PUT", "/config/other", {"alias": "a"})

    assert number == api.get("/subjects/other/versions/latest")["id"]


# -- deletion


def test_a_soft_deleted_version_leaves_the_lists_and_keeps_its_id(api):
    api.register("a", ORDER)
    second = api.register("a", ORDER_2)

    assert 2 == api.ok("DELETE", "/subjects/a/versions/latest")

    assert ([1], [1, 2]) == (api.get("/subjects/a/versions"), api.get("/subjects/a/versions?deleted=true"))
    assert ORDER_2 == api.get(f"/schemas/ids/{second}")["schema"]
    assert [] == api.get(f"/schemas/ids/{second}/versions")
    assert 2 == api.ok("POST", "/subjects/a?deleted=true", {"schema": ORDER_2})["version"]
    assert True is api.get("/subjects/a/versions/2?deleted=true")["deleted"]
    assert 40402 == api.code("GET", "/subjects/a/versions/2")
    assert 40406 == api.code("DELETE", "/subjects/a/versions/2")


def test_a_deleted_subject_starts_again_with_its_old_id_a_new_version_and_no_level(api):
    first = api.register("a", ORDER)
    api.ok("PUT", "/config/a", {"compatibility": "NONE"})

    assert [1] == api.ok("DELETE", "/subjects/a")
    assert (40404, 40408) == (api.code("DELETE", "/subjects/a"), api.code("GET", "/config/a"))

    assert first == api.register("a", ORDER)
    assert [2] == api.get("/subjects/a/versions")
    assert 2 == api.ok("POST", "/subjects/a?deleted=true", {"schema": ORDER})["version"]


def test_a_permanent_deletion_frees_the_version_and_never_the_id(api):
    shared, own = api.register("a", ORDER), api.register("a", ORDER_2)
    api.register("b", ORDER)

    api.purge("a")

    assert (ORDER, 40403) == (
        api.get(f"/schemas/ids/{shared}")["schema"],
        api.code("GET", f"/schemas/ids/{own}"),
    )
    assert own + 1 == api.register("a", ORDER_3)
    assert [1] == api.get("/subjects/a/versions?deleted=true")


# -- references


def test_references_resolve_through_others_and_latest_is_fixed(api):
    api.register("item", ITEM)
    middle = api.register("order", WITH_ITEM, references=item_at(-1))
    outer = record({"name": "order", "type": "Order"}, {"name": "gift", "type": "Item"}, name="Parcel")
    api.register("item", record("price", optional("tax"), name="Item"))

    api.register("parcel", outer, references=[{"name": "Order", "subject": "order", "version": 1}])

    assert item_at(1) == api.get(f"/schemas/ids/{middle}")["references"]
    assert [middle] == api.get("/subjects/item/versions/1/referencedby")
    assert middle != api.register("order", WITH_ITEM, references=item_at(2))


def test_a_change_inside_a_reference_is_judged(api):
    api.register("item", ITEM)
    api.register("other", record("price", "weight", name="Item"))
    api.register("order", WITH_ITEM, references=item_at(1))

    body = {"schema": WITH_ITEM, "references": item_at(1, "other")}
    assert 409 == api.code("POST", "/subjects/order/versions", body)


def test_a_referenced_version_stays_until_its_referrer_is_gone(api):
    api.register("item", ITEM)
    api.register("order", WITH_ITEM, references=item_at(1))
    assert (42206, 42206) == (
        api.code("DELETE", "/subjects/item"),
        api.code("DELETE", "/subjects/item/versions/1"),
    )

    api.ok("DELETE", "/subjects/order")
    api.ok("DELETE", "/subjects/item")
    assert 42206 == api.code("DELETE", "/subjects/item?permanent=true")
    assert 42201 == api.code(
        "POST", "/subjects/new/versions", {"schema": WITH_ITEM, "references": item_at(1)}
    )

    api.ok("DELETE", "/subjects/order?permanent=true")
    assert 1 == api.ok("DELETE", "/subjects/item/versions/1?permanent=true")


# -- metadata and rules


def test_rules_are_found_without_being_sent_and_pass_to_the_next_version(api):
    number = api.register("a", ORDER, ruleSet=RULES, metadata={"properties": {"major": "1"}, "tags": None})

    assert number == api.register("a", ORDER) == api.ok("POST", "/subjects/a", {"schema": ORDER})["id"]
    assert number != api.register("b", ORDER)
    assert RULES == api.get(f"/schemas/ids/{api.register('a', ORDER_2)}")["ruleSet"]

    third = api.ok("POST", "/subjects/a/versions", {"metadata": {"properties": {"major": "2"}}})
    assert (3, ORDER_2, RULES) == (third["version"], third["schema"], third["ruleSet"])
    assert 2 == api.get("/subjects/a/metadata?key=major&value=1")["version"]


def test_a_config_adds_its_metadata_and_rules_and_groups_the_versions(api):
    defaults = {"defaultMetadata": {"properties": {"major": "1", "team": "x"}}, "overrideRuleSet": RULES}
    api.ok("PUT", "/config/a", {"compatibilityGroup": "major", **defaults})
    api.register("a", ORDER)
    assert 409 == api.code("POST", "/subjects/a/versions", {"schema": '"string"'})

    stored = api.get(
        "/schemas/ids/" + str(api.register("a", '"string"', metadata={"properties": {"major": "2"}}))
    )

    assert ({"properties": {"major": "2", "team": "x"}}, RULES) == (stored["metadata"], stored["ruleSet"])


# -- modes


def test_a_read_only_subject_returns_known_schemas_and_refuses_changes(api):
    number = api.register("a", ORDER)

    assert {"mode": "READONLY"} == api.ok("PUT", "/mode", {"mode": "READONLY"})

    assert number == api.register("a", ORDER)
    assert 42205 == api.code("POST", "/subjects/a/versions", {"schema": ORDER_2})
    assert (
        42205 == api.code("DELETE", "/subjects/a") == api.code("PUT", "/config/a", {"compatibility": "NONE"})
    )
    api.ok("PUT", "/mode/a", {"mode": "READWRITE"})
    api.register("a", ORDER_2)
    api.ok("PUT", "/mode", {"mode": "READONLY_OVERRIDE"})
    assert 42205 == api.code("POST", "/subjects/a/versions", {"schema": ORDER_3})


def test_import_keeps_ids_versions_and_texts_and_never_gives_an_id_a_second_schema(api):
    base = api.register("old", '"long"') + 100
    api.ok("PUT", "/mode?force=true", {"mode": "IMPORT"})
    spaced = json.dumps(json.loads(ORDER))

    assert [base, base] == [api.register("a", spaced, id=base, version=5) for _ in range(2)]
    assert base - 1 == api.register("a", '"string"', id=base - 1, version=2)  # it need not be compatible
    assert base == api.register("b", ORDER, id=base)

    def code(subject, **body):
        return api.code("POST", f"/subjects/{subject}/versions", body)

    assert ([2, 5], spaced) == (api.get("/subjects/a/versions"), api.get(f"/schemas/ids/{base}")["schema"])
    assert 42205 == code("c", schema=ORDER_2, id=base) == code("c", schema=ORDER_2)
    assert 42205 == code("a", schema=ORDER_2, id=base + 1, version=5) == code("c", schema=ORDER_2, id=2**31)
    assert 42207 == code("a", schema=ORDER, id=base + 1)
    assert {"mode": "IMPORT"} == api.ok("DELETE", "/mode")
    assert (base, base + 1) == (api.register("a", ORDER), api.register("a", ORDER_2))
    assert [2, 5, 6] == api.get("/subjects/a/versions")


def test_health_and_metrics_show_the_state(api):
    api.register("a", ORDER)
    api.register("b", ORDER)

    assert {"status": "ok", "brokers": "ok"} == api.get("/health")
    assert (2, 1, 0) == tuple(map(api.metric, ("subjects", "schemas", "foreign_batches_total")))


def test_a_schema_that_is_posted_bare_is_refused_with_the_form_of_a_request(api):
    code, message = api.refusal("POST", "/subjects/a/versions", {"type": "record", "name": "A", "fields": []})

    assert (42201, True) == (code, 'has no field "schema". Send {"schema": "..."}' in message)
