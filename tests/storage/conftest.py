"""Fixtures of the storage tests."""

import pytest

from tests.support.storage import Broker


@pytest.fixture(params=["asynchronous", "thread"])
def both_journal_writers(request, monkeypatch):
    """Run a test with asynchronous I/O for the journal, and with its thread alone."""
    monkeypatch.setattr(Broker, "async_io", request.param == "asynchronous")
