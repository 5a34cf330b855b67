"""`AclChange`: who loses access through new ACLs. No broker runs here."""

import pytest

from kbroker.client.admin.topic_access import Policy
from kbroker.client.preview.lockouts import AclChange
from tests.support.acls import allow, deny

ADMIN = frozenset(["User:admin"])
OPEN, CLOSED, HIDDEN = [Policy(ADMIN, True)], [Policy(ADMIN, False)], [Policy()]
OWN, BOBS = allow("ALTER", "CLUSTER"), allow("DESCRIBE", "CLUSTER", user="bob")
HERE, ELSEWHERE = "10.0.0.1", "192.0.2.0/24"


def lockouts(present, new, policies=OPEN, caller="User:anne"):
    return AclChange(present, new, policies).lockouts(caller, HERE)


@pytest.mark.parametrize(
    ("present", "new", "policies", "cause"),
    [
        ([], [BOBS], OPEN, "closed"),
        ([], [BOBS], [Policy(ADMIN, None)], "closed"),
        ([], [deny("ALL", "CLUSTER", user="bob")], OPEN, "closed"),
        ([], [allow("DESCRIBE", "CLUSTER")], OPEN, "closed"),
        ([], [OWN._replace(host=ELSEWHERE)], OPEN, "closed"),
        ([allow("READ", "TOPIC", "t")], [allow("READ", "TOPIC", "u"), BOBS], OPEN, "closed"),
        ([], [OWN._replace(host="10.0.0.0/8")], OPEN, None),
        ([], [BOBS, OWN], OPEN, None),
        ([], [allow("ALL", "CLUSTER", user="*")], OPEN, None),
        ([], [allow("READ", "TOPIC", "t", user="bob")], OPEN, None),
        ([OWN], [BOBS], OPEN, None),
        ([], [BOBS], CLOSED, None),  # the broker denies the request
        ([], [BOBS], HIDDEN, None),  # the caller may be a super user
        ([], [BOBS], [*OPEN, Policy(frozenset(["User:anne"]), True)], None),
        ([OWN], [deny("ALTER", "CLUSTER")], CLOSED, "denied"),
        ([OWN], [deny("ALL", "CLUSTER", user="*")], HIDDEN, "denied"),
        ([OWN], [deny("ALL", "CLUSTER", user="*", host="10.0.0.0/8")], CLOSED, "denied"),
        ([OWN], [deny("ALL", "CLUSTER", user="*", host=ELSEWHERE)], CLOSED, None),
        ([OWN], [deny("DESCRIBE_CONFIGS", "CLUSTER")], CLOSED, None),
        ([OWN], [deny("ALL", "CLUSTER", user="bob")], CLOSED, None),
        # The brokers must see the caller in ELSEWHERE, as behind NAT.
        ([OWN._replace(host=ELSEWHERE)], [deny("ALL", "CLUSTER", host=ELSEWHERE)], CLOSED, "denied"),
        ([OWN._replace(host=ELSEWHERE)], [deny("ALL", "CLUSTER", host=HERE)], CLOSED, None),
        (
            [OWN._replace(host=each) for each in (ELSEWHERE, "::1")],
            [deny("ALL", "CLUSTER", host="::1")],
            CLOSED,
            None,
        ),
    ],
)
def test_the_caller_is_reported_only_if_it_loses_alter_on_the_cluster(present, new, policies, cause):
    found = lockouts(present, new, policies)

    assert (cause and "User:anne", cause == "denied") == (found.caller, found.is_denied)


@pytest.mark.parametrize("caller", [None, "User:admin"])
def test_an_unknown_caller_and_a_super_user_get_only_the_warning(caller):
    found = lockouts([], [BOBS], caller=caller)

    assert (None, ["This is the first ACL for the cluster"]) == (found.caller, first_sentences(found))


def first_sentences(found):
    return [each.split(". ")[0] for each in found.warnings]


@pytest.mark.parametrize(
    ("present", "new", "closed"),
    [
        (
            [],
            [allow("READ", "TOPIC", "t"), allow("WRITE", "TOPIC", "t"), allow("READ", "GROUP", "g")],
            ["topic t", "group g"],
        ),
        ([], [deny("READ", "TOPIC", "t")], ["topic t"]),
        (
            [allow("READ", "TOPIC", "t")],
            [allow("READ", "TOPIC", "t", prefixed=True)],
            ["topics with the prefix t"],
        ),
        ([allow("READ", "TOPIC", "t")], [allow("READ", "TOPIC", "*")], ["all topics"]),
        ([allow("READ", "TOPIC", "t", prefixed=True, user="bob")], [allow("READ", "TOPIC", "tt")], []),
        ([allow("READ", "TOPIC", "t", user="*")], [deny("READ", "TOPIC", "t", user="*")], []),
        ([], [allow("ALL", "TOPIC", "t", user="*")], []),
    ],
)
def test_the_first_acl_of_an_open_resource_gets_a_warning(present, new, closed):
    assert [f"This is the first ACL for {each}" for each in closed] == first_sentences(lockouts(present, new))
    assert [] == lockouts(present, new, CLOSED).warnings


def test_the_warning_says_whether_the_option_is_known():
    for policies, word in (OPEN, "Because"), (HIDDEN, "If"), ([*CLOSED, *OPEN], "Because"):
        [warning] = lockouts([], [allow("READ", "TOPIC", "t")], policies).warnings
        assert f". {word} allow.everyone.if.no.acl.found is true" in warning


GRANTS = [
    allow("READ", "TOPIC", "shop.", prefixed=True),
    allow("WRITE", "TOPIC", "shop.pay", user="bob"),
    allow("READ", "TOPIC", "other", user="carl", host=ELSEWHERE),
    allow("READ", "GROUP", "shop.pay", user="dora"),
    allow("ALL", "TOPIC", "*", user="admin"),
    allow("READ", "TOPIC", "public", user="*"),
]


@pytest.mark.parametrize(
    ("denial", "users"),
    [
        (deny("ALL", "TOPIC", "shop.pay", user="*"), "users User:anne, User:bob"),
        (deny("WRITE", "TOPIC", "shop", prefixed=True, user="*"), "user User:bob"),
        (deny("READ", "TOPIC", "*", user="*"), "users User:anne, User:carl"),
        (deny("ALL", "TOPIC", "*", user="*", host=ELSEWHERE), "user User:carl"),
        (deny("ALL", "TOPIC", "*", user="*", host=HERE), None),
        (deny("ALL", "TOPIC", "unused", user="*"), None),
        (deny("ALL", "TOPIC", "shop.pay", user="bob"), None),
    ],
)
def test_a_denial_for_everybody_names_the_users_whose_acls_it_overrides(denial, users):
    expected = [f"The {denial.in_a_line()} also overrides the ALLOW ACLs of {users}"] if users else []

    assert expected == lockouts(GRANTS, [allow("READ", "TOPIC", "!"), denial], CLOSED).warnings
    assert [] == lockouts([*GRANTS, denial], [denial], CLOSED).warnings


def test_a_denial_that_takes_alter_on_the_cluster_from_a_user_gets_a_warning():
    def warnings(denial):
        return lockouts([OWN._replace(host=ELSEWHERE), BOBS], [denial], CLOSED, caller=None).warnings

    assert ["User:anne loses ALTER on the cluster, and so cannot remove this ACL"] == warnings(
        deny("ALL", "CLUSTER")
    )
    assert [] == warnings(deny("ALL", "CLUSTER", user="bob"))
    assert [] == warnings(deny("DESCRIBE", "CLUSTER"))
