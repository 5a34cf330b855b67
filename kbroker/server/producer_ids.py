"""`ProducerIds`: gives out producer ids, from blocks that the cluster assigns to this broker.

A block is kept in memory only. The ids that are left at a stop are never used, so that none is given out twice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from kbroker.cluster.commands import AllocateProducerIds
from kbroker.errors import KafkaError
from kbroker.model import BrokerId

# Ids in a block, as Kafka's: one command to the cluster for a thousand producers.
BLOCK_SIZE = 1_000


Propose = Callable[[Any], Awaitable[Any]]  # a command to the cluster's log; its result


class ProducerIds:
    """Gives out producer ids that no other broker gives out."""

    __slots__ = ("_broker", "_end", "_filled", "_next")

    def __init__(self, broker: BrokerId) -> None:
        self._broker = broker
        self._next = self._end = 0  # _next <= _end: the ids left are [_next, _end)
        self._filled: asyncio.Event | None = None  # set when the block asked for is here, or refused

    def take(self) -> int | None:
        """Return the next id; None when the block is used up."""
        if self._next == self._end:
            return None
        taken = self._next
        self._next += 1
        return taken

    async def take_from_new_block(self, propose: Propose) -> int:
        """Return the next id, from a new block. Concurrent callers share one request for a block."""
        while (taken := self.take()) is None:
            await self._refill(propose)
        return taken

    async def refilled(self, propose: Propose) -> bool:
        """Get a new block if this one is used up. Return whether an id is at hand."""
        with suppress(KafkaError):  # whoever needs the id asks again
            if self._next == self._end:
                await self._refill(propose)
        return self._next < self._end

    async def _refill(self, propose: Propose) -> None:
        await (self._fill(propose) if self._filled is None else self._filled.wait())

    async def _fill(self, propose: Propose) -> None:
        self._filled = filled = asyncio.Event()
        try:
            first = await propose(AllocateProducerIds(self._broker, BLOCK_SIZE))
            self._next, self._end = first, first + BLOCK_SIZE
        finally:
            self._filled = None
            filled.set()
