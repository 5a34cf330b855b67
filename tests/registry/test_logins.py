"""Bearer tokens at the registry, and the own password of the registry and the console when it changes."""

import json
import subprocess
import time
from base64 import b64encode
from types import SimpleNamespace

import pytest

from kbroker.client.sasl import Credentials
from kbroker.registry import access
from kbroker.registry.site import Site
from kbroker.testing import Broker
from tests.registry.instances import beside
from tests.support.acls import AUTHORIZER, PASSWORD, allow, logged_in, set_acls
from tests.support.console import console
from tests.support.identity_provider import IdentityProvider, new_key, token_of
from tests.support.raw_client import address_of
from tests.support.registry import KBROKER, LIMIT_S, Api, RegistryProcess, failed_start
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

SCHEMA = {"schema": '"int"'}
SASL = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "connection.failed.authentication.delay.ms": 0}


@pytest.fixture(scope="module")
def provider():
    with IdentityProvider() as provider:
        yield provider


@pytest.fixture(scope="module")
def audit_log(tmp_path_factory):
    return tmp_path_factory.mktemp("registry") / "audit.log"


@pytest.fixture(scope="module")
def api(provider, audit_log):
    options = {
        "sasl.enabled.mechanisms": "SCRAM-SHA-512,PLAIN,OAUTHBEARER",
        "sasl.oauthbearer.clock.skew.seconds": 0,
        "kbroker.sasl.users": f"admin={PASSWORD}",
        "super.users": "User:admin",
    }
    with Broker(SASL | AUTHORIZER | provider.options | options) as broker:
        with logged_in(address_of(broker.bootstrap_servers), "admin") as admin:
            set_acls(admin, allow("WRITE", "TOPIC", "orders", user="ann"))
        own = ("--behind-proxy", "--sasl-user", "admin", "--audit-log", str(audit_log))
        with RegistryProcess(broker.bootstrap_servers, *own, KBROKER_PASSWORD=PASSWORD) as registry:
            yield registry.api


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


def test_a_token_has_the_rights_of_its_subject(api, provider):
    def status(user, subject):
        return api.send(
            "POST", f"/subjects/{subject}/versions", SCHEMA, bearer(token_of(provider.key, user))
        ).status

    assert [200, 403, 403] == [
        status("ann", "orders-value"),
        status("ann", "other-value"),
        status("bob", "orders-value"),
    ]


async def test_a_valid_token_loses_a_revoked_permission_after_a_minute(provider, monkeypatch):
    options = {
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "kbroker.sasl.users": f"admin={PASSWORD}",
        "super.users": "User:admin",
    }
    ann = bearer(token_of(provider.key, "ann"))

    def status_at(api, seconds):
        monkeypatch.setattr(access, "time", SimpleNamespace(monotonic=lambda: seconds, time=time.time))
        return api.send("POST", "/subjects/orders-value/versions", SCHEMA, ann).status

    def test(api):
        with logged_in(address_of(broker.bootstrap_servers), "admin") as admin:
            set_acls(admin, allow("WRITE", "TOPIC", "orders", user="ann"))
            assert 200 == status_at(api, 0)
            set_acls(admin)

        assert [200, 403] == [status_at(api, 59), status_at(api, 61)]

    with Broker(SASL | AUTHORIZER | provider.options | options) as broker:
        await beside(broker, test, Site(behind_proxy=True), Credentials("PLAIN", "admin", PASSWORD))


