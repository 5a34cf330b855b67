"""Access to a registry: host names, other sites, logins over TLS, and the rights that the brokers' ACLs give."""

import socket
import ssl

import pytest

from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD, allow, logged_in, set_acls
from tests.support.peers import Certificates
from tests.support.raw_client import address_of
from tests.support.registry import Api, RegistryProcess, failed_start, record

pytestmark = pytest.mark.slow

SCHEMA = {"schema": '"int"'}
USERS = ("admin", "registry", "writer", "reader", "owner", "operator", "stranger")
OWN_RIGHTS = ("CREATE", "READ", "WRITE", "DESCRIBE_CONFIGS")


@pytest.fixture(scope="module")
def secured():
    """A broker whose users have the rights that their names say, on the topic `orders` or on the cluster."""
    options = AUTHORIZER | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512,PLAIN",
        "kbroker.sasl.users": ",".join(f"{user}={PASSWORD}" for user in (*USERS, "deleter")),
        "super.users": "User:admin",
        "connection.failed.authentication.delay.ms": 0,
        "kbroker.audit.log": "off",
    }
    with Broker(options) as broker:
        with logged_in(address_of(broker.bootstrap_servers), "admin") as admin:
            set_acls(
                admin,
                *(allow(operation, "TOPIC", "_schemas", user="registry") for operation in OWN_RIGHTS),
                allow("WRITE", "TOPIC", "orders", user="writer"),
                allow("READ", "TOPIC", "orders", user="reader"),
                allow("ALL", "TOPIC", "orders", user="owner"),
                allow("DELETE", "TOPIC", "orders", user="deleter"),
                allow("ALTER", "CLUSTER", user="operator"),
                allow("ALTER_CONFIGS", "CLUSTER", user="operator"),
            )
        yield broker


@pytest.fixture(scope="module")
def as_user(secured, tmp_path_factory):
    certificates = Certificates.make(tmp_path_factory.mktemp("certificates"))
    tls = ssl.create_default_context(cafile=certificates.ca)
    options = ("--behind-proxy", "--https-cert", str(certificates.keystore), "--sasl-user", "registry")
    with RegistryProcess(secured.bootstrap_servers, *options, KBROKER_PASSWORD=PASSWORD) as registry:

        def as_user(user, password=PASSWORD):
            return Api(registry.url, login=user and f"{user}:{password}", tls=tls)

        as_user("admin").register("orders-value", '"int"')
        as_user("admin").register("shared", '"long"')
        as_user("admin").register("salaries-value", record("pay"))
        yield as_user
        assert PASSWORD not in registry.log()


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "rebound.example:8081"},
        {"Origin": "https://other.example"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "script"},
    ],
    ids=str,
)
def test_a_request_that_another_site_has_caused_is_refused(api, headers):
    assert 403 == api.code("POST", "/subjects/a/versions", SCHEMA, headers)
    assert 403 == api.code("GET", "/subjects", headers=headers)
    assert [] == api.get("/subjects")


def test_an_insecure_registry_asks_for_no_login_and_answers_to_the_names_that_it_is_given(broker):
    def status(host, **headers):
        return registry.api.send("GET", "/subjects", headers={"Host": host, **headers}).status

    with RegistryProcess(broker.bootstrap_servers, "--behind-proxy", "--insecure") as registry:
        assert (200, 403) == (status("any:8081"), status("any:8081", Origin="http://any:8081"))
    with RegistryProcess(broker.bootstrap_servers, "--host-name", "Schemas.internal") as registry:
        assert [200, 200, 403] == list(map(status, ("schemas.internal:8081", "[::1]:8081", "any")))


@pytest.mark.parametrize(
    ("options", "fix"),
    [
        (("--listen", "0.0.0.0"), "--https-cert"),
        (("--behind-proxy",), "a listener with SCRAM, PLAIN or OAUTHBEARER"),
        pytest.param(("--host-name", "http://schemas"), "without a scheme", marks=pytest.mark.long),
        pytest.param(
            ("--topic", "no spaces"), "is not a valid topic name. Use up to 249 ASCII", marks=pytest.mark.long
        ),
    ],
)
def test_options_that_would_expose_the_registry_or_cannot_work_are_refused_with_their_fix(
    broker, options, fix
):
    assert fix in failed_start(broker.bootstrap_servers, *options)


@pytest.mark.long
def test_a_taken_port_is_named(broker):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert f"port {port} on 127.0.0.1 is already in use" in failed_start(
            broker.bootstrap_servers, "--port", str(port)
        )


def test_only_health_and_metrics_are_served_without_a_right_password(as_user):
    for api in (as_user(None), as_user("writer", "wrong"), as_user("nobody"), as_user("writer", "")):
        response = api.send("GET", "/schemas/ids/1")

        assert (401, 40101) == (response.status, response.body["error_code"])
        assert 'Basic realm="kbroker"' == response.headers["www-authenticate"]
    for header in ("Bearer abc", "Basic ???", "Basic /w==", "Basic ü"):
        assert 40101 == as_user(None).code("GET", "/subjects", headers={"Authorization": header})
    assert ("ok", 3) == (as_user(None).get("/health")["status"], as_user(None).metric("schemas"))


