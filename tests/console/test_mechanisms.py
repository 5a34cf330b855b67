"""Logins on listeners with PLAIN and with OAuth, whose users have different ACLs."""

import pytest

from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD, allow, logged_in, set_acls
from tests.support.console import PATIENT, Visitor, console, run_command_of
from tests.support.identity_provider import CLIENT_SECRET, IdentityProvider, token_of
from tests.support.raw_client import address_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def provider():
    with IdentityProvider() as running:
        yield running


@pytest.fixture(scope="module")
def servers(provider):
    """A broker with PLAIN and OAuth, on which anne may use only the topic "annes"."""
    options = AUTHORIZER | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
        "super.users": "User:admin",
        "connection.failed.authentication.delay.ms": 0,
        "kbroker.audit.log": "off",
    }
    with Broker(options | provider.options) as broker:
        with logged_in(address_of(broker.bootstrap_servers), "admin") as admin:
            for topic in ("annes", "secret"):
                admin.create(topic)
            set_acls(admin, allow("READ", "TOPIC", "annes"), allow("WRITE", "TOPIC", "annes"))
        yield broker.bootstrap_servers


def oauth_options(folder, url, *lines):
    path = folder / "client.properties"
    common = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=OAUTHBEARER"]
    path.write_text("\n".join([*common, f"sasl.oauthbearer.token.endpoint.url={url}", *lines]))
    return "--command-config", str(path)


def acts_as_anne(visitor, value):
    """Check what the visitor may see and change, and return the page that reports the change."""
    topics = visitor.get("/topics").text
    produced = visitor.follow(visitor.submit("/topics/annes/produce", value=value))
    denied = visitor.get("/topics/secret")

    assert (True, False) == ("annes" in topics, "secret" in topics)
    assert value in visitor.get("/topics/annes").text
    assert (403, True) == (denied.status, "kbroker acl allow" in denied.text)
    return produced


def test_a_user_logs_in_with_plain_and_has_their_own_acls(servers):
    with console(servers) as running:
        visitor = Visitor.with_link(running.link)

        refused = visitor.post("/login", user="anne", password="wrong")
        visitor.follow(visitor.post("/login", user="anne", password=PASSWORD))

        assert (401, True) == (refused.status, "(SASL mechanism PLAIN)" in refused.text)
        assert "--sasl-mechanism plain" in acts_as_anne(visitor, "by-plain").text.lower()


def test_a_console_with_client_credentials_acts_as_the_subject_of_its_token(servers, provider, tmp_path):
    jaas = f'sasl.jaas.config=OAuthBearerLoginModule required clientId="anne" clientSecret="{CLIENT_SECRET}";'
    requests = provider.token_requests
    with console(servers, *oauth_options(tmp_path, f"{provider.url}/token", jaas)) as running:
        visitor = Visitor.with_link(running.link)

        produced = acts_as_anne(visitor, "by-oauth")

        assert (1, False) == (provider.token_requests - requests, CLIENT_SECRET in produced.text)
        run_command_of(produced)
        assert 2 == len(visitor.get("/topics/annes/download", q="by-oauth").body.splitlines())


def test_a_console_reports_an_expired_token_and_uses_its_replacement(servers, provider, tmp_path):
    token = tmp_path / "token"
    token.write_text(token_of(provider.key, "anne"))
    limits = PATIENT | {"console.clusters:REUSE_SECONDS": 0, "console.clusters:OWN_LOGIN_SECONDS": 0}
    with console(servers, *oauth_options(tmp_path, f"file://{token}"), limits=limits) as running:
        visitor = Visitor.with_link(running.link)
        assert 200 == visitor.get("/topics").status
        token.write_text(expired := token_of(provider.key, "anne", now=1_000_000_000))

        eventually(lambda: visitor.get("/health").status, equals=503)
        refused = visitor.get("/topics")
        token.write_text(token_of(provider.key, "anne"))

        assert (True, False) == ("invalid_token" in refused.text, expired in refused.text), refused.text
        eventually(lambda: visitor.get("/health").status, equals=200)
        acts_as_anne(visitor, "by-file")


def test_a_listener_without_passwords_leads_to_a_console_of_ones_own(provider):
    options = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms": "OAUTHBEARER"}
    with Broker(options | provider.options) as broker, console(broker.bootstrap_servers) as running:
        visitor = Visitor.with_link(running.link)

        pages = [visitor.follow(visitor.get("/topics")), visitor.post("/login", user="anne", password="x")]

    assert all("kbroker console --command-config FILE" in each.text for each in pages)
    assert not any(b'type="password"' in each.body for each in pages)
