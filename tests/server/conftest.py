"""A broker for tests over real sockets. KBROKER_TEST_BOOTSTRAP=host:port runs the same tests against Apache Kafka."""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable, Iterator

import pytest

from kbroker import cooperative
from kbroker.testing import Broker
from tests.support.raw_client import RawClient, address_of

_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def address() -> Iterator[tuple[str, int]]:
    """Where a broker serves."""
    external = os.environ.get("KBROKER_TEST_BOOTSTRAP")
    if external:
        yield address_of(external)
        return
    with Broker() as broker:
        yield address_of(broker.bootstrap_servers)


@pytest.fixture(scope="session")
def address_here() -> Iterator[tuple[str, int]]:
    """Where a broker serves that runs in this process, so that it meets what tests patch."""
    if os.environ.get("KBROKER_TEST_BOOTSTRAP"):
        pytest.skip("another broker cannot be patched")
    with Broker() as broker:
        broker.call(lambda node: None)
        yield address_of(broker.bootstrap_servers)


@pytest.fixture
def request_size() -> str:
    """How a handler takes the requests of a test: as "small" ones, or as "large" ones, with a pause behind each item.

    Modules whose tests must hold for both: `pytestmark = pytest.mark.parametrize("request_size", ["small", "large"])`.
    """
    return "small"


@pytest.fixture
def served_at(
    request_size: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> tuple[str, int]:
    """Where the broker of this test serves."""
    if request_size == "small":
        return request.getfixturevalue("address")
    monkeypatch.setattr(cooperative, "SLICE", 1)
    return request.getfixturevalue("address_here")


@pytest.fixture
def connect(served_at: tuple[str, int]) -> Iterator[Callable[[], RawClient]]:
    """Open connections; they end with the test."""
    opened: list[RawClient] = []

    def open_one() -> RawClient:
        opened.append(RawClient(served_at))
        return opened[-1]

    yield open_one
    for client in opened:
        client.close()


@pytest.fixture
def client(connect: Callable[[], RawClient]) -> RawClient:
    """One connection."""
    return connect()


@pytest.fixture
def topic() -> str:
    """A name that no other test has."""
    return f"topic-{os.getpid()}-{next(_numbers)}"
