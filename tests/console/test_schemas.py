"""The console with a schema registry: records that confluent-kafka's serializers wrote, and the pages of schemas."""

import html
import json
import re
import socket
import subprocess
from base64 import b64decode
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from kbroker.client.errors import RegistryDown
from kbroker.client.schemas.catalog import MISSES_MAX
from kbroker.client.schemas.registry import Registry
from kbroker.client.schemas.settings import registry_settings
from kbroker.client.settings import ClientSettings
from kbroker.testing import Broker, SchemaRegistry
from tests.support.acls import AUTHORIZER, PASSWORD, allow, logged_in, set_acls
from tests.support.console import KBROKER, LIMIT_S, PATIENT, Visitor, console, hidden_fields, run_command_of
from tests.support.long import long_except
from tests.support.raw_client import address_of
from tests.support.registry import Api, RegistryProcess
from tests.support.with_schemas import COUNTED, NOTE, application, log, order, order_schema

pytestmark = pytest.mark.slow

LIMITS = PATIENT | {
    "console.pages.selection:SCHEMA_SECONDS": 30,
    "console.pages.schemas:SUGGESTION_SECONDS": 30,
    "client.schemas.registry:READ_SECONDS": 30,
    "console.pages.records:FIRST_SEARCH_SECONDS": 30,
}


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker, topic="_schemas-of-console") as running:
        yield running
    broker.delete_topic("_schemas-of-console")


@pytest.fixture(scope="module")
def with_registry(broker, registry):
    with console(broker.bootstrap_servers, limits=LIMITS, KBROKER_SCHEMA_REGISTRY=registry.url) as started:
        yield started


@pytest.fixture
def reader(with_registry):
    return Visitor.with_link(with_registry.link)


@pytest.fixture
def app(broker, registry):
    with application(broker.bootstrap_servers, registry.url) as running:
        yield running


def test_a_subject_links_to_its_topic_only_if_that_exists(reader, registry, topic):
    names = (topic, f"{topic}-missing")
    for name in names:
        Api(registry.url).register(f"{name}-key", '"string"')

    links = [reader.get(f"/schemas/{name}-key").link("Records of its topic") for name in names]

    assert [f"/topics/{topic}", None] == links


def test_a_key_with_a_newer_schema_than_the_keys_of_a_compacted_topic_is_refused(
    reader, broker, registry, topic
):
    name = broker.create_topic(f"{topic}-compacted", config={"cleanup.policy": "compact"})
    path, form = f"/topics/{name}/produce", {"key": "7", "key_schema": f"{name}-key", "confirmed": 1}
    Api(registry.url).register(f"{name}-key", '"int"')
    reader.submit(path, **form, value="v")
    Api(registry.url).register(f"{name}-key", '"long"')

    refused = reader.submit(path, **form, value_as="null")
    id = re.search(r"specify their schema id, (\d+), as the key schema", refused.text)[1]
    reader.submit(path, **form | {"key_schema": id}, value_as="null")

    value, tombstone = broker.records(name)
    assert (value.key, None) == (tombstone.key, tombstone.value)


def form_of(page):
    """Return the fields that a browser would send of the form for a record."""
    body = page.body.decode()
    fields = dict(re.findall(r'<input[^>]* name="(\w+)"[^>]* value="([^"]*)"', body))
    fields |= dict(re.findall(r'<textarea name="(\w+)"[^>]*>\n(.*?)</textarea>', body, re.S))
    fields |= dict(re.findall(r'<select name="(\w+)">(?:(?!</select>).)*?value="(\w+)" selected', body, re.S))
    return {name: html.unescape(value) for name, value in fields.items() if name != "form_token"}


@pytest.mark.parametrize("in_header", long_except([False, True], False))
def test_each_search_finds_what_only_the_schema_shows(reader, app, topic, send, in_header):
    unique = {
        "name": f"of_{topic.replace('-', '_')}",
        "type": "int",
        "default": 0,
    }  # the console must fetch it
    send(b'{"state": "plain"}')
    app.send(topic, order("Ann", "5"), key="k1", schema=order_schema(unique), in_header=in_header)
    app.send(topic, order("Zoë", "120.5", "PAID"), key="k2", schema=order_schema(unique), in_header=in_header)

    def found(**query):
        return reader.get(f"/topics/{topic}", **query).offsets

    assert [2] == found(q='"state": "PAID"')
    assert [2, 1] == found(q="2026-11-24T10")
    assert [2] == found(q="value.total > `100`", by="jmespath")
    assert [1] == found(q="k1", by="key")
    assert [2] == found(q="120.50", live=1)
    assert 1 == len(reader.get(f"/topics/{topic}/download", q="PAID").body.splitlines())
    assert '"total" : 120.50' in reader.get(f"/topics/{topic}/records/0/2").text.replace('":', '" :')


