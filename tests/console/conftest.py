"""One broker and one console for the tests of this folder, and a visitor who has opened the link."""

import itertools

import pytest
from confluent_kafka import Producer

from kbroker.testing import Broker
from tests.support.console import LIMIT_S, Visitor, console
from tests.support.odd_batches import UNCHECKED

_numbers = itertools.count(1)


@pytest.fixture(scope="package")
def broker():
    with Broker(
        {"message.max.bytes": 11_000_000, "group.share.min.record.lock.duration.ms": 1000} | UNCHECKED
    ) as running:
        yield running


@pytest.fixture(scope="package")
def running(broker):
    with console(broker.bootstrap_servers, TZ="XYZ-9") as started:
        yield started


@pytest.fixture
def visitor(running):
    return Visitor.with_link(running.link)


@pytest.fixture
def topic(broker):
    return broker.create_topic(f"console-{next(_numbers)}")


@pytest.fixture
def send(broker, topic):
    """Produce values to `topic`, with the other arguments of confluent-kafka's `produce`."""
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "message.max.bytes": 11_000_000})

    def send(*values, **arguments):
        for value in values:
            producer.produce(topic, value, **arguments)
        assert 0 == producer.flush(LIMIT_S)

    return send
