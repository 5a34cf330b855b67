"""A connection of the client to a broker that goes away."""

import asyncio
import gc
import socket

import pytest

from kbroker.client.connection import Address, Connection
from kbroker.client.errors import Disconnected


async def test_a_request_that_cannot_be_sent_fails_without_a_traceback_in_the_log(caplog):
    ours, theirs = socket.socketpair()
    connection = Connection(Address("broker", 9092), *await asyncio.open_connection(sock=ours), "test")
    theirs.close()

    with pytest.raises(Disconnected):
        await connection.negotiate()
    await connection.close()
    del connection
    await asyncio.sleep(0)  # the loop still holds the task that has read from the connection
    gc.collect()

    assert "never retrieved" not in caplog.text
