"""The client of a schema registry against small servers that are slow, wrong or want a login."""

import asyncio
import json
import ssl
from base64 import b64encode
from contextlib import closing
from uuid import UUID

import pytest
import trustme

from kbroker.cli.advice.fixes import say
from kbroker.client.decoding.decoded import Form
from kbroker.client.decoding.frames import with_schemas
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError, NotEncodable, RegistryDown
from kbroker.client.sasl import Credentials
from kbroker.client.schemas import catalog as catalog_module
from kbroker.client.schemas import encoding, http, texts
from kbroker.client.schemas import registry as registry_module
from kbroker.client.schemas.catalog import Catalog, Wanted
from kbroker.client.schemas.names import SchemaName, schema_name, subject_text
from kbroker.client.schemas.registry import Registry, Stored
from kbroker.client.schemas.settings import registry_settings
from kbroker.client.settings import ClientSettings
from kbroker.protocol.record import Record
from kbroker.schemas.data import codec

LIMIT_S = 60
INT = {"schema": '"int"'}


def http_response(body, status=200, headers=""):
    data = json.dumps(body).encode()
    return b"HTTP/1.1 %d X\r\n%sContent-Length: %d\r\n\r\n%s" % (status, headers.encode(), len(data), data)


def settings_of(url, user_info="", ssl_options=None, **options):
    named = {name.replace("_", "."): value for name, value in options.items()}
    client = ClientSettings((), ssl_options=ssl_options or {}, registry_options=named)
    return registry_settings(client, url, by="--schema-registry", user_info=user_info)


def framed(id, content=b"\x54"):
    return Record(0, 0, None, b"\0" + id.to_bytes(4) + content, ())


async def value_of(catalog, record, **options):
    decoder = RecordDecoder(schemas=catalog.lookup(say, **options))
    return await with_schemas(lambda: decoder.value(record))


class Server:
    """Answers each request with the bytes of `respond(head)`, after `gate` is set. None closes the connection."""

    def __init__(self, respond):
        self.heads, self.writers, self.gate, self._respond = [], [], asyncio.Event(), respond
        self.gate.set()

    async def talk(self, reader, writer):
        self.writers.append(writer)
        try:
            while True:
                self.heads.append((await reader.readuntil(b"\r\n\r\n")).decode())
                await self.gate.wait()
                if (data := self._respond(self.heads[-1])) is None:
                    return
                writer.write(data)
        except (OSError, asyncio.IncompleteReadError):
            pass
        finally:
            writer.transport.abort()


@pytest.fixture
async def serve(monkeypatch):
    monkeypatch.setattr(registry_module, "READ_SECONDS", LIMIT_S)
    started = []

    async def serve(respond, tls=None):
        server = Server(respond)
        listening = await asyncio.start_server(server.talk, "127.0.0.1", 0, ssl=tls)
        server.url = f"{'https' if tls else 'http'}://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
        server.close = listening.close
        started.append(server)
        return server

    yield serve
    for server in started:
        server.close()
        server.gate.set()
        for writer in server.writers:
            writer.transport.abort()
    for _ in range(5):  # transports close in later turns of the loop
        await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("given", "shown", "login"),
    [
        ("localhost", "http://localhost:8081", None),
        ("http://ann:12,x@a,http://b", "http://a,http://b", ("ann", "12,x")),
        (" a:1 , HTTP://B/ ", "http://a:1,http://b", None),
        ("https://ann:p%40ss@[::1]:443/apis/ccompat/v7/", "https://[::1]/apis/ccompat/v7", ("ann", "p@ss")),
    ],
)
def test_an_address_is_read_as_people_type_it_and_shown_without_its_login(given, shown, login):
    assert (shown, login) == (str(settings_of(given)), settings_of(given).login)


@pytest.mark.parametrize(
    "given",
    [
        "",
        "ftp://a",
        "http://a:port",
        "a b",
        "http://ann:secret/x@a",
        "ann:secret@a:x",
        "http://ann:secret,x@a:x",
    ],
)
def test_a_wrong_address_is_refused_without_its_password(given):
    with pytest.raises(ClientError, match=r"^--schema-registry") as refusal:
        settings_of(given)

    assert "secret" not in str(refusal.value)


