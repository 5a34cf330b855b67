"""Small consuming services with their client's default settings. Each copies the values of one topic to a list."""

import asyncio
import threading
import warnings
from contextlib import asynccontextmanager, contextmanager, suppress

from aiokafka import AIOKafkaConsumer
from confluent_kafka import Consumer, ShareConsumer

from tests.support.waiting import LIMIT_S

POLL_SECONDS = 0.05


@contextmanager
def _polling(poll, close):
    """Call `poll` in a thread until the block ends, and yield the list of the values that it returns."""
    values, stopping = [], threading.Event()

    def run():
        try:
            while not stopping.is_set():
                values.extend(poll())
        finally:
            close()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield values
    finally:
        stopping.set()
        thread.join(LIMIT_S)


def confluent_service(broker, group, topic, settings=None):
    consumer = Consumer(broker.client_config("confluent-kafka") | {"group.id": group} | (settings or {}))
    consumer.subscribe([topic])
    return _polling(lambda: [each.value() for each in consumer.consume(100, POLL_SECONDS)], consumer.close)


def share_service(broker, group, topic):
    consumer = ShareConsumer(broker.client_config("confluent-kafka") | {"group.id": group})
    consumer.subscribe([topic])
    return _polling(lambda: [each.value() for each in consumer.poll(POLL_SECONDS)], consumer.close)


def kafka_python_service(broker, group, topic):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # kafka-python's import warns on Python 3.11
        from kafka import KafkaConsumer

    consumer = KafkaConsumer(topic, group_id=group, **broker.client_config("kafka-python"))
    consumer.partitions_for_topic(topic)  # avoids a hang of kafka-python 3.0 (docs/reference/client-bugs.md)

    def poll():
        return [each.value for some in consumer.poll(1000 * POLL_SECONDS).values() for each in some]

    return _polling(poll, consumer.close)


@asynccontextmanager
async def aiokafka_service(broker, group, topic):
    values = []

    async def run():
        async with AIOKafkaConsumer(topic, group_id=group, **broker.client_config("aiokafka")) as consumer:
            async for record in consumer:
                values.append(record.value)  # noqa: PERF401 - the test reads the list meanwhile

    task = asyncio.create_task(run())
    try:
        yield values
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
