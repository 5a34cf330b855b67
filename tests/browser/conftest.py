"""The console in headless Chromium, on a kbroker or, with KBROKER_COMPAT_PEER=kafka, on Apache Kafka."""

import itertools
import os
from importlib.util import find_spec

import pytest
from confluent_kafka import Producer

from kbroker.testing import ExternalBroker
from tests.support.console import LIMIT_S, console
from tests.support.peers import Certificates, start_peer

# `make browser` installs Playwright. A plain `pytest` goes without this folder.
collect_ignore_glob = [] if find_spec("playwright") else ["test_*.py"]
_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def peer_kind():
    return os.environ.get("KBROKER_COMPAT_PEER", "kbroker")


@pytest.fixture(scope="module")
def peer(peer_kind, tmp_path_factory):
    folder = tmp_path_factory.mktemp("peer")
    started = start_peer(peer_kind, folder, Certificates.make(folder), {"message.max.bytes": "11000000"})
    yield started
    started.close()


@pytest.fixture(scope="module")
def running(peer):
    with console(peer.plain.servers) as started:
        yield started


@pytest.fixture(scope="package")
def browser():
    from playwright.sync_api import expect

    from tests.browser.chromium import chromium

    expect.set_options(timeout=LIMIT_S * 1000)
    with chromium() as launched:
        yield launched


@pytest.fixture
def open_page(browser):
    """Open a link in a new profile. No request may leave its origin, and no script or policy may fail."""
    contexts, faults = [], []

    def open_page(link, **options):
        origin = "/".join(link.split("/")[:3])
        contexts.append(browser.new_context(base_url=origin, **options))
        contexts[-1].set_default_timeout(LIMIT_S * 1000)
        page = contexts[-1].new_page()
        page.on("request", lambda sent: sent.url.startswith(f"{origin}/") or faults.append(sent.url))
        page.on("pageerror", lambda error: faults.append(error))
        page.on("console", lambda line: "Content Security Policy" in line.text and faults.append(line.text))
        page.goto(link)
        return page

    yield open_page
    for context in contexts:
        context.close()
    assert [] == faults


@pytest.fixture
def page(open_page, running):
    return open_page(running.link)


@pytest.fixture
def broker(peer):
    with ExternalBroker(peer.plain.servers) as connected:
        yield connected


@pytest.fixture
def topic(broker):
    return broker.create_topic(f"browser-{next(_numbers)}")


@pytest.fixture
def send(peer, topic):
    """Produce values to `topic`, with the other arguments of confluent-kafka's `produce`."""
    producer = Producer({"bootstrap.servers": peer.plain.servers, "message.max.bytes": 11_000_000})

    def send(*values, **arguments):
        for value in values:
            producer.produce(topic, value, **arguments)
        assert 0 == producer.flush(LIMIT_S)

    return send
