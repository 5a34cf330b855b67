"""A broker and the command line, as a process each: what users run, and nothing of kbroker's inside."""

from __future__ import annotations

import socket

import pytest

import kbroker
from tests.released.commands import Commands
from tests.released.served import Served


def pytest_report_header() -> str:
    """Say whose promises are looked at: `against.py` runs these tests on a released version."""
    return f"kbroker: {kbroker.__file__}"


@pytest.fixture(scope="session")
def broker(tmp_path_factory):
    """One broker for all tests that need no other."""
    with Served(
        tmp_path_factory.mktemp("released") / "data", "--set", "group.initial.rebalance.delay.ms=0"
    ) as served:
        yield served


@pytest.fixture
def run(broker):
    """`run("topic list")`: what a verb prints."""
    return Commands(broker.address)


@pytest.fixture
def unused_address():
    """An address where nobody listens."""
    # The port of a connection's client refuses others on macOS too, where a merely bound one is silent.
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname(), source_address=("127.0.0.1", 0)) as unused,
    ):
        yield f"127.0.0.1:{unused.getsockname()[1]}"
