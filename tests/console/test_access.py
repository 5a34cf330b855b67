"""The token, logins, foreign hosts and origins, --read-only, and the options that would expose a console."""

import shlex
import ssl
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.client.sasl import Credentials
from kbroker.client.schemas.settings import RegistrySettings
from kbroker.console import visitors
from kbroker.console.app import HERE, PAGES
from kbroker.console.catalogs import Catalogs
from kbroker.console.memory import Memory
from kbroker.console.site import Site
from kbroker.protocol.messages import security
from kbroker.security.sasl.scram import SHA_512
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD, allow, logged_in, set_acls
from tests.support.console import Visitor, console, hidden_fields
from tests.support.peers import Certificates, free_ports
from tests.support.raw_client import address_of, error_codes, produce_request, stored
from tests.support.raw_groups import commit, committed
from tests.support.registry import Api, RegistryProcess, record
from tests.support.storage import batch

TOKEN = "+123456789+bcde/="
PROXIED = ("--behind-proxy", "--url", "https://kafka.example.com")
FOREIGN = {"Origin": "https://example.com"}
# Only the paths come from the console's table. The access that each page needs is stated here.
PROTECTED_PATHS = [
    path.format(name="t", partition=0, offset=0, reset="1")
    for path, *_ in PAGES
    if path not in ("/login", "/logout")
]
CHANGING_PATHS = [
    "/new-topic",
    "/topics/t/records/0/0/resend",
    "/topics/t/records/0/0/edit",
    "/topics/t/send",
    "/topics/t/produce",
    "/topics/t/add-partitions",
    "/topics/t/configure",
    "/topics/t/empty",
    "/topics/t/delete",
    "/groups/t/reset",
    "/groups/t/resend",
    "/groups/t/delete",
]


@pytest.fixture(scope="module")
def with_logins():
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": f"anne={PASSWORD},bob={PASSWORD}",
        "connection.failed.authentication.delay.ms": 0,
        "kbroker.audit.log": "off",
    }
    with Broker(options) as running:
        yield running


def test_every_page_is_refused_without_the_token(running):
    stranger = Visitor(running.origin)

    assert {401} == {stranger.get(path).status for path in [*PROTECTED_PATHS, "/unknown"]}
    assert {401} == {stranger.post(path, confirmed=1).status for path in CHANGING_PATHS}
    assert 401 == stranger.get("/", token="ü" * 32).status
    assert {401} == {stranger.post("/login", console_token=each).status for each in ("", "token=", "x" * 32)}
    assert "/" == stranger.post("/login", user="anne", password="x").headers["location"]
    assert {} == stranger.cookies


def test_only_the_pages_that_make_changes_accept_a_post_and_each_needs_the_form_token(visitor):
    expected = dict.fromkeys(PROTECTED_PATHS, 405) | dict.fromkeys(CHANGING_PATHS, 403)

    assert expected == {path: visitor.post(path, form_token="guessed").status for path in PROTECTED_PATHS}


def test_a_wrong_token_in_the_address_does_not_replace_the_form_token(broker, visitor, topic):
    visitor.post(f"/topics/{topic}/delete?token=guessed", confirmed=1, form_token="")

    assert topic in broker.topics()


def test_a_stranger_cannot_send_a_large_form(running):
    assert "cannot exceed 64 KiB" in Visitor(running.origin).post("/login", user="x" * 66_000).text


def test_the_token_becomes_a_cookie_and_leaves_the_address(running):
    token, visitor = running.link.partition("=")[2], Visitor(running.origin)

    response = visitor.get("/topics", q="a", token=token)

    assert "/topics?q=a" == response.headers["location"]
    assert {"HttpOnly", "SameSite=lax"} <= set(response.headers["set-cookie"].split("; "))
    assert token not in response.headers["set-cookie"] + visitor.follow(response).body.decode()


@pytest.mark.parametrize(
    "target", ["//example.com", "/\\example.com", "https://example.com", "/\t/example.com"]
)
def test_a_pasted_link_logs_in_and_leads_to_no_other_site(running, target):
    visitor = Visitor(running.origin)

    assert "/" == visitor.post("/login", console_token=running.link, next=target).headers["location"]
    assert 200 == visitor.get("/").status


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "example.com"},
        {"Host": "localhost.example.com"},
        {"Host": "[::1"},
        {"Origin": "https://example.com"},
        {"Origin": "http://localhost:1"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "image"},
    ],
)
def test_a_foreign_host_or_origin_is_refused_even_with_the_token(broker, visitor, topic, headers):
    assert 403 == visitor.get("/topics", headers).status
    assert 403 == visitor.submit(f"/topics/{topic}/delete", headers, confirmed=1).status
    assert topic in broker.topics()


