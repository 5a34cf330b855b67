"""The operations of transactional producers that the Python drivers share. Knows no client."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from lines import Ask, Failed

LIMIT_S = 60
POLL_S = 0.1


class Transactional(Protocol):
    """A producer whose transactional id is initialised. `driver.py` describes the operations."""

    def begin(self) -> None: ...

    def send(self, topic: str, values: list[tuple[int, bytes]]) -> None: ...

    def copy(self, ask: Ask) -> None: ...

    def end(self, commit: bool) -> None: ...

    def close(self) -> None: ...


def transaction_ops(make: Callable[[Ask], Transactional]) -> dict[str, Callable[[Ask], Any]]:
    """Return the operations on the producers that `make` opens."""
    producers: dict[str, Transactional] = {}

    def on_producer(act: Callable[[Transactional, Ask], None]) -> Callable[[Ask], Any]:
        return lambda ask: act(producers[ask["producer"]], ask) or {}

    def send(producer: Transactional, ask: Ask) -> None:
        producer.send(ask["topic"], [(each["partition"], each["value"].encode()) for each in ask["values"]])

    return {
        "txn_open": lambda ask: producers.update({ask["producer"]: make(ask)}) or {},
        "txn_begin": on_producer(lambda producer, _: producer.begin()),
        "txn_send": on_producer(send),
        "txn_copy": on_producer(lambda producer, ask: producer.copy(ask)),
        "txn_end": on_producer(lambda producer, ask: producer.end(ask["commit"])),
        "txn_close": lambda ask: producers.pop(ask["producer"]).close() or {},
    }


def still_missing(read: list[Any], count: int) -> Iterator[int]:
    """Yield the number of records that `read` lacks, until it lacks none."""
    deadline = time.monotonic() + LIMIT_S
    while len(read) < count:
        if time.monotonic() > deadline:
            raise Failed(None, f"{len(read)} of {count} records came within {LIMIT_S} s")
        yield count - len(read)
