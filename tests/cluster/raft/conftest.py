import pytest

from kbroker.cluster.raft import log
from tests.support.raft import Group


@pytest.fixture
def group():
    """Three voters; broker 0 leads."""
    return Group().formed()


@pytest.fixture
def small_journal(monkeypatch):
    """A snapshot every few commands."""
    monkeypatch.setattr(log, "JOURNAL_BYTES_MAX", 200)
