"""The token, logins, foreign hosts and origins, --read-only, and the options that would expose a console."""

import shlex
import ssl

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.client.sasl import Credentials
from kbroker.console import visitors
from kbroker.console.app import HERE, PAGES
from kbroker.testing import Broker
from tests.support.acls import PASSWORD
from tests.support.console import Visitor, console
from tests.support.peers import Certificates, free_ports

TOKEN = "+123456789+bcde/="
PROXIED = ("--behind-proxy", "--url", "https://kafka.example.com")
# Only the paths come from the console's table. The access that each page needs is stated here.
PROTECTED_PATHS = [
    path.format(name="t", partition=0, offset=0) for path, *_ in PAGES if path not in ("/login", "/logout")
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
    assert "/" == stranger.post("/login", user="anne", password="x").headers["location"]
    assert {} == stranger.cookies


def test_only_the_pages_that_make_changes_accept_a_post_and_each_needs_the_form_token(visitor):
    expected = dict.fromkeys(PROTECTED_PATHS, 405) | dict.fromkeys(CHANGING_PATHS, 403)

    assert expected == {path: visitor.post(path, form_token="guessed").status for path in PROTECTED_PATHS}


def test_a_stranger_cannot_send_a_large_form(running):
    assert "cannot exceed 64 KiB" in Visitor(running.origin).post("/login", user="x" * 66_000).text


def test_the_token_becomes_a_cookie_and_leaves_the_address(running):
    token, visitor = running.link.partition("=")[2], Visitor(running.origin)

    answer = visitor.get("/topics", q="a", token=token)

    assert "/topics?q=a" == answer.headers["location"]
    assert "HttpOnly" in answer.headers["set-cookie"]
    assert token not in answer.headers["set-cookie"] + visitor.follow(answer).body.decode()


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

    answer = visitor.get(f"/topics/{topic}/delete", link, confirmed=1)

    assert f"Delete {topic}?" in answer.text
    assert "default-src 'self'" in answer.headers["content-security-policy"]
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
        page = visitor.follow(visitor.post("/login", user="anne", password=PASSWORD, next="/topics"))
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
