"""`kbroker acl allow` and `acl deny` do not lock out their caller, and warn if they lock out others."""

import re
import shlex

import pytest

from kbroker.testing import FaultyBroker
from tests.support.acls import AUTHORIZER


@pytest.fixture
def broker():
    with FaultyBroker(
        AUTHORIZER | {"allow.everyone.if.no.acl.found": True, "kbroker.audit.log": "off"}
    ) as running:
        yield running


@pytest.fixture
def acl(cli):
    return lambda words, **expected: cli("acl", *words.split(), **expected)


def test_the_first_acl_of_the_cluster_is_refused_until_the_caller_has_its_own(cli, acl):
    refusal = acl("allow monitoring describe --cluster", code=1).err

    assert "User:ANONYMOUS, the current user, would lose ALTER on the cluster" in refusal
    assert [] == acl("list -o json").json
    assert "first ACL for the cluster" in cli(*shlex.split(re.search("`kbroker (.*?)`", refusal)[1])).err
    assert "first ACL" not in acl("allow monitoring describe --cluster").err
    assert 2 == len(acl("list -o json").json)


def test_a_denial_of_the_caller_needs_force(acl):
    acl("allow ANONYMOUS all --cluster --host 127.0.0.1")
    acl("deny * all --cluster --host 192.0.2.0/24")

    for words in "deny ANONYMOUS alter --cluster", "deny * all --cluster --host 127.0.0.0/8":
        assert "Narrow the DENY" in acl(words, code=1).err
    assert "User:ANONYMOUS loses ALTER" in acl("deny ANONYMOUS alter --cluster --force").err
    assert "CLUSTER_AUTHORIZATION_FAILED" in acl("allow bob read --topic t", code=1).err


def test_the_first_acl_of_a_topic_warns_that_it_stops_the_other_producers(cli, acl):
    cli("produce", "orders", stdin=b"a\n")

    assert "warning: This is the first ACL for topic orders" in acl("allow bob consume --topic orders").err

    cli("produce", "orders", stdin=b"b\n", code=1)


def test_a_caller_that_cannot_list_the_acls_is_told_that_nothing_was_checked(acl):
    acl("allow ANONYMOUS all --cluster")
    acl("deny ANONYMOUS describe --cluster")

    assert "not checked for lockouts" in acl("allow bob consume --topic orders").err


@pytest.mark.parametrize("has_wildcard", [False, True])
def test_the_warning_is_conditional_if_the_caller_cannot_read_the_option(acl, has_wildcard):
    acl("allow ANONYMOUS alter --cluster")
    if has_wildcard:  # a denied topic then says nothing about the option
        acl("allow bob consume --topic *")

    assert "If allow.everyone.if.no.acl.found is true" in acl("allow bob consume --group billing").err


def test_nothing_is_created_if_the_check_fails(acl, broker):
    broker.error("DescribeAcls", "UNKNOWN_SERVER_ERROR")

    acl("allow monitoring describe --cluster", code=1)

    assert [] == acl("list -o json").json