def test_the_flag_and_the_variable_stand_above_the_properties():
    options = {"schema_registry_url": "file", "basic_auth_user_info": "ann:a:b"}

    assert ("http://file:8081", ("ann", "a:b")) == (str(found := settings_of(None, **options)), found.login)
    assert ("http://flag:8081", ("bob", "c")) == (
        str(found := settings_of("flag", "bob:c", **options)),
        found.login,
    )


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("orders-value", SchemaName(None, "orders-value")),
        ("a@b@2#shop.Order", SchemaName(None, "a@b", 2, "shop.Order")),
        ("17", SchemaName(17)),
        (subject_text("17"), SchemaName(None, "17")),
        (subject_text("a#b"), SchemaName(None, "a#b")),
        (str(UUID(int=1)), SchemaName(UUID(int=1))),
    ],
)
def test_a_schema_has_a_name(text, name):
    assert name == schema_name(text)


async def test_the_next_address_is_asked_when_one_is_down_and_a_closed_connection_is_opened_again(serve):
    down, up = await serve(None), await serve(lambda head: http_response(["b", "a"]))
    down.close()

    with closing(Registry(settings_of(f"{down.url},{up.url}/base"))) as registry:
        await registry.subjects()
        await registry.subjects()
        assert 1 == len(up.writers)
        up.writers[0].transport.abort()

        assert ["a", "b"] == await registry.subjects()
    assert up.heads[0].startswith("GET /base/subjects HTTP/1.1")


@pytest.mark.parametrize(
    ("response", "words"),
    [
        (None, "closed the connection. Check its port, and whether it needs https://"),
        (b"\x15\x03\x03\x00\x02\x02\x50", "did not send an HTTP response"),
        (http_response("<html>", 404), r"does not respond like a schema registry \(HTTP status 404\)"),
        (http_response("", 302, "Location: /elsewhere\r\n"), "HTTP status 302"),
        (
            http_response({"error_code": 50001, "message": "No leader."}, 500),
            r"has failed: No leader \(error 50001\)",
        ),
        (http_response("", 401), r"needs a login. Set USER:PASSWORD in \$KBROKER_SCHEMA_REGISTRY_LOGIN"),
        pytest.param(http_response(["x" * (2 << 20)]), "sent a response larger than 1 MiB", id="large"),
    ],
)
async def test_a_server_that_is_no_working_registry_is_named_with_the_fix(
    serve, monkeypatch, response, words
):
    monkeypatch.setattr(http, "RESPONSE_BYTES_MAX", 1 << 20)
    server = await serve(lambda head: response)

    with closing(Registry(settings_of(server.url))) as registry, pytest.raises(RegistryDown) as failure:
        await registry.subjects()

    with pytest.raises(ClientError, match=words):
        raise ClientError(say(failure.value))


