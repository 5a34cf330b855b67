"""`AclIndex` against its naive twin, while ACLs come and go."""

import random
from itertools import product

import pytest

from kbroker.security.acl_index import AclIndex
from kbroker.security.acls import Operation, Resource
from tests.support.acls import allow, random_acl, twin_allows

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
