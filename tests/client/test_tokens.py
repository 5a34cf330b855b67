"""The OAuth client against an identity provider: reuse of tokens, backoff, errors and SASL extensions."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kbroker import __version__
from kbroker.client import connection
from kbroker.client.errors import ClientError, Disconnected, LoginRefused
from kbroker.client.sasl import Credentials, credentials_of
from kbroker.client.schemas.registry import Registry
from kbroker.client.schemas.settings import registry_settings
from kbroker.client.settings import ClientSettings
from kbroker.client.tokens import URL, TokenEndpoint
from kbroker.config.tls import TlsOptions
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.testing import Broker
from tests.support.identity_provider import CLIENT_SECRET, IdentityProvider, token_of
from tests.support.raw_client import address_of

JAAS = f'OAuthBearerLoginModule required clientId="app" clientSecret="{CLIENT_SECRET}" {{}};'


class Clock:
    now = 0.0

    def __call__(self):
        return self.now


@pytest.fixture(scope="module")
def running_provider():
    with IdentityProvider() as running:
        yield running


@pytest.fixture
def provider(running_provider):
    running_provider.token_requests = 0
    running_provider.token_response = running_provider.retry_after = None
    return running_provider


@pytest.fixture(scope="module")
def address(running_provider):
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "connection.failed.authentication.delay.ms": "0",
        "connections.max.reauth.ms": "3600000",
    }
    with Broker(options | running_provider.options) as broker:
        yield connection.Address(*address_of(broker.bootstrap_servers))


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def tokens(provider, clock):
    tls = TlsOptions.of_client({})
    return TokenEndpoint(f"{provider.url}/token", "app", CLIENT_SECRET, "", tls, monotonic=clock)


def seconds_of_requests(provider, clock, act, *, until):
    """Call `act` once per second, and return the times at which the provider got a request."""
    times = []
    for clock.now in range(until):
        before = provider.token_requests
        with suppress(ClientError):
            act()
        times += [clock.now] * (provider.token_requests - before)
    return times


def login_with(provider, in_jaas="", **properties):
    options = {"sasl.mechanism": "OAUTHBEARER", URL: f"{provider.url}/token", **properties}
    return credentials_of(options | {"sasl.jaas.config": JAAS.format(in_jaas)})


async def log_in(address, sasl):
    await (await connection.connect(address, None, sasl=sasl)).close()


def test_concurrent_connections_share_one_token_and_may_send_extensions(provider, address):
    async def connect_often():
        sasl = login_with(provider, 'extension_logicalCluster="lkc-1"')
        await asyncio.gather(*(log_in(address, sasl) for _ in range(5)))

    asyncio.run(connect_often())

    assert 1 == provider.token_requests
    assert f"kbroker/{__version__}" == provider.last_headers["User-Agent"]


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"expires_in": 40}, [0, 30, 60, 90]),
        ({"expires_in": "40"}, [0, 30, 60, 90]),
        ({}, [0, 45, 90]),
        ({"expires_in": "soon"}, [0, 45, 90]),
        ({"expires_in": 10**400}, [0, 45, 90]),
    ],
    ids=["number", "string", "missing", "text", "huge"],
)
def test_a_token_is_reused_for_most_of_its_lifetime(provider, clock, tokens, fields, expected):
    provider.token_response = 200, {"access_token": "opaque", **fields}

    assert expected == seconds_of_requests(provider, clock, tokens.get, until=100)


@pytest.mark.parametrize("fields", [{}, {"expires_in": 86400}])
def test_a_token_is_not_reused_beyond_its_own_expiry(provider, clock, tokens, fields):
    token = token_of(provider.key, exp=int(time.time()) + 1000)
    provider.token_response = 200, {"access_token": token, **fields}

    assert 2 == len(seconds_of_requests(provider, clock, tokens.get, until=1000))


def test_a_refusing_provider_is_asked_ever_less_often(provider, clock, tokens):
    provider.token_response = 429, {}

    assert [0, 1, 3, 7, 15, 31, 61, 91] == seconds_of_requests(provider, clock, tokens.get, until=100)


@pytest.mark.parametrize(("header", "expected"), [("200", [0, 200]), ("86400", [0, 300])])
def test_retry_after_is_obeyed_up_to_a_limit(provider, clock, tokens, header, expected):
    provider.token_response, provider.retry_after = (429, {}), header

    assert expected == seconds_of_requests(provider, clock, tokens.get, until=350)


def test_waiting_logins_share_one_failed_request(provider, tokens):
    provider.token_response = 503, {}

    with ThreadPoolExecutor(4) as threads:
        errors = [each.exception() for each in [threads.submit(tokens.get) for _ in range(8)]]

    assert ([ClientError] * 8, 1) == (list(map(type, errors)), provider.token_requests)


def test_the_old_token_is_used_until_it_expires_while_the_provider_fails(provider, clock, tokens):
    provider.token_response = 200, {"access_token": "old", "expires_in": 100}
    tokens.get()
    provider.token_response, clock.now = (429, {}), 99

    assert ("old", 2) == (tokens.get(), provider.token_requests)
    clock.now = 100
    with pytest.raises(ClientError, match=r"HTTP status 429$"):
        tokens.get()

    provider.token_response, clock.now = (200, {"access_token": "new"}), 102
    assert "new" == tokens.get()


def test_tokens_that_are_all_rejected_are_replaced_ever_less_often(provider, clock, tokens):
    times = seconds_of_requests(provider, clock, lambda: tokens.reject(tokens.get()), until=100)

    assert [0, 1, 3, 7, 15, 31, 61, 91] == times


def test_a_kept_token_that_the_broker_rejects_is_replaced_without_an_error(provider, address, clock, tokens):
    sasl = Credentials("OAUTHBEARER", tokens=tokens)
    provider.token_response = 200, {"access_token": token_of(provider.key, aud="other")}
    with pytest.raises(LoginRefused, match="invalid_token"):
        asyncio.run(log_in(address, sasl))
    assert 1 == provider.token_requests

    provider.token_response, clock.now = (200, {"access_token": token_of(provider.key, aud="third")}), 10
    tokens.get()
    provider.token_response, clock.now = None, 20
    asyncio.run(log_in(address, sasl))

    assert 3 == provider.token_requests


def test_a_kept_token_that_fails_to_renew_a_session_only_closes_the_connection(
    provider, address, clock, tokens, monkeypatch
):
    async def renew():
        opened = await connection.connect(address, None, sasl=sasl)
        provider.token_response, clock.now = (200, {"access_token": token_of(provider.key, aud="x")}), 3000
        tokens.get()
        provider.token_response, clock.now = None, 3010
        try:
            with pytest.raises(Disconnected):
                await opened.ask(MetadataRequest(topics=[]))
        finally:
            await opened.close()
        await log_in(address, sasl)

    sasl = Credentials("OAUTHBEARER", tokens=tokens)
    monkeypatch.setattr(connection, "RENEW_AFTER", 1e-12)

    asyncio.run(renew())

    assert 3 == provider.token_requests


def test_a_registry_gets_the_kept_token_and_a_new_one_after_it_rejects_that(provider, clock, tokens):
    seen = []

    async def respond(reader, writer):
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        seen.append(head.partition("Bearer ")[2].split()[0])
        status = 401 if seen[-1] == "old" else 200
        writer.write(b"HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: 2\r\n\r\n[]" % status)
        writer.close()

    async def list_twice():
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            url = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            settings = registry_settings(ClientSettings(()), url, by="", user_info="SASL_INHERIT")
            registry = Registry(settings, Credentials("OAUTHBEARER", tokens=tokens))
            return [await registry.subjects(), await registry.subjects()]

    provider.token_response = 200, {"access_token": "old"}
    tokens.get()
    provider.token_response, clock.now = (200, {"access_token": "new"}), 10

    assert [[], []] == asyncio.run(list_twice())
    assert (["old", "new", "new"], 2) == (seen, provider.token_requests)


@pytest.mark.parametrize(
    ("status", "body", "ending"),
    [
        (
            400,
            {"error": "invalid_scope", "error_description": "Use /.default.\r\nTrace ID: 7"},
            "HTTP status 400 (invalid_scope: Use /.default. Trace ID: 7)",
        ),
        (401, {"errorCode": "invalid_client", "errorSummary": "No client"}, "(invalid_client: No client)"),
        (401, {"error": f"wrong secret '{CLIENT_SECRET}'"}, "(wrong secret '[hidden]')"),
        (400, {"error": "x" * 10_000}, f"({'x' * 500})"),
        (401, {"error": 7}, "HTTP status 401. Check the client id, its secret and the scope"),
        (503, ["down"], "returned no token: HTTP status 503"),
        (302, {}, "HTTP status 302. Specify a token endpoint, or a file that contains only the token"),
    ],
    ids=["standard", "okta", "secret", "long", "no reason", "outage", "redirect"],
)
def test_a_refusal_quotes_the_provider(provider, tokens, status, body, ending):
    provider.token_response = status, body

    with pytest.raises(ClientError) as raised:
        tokens.get()

    assert str(raised.value).endswith(ending)


@pytest.mark.parametrize(
    ("in_jaas", "listed"),
    [
        ('extension_logicalCluster="lkc-1" extension_pools="a,b"', ""),
        ("", r"logicalCluster=lkc-1, pools=a\,b"),
    ],
    ids=["java", "librdkafka"],
)
def test_extensions_follow_the_token(provider, in_jaas, listed):
    sent = []

    async def send(message):
        sent.append(message)
        return b""

    provider.token_response = 200, {"access_token": "t"}

    asyncio.run(login_with(provider, in_jaas, **{"sasl.oauthbearer.extensions": listed}).exchange(send))

    assert [b"n,,\x01auth=Bearer t\x01logicalCluster=lkc-1\x01pools=a,b\x01\x01"] == sent


@pytest.mark.parametrize(
    ("listed", "words"),
    [
        ("auth=x", "not a valid name"),
        ("pool_id=x", "not a valid name"),
        ("pool=a\x01auth=b", "invalid value"),
        ("pool", "without a value"),
    ],
)
def test_an_extension_that_the_protocol_cannot_carry_is_refused(provider, listed, words):
    with pytest.raises(ClientError, match=words):
        login_with(provider, **{"sasl.oauthbearer.extensions": listed})
