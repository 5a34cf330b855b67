"""A broker with a trash, for the tests of `kbroker trash`."""

import pytest

from tests.support.inside import Broker
from tests.support.trashing import OPTIONS


@pytest.fixture
def broker():
    with Broker(OPTIONS) as running:
        yield running
