"""The replicas of the topic "t" in a simulated cluster: create, move and read them."""

import pytest

from kbroker.cluster.commands import AlterConfigs, ConfigChange, HandOver, NewReplicas, Reassign, Successor
from kbroker.config import ResourceType
from kbroker.config.alter import SET, ConfigOp
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import build_batch, record
from tests.sim.client import records_in
from tests.support.storage import region_bytes

ALL = (0, 1, 2)
MB = 1_000_000


def create(sim, replicas=ALL, partitions=1, **config):
    config = {name.replace("_", "."): str(value) for name, value in config.items()}
    sim.wait(sim.client.create_topic("t", replicas=[replicas] * partitions, config=config))
    sim.until(lambda: all("t" in each.state.topics for each in sim.brokers if each.serving))


def view(sim, index=0):
    return sim.newest.state.topics["t"].partitions[index]


def until_in_sync(sim, members=ALL, seconds=60):
    sim.until(lambda: set(view(sim).isr) == set(members), seconds, f"the in-sync set {members}")


def replica(broker):
    return broker.node.partitions.if_open("t", 0)


def stored(broker):
    """The values in a replica's files, committed or not."""
    log, found = replica(broker).log, []
    offset = log.start
    while (region := log.read(offset, up_to=log.end, max_bytes=MB)) is not None:
        found += [each.value for each in records_in(region_bytes(region), offset)]
        offset = log.end_of(region, offset)
    return found


def refusal(sim, work) -> ErrorCode:
    with pytest.raises(KafkaError) as raised:
        sim.wait(work)
    return raised.value.code


def numbered(sim, sequence):
    records = [record(b"%d" % sequence, timestamp=sim.client.now_ms)]
    return build_batch(records, producer_id=7, producer_epoch=0, base_sequence=sequence)


def place(sim, topic, replicas):
    """Move partition 0 of a topic to these brokers, and let the first one lead."""
    view = lambda: sim.newest.state.topics[topic].partitions[0]  # noqa: E731
    sim.wait(sim.client.reassign(topic, 0, replicas))
    sim.until(lambda: view().reassignment is None and set(view().isr) == set(replicas))
    if view().leader != replicas[0]:
        sim.wait(sim.client.elect_preferred(topic, 0))
    sim.run(0.5)
    sim.client.forget_routes()


def write(sim, *values, **how):
    return sim.wait(sim.client.produce("t", 0, *values, **how))


def move(sim, *replicas):
    sim.propose(sim[0], Reassign([NewReplicas(sim[0].state.topics["t"].id, 0, replicas)]))


def set_for_brokers(sim, name, value):
    sim.propose(
        sim[0], AlterConfigs([ConfigChange(ResourceType.BROKER, "", [ConfigOp(name, SET, str(value))])])
    )


def move_leadership(sim, name, indexes, *, to):
    """Make a broker the leader of these partitions of a topic, in one metadata change."""
    topic = sim.controller().state.topics[name]
    successors = [Successor(topic.id, each, topic.partitions[each].leader_epoch, to.id) for each in indexes]
    assert not any(sim.propose(sim.controller(), HandOver(successors)))
    sim.run(0.1)
