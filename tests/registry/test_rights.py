"""Every route of the registry, for users who have one permission each. The registry itself logs in as a super user."""

import asyncio
import queue
import threading

import pytest

from kbroker.client.sasl import Credentials
from kbroker.registry.access import topic_of
from kbroker.registry.routes import ROUTES
from kbroker.registry.site import Site
from kbroker.testing import Broker
from tests.registry.instances import beside
from tests.support.acls import AUTHORIZER, PASSWORD, allow, logged_in, set_acls
from tests.support.raw_client import address_of
from tests.support.registry import LIMIT_S, Api, record

pytestmark = pytest.mark.slow

RIGHTS = {
    **{
        operation.lower(): [(operation, "TOPIC", "orders")]
        for operation in ("DESCRIBE", "READ", "WRITE", "DELETE", "ALTER")
    },
    "configure": [("ALTER_CONFIGS", "TOPIC", "orders"), ("DESCRIBE", "TOPIC", "orders")],
    "cluster-describe": [("DESCRIBE", "CLUSTER"), ("DESCRIBE_CONFIGS", "CLUSTER")],
    "cluster-alter": [("ALTER", "CLUSTER")],
    "cluster-configure": [("ALTER_CONFIGS", "CLUSTER"), ("DESCRIBE", "CLUSTER")],
    "neighbor": [
        *(("ALL", resource, "orders") for resource in ("GROUP", "TRANSACTIONAL_ID")),
        *(("ALL", "TOPIC", name) for name in ("orders-value", "order", "other", "shared", "_schemas")),
    ],
}
EVERYBODY, READERS = " ".join(RIGHTS), "describe read write delete alter configure"
# The users who may send each request: if it concerns the subject orders-value, and if it concerns a subject of no topic.
READ = READERS, EVERYBODY
DELETE = "delete", "cluster-alter"
CONFIGURE = "configure", "cluster-configure"
OPEN = EVERYBODY, EVERYBODY
ALLOWED = {
    **dict.fromkeys(
        [
            "GET /schemas/ids/{id}",
            "GET /schemas/ids/{id}/schema",
            "GET /schemas/ids/{id}/subjects",
            "GET /schemas/ids/{id}/versions",
            "GET /schemas/guids/{guid}",
            "GET /schemas/guids/{guid}/ids",
            "POST /subjects/{subject}",
            "GET /subjects/{subject}/metadata",
            "GET /subjects/{subject}/versions",
            "GET /subjects/{subject}/versions/{version}",
            "GET /subjects/{subject}/versions/{version}/schema",
            "GET /subjects/{subject}/versions/{version}/referencedby",
            "POST /compatibility/subjects/{subject}/versions",
            "POST /compatibility/subjects/{subject}/versions/{version}",
            "GET /config/{subject}",
            "GET /mode/{subject}",
        ],
        READ,
    ),
    "POST /subjects/{subject}/versions": ("write", "cluster-alter"),
    "DELETE /subjects/{subject}": DELETE,
    "DELETE /subjects/{subject}/versions/{version}": DELETE,
    **{
        f"{method} /{kind}/{{subject}}": CONFIGURE
        for method in ("PUT", "DELETE")
        for kind in ("config", "mode")
    },
    **{
        f"{method} /{kind}": ("cluster-configure",) * 2
        for method in ("PUT", "DELETE")
        for kind in ("config", "mode")
    },
    "PUT /id-floor": ("cluster-alter",) * 2,
    **{
        f"GET /{path}": OPEN
        for path in ("", "schemas", "schemas/types", "subjects", "config", "mode", "id-floor", "contexts")
    },
}


@pytest.fixture(scope="module")
def as_user():
    options = AUTHORIZER | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": ",".join(f"{user}={PASSWORD}" for user in ("admin", *RIGHTS)),
        "super.users": "User:admin",
        "kbroker.audit.log": "off",
    }
    started, ended = queue.Queue(), threading.Event()

    def hold(api):
        started.put(api.url)
        ended.wait()

    with Broker(options) as broker:
        with logged_in(address_of(broker.bootstrap_servers), "admin") as admin:
            set_acls(
                admin, *(allow(*right, user=user) for user, rights in RIGHTS.items() for right in rights)
            )
        site, own = Site(requires_login=True), Credentials("PLAIN", "admin", PASSWORD)
        thread = threading.Thread(target=asyncio.run, args=(beside(broker, hold, site, own),))
        thread.start()
        try:
            url = started.get(timeout=LIMIT_S)

            def as_user(user):
                return Api(url, login=user and f"{user}:{PASSWORD}")

            for subject in "orders-value", "shared", "salaries-value":
                as_user("admin").register(subject, record(subject.partition("-")[0]))
            yield as_user
        finally:
            ended.set()
            thread.join()


