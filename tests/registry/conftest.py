"""One broker and one registry for the tests of a file."""

import pytest

from kbroker.testing import Broker, SchemaRegistry
from tests.support.registry import Api


@pytest.fixture(scope="module")
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture(scope="module")
def registry(broker):
    with SchemaRegistry(broker) as registry:
        yield registry


@pytest.fixture
def api(registry):
    """The API of an empty registry. Its ids go on from those of earlier tests."""
    registry.reset()
    return Api(registry.url)
