"""Writes records with chosen timestamps, for the tests of time ranges."""

from confluent_kafka import Producer

from kbroker.client.search.time_ranges import WINDOW_BYTES_MIN

NOON_MS = 1_577_880_000_000
HOUR_MS = 3_600_000
# A range of one hour, and the offsets from noon of a record before it and of a record after it.
FROM, UNTIL = f"@{NOON_MS}", f"@{NOON_MS + HOUR_MS}"
EARLIER, LATER = -1, HOUR_MS


def write(broker, topic, *batches, partition=0, size=0):
    """Write batches whose records have these offsets from noon in milliseconds, as their timestamps and values."""
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "linger.ms": 10_000})
    producer.list_topics(topic, 60)
    for batch in batches:
        for ms in batch:
            producer.produce(topic, b"%d" % ms, bytes(size), partition=partition, timestamp=NOON_MS + ms)
        assert 0 == producer.flush(60)


def write_windows(broker, topic, count, ms, partition=0):
    """Write `count` records, each so large that it is the only record of a Fetch."""
    write(broker, topic, *[[ms]] * count, partition=partition, size=WINDOW_BYTES_MIN + 1000)
