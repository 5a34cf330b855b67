"""Runs the client's reading of saved offsets against brokers that have no sockets: in memory, or simulated."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, cast
from unittest.mock import patch
from uuid import UUID

from kbroker.client.trash import offsets

Ask = Callable[[int, Any], Awaitable[Any]]


class _Brokers:
    """The part of a `Cluster` that the client uses, with `ask(node, request)` in place of connections."""

    def __init__(self, nodes: Iterable[int], ask: Ask) -> None:
        self.brokers = list(nodes)
        self._ask = ask

    async def metadata(self, names: list[str]) -> None:
        pass

    async def ask_each(self, nodes: Iterable[int], ask: Callable[[int], Awaitable[Any]]) -> dict[int, Any]:
        return {node: await ask(node) for node in nodes}

    async def send_if_offered(self, request: Any, node: int) -> Any:
        return await self._ask(node, request)


async def saved_at(nodes: Iterable[int], ask: Ask, topic_id: UUID) -> offsets.SavedOffsets:
    """Return a topic's saved offsets at this moment, without waiting for coordinators."""
    with patch.object(offsets, "PAUSES_SECONDS", ()):
        return (await offsets.saved_offsets(cast(Any, _Brokers(nodes, ask)), [topic_id]))[topic_id]


async def deleted_groups_at(nodes: Iterable[int], ask: Ask) -> list[offsets.DeletedGroup]:
    """Return the deleted groups."""
    return await offsets.deleted_groups(cast(Any, _Brokers(nodes, ask)))