def test_each_change_and_denial_leaves_one_audit_line_with_its_user(api, provider, audit_log):
    ann = bearer(token_of(provider.key, "ann"))
    admin = {"Authorization": "Basic " + b64encode(f"admin:{PASSWORD}".encode()).decode()}
    proto = {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message Money {}'}
    config = {"compatibility": "NONE", "defaultMetadata": {"properties": {"key": "secret"}}}
    audit_log.unlink()

    [id] = {
        api.send("POST", "/subjects/a.proto/versions", proto, each).body["id"] for each in (ann, ann, admin)
    }
    api.send("GET", "/subjects", headers=ann)
    api.send("DELETE", "/subjects/a.proto", headers=ann)
    api.send("PUT", "/config/a.proto", config, admin)
    api.send("DELETE", "/config/a.proto", headers=admin)
    api.send("PUT", "/mode", {"mode": "READONLY"}, admin)
    assert 422 == api.send("DELETE", "/subjects/a.proto", headers=admin).status
    api.send("DELETE", "/mode", headers=admin)
    api.send("DELETE", "/subjects/a.proto/versions/1", headers=admin)
    api.send("DELETE", "/subjects/a.proto?permanent=true", headers=admin)
    api.send("PUT", "/id-floor", {"floor": 90}, admin)

    first, denial, *others = map(json.loads, audit_log.read_text().splitlines())
    assert ["changed", "User:ann", "127.0.0.1", "a.proto", {"version": 1, "id": id}] == [
        first[name] for name in ("audit", "principal", "host", "resource", "details")
    ]
    assert ("denied", "User:ann") == (denial["audit"], denial["principal"])
    assert "Alter permission on the cluster" in denial["reason"]
    assert {("changed", "User:admin")} == {(each["audit"], each["principal"]) for each in others}
    assert [
        ("PUT /config/a.proto", {"compatibility": "NONE", "defaultMetadata": "[hidden]"}),
        ("DELETE /config/a.proto", {}),
        ("PUT /mode", {"mode": "READONLY"}),
        ("DELETE /mode", {}),
        ("DELETE /subjects/a.proto/versions/1", {"versions": [1], "permanent": False}),
        ("DELETE /subjects/a.proto", {"versions": [1], "permanent": True}),
        ("PUT /id-floor", {"floor": 90}),
    ] == [(each["api"], each["details"]) for each in others]


def test_an_audit_log_that_cannot_be_written_is_named(tmp_path):
    path = str(tmp_path / "gone" / "audit.log")

    assert f"--audit-log={path}: No such file" in failed_start("127.0.0.1:1", "--audit-log", path)


def test_confluents_python_client_sends_a_token_with_the_manuals_options(api, provider):
    client = pytest.importorskip("confluent_kafka.schema_registry").SchemaRegistryClient(
        {
            "url": api.url,
            "bearer.auth.credentials.source": "STATIC_TOKEN",
            "bearer.auth.token": token_of(provider.key),
            "bearer.auth.logical.cluster": "any",
        }
    )

    with client:
        assert "BACKWARD" == client.get_compatibility()


def test_tokens_that_the_brokers_refuse_get_a_challenge_and_lock_nobody_out(api, provider):
    forged = [token_of(new_key("first"), jti=str(number)) for number in range(6)]
    for token in (*forged, token_of(provider.key, aud="other"), "no token", ""):
        response = api.send("GET", "/subjects", headers=bearer(token))

        assert (401, 40101) == (response.status, response.body["error_code"])
        assert ['Basic realm="kbroker"', 'Bearer realm="kbroker"'] == response.headers.get_all(
            "www-authenticate"
        )
    assert 200 == api.send("GET", "/subjects", headers=bearer(token_of(provider.key, jti="new"))).status


def test_a_session_ends_with_its_token(api, provider):
    expires_at = int(time.time()) + 3
    headers = bearer(token_of(provider.key, exp=expires_at))
    api.send("GET", "/subjects", headers=headers)

    eventually(lambda: time.time() > expires_at + 1, "the token's end")

    assert 401 == api.send("GET", "/subjects", headers=headers).status


def test_the_command_line_sends_the_token_of_its_sasl_login_if_it_is_told_to(api, provider, tmp_path):
    (tmp_path / "token").write_text(token_of(provider.key))
    (tmp_path / "client.properties").write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"
        f"sasl.oauthbearer.token.endpoint.url=file:{tmp_path / 'token'}\n"
        f"schema.registry.url={api.url}\nbearer.auth.credentials.source=SASL_OAUTHBEARER_INHERIT\n"
    )

    command = [*KBROKER, "schema", "compatibility", "--command-config", tmp_path / "client.properties"]

    assert "BACKWARD" in subprocess.check_output(command, text=True, timeout=LIMIT_S)


def test_the_registry_and_the_console_are_not_ready_until_their_file_has_the_new_password(tmp_path):
    users, password = tmp_path / "users", tmp_path / "password"
    users.write_text("own=first-password\n")
    password.write_text("first-password\r\n", "utf-8-sig")
    options = SASL | {"sasl.enabled.mechanisms": "SCRAM-SHA-512", "kbroker.sasl.users.file": users}
    login, variables = ("--sasl-user", "own"), {"KBROKER_PASSWORD_FILE": str(password)}
    with (
        Broker(options) as broker,
        RegistryProcess(broker.bootstrap_servers, *login, **variables) as registry,
        console(broker.bootstrap_servers, *login, **variables) as running,
    ):

        def statuses():
            return [api.send("GET", "/health").status for api in (registry.api, Api(running.origin))]

        assert [200, 200] == statuses()
        users.write_text("own=second-password\n")
        broker.restart()
        eventually(lambda: statuses() == [503, 503], "both are not ready")

        password.write_text("second-password")

        eventually(lambda: statuses() == [200, 200], "both are ready")
        assert 1 == registry.api.register("a", '"int"')


def test_a_missing_password_file_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD_FILE", str(tmp_path / "gone"))

    assert "gone cannot be read" in failed_start("127.0.0.1:1", "--sasl-user", "own")
