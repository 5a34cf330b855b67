from uuid import UUID

import pytest

from kbroker.model import Endpoint
from kbroker.peers.addresses import AddressBook
from kbroker.peers.messages import Hello
from tests.support.broker_certificates import BrokerCertificates

REMOTE = ("192.0.2.7", 40000)


@pytest.fixture
def book():
    return AddressBook("INTERNAL", {}, lambda broker: ())


@pytest.mark.parametrize(
    ("socket", "listener_host", "expected"),
    [
        pytest.param(REMOTE, "0.0.0.0", ("192.0.2.7", 9093), id="wildcard"),
        pytest.param(REMOTE, "one.test", ("192.0.2.7", 9093), id="name"),
        pytest.param(REMOTE, "192.0.2.8", ("192.0.2.8", 9093), id="another interface"),
        pytest.param(("192.0.2.7", 40001), "", None, id="proxy"),
        pytest.param(("198.51.100.1", 40000), "", None, id="NAT"),
        pytest.param(None, "", None, id="older version"),
    ],
)
def test_only_a_direct_link_shows_where_its_broker_listens(book, socket, listener_host, expected):
    endpoints = (Endpoint("INTERNAL", "one.test", 9093, "PLAINTEXT"),)
    hello = Hello(1, UUID(int=1), None, (0, 1), endpoints, socket=socket, listener_host=listener_host)

    assert expected == book.behind(hello, REMOTE)


@pytest.mark.parametrize("address", [("one.test", 9093), ("0.0.0.0", 9093), ("192.0.2.7", 70000)])
def test_an_unusable_address_from_another_broker_is_ignored(book, address):
    book.see(1, address)

    assert book.seen_at(1) is None


def test_a_broker_is_reached_over_tls_where_its_link_comes_from_while_its_name_does_not_resolve(
    stage, tmp_path
):
    certificates = BrokerCertificates(tmp_path)
    stale = stage.voters | {1: ("one.test", stage.ports[1])}
    a = stage.start(0, certificates.of_broker(0), protocol="SSL", voters=stale)
    b = stage.start(1, certificates.of_broker(1), protocol="SSL")
    stage.linked(a, b)
    b.links.serve_connections(print, print)
    failures = []

    a.links.open_connection(1, lambda _, why: failures.append(why), print, print)
    stage.until(lambda: failures)
    assert [""] == failures

    b.stop()
    stage.start(1, certificates.of_broker(2), protocol="SSL", voters=dict.fromkeys(range(3)))
    stage.until(lambda: "is for urn:kbroker:broker:2" in a.links.why_missing(1))