def test_a_link_on_another_site_opens_a_page_and_changes_nothing(broker, visitor, topic):
    link = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}

    response = visitor.get(f"/topics/{topic}/delete", link, confirmed=1)

    assert f"Delete {topic}?" in response.text
    assert "default-src 'self'" in response.headers["content-security-policy"]
    assert 403 == visitor.post(f"/topics/{topic}/delete", confirmed=1, form_token="guessed").status
    assert topic in broker.topics()


@pytest.mark.slow
def test_a_read_only_console_behind_a_proxy_wants_the_token_of_a_broker_without_logins(broker, topic):
    [port] = free_ports(1)
    options = (*PROXIED, "--read-only", "--port", str(port))
    with console(broker.bootstrap_servers, *options, KBROKER_CONSOLE_TOKEN=TOKEN) as running:
        visitor, public = Visitor(f"http://127.0.0.1:{port}"), {"Host": "kafka.example.com"}
        assert TOKEN not in running.link
        assert 401 == visitor.get("/", public).status
        assert 401 == visitor.follow(visitor.post("/login", user="anne", password="x")).status

        assert "Secure" in visitor.get(f"/?token={TOKEN}", public).headers["set-cookie"]

        assert "Produce Delete" not in (shown := visitor.get(f"/topics/{topic}", public)).text
        assert 200 == shown.status
        for path in CHANGING_PATHS:
            assert "--read-only" in visitor.post(path, public, confirmed=1).text


@pytest.mark.slow
def test_a_shared_console_takes_a_login_over_https_and_limits_the_attempts(with_logins, tmp_path):
    certificates, [port] = Certificates.make(tmp_path), free_ports(1)
    url = f"https://localhost:{port}"
    options = (
        "--port",
        str(port),
        "--url",
        url,
        "--behind-proxy",
        "--https-cert",
        str(certificates.keystore),
    )
    with console(with_logins.bootstrap_servers, *options) as running:
        visitor = Visitor(url, tls=ssl.create_default_context(cafile=certificates.ca))
        assert "/login?next=%2Ftopics" == visitor.get("/topics").headers["location"]
        visitor.get(running.link.removeprefix(url))
        assert 303 == visitor.get("/topics").status  # the token is no login

        refusals = [visitor.post("/login", user="bob", password="wrong").status for _ in range(6)]
        assert 429 == visitor.post("/login", user="bob", password=PASSWORD).status
        assert 403 == visitor.post("/login", FOREIGN, user="anne", password=PASSWORD).status
        response = visitor.post("/login", user="anne", password=PASSWORD, next="/topics")
        assert {"HttpOnly", "Secure"} <= set(response.headers["set-cookie"].split("; "))
        page = visitor.follow(response)
        cookies = dict(visitor.cookies)
        visitor.post("/logout")
        visitor.cookies = cookies

        assert [401] * 5 + [429] == refusals
        assert "anne Log out" in page.text
        assert PASSWORD not in page.text + str(cookies)
        assert 303 == visitor.get("/topics").status


def test_a_console_on_loopback_acts_with_the_user_of_its_options_behind_the_token(with_logins):
    with console(with_logins.bootstrap_servers, "--sasl-user", "anne", KBROKER_PASSWORD=PASSWORD) as running:
        page = Visitor.with_link(running.link).get("/topics")

        assert "--sasl-user anne" in page.text
        assert " anne Log in as another user " in page.text
        assert "/login?next=%2Ftopics" == page.link("Log in as another user")
        assert PASSWORD not in page.text
        assert (
            "/" == Visitor(running.origin).post("/login", user="bob", password=PASSWORD).headers["location"]
        )


@pytest.fixture(scope="module")
def privileged():
    """A console that logs in as a super user. Everything in its cluster has "secret" in its name or content."""
    options = AUTHORIZER | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512,PLAIN",
        "kbroker.sasl.users": ",".join(f"{user}={PASSWORD}" for user in ("admin", "anne", "secret-user")),
        "super.users": "User:admin;User:secret-user",
        "kbroker.audit.log": "off",
    }
    own, password = ("--sasl-user", "admin"), {"KBROKER_PASSWORD": PASSWORD}
    inherit = {"KBROKER_SCHEMA_REGISTRY_LOGIN": "SASL_INHERIT"}
    with (
        Broker(options) as broker,
        logged_in(address_of(servers := broker.bootstrap_servers), "secret-user") as admin,
        RegistryProcess(servers, "--behind-proxy", *own, **password) as registry,
        console(servers, *own, "--schema-registry", registry.url, **password, **inherit) as running,
    ):
        for topic in "t", "secret-topic":
            admin.create(topic)
            admin.ask(produce_request(topic, bytes(batch(b"secret-value").view)), 9)
        for group in "t", "secret-group":
            assert 0 == commit(admin, group, {("t", 0): 0, ("secret-topic", 0): 0})
        for subject in "t-value", "secret-topic-value":
            Api(registry.url, login=f"admin:{PASSWORD}").register(subject, record("secret_field"))
        yield SimpleNamespace(broker=broker, admin=admin, link=running.link)


