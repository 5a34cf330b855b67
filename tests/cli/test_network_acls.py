"""The command line and ACLs for networks, also on a cluster that stores and ignores them."""

import json

import pytest

from kbroker.cluster.commands import AlterAcls
from kbroker.provisioning.definitions import Definitions, encode
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, allow, deny

DENIAL = deny("ALL", "TOPIC", "t", user="*", host="127.0.0.0/8")
PERMISSION = allow("ALL", "TOPIC", "t", user="*", host="10.0.0.0/8")


@pytest.fixture
def broker():
    with Broker(
        config=AUTHORIZER | {"allow.everyone.if.no.acl.found": "true", "kbroker.audit.log": "off"}
    ) as up:
        yield up


def store(broker, command):
    """Apply a command as an older version would, without a check."""
    broker.call(lambda node: node.cluster.propose(command, lambda *_: None))


@pytest.fixture
def older(monkeypatch):
    """Make the tools take the broker for a Kafka version that ignores networks."""
    monkeypatch.setattr("kbroker.client.admin.acls.OWN_FEATURE", "unknown")
    monkeypatch.setattr("kbroker.client.admin.acls.KAFKA_MATCHES_FROM", 1000)


def test_a_network_is_allowed_denied_and_removed_in_any_spelling(cli):
    cli("topic", "create", "t")
    cli("acl", "allow", "*", "all", "-t", "t", "--host", "127.0.0.0/255.0.0.0", "--host", "2001:DB8:0::/32")
    cli("produce", "t", stdin=b"a\n")
    cli("acl", "deny", "*", "produce", "-t", "t", "--host", "127.0.0.0/31")
    assert "you are not authorized" in cli("produce", "t", stdin=b"b\n", code=1).err

    listed = cli("acl", "list")
    assert (["127.0.0.0/31", "127.0.0.0/8", "2001:db8::/32"], "") == (
        [row[1] for row in listed.rows],
        listed.err,
    )
    assert 1 == len(cli("acl", "remove", "*", "--host", "2001:0db8::/32").rows)


def test_a_malformed_host_that_an_older_version_stored_can_be_removed(cli, broker):
    store(broker, AlterAcls([PERMISSION._replace(host="::/129")]))

    assert 1 == len(cli("acl", "remove", "*", "--host", "::/129").rows)


def test_networks_are_imported_and_exported(cli, tmp_path, on_cluster):
    text = encode(Definitions(acls=[PERMISSION, DENIAL]))
    (tmp_path / "cluster.json").write_text(text)

    assert on_cluster == cli("import", tmp_path / "cluster.json").err
    assert json.loads(text)["acls"] == cli("export", "--without", "topics").json["acls"]


@pytest.mark.parametrize("acl", [DENIAL, PERMISSION], ids=["denial", "permission"])
def test_a_cluster_that_would_ignore_a_network_gets_none(cli, older, acl, tmp_path):
    file = tmp_path / "cluster.json"
    file.write_text(encode(Definitions(acls=[deny("READ", "TOPIC", "other"), acl])))
    words = acl.permission.name.lower(), "*", "all", "--topic", "t", "--host", acl.host

    assert "upgrade all brokers" in cli("acl", *words, code=1).err
    assert "nothing was imported" in cli("import", file, "--dry-run", code=1).err
    assert "upgrade all brokers" in cli("import", file, code=1).err
    assert [] == cli("acl", "list", "-o", "json").json


def test_doctor_list_and_export_name_the_acls_that_a_cluster_ignores(cli, broker, older):
    store(broker, AlterAcls([DENIAL, PERMISSION]))

    found = " ".join(cli("doctor", code=None).out.split())

    assert "127.0.0.0/8 ALL on LITERAL TOPIC t denies nothing" in found
    assert "10.0.0.0/8 ALL on LITERAL TOPIC t has no effect yet" in found
    assert "kbroker acl remove 'User:*' --host 10.0.0.0/8" in found
    assert "ignores ACLs whose host is a network range" in cli("acl", "list").err
    assert "ignores the ACL ALLOW User:* from 10.0.0.0/8" in cli("export").err