def test_a_record_and_its_topic_lead_to_the_schema_and_its_versions(reader, app, topic):
    app.send(topic, order("Ann", "5"))
    app.send(topic, order("Bob", "6"), schema=order_schema(NOTE), in_header=True)
    record = reader.get(f"/topics/{topic}/records/0/1")

    by_id = reader.get(reader.get(f"/topics/{topic}/records/0/0").link("Schema of the value"))
    by_guid = reader.get(record.link("Schema of the value"))
    difference = reader.get(f"/schemas/{topic}-value/difference")

    assert record.link("Schema of the value").endswith(f"?subject={topic}-value")
    assert f"{topic}-value , version 2" in by_guid.text
    assert f"{topic}-value , version 1" in by_id.text
    assert f"{topic}-value AVRO 2" in reader.get(f"/topics/{topic}/schemas").text
    assert (
        f"Schemas 1 subject Filter Subject Type Latest version Id {topic}-value"
        in reader.get("/schemas", q=f"{topic}-").text
    )
    assert ["BACKWARD", False] == [
        re.search(r"Compatibility (\w+)", first := reader.get(f"/schemas/{topic}-value", version=1).text)[1],
        '"note"' in first,
    ]
    assert re.search(r"<ins>\+ +&#34;name&#34;: &#34;note&#34;", difference.body.decode())
    assert b'+       "name": "note"' in run_command_of(difference)
    assert b'\\"customer\\":\\"Bob\\"' in run_command_of(record)


@pytest.mark.parametrize(
    "path", ["/schemas/nothing", "/schemas/nothing/difference", "/schema-ids/99999", "/schema-ids/x"]
)
def test_a_missing_schema_is_a_page_that_says_so(reader, path):
    assert 404 == reader.get(path).status


def test_the_command_on_the_page_of_a_missing_subject_uses_the_consoles_registry(reader, registry):
    command = re.search(r"`kbroker (schema list .*?)`", reader.get("/schemas/nothing").text)[1]

    assert f"--schema-registry {registry.url}" in command
    subprocess.run([*KBROKER, *command.split()], check=True, timeout=LIMIT_S)


def test_names_and_texts_of_schemas_stay_text(reader, app, topic):
    app.send(topic, order("Ann", "5"), schema=order_schema(NOTE | {"doc": "<script>alert(1)</script>"}))
    app.send(topic, order("Ann", "5"))

    for path in (f"/schemas/{topic}-value?version=1", f"/schemas/{topic}-value/difference"):
        assert (True, False) == (
            "<script>alert" in (page := reader.get(path)).text,
            b"<script>alert" in page.body,
        )


def test_the_form_encodes_by_the_topics_subject_and_keeps_what_was_typed(reader, app, broker, topic):
    app.send(topic, order("Ann", "5"))
    path = f"/topics/{topic}/produce"
    fields = form_of(reader.get(path)) | {
        "value": '{"customer": "Zoë", "total": 7, "state": "LOST", "at": 0}'
    }

    refused = reader.submit(path, **fields)
    sent = reader.follow(reader.submit(path, **fields | {"value": fields["value"].replace("LOST", "NEW")}))
    run_command_of(sent)

    assert (400, True) == (refused.status, 'state: "LOST" is not one of NEW, PAID' in refused.text)
    assert fields["value"] == form_of(refused)["value"]
    assert ["Ann", "Zoë", "Zoë"] == [app.read(topic, each)["customer"] for each in broker.records(topic)]


@pytest.mark.parametrize("in_header", long_except([False, True], True))
def test_a_message_is_edited_as_json_and_an_unchanged_one_keeps_its_bytes(
    reader, app, broker, topic, in_header
):
    app.send(topic, log("Köln"), key="k1", in_header=in_header)
    path = f"/topics/{topic}/records/0/0/edit"
    fields = form_of(reader.get(path))

    reader.follow(reader.submit(path, **fields))
    reader.follow(reader.submit(path, **fields | {"value": fields["value"].replace("Köln", "Bonn")}))
    reopened = hidden_fields(reader.get(path))["opened"]
    reader.follow(reader.submit(path, **fields | {"keep": "", "opened": reopened}))

    first, same, edited, without_headers = broker.records(topic)
    assert first[2:] == same[2:] == without_headers[2:]
    assert (first.key, first.headers) == (edited.key, edited.headers)
    assert log("Bonn") == app.read(topic, edited, is_protobuf=True)


