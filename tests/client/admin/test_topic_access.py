"""Who may read a topic. tests/cli/test_acl_readers.py compares the answer with what a broker does."""

from ipaddress import ip_address, ip_network
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from kbroker.client.admin import topic_access
from kbroker.client.admin.topic_access import Policy, TopicRules
from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import Operation, Resource
from tests.support.acls import allow, deny

CLOSED, OPEN = Policy(frozenset(), False), Policy(frozenset(), True)
NOBODY_ELSE = ("User:*", "*", False, "no ACL allows READ")
HOSTS = ["*", "*", "10.0.0.0/29", "10.0.0.0/30", "10.0.0.4/30", "10.0.0.0/31", "10.0.0.0", "10.0.0.5"]
HOSTS += ["10.0.0.8/31", "0:0:0:0:0:0:0:1", "::/126", "0.0.0.0/0", "localhost"]
ADDRESSES = [*(f"10.0.0.{last}" for last in range(11)), "::", "::1", "::2", "::9", "192.0.2.1"]


def rows(*acls, policies=(CLOSED,), user=None, **options):
    rules = TopicRules("orders", acls, dict(enumerate(policies, 1)), **options)
    return [tuple(row[1:]) for row in rules.rows(user)]


def looked_up(found, principal, address):
    """Read the rows as the manual says: the user's rows, and then the most specific host."""
    own = [row for row in found if row[0] == principal] or [row for row in found if row[0] == "User:*"]
    matching = [row for row in own if row[1] == "*" or ip_address(address) in ip_network(row[1])]
    return max(matching, key=lambda row: -1 if row[1] == "*" else ip_network(row[1]).prefixlen)[2]


def test_the_rows_give_the_authorizers_answer_for_every_user_and_address():
    random = Random(1)
    for _ in range(300):
        acls = [
            random.choice([allow, allow, deny])(
                random.choice(["READ", "READ", "ALL", "WRITE"]),
                "TOPIC",
                random.choice(["orders", "orders", "ord", "*", "other"]),
                user=random.choice(["anne", "bob", "root", "*"]),
                host=random.choice(HOSTS),
                prefixed=random.random() < 0.3,
            )
            for _ in range(random.randrange(9))
        ]
        policy = Policy(frozenset({"User:root"}), random.random() < 0.3)
        index = AclIndex(policy.super_users, open_by_default=policy.is_open_by_default)
        for acl in acls:
            index.add(acl)

        found = rows(*acls, policies=[policy])

        for principal in "User:anne", "User:bob", "User:root", "User:stranger":
            for address in ADDRESSES:
                allowed = index.operations(principal, address, Resource.TOPIC, "orders") >> Operation.READ & 1
                assert bool(allowed) == looked_up(found, principal, address), (acls, principal, address)


def test_readers_come_first_and_rows_that_add_nothing_are_omitted():
    assert [
        ("User:zoe", "*", True, "ALLOW ALL on all topics and ALLOW READ on orders"),
        ("User:bob", "*", False, "DENY READ on orders"),
        NOBODY_ELSE,
    ] == rows(
        allow("WRITE", "TOPIC", "orders", host="10.0.0.1"),
        allow("READ", "GROUP", "orders"),
        deny("READ", "TOPIC", "orders", user="bob"),
        allow("ALL", "TOPIC", "*", user="zoe"),
        allow("READ", "TOPIC", "orders", user="zoe"),
    )


def test_a_user_without_acls_gets_its_own_row_if_it_is_asked_for():
    everybody = allow("READ", "TOPIC", "orders", user="*")

    assert [("User:new", "*", True, "ALLOW READ on orders for User:*")] == rows(everybody, user="User:new")


def test_a_user_who_may_change_the_acls_is_listed():
    assert [
        ("User:anne", "*", False, "no ACL allows READ, but may change the ACLs, with ALTER on the cluster"),
        NOBODY_ELSE,
    ] == rows(allow("ALTER", "CLUSTER"), allow("DESCRIBE", "CLUSTER", user="bob"))


def test_a_reader_who_may_not_describe_the_topic_is_marked():
    [anne, _] = rows(allow("READ", "TOPIC", "orders"), deny("DESCRIBE", "TOPIC", "orders"))

    assert anne[2]
    assert "DESCRIBE is denied" in anne[3]


def test_cluster_action_lets_a_user_read_only_where_followers_use_fetch():
    assert [NOBODY_ELSE] == rows(allow("CLUSTER_ACTION", "CLUSTER"))
    assert [True, False] == [row[2] for row in rows(allow("CLUSTER_ACTION", "CLUSTER"), serves_replicas=True)]


def test_a_principal_that_is_not_a_user_matches_nobody_unless_a_plugin_may_build_it():
    devs = allow("READ", "TOPIC", "orders")._replace(principal="Group:devs")
    ops = deny("READ", "TOPIC", "orders")._replace(principal="Group:ops")

    [own, others], built = rows(devs), rows(devs, ops, builds_principals=True)

    assert (("Group:devs", "*", False), True, NOBODY_ELSE) == (own[:3], "matches nobody" in own[3], others)
    assert [None, False, False] == [row[2] for row in built]
    assert "only if principal.builder.class" in built[0][3]


def test_brokers_that_disagree_are_named():
    policies = [CLOSED, Policy(frozenset({"User:old"}), False), Policy(frozenset({"User:old"}), False)]

    assert [("User:old", "*", True, "super user (on brokers 2, 3)"), NOBODY_ELSE] == rows(policies=policies)
    assert [("User:*", "*", True, "no authorizer (on broker 2)")] == rows(
        policies=[CLOSED, Policy(has_authorizer=False)]
    )


@pytest.mark.parametrize(
    ("policies", "may_read"), [([CLOSED], False), ([OPEN], True), ([], None), ([CLOSED, Policy()], None)]
)
def test_the_default_decides_only_for_a_topic_without_acls(policies, may_read):
    assert [may_read] == [row[2] for row in rows(policies=policies)]
    assert [False] == [row[2] for row in rows(allow("WRITE", "TOPIC", "orders"), policies=policies)]


async def test_an_older_kafka_hides_its_super_users_and_ignores_networks(monkeypatch):
    async def ask_each(nodes, ask):
        return {1: await ask(1)}

    hidden = [SimpleNamespace(name="super.users", value=None, is_sensitive=True)]
    monkeypatch.setattr(topic_access, "describe_configs", AsyncMock(return_value=hidden))
    monkeypatch.setattr(
        topic_access.acl_calls,
        "describe",
        AsyncMock(return_value=[allow("CLUSTER_ACTION", "CLUSTER", user="b")]),
    )
    connection = AsyncMock(return_value=SimpleNamespace(features={}))
    cluster = SimpleNamespace(
        any=connection, metadata=AsyncMock(), brokers={1: None, 2: None}, ask_each=ask_each
    )
    acls = [allow("READ", "TOPIC", "orders"), deny("READ", "TOPIC", "orders", host="10.0.0.0/8")]

    found, [silent, secret] = await topic_access.readers_of(cluster, ["orders"], acls)

    assert [("User:anne", "*", True), ("User:b", "*", True), ("User:*", "*", False)] == [
        row[1:4] for row in found
    ]
    assert "broker 2 are not listed" in silent
    assert "The brokers hide super.users" in secret