def visitor_of(privileged, user):
    visitor = Visitor.with_link(privileged.link)
    visitor.follow(visitor.post("/login", user=user, password=PASSWORD))
    return visitor


@pytest.mark.slow
def test_a_user_who_logs_in_sees_nothing_with_the_rights_of_the_console_or_of_another_user(privileged):
    names = {"brokers": "0", "schemas": "t-value", "schema-ids": "1"}
    paths = [
        row.path.format(name=names.get(row.path.split("/")[1], "t"), partition=0, offset=0, reset="1")
        for row in PAGES
        if not row.path.startswith("/log")
    ]
    set_acls(privileged.admin, allow("READ", "TOPIC", "other", user="secret-user"))

    def revealing(visitor):
        return {path for path in paths if b"secret" in visitor.get(path).body}

    of_console = revealing(Visitor.with_link(privileged.link))
    of_admin = revealing(visitor_of(privileged, "admin"))

    assert set() == revealing(visitor_of(privileged, "anne"))
    expected = {"/topics", "/topics/t", "/groups", "/groups/t", "/schemas", "/schemas/t-value", "/acls"}
    assert expected <= of_console & of_admin


@pytest.mark.slow
@pytest.mark.parametrize("path", [path for path in CHANGING_PATHS if path != "/groups/t/resend"])
def test_a_user_who_may_only_read_changes_nothing_with_the_rights_of_the_console(privileged, path):
    def state():
        topics = {name: stored(privileged.admin, name) for name in privileged.broker.topics()}
        return topics, committed(privileged.admin, "t")

    rights = [("READ", "TOPIC"), ("DESCRIBE_CONFIGS", "TOPIC"), ("DESCRIBE", "GROUP")]
    set_acls(privileged.admin, *(allow(*right, "*") for right in rights))
    anne, before = visitor_of(privileged, "anne"), state()
    previews = {"/topics/t/send": {"topic": "secret-topic"}, "/groups/t/reset": {"to": "end"}}
    target = "fresh" if path == "/new-topic" else "secret-topic"
    fields = {"topic": target, "value": "1000", "config": "retention.ms", "partitions": 2}
    if path in previews:
        fields |= previews[path] | hidden_fields(
            Visitor.with_link(privileged.link).get(path, **previews[path])
        )
        fields.pop("form_token")

    page = anne.submit(path, **fields | {"confirmed": 1})

    assert (403, before) == (page.status, state()), page.text
    assert "acl allow User:anne" in page.text


@pytest.mark.slow
def test_a_form_token_is_valid_only_in_its_own_session(privileged):
    holder, admin = Visitor.with_link(privileged.link), visitor_of(privileged, "admin")
    sessions = holder, admin, visitor_of(privileged, "admin")
    tokens = [hidden_fields(each.get("/new-topic"))["form_token"] for each in sessions]

    for token in tokens[0], tokens[2], "":
        assert "another login session" in admin.post("/new-topic", form_token=token, topic="fresh").text


@pytest.mark.slow
def test_a_login_as_another_user_ends_the_former_session_unless_it_fails(privileged):
    set_acls(privileged.admin)
    visitor, copy = visitor_of(privileged, "admin"), Visitor.with_link(privileged.link)
    copy.cookies = {name: value for name, value in visitor.cookies.items() if "login" in name}

    assert 401 == visitor.post("/login", user="anne", password="wrong").status
    assert "secret-topic" in copy.get("/topics").text
    response = visitor.post("/login", user="anne", password=PASSWORD, next="//example.com")

    assert "/" == response.headers["location"]
    assert "secret-topic" not in visitor.get("/topics").text
    assert 401 == copy.get("/topics").status


