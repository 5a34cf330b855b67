"""Counts the serial round trips of kbroker's client in this thread, to brokers and to a schema registry.

Responses are withheld until no request is in flight, as if the network were very slow. All requests that the client can
send without waiting for a response therefore share one trip, however fast or busy the machine is.
"""

import asyncio
import threading
from contextlib import ExitStack
from unittest.mock import patch

from kbroker.client.connection import Connection
from kbroker.client.schemas.http import Http


class RoundTrips(ExitStack):
    """A context that has the number of trips in `count`."""

    def __init__(self):
        super().__init__()
        self.count = self._in_flight = 0
        self._thread = threading.current_thread()

    def __enter__(self):
        for owner, name in (Connection, "_ask"), (Http, "send"):
            self.enter_context(patch.object(owner, name, self._counting(getattr(owner, name))))
        return self

    def _counting(self, send):
        async def counted(*given, **options):
            if threading.current_thread() is not self._thread:  # such as an embedded registry
                return await send(*given, **options)
            if not self._in_flight:
                self.count, self._on_response = self.count + 1, asyncio.Event()
            responded = self._on_response
            self._in_flight += 1
            try:
                response = await send(*given, **options)
            finally:
                self._in_flight -= 1
                if not self._in_flight:
                    responded.set()
            await responded.wait()
            return response

        return counted
