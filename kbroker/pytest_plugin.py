"""pytest fixtures: `kafka_broker` (alias `kbroker`), `kafka_topic`, `kafka_broker_factory`, `kafka_cluster`.

pytest loads this module in every run, by its entry point. So it imports nothing of kbroker before a test asks for a
broker. KBROKER_TEST_BOOTSTRAP=host:port points the same tests at another Kafka.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

BOOTSTRAP_VARIABLE = "KBROKER_TEST_BOOTSTRAP"
# The report of a test shows so much of the end of each log of its cluster.
REPORTED_LOG_CHARS = 8000
_BROKERS_ATTRIBUTE = "kbroker_cluster_brokers"


@pytest.hookimpl(hookwrapper=True, trylast=True)  # while the test's log is still captured
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    """Put what the brokers have logged into the test's report."""
    yield
    process = sys.modules.get("kbroker.testing.process")
    if process is not None:
        process.hand_over_lines()
    for broker in getattr(item, _BROKERS_ATTRIBUTE, ()):
        item.add_report_section("call", f"log of broker {broker.id}", broker.log()[-REPORTED_LOG_CHARS:])


@pytest.fixture(scope="session")
def kafka_broker() -> Iterator[Any]:
    """A broker for the whole run (one per xdist worker), usable from sync and async tests: `.bootstrap_servers`."""
    bootstrap = os.environ.get(BOOTSTRAP_VARIABLE)
    if bootstrap:
        from kbroker.testing import ExternalBroker

        with ExternalBroker(bootstrap) as broker:
            yield broker
        return
    from kbroker.testing import Broker

    with Broker() as broker:
        yield broker


@pytest.fixture(scope="session")
def kbroker(kafka_broker: Any) -> Any:
    """`kafka_broker` under its other name."""
    return kafka_broker


@pytest.fixture
def kafka_topic(kafka_broker: Any, request: pytest.FixtureRequest) -> Iterator[str]:
    """The name of a new topic with one partition, made from the test's name; deleted after the test."""
    name = kafka_broker.create_topic(_topic_name(request.node.nodeid))
    yield name
    if name in kafka_broker.topics():  # the test may have deleted it, or everything
        kafka_broker.delete_topic(name)


@pytest.fixture
def kafka_broker_factory() -> Iterator[Callable[..., Any]]:
    """Start brokers for this test alone: kafka_broker_factory(num_partitions=3). They stop after it."""
    if os.environ.get(BOOTSTRAP_VARIABLE):
        pytest.skip(
            f"{BOOTSTRAP_VARIABLE} is set: brokers with a configuration of their own are kbroker's only"
        )
    from kbroker.testing import Broker

    with ExitStack() as brokers:  # stops each of them, the newest first, even if another does not stop

        def start(config: dict[str, Any] | None = None, **options: Any) -> Any:
            return brokers.enter_context(Broker(config, **options))

        yield start


@pytest.fixture
def kafka_cluster(request: pytest.FixtureRequest) -> Iterator[Any]:
    """Three brokers for this test alone, each a process: `.bootstrap_servers`, `.kill(id)`, `.start(id)`, `.leader_of`."""
    if os.environ.get(BOOTSTRAP_VARIABLE):
        pytest.skip(f"{BOOTSTRAP_VARIABLE} is set: brokers that a test can kill are kbroker's only")
    from kbroker.testing import Cluster

    with Cluster(3) as cluster:
        setattr(request.node, _BROKERS_ATTRIBUTE, cluster.brokers)
        yield cluster


_numbers: dict[str, int] = {}


def _topic_name(test: str) -> str:
    """Make a legal topic name from a test's, unique in this run. No '.': it would collide with '_' in metrics."""
    stem = re.sub(r"[^a-zA-Z0-9_-]+", "-", test.rpartition("::")[2]).strip("-") or "test"
    stem = f"{stem[:180]}-{os.environ.get('PYTEST_XDIST_WORKER', 'main')}-{os.getpid()}"
    number = _numbers[stem] = _numbers.get(stem, 0) + 1
    return f"{stem}-{number}"