@pytest.mark.slow
@pytest.mark.parametrize("step", ["button", "link", "pasted link"])
def test_a_browser_whose_login_has_ended_becomes_the_consoles_user_only_by_an_explicit_step(privileged, step):
    visitor = visitor_of(privileged, "anne")
    assert "Continue as" not in visitor.get("/login").text

    visitor.post("/logout")

    asked = visitor.follow(visitor.get("/topics"))
    assert ("Your login has ended" in asked.text, "Continue as admin" in asked.text) == (True, True)
    if step == "link":
        back = visitor.get("/topics", token=privileged.link.partition("=")[2])
    else:
        typed = {"as_console": 1} if step == "button" else {"console_token": privileged.link}
        back = visitor.post("/login", **hidden_fields(asked), **typed)
    assert "secret-topic" in visitor.follow(back).text


@pytest.mark.slow
def test_the_link_keeps_a_login_and_continuing_as_the_consoles_user_ends_it(privileged):
    visitor, copy = visitor_of(privileged, "anne"), Visitor.with_link(privileged.link)
    copy.cookies = dict(visitor.cookies)

    assert (
        "anne Log out" in visitor.follow(visitor.get("/topics", token=privileged.link.partition("=")[2])).text
    )
    visitor.post("/login", as_console=1)

    assert 303 == copy.get("/topics").status


def test_an_ended_login_does_not_lock_a_browser_out_of_brokers_without_logins(running):
    visitor = Visitor.with_link(running.link)
    [name] = visitor.cookies
    visitor.cookies[name.replace("token", "login")] = "of an earlier console"

    assert "Continue without a login" in visitor.follow(visitor.get("/topics")).text
    assert 200 == visitor.follow(visitor.post("/login", as_console=1, next="/topics")).status


@pytest.mark.slow
def test_a_former_password_changes_nothing_over_an_open_connection_and_ends_its_session(privileged):
    def set_password(password):
        salted = SHA_512.salted_password(password, b"salt", 4096)
        new = security.ScramCredentialUpsertion(
            name="cy", mechanism=SHA_512.code, iterations=4096, salt=b"salt", salted_password=salted
        )
        request = security.AlterUserScramCredentialsRequest(deletions=[], upsertions=[new])
        assert not any(error_codes(privileged.admin.ask(request, 0)))

    set_password(PASSWORD)
    set_acls(privileged.admin, allow("ALL", "TOPIC", "*", user="cy"))
    cy = visitor_of(privileged, "cy")
    cy.cookies = {name: value for name, value in cy.cookies.items() if "token" not in name}
    form = hidden_fields(cy.get("/new-topic"))

    set_password("another")
    response = cy.post("/new-topic", **form, topic="fresh", partitions=1)

    assert response.headers["location"].startswith("/login")
    assert "fresh" not in privileged.broker.topics()
    assert 401 == cy.get("/topics").status


def test_only_the_token_and_the_cookie_of_a_session_open_that_session():
    known = visitors.Visitors(TOKEN)
    holder, anne = known.by_token(TOKEN), known.log_in(Credentials("PLAIN", "anne", "x"))
    other = visitors.Visitors(TOKEN[::-1]).by_token(TOKEN[::-1])
    texts = ["", TOKEN, TOKEN[:-1], f"{TOKEN}x", TOKEN.upper(), "anne", other.cookie]
    texts += [text for each in (holder, anne) for text in (each.cookie, each.cookie[:-1], each.form_token)]

    assert [[TOKEN], [holder.cookie], [anne.cookie]] == [
        list(filter(find, texts)) for find in (known.by_token, known.by_token_cookie, known.by_login_cookie)
    ]
    assert anne.cookie != known.log_in(anne.login).cookie


def test_a_login_forgives_only_the_failed_attempts_of_its_user():
    known = visitors.Visitors(TOKEN)
    assert all(known.may_attempt(user) for user in ["anne", "bob"] * 5)

    known.log_in(Credentials("PLAIN", "anne", "x"))

    assert [True, False] == [known.may_attempt(user) for user in ("anne", "bob")]


def test_visitors_share_no_observations_and_no_schemas_that_were_read_with_a_login():
    known, memory = visitors.Visitors(TOKEN), Memory("cluster", None)
    logins = [Credentials("PLAIN", *each) for each in (("anne", "x"), ("anne", "y"), ("bob", "x"))]
    sessions = [known.by_token(TOKEN), *map(known.log_in, logins)]
    catalogs = Catalogs(RegistrySettings((), inherits_login=True))
    opened = [catalogs.of(each.login) for each in sessions]

    catalogs.tidy({logins[0]})

    assert 4 == len({id(memory.observed_by(each)) for each in sessions}) == len(set(map(id, opened)))
    assert [True, True, False, False] == [catalogs.of(each.login) in opened for each in sessions]