def test_an_edit_keeps_its_message_type_if_only_a_subject_is_entered(reader, app, broker, topic):
    app.send(topic, log("Köln"))
    path = f"/topics/{topic}/records/0/0/edit"
    fields = form_of(reader.get(path))
    subject = {"value": "{}", "value_schema": f"{topic}-value"}

    run_command_of(reader.follow(reader.submit(path, **fields | subject)))
    refused = reader.submit(path, **fields | subject | {"value_schema": f"{topic}-value#LogsData"})

    first, *edited = broker.records(topic)
    assert [first.value[:7]] * 2 == [each.value for each in edited]
    assert "LogRecord, but the message LogsData was specified" in refused.text


def test_an_edit_keeps_its_values_in_a_later_version(reader, registry, broker, topic):
    for kind in ("string", "bytes"):
        schema = {"type": "record", "name": "R", "fields": [{"name": "x", "type": kind}]}
        Api(registry.url).register(f"{topic}-value", json.dumps(schema))
    first = {"value": '{"x": "ë"}', "value_schema": f"{topic}-value@1", "partition": 0}
    reader.follow(reader.submit(f"/topics/{topic}/produce", **first))
    path = f"/topics/{topic}/records/0/0/edit"

    sent = reader.submit(path, **form_of(reader.get(path)) | {"value_schema": f"{topic}-value"})
    run_command_of(reader.follow(sent))

    values = [each.value for each in broker.records(topic)]
    assert [b"\4\xc3\xab"] * 3 == [each[5:] for each in values]
    assert values[0] != values[1] == values[2]


def test_a_download_has_the_stored_bytes_of_records_that_a_schema_decodes(reader, app, broker, topic):
    app.send(topic, log("Köln"), in_header=True)
    broker.produce(
        topic, b'{"city": "K\\u00f6ln"}\n', key=b'{"a": "\\/"}', headers=[("h", b"\xff")], partition=0
    )

    lines = map(json.loads, reader.get(f"/topics/{topic}/download", q="Köln").body.splitlines())

    framed, plain = broker.records(topic)
    assert [(None, framed.value), (plain.key.decode(), plain.value)] == [
        (each["key"], each["value"].encode() if "value" in each else b64decode(each["value_base64"]))
        for each in lines
    ]


def test_an_edit_of_json_is_validated_by_its_schema(reader, app, topic):
    app.send(topic, {"count": 1}, schema=COUNTED)
    path = f"/topics/{topic}/records/0/0/edit"

    refused = reader.submit(path, **form_of(reader.get(path)) | {"value": '{"count": "x"}'})

    assert "count: 'x' is not of type 'integer'" in refused.text


def test_an_unknown_id_is_hex_with_the_reason_and_is_not_judged(reader, registry, topic, send):
    send(b"\0\0\1\2\3\x06Ann")

    assert (
        f"Not decoded: the schema registry at {registry.url} has no schema 66051."
        in reader.get(f"/topics/{topic}").text
    )
    assert "1 record could not be searched" in reader.get(f"/topics/{topic}", q="customer").text


def test_a_silent_registry_holds_up_no_page_and_no_download_lacks_records_for_it(broker, app, topic):
    app.send(topic, order("Ann", "5"))
    limits = PATIENT | {
        "console.pages.selection:SCHEMA_SECONDS": 0.05,
        "client.schemas.registry:READ_SECONDS": 0.5,
    }
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"127.0.0.1:{silent.getsockname()[1]}"
        with console(broker.bootstrap_servers, "--schema-registry", url, limits=limits) as running:
            visitor = Visitor.with_link(running.link)

            assert (
                f"Not decoded: the schema registry at http://{url} " in visitor.get(f"/topics/{topic}").text
            )
            assert 503 == visitor.get(f"/topics/{topic}/download", q="NEW").status
            assert 1 == len(visitor.get(f"/topics/{topic}/download").body.splitlines())
            for path, query in (("", {}), ("", {"live": 1}), ("/send", {})):
                failed = visitor.get(f"/topics/{topic}{path}", q="NEW", **query)
                assert (503, True) == (
                    failed.status,
                    f"the schema registry at http://{url} " in failed.text.lower(),
                )
            by_offset = {"by": "jmespath", "q": "offset == `0`"}
            assert [0] == visitor.get(f"/topics/{topic}", **by_offset).offsets
            assert [0] == visitor.get(f"/topics/{topic}/send", **by_offset).offsets


