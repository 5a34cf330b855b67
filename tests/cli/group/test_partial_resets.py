"""A reset that the user may apply to only some of a group's topics."""

import pytest

from kbroker.client.progress import resets
from kbroker.protocol.messages import consumer_protocol as m
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, PASSWORD, allow, set_acls
from tests.support.peers import free_ports
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import commit, committed, join, subscription

pytestmark = pytest.mark.slow
BEFORE = {("orders", 0): 1, ("orders", 1): 0, ("payroll", 0): 1}


@pytest.fixture
def scene(cli, monkeypatch):
    """Return a function that resets the group as anne, who may not read payroll, and an administrator's client."""
    [port] = free_ports(1)
    options = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:{port}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "kbroker.sasl.users": f"anne={PASSWORD}",
        "super.users": "User:ANONYMOUS",
        "kbroker.audit.log": "off",
    }
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    with Broker(AUTHORIZER | options) as broker, RawClient(address_of(broker.bootstrap_servers)) as admin:
        for topic in broker.create_topic("orders", 2), broker.create_topic("payroll"):
            broker.produce(topic, b"x", partition=0)
        broker.create_topic("secret")
        assert 0 == commit(admin, "ledger", BEFORE)
        rights = allow("READ", "TOPIC", "orders"), allow("DESCRIBE", "TOPIC", "payroll")
        set_acls(admin, *rights, allow("READ", "GROUP", "ledger"))
        command = (
            "group",
            "reset-offsets",
            "ledger",
            "--to",
            0,
            "--sasl-user",
            "anne",
            "-b",
            f"127.0.0.1:{port}",
        )
        yield (lambda *more, code: " ".join(cli(*command, *more, code=code).err.split())), admin


def test_a_reset_with_an_unreadable_topic_changes_nothing_and_names_the_missing_acl(scene):
    reset, admin = scene

    for words in reset(code=0), reset("--execute", code=1):
        assert "you are not authorized to read payroll" in words
        assert "kbroker acl allow User:anne read --topic payroll --group ledger" in words

    assert BEFORE == committed(admin, "ledger")


def test_a_running_reset_needs_the_same_permission(scene):
    reset, admin = scene
    join(admin, "ledger", topics=subscription("orders"))

    for words in reset("--running", code=0), reset("--running", "--execute", code=1):
        assert "you are not authorized to read payroll" in words

    assert BEFORE == committed(admin, "ledger")


def test_a_running_reset_does_not_name_an_unreadable_topic_that_it_would_change(scene):
    reset, admin = scene
    held = m.ConsumerProtocolAssignment(
        assigned_partitions=[m.TopicPartition(topic="secret", partitions=[0])]
    )
    join(admin, "ledger", m.write(held, 0), topics=subscription("orders", "secret"))

    words = reset("--topic", "orders", "--running", "--execute", code=1)

    assert "--running" not in reset("--topic", "orders", code=0)
    assert (True, False) == ("another topic that the group reads" in words, "secret" in words), words
    assert BEFORE == committed(admin, "ledger")


def test_a_reset_that_fails_unforeseen_lists_what_has_moved(scene, monkeypatch):
    reset, admin = scene
    monkeypatch.setattr(resets, "is_denied", lambda *_: False)  # as if the ACL were removed after the check

    assert "The group was moved in orders:0,1, but not in payroll:0" in reset("--execute", code=1)
    assert BEFORE | {("orders", 0): 0} == committed(admin, "ledger")