@pytest.mark.parametrize(
    ("options", "is_shared"),
    [
        ({}, False),
        ({"host": "::1", "url": "http://localhost:1"}, False),
        ({"behind_proxy": True, "url": "https://localhost"}, True),
        ({"host": "0.0.0.0", "url": "https://localhost", "certificate": "file"}, True),
        ({"url": "https://kafka.example.com", "certificate": "file"}, True),
    ],
)
def test_a_console_is_shared_if_its_address_its_url_or_a_proxy_lets_others_reach_it(options, is_shared):
    assert is_shared == Site(TOKEN, **options).is_shared


def test_a_shared_console_refuses_a_client_certificate_of_its_own(broker, tmp_path):
    certificate = str(Certificates.make(tmp_path).keystore)
    arguments = ["console", "--port", "0", "-b", broker.bootstrap_servers, *PROXIED, "--cert", certificate]

    assert "each user logs in" in CliRunner().invoke(main, arguments).stderr


def test_logins_end_with_their_time_and_one_user_pushes_out_only_their_own(monkeypatch):
    known = visitors.Visitors(TOKEN)
    bob = known.log_in(Credentials("PLAIN", "bob", "x"))
    annes = [known.log_in(Credentials("PLAIN", "anne", "x")) for _ in range(visitors.LOGINS_MAX + 1)]

    assert [bob, None, annes[-1]] == [
        known.by_login_cookie(each.cookie) for each in (bob, annes[0], annes[-1])
    ]
    monkeypatch.setattr(visitors, "LOGIN_SECONDS", -1)
    assert known.by_login_cookie(bob.cookie) is None


@pytest.mark.parametrize(
    "options, fix",
    [
        ("--listen 0.0.0.0", "Pass --https-cert FILE, or --behind-proxy"),
        ("--url https://kafka.example.com", "or --behind-proxy"),
        ("--listen 0.0.0.0 --behind-proxy", "with --url"),
        ("--behind-proxy --url http://kafka.example.com", "Use https://kafka.example.com"),
        (f"--url http://localhost:1 --https-cert {shlex.quote(__file__)}", "does not use TLS"),
        ("--behind-proxy --url https://anne@kafka.example.com", "not of the form"),
        ("--behind-proxy --url kafka.example.com", "not of the form"),
        ("--behind-proxy --url https://example.com/kafka", "has a path"),
        ("--listen 0.0.0.0:80", "--port"),
        (f"--https-cert {shlex.quote(__file__)}", "a PEM certificate chain"),
        (f"--https-key {shlex.quote(__file__)}", "needs --https-cert"),
        (f"{' '.join(PROXIED)} --sasl-user anne", "each user logs in"),
    ],
)
def test_options_that_would_expose_the_console_are_refused_with_their_fix(options, fix):
    arguments = ["console", "--port", "0", *shlex.split(options)]

    result = CliRunner().invoke(main, arguments, env={"KBROKER_PASSWORD": PASSWORD})

    assert 0 != result.exit_code
    assert fix in result.stderr


def test_a_short_token_and_a_taken_port_are_refused(running):
    port = running.origin.rpartition(":")[2]

    assert "fewer than 16" in CliRunner().invoke(main, ["console"], env={"KBROKER_CONSOLE_TOKEN": "x"}).stderr
    assert "is already in use" in CliRunner().invoke(main, ["console", "--port", port]).stderr


@pytest.mark.parametrize(
    ("name", "kind"),
    [("console.css", "text/css"), ("console.js", "text/javascript"), ("icon.svg", "image/svg+xml")],
)
def test_a_static_file_is_sent_whole_to_a_stranger_and_not_again_while_it_is_unchanged(running, name, kind):
    stranger, content = Visitor(running.origin), (HERE / "static" / name).read_bytes()

    first = stranger.get(f"/static/{name}", {"Range": "bytes=0-1,3-4"})
    again = stranger.get(f"/static/{name}", {"If-None-Match": first.headers["etag"]})
    changed = stranger.get(f"/static/{name}", {"If-None-Match": '"older"'})

    assert (200, kind, content) == (first.status, first.headers.get_content_type(), first.body)
    assert [(304, b""), (200, content)] == [(each.status, each.body) for each in (again, changed)]


@pytest.mark.parametrize("name", ["none.css", "../app.py", "%2e%2e/app.py", "%00"])
def test_no_other_file_is_served(visitor, name):
    assert 404 == visitor.get(f"/static/{name}").status
