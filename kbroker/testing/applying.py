"""Applies a file of `kbroker apply` to the brokers of a test. Runs on a thread and a loop of its own."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing
from typing import Any

from kbroker.bootstrap import parse_servers
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address, Connection
from kbroker.client.errors import ClientError
from kbroker.client.schemas.registry import Registry
from kbroker.client.schemas.settings import registry_settings
from kbroker.client.settings import ClientSettings
from kbroker.protocol.wire import Message
from kbroker.provisioning.changes import Step
from kbroker.provisioning.definitions import WrongDefinition
from kbroker.provisioning.files import File
from kbroker.provisioning.plan import Choices
from kbroker.provisioning.provisioner import Provisioner

# Has a request of some version handled, and returns the response.
Ask = Callable[[Message, int], Any]


def apply_file(
    servers: str,
    path: str,
    registry_url: str | None,
    environment: Mapping[str, str],
    inside: Ask | None = None,
) -> list[str]:
    """Apply a file as `kbroker apply --dev` does, and return the topics that were created. ValueError if it is refused.

    With `inside`, the requests go there in place of a socket.
    """

    async def run() -> list[str]:
        addresses = tuple(Address(*each) for each in parse_servers(servers).addresses)
        file, registry = File.at(path), None
        async with AsyncExitStack() as stack:
            if settings := registry_settings(ClientSettings(addresses), registry_url, by="schema_registry"):
                registry = stack.enter_context(closing(Registry(settings)))
            cluster = await stack.enter_async_context(
                Cluster(addresses) if inside is None else _InsideCluster(addresses[0], inside)
            )
            provisioner = Provisioner(
                file, cluster, registry, Choices(dev=True), environment, may_lock_out=inside is not None
            )
            plan = await provisioner.plan()
            if plan.losses:
                raise WrongDefinition(f"{plan.losses[0]}: delete the topic first")
            await provisioner.apply(plan)
        return [change.name for change in plan.changes if change.step is Step.CREATE_TOPIC]

    try:
        with ThreadPoolExecutor(1, "apply") as thread:  # the caller's thread may run a loop
            return thread.submit(lambda: asyncio.run(run())).result()
    except WrongDefinition as error:
        raise ValueError(f"nothing was applied from {path}: {error}") from None
    except ClientError as error:
        raise RuntimeError(f"{path} is not applied: {error}") from None


class _InsideCluster(Cluster):
    """The one broker that `ask` reaches, whatever address it advertises."""

    def __init__(self, address: Address, ask: Ask) -> None:
        super().__init__([address])
        self._inside = ask

    async def _connect(self, address: Address) -> Connection:
        connection = _InsideConnection(address, self._inside)
        await connection.negotiate()
        return connection


class _InsideConnection(Connection):
    """A connection without a socket, which never fails."""

    def __init__(self, address: Address, ask: Ask) -> None:
        self.address, self._inside = address, ask
        self.admit = self.cluster_id = self._failed = self._sasl = None
        self._asked = True

    async def _ask(self, request: Message, version: int, within: float) -> Any:
        return self._inside(request, version)

    async def close(self) -> None:
        """Do nothing."""
