"""The topic of the tests of damage: three segments of ten batches, each with one record."""

from kbroker.protocol.records import split_batches

VALUES = [(b"value-%02d" % number).ljust(100, b".") for number in range(30)]
CONFIG = {"segment.ms": "1000", "index.interval.bytes": "200", "file.delete.delay.ms": "0"}
# The last byte of each field of a batch.
OFFSET, LENGTH, EPOCH, VALUE = 7, 11, 15, 100


def segment(base, suffix="log", topic="t"):
    return f"{topic}-0/{base:020}.{suffix}"


def fill(sim, topic="t", replicas=(0, 1, 2), config=None, keys=VALUES):
    sim.wait(sim.client.create_topic(topic, replicas=[list(replicas)], config=CONFIG | (config or {})))
    for number, value in enumerate(VALUES):
        sim.wait(sim.client.produce(topic, 0, value, key=keys[number][:8]))
        if number % 10 == 9:
            sim.run(1.1)


def position(broker, offset, topic="t"):
    batches = split_batches(memoryview(broker.read(segment(offset // 10 * 10, topic=topic))))
    return sum(each.size for each in batches if each.base_offset < offset)


def flip(broker, offset, field=VALUE, bit=0, topic="t"):
    broker.flip_bit(segment(offset // 10 * 10, topic=topic), position(broker, offset, topic) + field, bit)


def view(sim, topic="t"):
    return sim.newest.state.topics[topic].partitions[0]


def stored(broker, folder="t-0"):
    return b"".join(map(broker.read, broker.files(f"{folder}/*.log")))


def until_whole(sim, topic="t"):
    """Wait until all replicas are in the in-sync set, and no repair is under way."""
    sim.start()
    sim.run(1)
    for _ in range(60):
        now = view(sim, topic)
        if (
            now.isr == now.replicas
            and not now.condition
            and not any(each.files("*-damaged/*") for each in sim.brokers)
        ):
            return
        sim.run(1)
    raise AssertionError(f"not repaired: {view(sim, topic)}")


def assert_all_serve(sim, values=VALUES, topic="t"):
    """Assert that all replicas rejoin, and that each serves `values` as the leader."""
    until_whole(sim, topic)
    replicas = view(sim, topic).replicas
    for first in replicas:
        sim.wait(sim.client.reassign(topic, 0, sorted(replicas, key=lambda each: each != first)))
        sim.run(0.2)
        if view(sim, topic).leader != first:
            sim.wait(sim.client.elect_preferred(topic, 0))
        sim.run(0.5)
        assert (first, values) == (view(sim, topic).leader, sim.wait(sim.client.values(topic)))
