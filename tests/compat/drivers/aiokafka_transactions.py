"""A transactional producer of aiokafka, with a loop of its own that runs during each operation."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from transactions import LIMIT_S, POLL_S, still_missing

from lines import Ask


class AiokafkaTransactional:
    def __init__(self, settings: dict[str, Any], ask: Ask) -> None:
        self._settings = settings
        self._loop = asyncio.new_event_loop()
        self._run(self._open(ask))

    def begin(self) -> None:
        self._run(self._producer.begin_transaction())

    def send(self, topic: str, values: list[tuple[int, bytes]]) -> None:
        self._run(self._send(topic, values))

    def copy(self, ask: Ask) -> None:
        self._run(self._copy(ask))

    def end(self, commit: bool) -> None:
        self._run(self._producer.commit_transaction() if commit else self._producer.abort_transaction())

    def close(self) -> None:
        self._run(self._producer.stop())
        self._loop.close()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        self._loop.run_until_complete(asyncio.wait_for(work, LIMIT_S))

    async def _open(self, ask: Ask) -> None:
        self._producer = AIOKafkaProducer(
            **self._settings,
            transactional_id=ask["transactional_id"],
            transaction_timeout_ms=ask["timeout_ms"],
        )
        await self._producer.start()

    async def _send(self, topic: str, values: list[tuple[int, bytes]]) -> None:
        await asyncio.gather(*[await self._producer.send(topic, value, partition=at) for at, value in values])

    async def _copy(self, ask: Ask) -> None:
        async with AIOKafkaConsumer(
            ask["topic"],
            **self._settings,
            group_id=ask["group"],
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
            fetch_max_wait_ms=100,
        ) as consumer:
            source = TopicPartition(ask["topic"], 0)
            read: list[Any] = []
            for count in still_missing(read, ask["count"]):
                read += (await consumer.getmany(timeout_ms=int(POLL_S * 1000), max_records=count)).get(
                    source, []
                )
            await self._send(ask["target"], [(0, each.value.upper()) for each in read])
            await self._producer.send_offsets_to_transaction({source: read[-1].offset + 1}, ask["group"])
