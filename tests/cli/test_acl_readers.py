"""`kbroker acl list --topic` says who may read, and the broker agrees."""

import pytest

from kbroker.cli import common
from kbroker.cli.terminal import output
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD

USERS = ["admin", "anne", "bob", "carl", "dora"]
OPTIONS = AUTHORIZER | {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN",
    "kbroker.sasl.users": ",".join(f"{user}={PASSWORD}" for user in USERS),
    "super.users": "User:admin",
    "allow.everyone.if.no.acl.found": "true",
    "kbroker.audit.log": "off",
}
GRANTS = [
    "allow anne describe --cluster",
    "allow anne consume --topic shop. --prefixed",
    "allow bob consume --topic shop.pay",
    "deny bob all --topic shop. --prefixed --host 127.0.0.0/8",
    "allow carl produce --topic shop.pay",
    "deny admin all --topic shop.pay",
]


@pytest.fixture(scope="module")
def broker():
    with Broker(config=OPTIONS) as running:
        for name in "shop.pay", "open":
            running.create_topic(name)
        yield running


@pytest.fixture
def run(cli, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)

    def as_user(words, user="admin", **expected):
        return cli(*words.split(" "), "--sasl-user", user, "--sasl-mechanism", "PLAIN", **expected)

    for grant in GRANTS:
        as_user(f"acl {grant}")
    return as_user


def test_exactly_the_listed_readers_can_consume(run):
    done = run("acl list --topic shop.pay --topic open --readers -o json")

    assert [
        ("shop.pay", "User:admin", "*", True),
        ("shop.pay", "User:anne", "*", True),
        ("shop.pay", "User:bob", "*", True),
        ("shop.pay", "User:bob", "127.0.0.0/8", False),
        ("shop.pay", "User:*", "*", False),
        ("open", "User:admin", "*", True),
        ("open", "User:*", "*", True),
    ] == [(row["topic"], row["principal"], row["host"], row["may_read"]) for row in done.json]
    assert "" == done.err
    for topic in "shop.pay", "open":
        run(f"produce {topic}", stdin=b"a\n")
    assert ["admin", "anne"] == [
        user for user in USERS if not run("consume shop.pay -e", user, code=None).code
    ]
    run("consume open -e", "dora")


def test_a_script_gets_only_acls_on_stdout_and_the_answer_on_stderr(run):
    done = run("acl list bob --topic shop.pay")

    assert ["DENY", "ALLOW"] == [row[2] for row in done.rows]
    assert [
        "User:bob may read shop.pay: ALLOW READ on shop.pay",
        "User:bob from 127.0.0.0/8 may not read shop.pay: DENY ALL on prefix shop. from 127.0.0.0/8 overrides "
        "ALLOW READ on shop.pay",
    ] == done.err.splitlines()
    assert "" == run("acl list --topic shop. --prefixed").err == run("acl list --topic * --group open").err


def test_a_terminal_shows_the_readers_after_the_acls(run, monkeypatch):
    for module in output, common:
        monkeypatch.setattr(module, "on_terminal", lambda: True)

    done = run("acl list --topic shop.pay")

    acls, readers = done.out.split("Who may read")
    assert ("PREFIXED" in acls, "super user" in readers, "") == (True, True, done.err)
    assert "Who may read" not in run("acl list").out


def test_a_user_who_may_not_see_the_brokers_options_is_told_what_is_missing(run):
    done = run("acl list --topic shop.pay --topic open --readers", "anne")

    reason = "DENY ALL on shop.pay (this does not apply to a super user)"
    assert ["shop.pay", "User:admin", "*", "no", reason] in done.rows
    assert "super user" not in [row[4] for row in done.rows]
    assert ["open", "User:*", "*", "-"] == done.rows[-1][:4]
    assert "super users may read too, and are not listed" in done.err

    run("acl allow anne describe-configs --cluster")
    done = run("acl list --topic shop.pay --readers", "anne")
    run("acl remove anne describe-configs --cluster")

    assert (["shop.pay", "User:admin", "*", "yes", "super user"], "") == (done.rows[0], done.err)


@pytest.mark.parametrize("words", ["", " --topic *", " --topic shop. --prefixed", " --topic open --group g"])
def test_readers_are_listed_only_for_single_topics(cli, words):
    assert "--readers needs --topic" in cli(*f"acl list --readers{words}".split(), code=2).err


def test_without_an_authorizer_every_client_may_read(cli):
    with Broker() as plain:
        address = "-b", plain.bootstrap_servers

        assert "every client may read" in cli("acl", "list", "--topic", "t", *address, code=1).err
        assert "every client may read" not in cli("acl", "list", *address, code=1).err