# Each request that is allowed changes nothing: it is known already, or fails after the check of the rights.
@pytest.mark.parametrize(
    ("method", "path", "body", "allowed"),
    [
        ("GET", "/schemas/ids/1", None, "writer reader owner"),
        ("GET", "/schemas/ids/1/versions", None, "writer reader owner"),
        ("GET", "/subjects/orders-value/versions/1?deleted=true", None, "writer reader owner"),
        ("GET", "/subjects/orders-key/versions", None, "writer reader owner"),
        ("GET", "/config/orders-value", None, "writer reader owner"),
        ("POST", "/subjects/orders-value", SCHEMA, "writer reader owner"),
        ("POST", "/compatibility/subjects/orders-value/versions", SCHEMA, "writer reader owner"),
        ("POST", "/subjects/orders-value/versions", SCHEMA, "writer owner"),
        ("POST", "/subjects/orders-value/versions", SCHEMA | {"id": 1}, ""),
        ("DELETE", "/subjects/orders-value/versions/9", None, "owner"),
        ("DELETE", "/subjects/orders-key", None, "owner"),
        ("PUT", "/config/orders-value", {}, "owner"),
        ("DELETE", "/config/orders-key", None, "owner"),
        ("DELETE", "/mode/orders-value", None, "owner"),
        ("GET", "/schemas/ids/2", None, "writer reader owner operator stranger"),
        ("GET", "/config", None, "writer reader owner operator stranger"),
        ("POST", "/subjects/shared/versions", {"schema": '"long"'}, "writer reader owner operator stranger"),
        ("POST", "/subjects/shared/versions", SCHEMA, "operator"),
        ("DELETE", "/subjects/shared/versions/9", None, "operator"),
        ("PUT", "/config", {}, "operator"),
        ("PUT", "/config/:.:", {}, "operator"),
        ("PUT", "/mode", {}, "operator"),
        ("PUT", "/mode/:.__GLOBAL:", {}, "operator"),
        ("PUT", "/id-floor", {}, "operator"),
        ("GET", "/schemas/ids/3/schema", None, ""),
        ("GET", "/subjects/:.:salaries-value/versions/1", None, ""),
        (
            "POST",
            "/subjects/shared",
            SCHEMA | {"references": [{"name": "x", "subject": "salaries-value", "version": 1}]},
            "",
        ),
    ],
    ids=lambda value: str(value)[:50],
)
def test_a_request_needs_its_right_on_the_topic_or_on_the_cluster(as_user, method, path, body, allowed):
    assert allowed.split() == [
        user for user in USERS[2:] if 403 != as_user(user).send(method, path, body).status
    ]


def test_delete_on_a_topic_allows_deleting_its_schemas_and_no_other_change(as_user):
    deleter = as_user("deleter")

    assert 404 == deleter.send("DELETE", "/subjects/orders-key").status
    assert 404 == deleter.send("DELETE", "/subjects/orders-value/versions/9").status
    assert 403 == deleter.send("DELETE", "/config/orders-value").status
    assert 403 == deleter.send("DELETE", "/mode/orders-value").status
    assert 403 == deleter.send("POST", "/subjects/orders-value/versions", SCHEMA).status


def test_lists_leave_out_what_a_user_may_not_read_and_a_refusal_names_the_right(as_user):
    reader = as_user("reader")

    assert (
        ["orders-value", "shared"]
        == reader.get("/subjects")
        == [each["subject"] for each in reader.get("/schemas")]
    )
    assert (
        "the Write permission on the topic orders"
        in reader.refusal("POST", "/subjects/orders-key/versions", SCHEMA)[1]
    )
    assert "the AlterConfigs permission on the cluster, and Describe" in reader.refusal("PUT", "/mode", {})[1]


def test_a_producer_adds_the_first_version_of_an_import_and_nothing_else_that_is_shared(as_user):
    def status(user, subject, fields="", **more):
        body = {
            "schemaType": "PROTOBUF",
            "schema": f'syntax = "proto3"; message Money {{ {fields} }}',
            **more,
        }
        return as_user(user).send("POST", f"/subjects/{subject}/versions", body).status

    name = "bank%2Fmoney.proto"
    assert [403, 403] == [status("reader", name), status("writer", "money")]
    assert 403 == status("writer", name, metadata={"properties": {"owner": "me"}})
    try:
        assert [200, 200, 403] == [
            status("writer", name),
            status("reader", name),
            status("writer", name, "int32 a = 1;"),
        ]
    finally:
        as_user("admin").purge(name)


def test_an_alias_needs_the_right_on_its_target_and_gives_none(as_user):
    owner, admin = as_user("owner"), as_user("admin")
    for target, place in (("salaries-value", "the topic salaries"), ("shared", "the cluster")):
        assert (
            f"AlterConfigs permission on {place}"
            in owner.refusal("PUT", "/config/orders-key", {"alias": target})[1]
        )
    owner.ok("PUT", "/config/orders-key", {"alias": "orders-value"})
    admin.ok("PUT", "/config/orders-key", {"alias": "salaries-value"})
    try:
        assert 40301 == owner.code("GET", "/subjects/orders-key/versions/1")
        assert "salaries" not in as_user("stranger").refusal("GET", "/subjects/orders-key/versions/1")[1]
    finally:
        owner.ok("DELETE", "/config/orders-key")


def test_an_account_without_rights_on_the_topic_is_told_how_to_get_them(secured, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)

    assert "kbroker acl allow" in failed_start(secured.bootstrap_servers, "--sasl-user", "stranger")