def test_a_search_without_a_registry_says_that_it_needs_one(visitor, reader, app, topic):
    app.send(topic, order("Ann", "5", "PAID"))

    pages = [visitor.get(f"/topics/{topic}{path}", q="PAID") for path in ("", "/download", "/send")]

    assert all("1 record could not be searched" in each.text for each in pages)
    assert all("start the console with --schema-registry URL" in each.text for each in pages)
    assert "No record matches" not in pages[0].text
    assert [0] == reader.get(f"/topics/{topic}", q="PAID").offsets


def test_a_search_does_not_fail_after_many_unknown_schema_ids(reader, topic, send):
    send(*(b"\0" + (70_000 + id).to_bytes(4) + b"data" for id in range(MISSES_MAX + 1)))

    page = reader.get(f"/topics/{topic}", q="customer")

    assert f"{MISSES_MAX + 1} records could not be searched" in page.text
    assert "start the console with" not in page.text


def test_each_person_has_their_own_rights_at_our_registry_and_shares_no_fetched_schema():
    options = AUTHORIZER | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512,PLAIN",
        "kbroker.sasl.users": f"admin={PASSWORD},ann={PASSWORD}",
        "super.users": "User:admin",
    }
    login = ("--behind-proxy", "--sasl-user", "admin")
    inherit = {"KBROKER_SCHEMA_REGISTRY_LOGIN": "SASL_INHERIT"}
    with (
        Broker(options) as broker,
        RegistryProcess(broker.bootstrap_servers, *login, KBROKER_PASSWORD=PASSWORD) as registry,
        console(
            broker.bootstrap_servers, "--schema-registry", registry.url, limits=LIMITS, **inherit
        ) as running,
    ):
        Api(registry.url, login=f"admin:{PASSWORD}").register("salaries-value", '"int"')
        admin, ann = (Visitor.with_link(running.link) for _ in range(2))
        for visitor, user in ((admin, "admin"), (ann, "ann")):
            visitor.follow(visitor.post("/login", user=user, password=PASSWORD))
        admin.follow(admin.submit("/new-topic", topic="open"))
        admin.follow(admin.submit("/topics/open/produce", value="4711", value_schema="salaries-value"))
        with logged_in(address_of(broker.bootstrap_servers), "admin") as client:
            set_acls(client, allow("READ", "TOPIC", "open", user="ann"))

        pages = [(visitor.get("/topics/open").text, visitor.get("/schemas").text) for visitor in (admin, ann)]
        assert "LOGIN=SASL_INHERIT kbroker schema show" in admin.get("/schemas/salaries-value").text

    assert [(True, True), (False, False)] == [
        ("avro 4711" in one, "salaries" in other) for one, other in pages
    ]


def test_without_a_registry_the_page_of_schemas_names_the_option(visitor, topic):
    assert "--schema-registry" in visitor.get("/schemas").text
    assert "Schemas" not in visitor.get(f"/topics/{topic}").text
    assert 404 == visitor.get("/schemas/a").status


def test_an_integer_key_is_edited_as_a_number_of_its_size(broker, visitor, topic, send):
    send(b"a", key=(1003).to_bytes(4))
    path = f"/topics/{topic}/records/0/0/edit"
    form = form_of(visitor.get(path))

    visitor.submit(path, **form | {"key": "1004", "partition": 0})

    assert ("1003", "int32") == (form["key"], form["key_as"])
    assert (1004).to_bytes(4) == broker.records(topic)[-1].key
    assert "expected a whole number" in visitor.submit(path, **form | {"key": "10 04"}).text


def test_without_a_registry_a_record_with_a_schema_id_names_the_option(visitor, reader, topic, send):
    send(b"\0\0\0\0\7\x54")
    path = f"/topics/{topic}/records/0/0"

    assert [True, False] == ["start the console with" in each.get(path).text for each in (visitor, reader)]


async def test_a_console_that_is_given_as_the_registry_is_told_from_one(with_registry):
    settings = registry_settings(
        ClientSettings(()), urlsplit(with_registry.link).netloc, by="--schema-registry"
    )

    with (
        closing(Registry(settings)) as client,
        pytest.raises(RegistryDown, match="so it may be a console"),
    ):
        await client.subjects()
