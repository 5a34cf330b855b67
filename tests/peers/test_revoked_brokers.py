"""Revoking a broker's certificate, or a CA above it, ends its open connections to other brokers."""

import pytest

from kbroker.peers import dialer, links
from kbroker.peers.tls import LinkTls
from kbroker.security import watched_tls
from tests.support.reloads import MIDDLE, ROOT, STRANGER, Files, crl
from tests.support.trust import issue

CHAINS = {0: [issue("broker", ROOT)], 1: [issue("broker", ROOT)]} | {
    node_id: [issue("broker", MIDDLE), MIDDLE] for node_id in (2, 3, 4)
}


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(watched_tls, "LOOK_SECONDS", 0)
    monkeypatch.setattr(links, "TICK_SECONDS", 0.02)
    monkeypatch.setattr(links, "SILENT_TICKS_MAX", 10_000)
    monkeypatch.setattr(links, "TICKS_PER_CONNECTION_CHECK", 10_000)
    monkeypatch.setattr(dialer, "PAUSE_SECONDS_MAX", 0.05)


@pytest.fixture
def start(stage, tmp_path):
    def start(node_id):
        (tmp_path / str(node_id)).mkdir()
        files = Files(tmp_path / str(node_id))
        files.trust(ROOT)
        files.show(*CHAINS[node_id])
        stores = {name: value for name, value in files.options.items() if name.startswith("ssl.")}
        member = stage.start(
            node_id, stores | {"kbroker.cluster.certificate.names": "broker"}, protocol="SSL"
        )
        member.files = files
        member.links.serve_connections(print, print)
        return member

    return start


def connection(stage, opener, to):
    opened = []
    opener.links.open_connection(to, lambda connection, _: opened.append(connection), print, print)
    stage.until(lambda: opened)
    return opened[0]


@pytest.mark.parametrize(
    "lists",
    [[crl(ROOT), crl(MIDDLE, CHAINS[2][0], CHAINS[3][0])], [crl(ROOT, MIDDLE), crl(MIDDLE)]],
    ids=["brokers", "their CA"],
)
def test_revoked_brokers_are_disconnected_until_they_have_new_certificates(stage, start, caplog, lists):
    first, other, revoked = stage.linked(start(0), start(1), start(2))
    second_revoked = start(3)
    stage.linked(first, second_revoked)
    connections = [connection(stage, *ends) for ends in ((first, 2), (revoked, 0), (first, 1), (other, 0))]

    first.files.trust(ROOT, *lists)

    stage.until(lambda: first.connected == {1} and 0 not in revoked.connected and not connections[1].open)
    assert [False, False, True, True] == [each.open for each in connections]
    assert ("disconnected", 1) not in first.events
    assert "install a new certificate in ssl.keystore.location of the revoked broker" in caplog.text
    assert connection(stage, revoked, 0) is None

    revoked.files.show(issue("broker", ROOT))
    stage.linked(first, revoked)
    assert ({1, 2}, []) == (first.connected, revoked.rejections)


@pytest.mark.parametrize("revoked_id", [3, 4], ids=["opener", "acceptor"])
def test_a_revoked_broker_also_loses_a_replication_connection_without_a_link(stage, start, revoked_id):
    members = {node_id: start(node_id) for node_id in (3, 4)}
    stage.registered[4] = members[4].links.hello().endpoints
    for member in members.values():
        member.links.set_leader(0)
    replication = connection(stage, members[3], 4)

    members.pop(7 - revoked_id).files.trust(ROOT, crl(MIDDLE, CHAINS[revoked_id][0]))

    stage.until(lambda: not replication.open)
    assert [] == members[revoked_id].events


def test_a_broker_whose_former_certificate_is_revoked_reconnects_with_its_new_one(stage, start, caplog):
    first, renewed = stage.linked(start(0), start(1))
    renewed.files.show(issue("broker", ROOT))

    first.files.trust(ROOT, crl(ROOT, *CHAINS[1]))

    stage.until(lambda: first.events.count(("connected", 1)) == 2)
    assert ("gone", 1) not in first.events
    assert "if the broker already has a new certificate, it reconnects automatically" in caplog.text


@pytest.mark.parametrize(
    "trusted",
    [
        [STRANGER],
        [ROOT, crl(ROOT, hours=(-24, -1))],
        [ROOT, crl(ROOT), STRANGER, crl(STRANGER, *CHAINS[1])],
        [],
    ],
    ids=["removed CA", "expired list", "list of another CA", "empty file"],
)
def test_a_mistake_in_the_truststore_closes_nothing(stage, start, caplog, trusted):
    caplog.set_level("INFO")
    first, other = stage.linked(start(0), start(1))
    replication = connection(stage, first, 1)

    first.files.trust(*trusted)
    stage.until(lambda: "from brokers" in caplog.text and "to brokers" in caplog.text)
    connection(stage, other, 0)  # gives the loop time to act on the change

    assert ([("connected", 1)], True) == (first.events, replication.open)


def test_a_handshake_that_began_before_the_revocation_is_refused(stage, start, monkeypatch):
    revoked, acceptor = start(3), start(4)
    stage.registered[4] = acceptor.links.hello().endpoints
    outcomes = []
    monkeypatch.setattr(links, "SEARCH_AFTER_SECONDS", 10_000)

    def wrap_and_revoke(tls, sock, listener, wrap=LinkTls.wrap_accepted):
        wrapped = wrap(tls, sock, listener)
        acceptor.files.trust(ROOT, crl(MIDDLE, CHAINS[3][0]))
        tls.look()
        return wrapped

    monkeypatch.setattr(LinkTls, "wrap_accepted", wrap_and_revoke)
    revoked.links.open_connection(4, lambda *outcome: outcomes.append(outcome), print, print)
    stage.until(lambda: outcomes)

    [(opened, why)] = outcomes
    # A handshake that began with the new list would fail in TLS, with another message.
    assert (None, True) == (opened, "install a new certificate" in why)
