"""Two single brokers, and the mirror between them without its waits."""

import pytest

from kbroker.mirror import following, promotion
from tests.support.inside import Broker
from tests.support.mirrors import QUICK_CLEANER, Mirrors


@pytest.fixture
def old():
    with Broker(QUICK_CLEANER | {"log.retention.ms": -1}) as broker:
        yield broker


@pytest.fixture
def new():
    with Broker() as broker:
        yield broker


@pytest.fixture
def mirror(old, new, tmp_path, monkeypatch):
    monkeypatch.setattr(promotion, "QUIET_SECONDS", 0)
    monkeypatch.setattr(following, "SETTLE_SECONDS", 0)
    with Mirrors(old.bootstrap_servers, new, tmp_path) as mirrors:
        yield mirrors
