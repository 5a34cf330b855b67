"""`AclIndex` against its naive twin, while ACLs come and go."""

import random
from itertools import product

import pytest

from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import MATCH, AclFilter, Operation, Pattern, Resource
from tests.support.acls import allow, deny, random_acl, twin_allows

PATTERNS = ["*", "a", "ab", "abc", "b", "A"]
NAMES = ["", "x", *PATTERNS, *(name + "x" for name in PATTERNS)]


@pytest.mark.parametrize("open_by_default", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_the_index_decides_as_a_reading_of_all_acls_does(seed, open_by_default):
    chance, index, acls = random.Random(seed), AclIndex(open_by_default=open_by_default), []
    for _ in range(15):
        for acl in [random_acl(chance, PATTERNS) for _ in range(8)] + acls[:1]:
            index.add(acl)
            acls.append(acl)
        for acl in chance.choices(acls, k=len(acls) // 4):
            index.remove(acl)
            acls = [each for each in acls if each != acl]

        for resource, operation in product([Resource.TOPIC, Resource.GROUP], list(Operation)[1:]):
            expected = [
                twin_allows(acls, "anne", operation, resource, name, open_by_default=open_by_default)
                for name in NAMES
            ]
            assert expected == [
                index.operations("User:anne", "127.0.0.1", resource, name) >> operation & 1 for name in NAMES
            ]
            assert any(expected) == index.allows_some("User:anne", "127.0.0.1", operation, resource)


@pytest.mark.parametrize("field", AclFilter._fields)
def test_a_filter_selects_no_acl_that_differs_in_one_field(field):
    acl = allow("READ", "TOPIC", "t")
    other = deny("WRITE", "GROUP", "*", user="*", host="127.0.0.1", prefixed=True)
    differing = acl._replace(**{field: getattr(other, field)})

    for wanted in AclFilter(*acl), AclFilter(**{field: getattr(acl, field)}):
        assert (True, False) == (wanted.matches(acl), wanted.matches(differing))


def test_only_a_match_filter_selects_the_prefixes_and_wildcards_that_cover_its_name():
    acls = [allow("READ", "TOPIC", name, prefixed=name in "ab") for name in ("ax", "*", "a", "b", "axe")]

    assert [acls[:3], acls[:1], acls[:1], []] == [
        list(filter(AclFilter(name="ax", pattern=pattern).matches, acls))
        for pattern in (MATCH, AclFilter().pattern, Pattern.LITERAL, Pattern.PREFIXED)
    ]


def test_an_ipv6_host_may_be_written_as_java_writes_it():
    index = AclIndex()
    index.add(allow("READ", "TOPIC", "t", host="0:0:0:0:0:0:0:1"))

    assert index.operations("User:anne", "::1", Resource.TOPIC, "t")
    assert not index.operations("User:anne", "::2", Resource.TOPIC, "t")


def test_a_super_user_and_the_user_of_an_acl_must_match_exactly():
    index = AclIndex(["User:root"])
    index.add(allow("READ", "TOPIC", "t", user="root2"))
    principals = ["User:root", "User:root2", "User:roo", "User:root22", "User:ROOT", "Group:root", "root"]

    assert [principals[:2]] * 2 == [
        [each for each in principals if index.operations(each, "127.0.0.1", Resource.TOPIC, "t")],
        [each for each in principals if index.allows_some(each, "127.0.0.1", Operation.READ, Resource.TOPIC)],
    ]
