"""Producers and consumers of librdkafka and aiokafka with the same blocking methods. Each returns a number of records."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from typing import Any

import aiokafka
import confluent_kafka

POLL_S = 0.05
POLL_RECORDS = 500
VALUES_BYTES = 200_000  # of the different values of a job: more than a compressor looks back


class Job:
    """A line of the driver's input, and the records that were sent for it."""

    def __init__(self, line: str) -> None:
        words = self._words = dict(word.split("=") for word in line.split())
        self.id, self.broker, self.topic, self.load = (
            words[each] for each in ("id", "broker", "topic", "load")
        )
        self.records, self.burst, self.groups = (int(words[each]) for each in ("records", "burst", "groups"))
        self.seconds = float(words["seconds"])
        self.offsets = [int(each) for each in words["offsets"].split(",")]
        self.sent = 0
        size = int(words["value_bytes"])
        self._values = [os.urandom(size // 2).ljust(size, b"\0") for _ in range(1 + VALUES_BYTES // size)]

    def options(self, prefix: str) -> dict[str, str]:
        return {
            name.removeprefix(prefix): value for name, value in self._words.items() if name.startswith(prefix)
        }

    def next_burst(self) -> Iterator[tuple[int, bytes]]:
        """Yield the partition and the value of each record."""
        self.sent += self.burst
        for number in range(self.sent - self.burst, self.sent):
            yield number % len(self.offsets), self._values[number % len(self._values)]


def _librdkafka_options(job: Job, prefix: str) -> dict[str, Any]:
    renamed = {"max.request.size": "message.max.bytes", "fetch.max.wait.ms": "fetch.wait.max.ms"}
    options = {renamed.get(name, name): value for name, value in job.options(prefix).items()}
    return {"bootstrap.servers": job.broker, "log_level": 3, **options}


class LibrdkafkaProducer:
    def __init__(self, job: Job) -> None:
        self._job = job
        options = _librdkafka_options(job, "producer.")
        if job.load == "transact":
            options["transactional.id"] = job.id
        self._client = confluent_kafka.Producer(options)
        self._client.list_topics(job.topic)  # else the first record may wait a second for its partition
        if job.load == "transact":
            self._client.init_transactions()

    def send(self) -> int:
        for partition, value in self._job.next_burst():
            self._client.produce(self._job.topic, value, partition=partition)
        self._client.flush()
        return self._job.burst

    def transact(self) -> int:
        self._client.begin_transaction()
        sent = self.send()
        self._client.commit_transaction()
        return sent

    def close(self) -> None:
        self._client.close()


class LibrdkafkaConsumer:
    def __init__(self, job: Job, group: int = 0) -> None:
        options = {
            "group.id": f"{job.id}-{group}",
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
        }
        # By default, a full queue stops the fetches for a second, which would hide the broker's time.
        options |= {"fetch.queue.backoff.ms": 5, **_librdkafka_options(job, "consumer.")}
        self._client = confluent_kafka.Consumer(options)
        self._client.list_topics(job.topic)
        if job.groups:
            self._client.subscribe([job.topic])
        else:
            self._client.assign(
                [confluent_kafka.TopicPartition(job.topic, *each) for each in enumerate(job.offsets)]
            )

    def poll(self) -> int:
        return len(self._take(POLL_RECORDS, 0) or self._take(1, POLL_S))

    def commit_one(self) -> int:
        if records := self._take(1, POLL_S):
            self._client.commit(records[0], asynchronous=False)
        return len(records)

    def close(self) -> None:
        self._client.close()

    def _take(self, count: int, seconds: float) -> list[confluent_kafka.Message]:
        records = self._client.consume(count, seconds)
        for record in records:
            if record.error():
                raise confluent_kafka.KafkaException(record.error())
        return records


class _Aiokafka:
    """A client with an event loop of its own, which runs during each call."""

    def __init__(self, kind: type, job: Job, prefix: str, **options: Any) -> None:
        words = {"true": True, "false": False, "none": None, "lz4": "lz4"}
        for name, value in job.options(prefix).items():
            if (name, value) != ("max.in.flight.requests.per.connection", "1"):  # aiokafka never has more
                keyword = "max_batch_size" if name == "batch.size" else name.replace(".", "_")
                options[keyword] = words[value] if value in words else int(value)

        async def start() -> Any:
            client = kind(bootstrap_servers=job.broker, **options)
            await client.start()
            return client

        self._loop = asyncio.new_event_loop()
        self.run = self._loop.run_until_complete
        self.client = self.run(start())

    def close(self) -> None:
        self.run(self.client.stop())
        self._loop.close()


class AiokafkaProducer:
    def __init__(self, job: Job) -> None:
        self._job = job
        transactional_id = job.id if job.load == "transact" else None
        started = _Aiokafka(aiokafka.AIOKafkaProducer, job, "producer.", transactional_id=transactional_id)
        self._client, self._run, self.close = started.client, started.run, started.close

    def send(self) -> int:
        return self._run(self._send())

    def transact(self) -> int:
        self._run(self._client.begin_transaction())
        sent = self.send()
        self._run(self._client.commit_transaction())
        return sent

    async def _send(self) -> int:
        for partition, value in self._job.next_burst():
            await self._client.send(self._job.topic, value, partition=partition)
        await self._client.flush()
        return self._job.burst


class AiokafkaConsumer:
    def __init__(self, job: Job, group: int = 0) -> None:
        options = {"enable_auto_commit": False, "auto_offset_reset": "earliest"}
        group_id = f"{job.id}-{group}" if job.groups else None
        started = _Aiokafka(aiokafka.AIOKafkaConsumer, job, "consumer.", group_id=group_id, **options)
        self._client, self._run, self.close = started.client, started.run, started.close
        self._run(self._begin(job))

    def poll(self, count: int | None = None) -> int:
        found = self._run(self._client.getmany(timeout_ms=POLL_S * 1000, max_records=count))
        return sum(map(len, found.values()))

    def commit_one(self) -> int:
        if records := self.poll(1):
            self._run(self._client.commit())
        return records

    async def _begin(self, job: Job) -> None:
        if job.groups:
            self._client.subscribe([job.topic])
            return
        offsets = {aiokafka.TopicPartition(job.topic, index): at for index, at in enumerate(job.offsets)}
        self._client.assign(list(offsets))
        for partition, offset in offsets.items():
            self._client.seek(partition, offset)


CLIENTS = {
    "librdkafka": (LibrdkafkaProducer, LibrdkafkaConsumer),
    "aiokafka": (AiokafkaProducer, AiokafkaConsumer),
}
