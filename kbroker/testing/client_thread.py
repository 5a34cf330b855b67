"""`ClientThread`: the event loop in which the clients of every `Cluster` and `ExternalBroker` run.

The thread normally runs in the broker process (`host`). Each request describes its `Target`, so there is nothing to set
up first, and a new broker process can take over from one that was killed.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from kbroker.client.connection import Address
from kbroker.testing.client import Client
from kbroker.testing.messages import CALL_SECONDS_MAX, Target
from kbroker.testing.operations import Operations
from kbroker.testing.runner import Runner

# The time limit of a call. It is longer than that of the client's retries, so that the test sees the broker's last error.
SECONDS_MAX = CALL_SECONDS_MAX + 2


class ClientThread:
    """Runs operations on clusters that are reached over the network. Any other thread may call the methods."""

    def __init__(self) -> None:
        self._runners: dict[str, Runner] = {}  # by the text of their target
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, name="kbroker-client", daemon=True).start()

    def perform(self, method: str, target: Target, *arguments: Any) -> Any:
        """Call a method of the operations, or for "close", close the connections to the target."""
        if method != "close":
            new = Runner(partial(operations_for, target), self._run)
            return self._runners.setdefault(str(target), new).perform(method, *arguments)
        if runner := self._runners.pop(str(target), None):
            runner.close()
        return None

    def _run(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        future = asyncio.run_coroutine_threadsafe(work(), self._loop)
        try:
            return future.result(SECONDS_MAX)
        except TimeoutError:
            if not future.cancel():
                return future.result()  # `work` has ended, or has raised the TimeoutError itself
            raise TimeoutError(f"the cluster did not respond within {CALL_SECONDS_MAX:.0f} s") from None


def operations_for(target: Target) -> Operations:
    """Return the operations on a target, with a new client."""
    if "brokers" not in target:
        return Operations(Client([Address(*each) for each in target["bootstrap"]]))
    from kbroker.testing.cluster_operations import ClusterOperations

    return ClusterOperations(target)
