"""Clients and measurements for tests of clean stops."""

import asyncio
from contextlib import suppress
from itertools import count

from kbroker.errors import KafkaError

# Simulated clusters turn the wait for consumers off, unless they get these options.
NOTICE = {"kbroker.stop.notice.ms": "6000"}
WAITING = "waiting for consumers to find the new leaders"


def keep_writing(sim, partitions, acks=-1):
    """Write to each partition of "t" for ever. Return the growing list of the acknowledged values."""
    acknowledged = []

    async def run(partition):
        client = sim.new_client(f"writer {partition}")
        for number in count():
            with suppress(KafkaError):
                value = b"%d of %d" % (number, partition)
                await client.produce("t", partition, value, acks=acks)
                acknowledged.append(value)
            await asyncio.sleep(0.04)

    for partition in range(partitions):
        sim.spawn(run(partition))
    sim.run(0.6)
    return acknowledged


def seconds_of_stop(sim, *brokers):
    began = sim.now
    sim.stop(*brokers)
    return sim.now - began


def connect_consumer(sim):
    """Return a client that has fetched from the leader of each partition of "t", and stays connected."""
    consumer = sim.new_client("consumer")
    for partition in range(len(sim.newest.state.topics["t"].partitions)):
        sim.wait(consumer.fetch("t", partition, 0))
    return consumer
