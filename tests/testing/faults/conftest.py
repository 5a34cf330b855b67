"""Raw connections to the broker of `kafka_faults`."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from kbroker.testing import FaultyBroker
from tests.support.raw_client import RawClient, address_of


@pytest.fixture
def connect(kafka_faults: FaultyBroker) -> Iterator[Callable[..., RawClient]]:
    """Open connections to a broker that has the topic "orders", with two partitions."""
    kafka_faults.create_topic("orders", 2)
    with ExitStack() as opened:
        yield lambda client_id="raw": opened.enter_context(
            RawClient(address_of(kafka_faults.bootstrap_servers), client_id=client_id)
        )


@pytest.fixture
def client(connect: Callable[..., RawClient]) -> RawClient:
    """One connection."""
    return connect()