async def test_tls_needs_the_registrys_authority_and_carries_the_login(serve):
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    server = await serve(lambda head: http_response([]), tls)
    trust = {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": authority.cert_pem.bytes().decode()}

    with pytest.raises(RegistryDown, match="does not chain to a trusted CA"):
        await Registry(settings_of(server.url)).subjects()
    own = {f"schema.registry.{name}": value for name, value in trust.items()}
    for settings in (settings_of(server.url, "ann:pw", trust), settings_of(server.url, "ann:pw", **own)):
        with closing(Registry(settings)) as registry:
            assert [] == await registry.subjects()

    assert [True, True] == [f"Basic {b64encode(b'ann:pw').decode()}" in head for head in server.heads]


@pytest.mark.parametrize("prefix", ["", "schema.registry."])
async def test_no_login_goes_to_a_registry_with_the_certificate_of_another_host(serve, prefix):
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("other.test").configure_cert(tls)
    server = await serve(lambda head: http_response([]), tls)
    trust = {"ssl.truststore.type": "PEM", "ssl.truststore.certificates": authority.cert_pem.bytes().decode()}
    own = {prefix + name: value for name, value in trust.items()} if prefix else {}
    brokers_unchecked = trust | {"ssl.endpoint.identification.algorithm": ""}

    with (
        closing(Registry(settings_of(server.url, "ann:pw", brokers_unchecked, **own))) as registry,
        pytest.raises(RegistryDown, match="certificate"),
    ):
        await registry.subjects()

    assert [] == server.heads


@pytest.mark.parametrize(
    ("user_info", "source", "is_sent"),
    [
        ("", "", False),
        ("", "SASL_INHERIT", True),
        ("SASL_INHERIT", "", True),
        ("bob:own", "SASL_INHERIT", False),
    ],
)
async def test_the_brokers_password_goes_to_a_registry_only_at_the_users_word(
    serve, user_info, source, is_sent
):
    server = await serve(lambda head: http_response("", 401, 'WWW-Authenticate: Basic realm="kbroker"\r\n'))
    settings = settings_of(server.url, user_info, basic_auth_credentials_source=source)

    with (
        closing(Registry(settings, Credentials("PLAIN", "ann", "pw"))) as registry,
        pytest.raises(RegistryDown),
    ):
        await registry.subjects()

    assert is_sent == (b64encode(b"ann:pw").decode() in "".join(server.heads))


async def test_a_slow_registry_gives_hex_with_the_reason_and_its_answer_serves_the_next_page(serve):
    server = await serve(lambda head: http_response(INT))
    server.gate.clear()
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        first = await value_of(catalog, framed(7), seconds=0.01)
        server.gate.set()
        second = await value_of(catalog, framed(7))

    assert (Form.HEX, ("schema 7",), True) == (
        first.form,
        first.steps,
        "is slow to respond. Try" in first.reason,
    )
    assert (b"42", ("schema 7", "avro"), 1) == (second.data, second.steps, len(server.heads))


async def test_a_hung_registry_is_waited_for_once_and_is_an_error_where_no_record_may_be_missed(
    serve, monkeypatch
):
    server = await serve(lambda head: None)
    server.gate.clear()
    monkeypatch.setattr(registry_module, "READ_SECONDS", 0.05)
    monkeypatch.setattr(catalog_module, "FAILURE_SECONDS", LIMIT_S)
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        assert "did not respond within 0.05 s" in (await value_of(catalog, framed(1))).reason

        assert isinstance(catalog.kept(Wanted(2)), RegistryDown)
        with pytest.raises(RegistryDown):
            await value_of(catalog, framed(2), is_strict=True)


@pytest.fixture
def waits(monkeypatch):
    """Record the registry client's waits instead of sleeping."""
    waits, sleep = [], asyncio.sleep

    async def record(seconds):
        waits.append(seconds)
        await sleep(0)

    monkeypatch.setattr(asyncio, "sleep", record)
    return waits


async def test_the_statuses_408_and_429_are_retried_after_the_time_that_the_registry_asks_for(serve, waits):
    responses = [
        http_response({"error_code": 408}, 408),
        http_response("<html>", 429, "Content-Type: text/html\r\nRetry-After: 3\r\n"),
        http_response({"error_code": 429}, 429, "Retry-After: 86400\r\n"),
        http_response({"error_code": 429}, 429, "Retry-After: Fri, 31 Dec 1999 23:59:59 GMT\r\n"),
        http_response(["a"]),
    ]
    down, server = await serve(None), await serve(lambda head: responses.pop(0))
    down.close()

    with closing(Registry(settings_of(f"{down.url},{server.url}"))) as registry:
        assert ["a"] == await registry.subjects()

    assert [0.25, 3, 10, 2] == waits


@pytest.mark.parametrize(
    ("code", "words"),
    [
        (429, "limits the request rate"),
        (40301, r"schema 1 is not available: the schema registry at http://127.0.0.1:\d+ .*status 403\): no"),
        (400, "schema 1 is not available: no"),
    ],
)
async def test_a_search_fails_on_a_refusal_that_may_pass(serve, waits, code, words):
    server = await serve(
        lambda head: http_response({"error_code": code, "message": "no"}, int(str(code)[:3]))
    )
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        with pytest.raises(ClientError, match=words):
            await value_of(catalog, framed(1), is_strict=True)

        assert Form.HEX is (await value_of(catalog, framed(1))).form


async def test_a_search_skips_only_schemas_that_are_missing_or_unusable_however_many_there_are(serve):
    dangling = {"schema": '"a"', "references": [{"name": "a", "subject": "gone", "version": 1}]}
    found = {
        "1": http_response({"schema": '"Missing"'}),
        "2": http_response(dangling),
        "200": http_response(INT),
    }

    def respond(head):
        path = head.split()[1]
        missing = http_response({"error_code": 40401 if path.startswith("/subjects") else 40403}, 404)
        return found.get(path.removeprefix("/schemas/ids/"), missing)

    server = await serve(respond)
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        decoder = RecordDecoder(schemas=catalog.lookup(say, is_strict=True))
        forms = [(await with_schemas(lambda id=id: decoder.value(framed(id)))).form for id in range(1, 201)]

    assert [Form.HEX] * 199 + [Form.JSON] == forms


@pytest.mark.parametrize("names_subject", [True, False])
async def test_an_id_and_its_references_are_looked_up_in_the_context_of_the_topics_subject(
    serve, names_subject
):
    def record_of(field):
        return json.dumps({"type": "record", "name": "R", "fields": [{"name": field, "type": "int"}]})

    reference = {"name": "R", "subject": "r", "version": 1}
    found = {
        "/schemas/ids/1": {"schema": record_of("cents")},
        "/schemas/ids/1?subject=orders-key": {"schema": record_of("shop")},
        "/schemas/ids/1?subject=orders-value": {
            "schema": '["null", "R"]',
            "subject": ":.eu:orders-value" if names_subject else None,
            "references": [reference],
        },
        "/schemas/ids/1/versions?subject=orders-value": [{"subject": ":.eu:orders-value", "version": 1}],
        "/subjects/%3A.eu%3Ar/versions/1?deleted=true": {"schema": record_of("quantity")},
    }
    missing = http_response({"error_code": 40403}, 404)
    server = await serve(
        lambda head: http_response(found[path]) if (path := head.split()[1]) in found else missing
    )
    record = Record(0, 0, b"\0\0\0\0\1\6", b"\0\0\0\0\1\2\6", ())
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        orders, other = (RecordDecoder(topic, schemas=catalog.lookup(say)) for topic in ("orders", "other"))
        parts = await with_schemas(lambda: [orders.key(record), orders.value(record), other.key(record)])
        encoder = await encoding.Encoder.open(catalog, "value", "1", "orders")

    assert [b'{"shop":3}', b'{"quantity":3}', b'{"cents":3}'] == [each.data for each in parts]
    assert record == encoder.encoded(record._replace(value=b'{"quantity":3}'))


async def test_binary_data_that_looks_like_frames_causes_a_limited_number_of_requests(serve):
    server = await serve(lambda head: http_response({"error_code": 40403}, 404))
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        decoder = RecordDecoder(schemas=catalog.lookup(say))
        reasons = [
            (await with_schemas(lambda id=id: decoder.value(framed(id)))).reason for id in range(1, 700)
        ]

    assert f"the schema registry at {server.url} has no schema 1" == reasons[0]
    assert catalog_module.MISSES_MAX == len(server.heads)


async def test_the_schema_that_was_used_longest_ago_leaves_the_catalog(serve, monkeypatch):
    monkeypatch.setattr(catalog_module, "KEPT_CHARACTERS_MAX", 2 * len(INT["schema"]))
    server = await serve(lambda head: http_response(INT))
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        for id in (1, 2, 1, 3):
            await catalog.get(Wanted(id))

        assert [True, False, True] == [catalog.kept(Wanted(id)) is not None for id in (1, 2, 3)]


async def test_references_in_a_circle_are_fetched_once_and_a_broken_schema_is_a_reason(serve):
    circle = {"schema": '"Missing"', "references": [{"name": "a", "subject": "a/b", "version": 1}]}
    server = await serve(lambda head: http_response(circle))
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        assert "the schema 1 cannot be used" in (await value_of(catalog, framed(1))).reason

    assert ["/schemas/ids/1", "/subjects/a%2Fb/versions/1?deleted=true"] == [
        head.split()[1] for head in server.heads
    ]


@pytest.mark.parametrize("pattern", ["^(a+)+$", "(?i)^(a+)+$"])
async def test_a_pattern_that_takes_for_ever_ends_at_the_limit(serve, monkeypatch, pattern):
    monkeypatch.setattr(codec, "SECONDS", 0.05)
    server = await serve(
        lambda head: http_response({"schemaType": "JSON", "schema": json.dumps({"pattern": pattern})})
    )
    with closing(Catalog(Registry(settings_of(server.url)))) as catalog:
        encoder = await encoding.Encoder.open(catalog, "value", "1", "orders")

    with pytest.raises(NotEncodable, match="checking it takes more than"):
        encoder.encoded(Record(0, 0, None, b'"%s!"' % (b"a" * 60), ()))


async def test_a_schema_with_rules_encodes_nothing_since_they_may_be_its_encryption(serve):
    server = await serve(
        lambda head: http_response(INT | {"ruleSet": {"domainRules": [{"type": "ENCRYPT"}]}})
    )
    with (
        closing(Catalog(Registry(settings_of(server.url)))) as catalog,
        pytest.raises(ClientError, match="has rules"),
    ):
        await encoding.Encoder.open(catalog, "value", "1", "orders")


def test_a_difference_has_the_changed_lines_with_three_around_them():
    old = [str(number) for number in range(30)]
    new = [*old[:10], "ten", *old[11:], "end"]

    lines = texts.difference(*(Stored("\n".join(each), "PROTOBUF") for each in (old, new)))

    assert "@7 equal lines, 7, 8, 9,-10,+ten, 11, 12, 13,@13 equal lines, 27, 28, 29,+end" == ",".join(
        map("".join, lines)
    )


def test_deep_json_is_not_indented():
    text = '["]]]]",' * 500 + "0" + "]" * 500

    assert text == texts.readable(Stored(text))
