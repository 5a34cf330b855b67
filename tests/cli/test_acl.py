"""`kbroker acl`, and the other verbs as a user with few permissions."""

import pytest

from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD

ANNE = ("--sasl-user", "anne")


@pytest.fixture(scope="module")
def broker():
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
        "super.users": "User:admin",
        "kbroker.audit.log": "off",
    }
    with Broker(config=AUTHORIZER | options) as running:
        yield running


@pytest.fixture
def acl(cli, monkeypatch):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    return lambda words, **expected: cli("acl", *words.split(" "), "--sasl-user", "admin", **expected)


def test_a_user_produces_and_consumes_only_while_allowed(cli, acl, topic):
    assert "kbroker acl allow" in cli("produce", topic, *ANNE, stdin=b"early\n", code=1).err

    assert 3 == len(acl(f"allow anne produce consume --topic {topic} --group readers").rows)
    cli("produce", topic, *ANNE, stdin=b"allowed\n")
    assert "allowed\n" == cli("consume", topic, "--group", "readers", "--stop-at-end", *ANNE).out
    assert 3 == len(cli("topic", "describe", topic, *ANNE).rows)
    assert (
        "CLUSTER_AUTHORIZATION_FAILED" in cli("acl", "allow", "anne", "all", "--cluster", *ANNE, code=1).err
    )

    assert 1 == len(acl("remove anne produce").rows)
    assert "AUTHORIZATION_FAILED" in cli("produce", topic, *ANNE, stdin=b"late\n", code=1).err


def test_a_denied_consumer_is_told_what_it_may_not_do(cli, acl, broker):
    topic = broker.create_topic("described-only")
    acl(f"allow anne describe --topic {topic}")

    assert f"{topic}-0 cannot be read: you may not" in cli("consume", topic, *ANNE, code=1).err


def test_a_list_shows_the_acls_that_apply_by_prefix_and_to_everybody(acl):
    acl("allow User:bob DescribeConfigs --topic shop. --prefixed --host ::1")
    acl("deny * all --topic shop.orders")
    acl("allow bob read --topic other")

    assert [
        ["User:bob", "0:0:0:0:0:0:0:1", "ALLOW", "DESCRIBE_CONFIGS", "TOPIC", "PREFIXED", "shop."],
        ["User:*", "*", "DENY", "ALL", "TOPIC", "LITERAL", "shop.orders"],
    ] == acl("list bob --topic shop.orders").rows
    assert ["shop."] == [each["resource"] for each in acl("remove bob --host ::1 --output json").json]


def test_removing_what_a_user_may_do_keeps_the_denials(acl):
    acl("allow carl read,write --topic *")
    acl("deny carl read --topic secret")

    assert ["ALLOW", "ALLOW"] == [row[2] for row in acl("remove carl").rows]
    assert "no ALLOW ACL" in acl("remove carl", code=1).err
    assert "" == acl("remove carl --if-exists").out
    assert ["DENY"] == [row[2] for row in acl("remove carl --deny").rows]


@pytest.mark.parametrize(
    ("words", "cure"),
    [
        ("dora read", "name a resource"),
        ("dora reed --topic t", "did you mean read"),
        ("dora , --topic t", "no operation"),
        ("dora write --group g", "the operations of a group"),
        ("dora read write --group g", "leave it out"),
        ("dora read --topic shop.*", "--prefixed"),
        ("dora read --topic * --prefixed", "without --prefixed"),
        ("dora read --topic a,b", "an option of its own"),
        ("dora read --topic t --host localhost", "names do not work"),
        ("dora read --topic t --host 10.0.0.0/33", "a network such as"),
        ("dora read --topic t --host 10.1.2.3/8", "write 10.0.0.0/8 for that whole network"),
        ("dora read --topic t --host ::ffff:10.0.0.0/104", "without ::ffff:"),
        ("dora\r read --topic t", "invisible"),
    ],
)
def test_an_acl_that_would_never_apply_is_refused(acl, words, cure):
    assert cure in acl(f"deny {words}", code=2).err


def test_a_denial_says_what_was_denied_and_how_to_allow_it(cli, acl):
    denied = cli("produce", "closed", *ANNE, stdin=b"a\n", code=1).err

    assert "you may not use or create the topic 'closed'" in denied
    assert "kbroker acl allow USER OPERATION --cluster" in cli("user", "list", *ANNE, code=1).err


def test_allowing_a_consumer_only_its_topic_tells_of_the_group(acl, on_cluster):
    assert "kbroker acl allow zoe consume --group NAME" in acl("allow zoe consume --topic news").err
    assert on_cluster == acl("allow zoe consume --topic news --group zoe").err
    acl("remove zoe")
