"""The driver of librdkafka and of aiokafka. `drivers` describes its input, its loads and its output."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial

from bench.profiles.python_clients import CLIENTS, Job


def main(client: str) -> None:
    for line in sys.stdin:
        job = Job(line)
        loads = _Loads(client, job)
        with loads.clients:
            records, seconds = getattr(loads, job.load)()
        print(records, seconds, job.sent, flush=True)


class _Loads:
    """A method for each load, which returns the counted records and their seconds."""

    def __init__(self, client: str, job: Job) -> None:
        self.clients = ExitStack()
        self._job = job
        self._producer, self._consumer = (partial(each, job) for each in CLIENTS[client])

    def produce(self) -> tuple[int, float]:
        return self._time(self.clients.enter_context(closing(self._producer())).send)

    def transact(self) -> tuple[int, float]:
        return self._time(self.clients.enter_context(closing(self._producer())).transact)

    def connect(self) -> tuple[int, float]:
        def step() -> int:
            with closing(self._producer()) as producer:
                return producer.send()

        return self._time(step)

    def echo(self) -> tuple[int, float]:
        producer = self.clients.enter_context(closing(self._producer()))
        consumer = self.clients.enter_context(closing(self._consumer()))

        def step() -> int:
            sent, read = producer.send(), 0
            while read < sent:
                read += consumer.poll()
            return sent

        return self._time(step)

    def follow(self) -> tuple[int, float]:
        consumer, done = self.clients.enter_context(closing(self._consumer())), threading.Event()

        def read() -> None:
            while not done.is_set():
                consumer.poll()

        with ThreadPoolExecutor() as threads:
            reading = threads.submit(read)
            try:
                return self.produce()
            finally:
                done.set()
                reading.result()

    def commit(self) -> tuple[int, float]:
        return self._time(self.clients.enter_context(closing(self._consumer())).commit_one)

    def consume(self) -> tuple[int, float]:
        consumers, count = [], max(self._job.groups, 1)

        def read(group: int) -> int:
            consumers.append(consumer := self._consumer(group))
            return self._repeat(consumer.poll, self._first(consumer.poll))

        with ThreadPoolExecutor(count) as threads:
            began = time.monotonic()
            result = sum(threads.map(read, range(count))), time.monotonic() - began
            list(threads.map(lambda each: each.close(), consumers))
        return result

    def _time(self, step: Callable[[], int]) -> tuple[int, float]:
        self._first(step)
        began = time.monotonic()
        return self._repeat(step, 0), time.monotonic() - began

    def _first(self, step: Callable[[], int]) -> int:
        while not (records := step()):
            pass
        return records

    def _repeat(self, step: Callable[[], int], records: int) -> int:
        until = time.monotonic() + self._job.seconds
        while not records or (records < self._job.records and time.monotonic() < until):
            records += step()
        return records


if __name__ == "__main__":
    main(sys.argv[1])