def send(as_user, user, route, subject):
    """Send a request that changes nothing if it is allowed: its schema is incompatible, or its deletion comes too early."""
    method, path = route.split()
    known = as_user("admin").get(f"/subjects/{subject}/versions/1")
    path = path.format(subject=subject, version=1, id=known["id"], guid=known["guid"])
    body = {"POST": {"schema": '"int"'}, "PUT": {}}.get(method)
    return as_user(user).send(method, path + "?permanent=true" * (method == "DELETE"), body)


def test_every_route_states_who_may_use_it():
    assert {f"{method} {path}" for path, handlers in ROUTES.items() for method in handlers} == set(ALLOWED)


@pytest.mark.parametrize("route", ALLOWED)
def test_a_route_needs_a_login_and_exactly_its_permission(as_user, route):
    assert 401 == send(as_user, None, route, "shared").status
    assert list(ALLOWED[route]) == [
        " ".join(user for user in RIGHTS if 403 != send(as_user, user, route, subject).status)
        for subject in ("orders-value", "shared")
    ]


@pytest.mark.parametrize("route", ALLOWED)
def test_no_response_has_the_schema_of_a_topic_that_the_user_may_not_describe(as_user, route):
    assert '"salaries' not in str(send(as_user, "write", route, "salaries-value").body).replace("'", '"')


@pytest.mark.parametrize("query", ["", "?deleted=true", "?latestOnly=true", "?subjectPrefix=s", "?offset=1"])
@pytest.mark.parametrize("path", ["/subjects", "/schemas"])
def test_no_option_of_a_listing_shows_a_forbidden_subject(as_user, path, query):
    assert [True, False] == ["salaries" in str(as_user(user).get(path + query)) for user in ("admin", "read")]


def test_a_schema_of_several_subjects_shows_only_those_that_the_user_may_describe(as_user):
    [id] = {as_user("admin").register(subject, '"string"') for subject in ("salaries-key", "orders-key")}

    for end in "", "/subjects", "/versions":
        shown = str(as_user("read").get(f"/schemas/ids/{id}{end}?subject=salaries-key"))
        assert (True, False) == ("orders-key" in shown, "salaries" in shown)


@pytest.mark.parametrize("route", [route for route in ALLOWED if route.startswith("POST")])
@pytest.mark.parametrize("subjects", [("shared", "salaries-value"), ("salaries-value", "shared")])
def test_each_reference_of_a_schema_needs_its_permission(as_user, route, subjects):
    references = [{"name": subject, "subject": subject, "version": 1} for subject in subjects]
    path = route.split()[1].format(subject="orders-value", version=1)

    assert 403 == as_user("write").send("POST", path, {"schema": '"int"', "references": references}).status


@pytest.mark.parametrize("route", [route for route in ALLOWED if "/subjects/{subject}" in route])
def test_a_request_through_an_alias_needs_the_permissions_on_its_target_and_on_the_alias(as_user, route):
    method, path = route.split()
    body = {"schema": '"int"'} if method == "POST" else None
    for alias, target in ("other-key", "salaries-value"), ("hidden-key", "other-value"):
        as_user("admin").ok("PUT", f"/config/{alias}", {"alias": target})

        assert 403 == as_user("neighbor").send(method, path.format(subject=alias, version=1), body).status


@pytest.mark.parametrize(
    ("subject", "topic"),
    [
        ("a-key", "a"),
        ("A.b_c-9-value", "A.b_c-9"),
        ("a-key-value", "a-key"),
        ("a" * 249 + "-value", "a" * 249),
        ("a-value-b", None),
        ("a/b-value", None),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_subject_belongs_to_the_topic_before_its_last_suffix(subject, topic):
    assert topic == topic_of(subject)


@pytest.mark.parametrize(
    ("options", "has_logins"),
    [
        ({}, False),
        ({"requires_login": True, "insecure": True}, True),
        ({"behind_proxy": True}, True),
        ({"host": "0.0.0.0", "certificate": "file"}, True),
        ({"host": "0.0.0.0", "insecure": True}, False),
    ],
)
def test_a_registry_that_others_can_reach_requires_a_login_unless_it_is_insecure(options, has_logins):
    assert has_logins == Site(**options).has_logins
