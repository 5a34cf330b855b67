"""A copy of one data directory is recovered as a drill, on the network of its living cluster (rules L2 and L10)."""

from unittest.mock import patch

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.config.alter import SET, ConfigOp
from kbroker.config.options import ResourceType
from kbroker.errors import StartError
from tests.sim.broker import PORT
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL
from tests.sim.world.network import SimNet

BACKUP = {"kbroker.bucket.url": URL, "kbroker.bucket.interval.ms": "500"}
SWEEPS = {"kbroker.bucket.sweep.interval.ms": "1000", "kbroker.bucket.keep.ms": "1000"}


@pytest.fixture
def living():
    """Three brokers with a backup, whose topic `t` has one record."""
    with SimCluster(3, options=BACKUP) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", replicas=[[0, 1, 2]]))
        sim.wait(sim.client.produce("t", 0, b"a"))
        sim.run(2)
        yield sim
        print(sim.log)


def drill_of(sim):
    """Return three further machines, not started. The first has a recovered copy of broker 0."""
    machines = [sim.add_broker({"node.id": str(id)} | SWEEPS) for id in range(3)]
    for machine in machines:
        machine.options["kbroker.cluster.voters"] = ",".join(
            f"{at.node_id}@{at.ip}:{PORT}" for at in machines
        )
    machines[0].restore(sim[0].copy_disk())
    machines[0].recover(is_drill=True)
    return machines


def write(sim, value, machines):
    """Write to the cluster on these machines, and return the offset."""
    view = machines[0].state.topics["t"].partitions[0]
    sim.until(lambda: view.leader >= 0 and len(view.isr) == 3)
    return sim.wait(sim.client.produce("t", 0, value, at=machines[view.leader]))


def test_a_drill_calls_no_address_from_the_copied_log(living):
    sim, drill = living, drill_of(living)
    with patch.object(SimNet, "connect", autospec=True, side_effect=SimNet.connect) as connect:
        sim.start(drill[0])
        sim.run(5)
        sim.start(*drill)

    own = {each.ip for each in drill}
    assert own == {call.args[1] for call in connect.call_args_list if call.args[0].ip in own}
    assert [1, 1] == [write(sim, b"drill", drill), write(sim, b"living", sim.brokers)]


@pytest.mark.parametrize("recovered_again", [False, True])
def test_a_drill_whose_options_name_the_living_brokers_stops_none(living, recovered_again):
    sim, copy = living, drill_of(living)[0]
    if recovered_again:
        sim.start(copy)
        sim.stop(copy)
        copy.recover()
    copy.options["kbroker.cluster.voters"] = sim[0].options["kbroker.cluster.voters"]

    copy.start()
    sim.run(5)

    assert [(0, False)] == [(each.broker, each.is_replaced) for each in sim[1].node.membership.sightings()]
    assert (1, [True] * 3) == (write(sim, b"b", sim.brokers), [each.serving for each in sim.brokers[:3]])


@pytest.mark.parametrize("alone", [False, True], ids=["three brokers", "alone"])
def test_a_drill_with_the_url_of_the_original_neither_writes_nor_sweeps(living, alone):
    sim, drill = living, drill_of(living)
    before = dict(sim.store.objects)
    if alone:
        del drill[0].options["kbroker.cluster.voters"], drill[1:]

    sim.start(*drill)
    sim.wait(sim.client.create_topic("of-the-drill", replicas=[[0]], at=drill[0]))
    sim.run(10)
    sim.stop(*drill)

    assert before == sim.store.objects
    assert drill[0].lines("this cluster is a drill (a test restore), so it cannot write backups")


def test_a_drill_drops_the_configs_of_single_brokers(living):
    sim, ops = living, [ConfigOp("message.max.bytes", SET, "5000")]
    sim.propose(
        sim[0], c.AlterConfigs([c.ConfigChange(ResourceType.BROKER, each, ops) for each in ("", "0")])
    )

    sim.start(copy := drill_of(sim)[0])

    assert [""] == [name for kind, name in copy.state.configs if kind == ResourceType.BROKER]


def test_a_version_that_knows_no_drills_does_not_start_one(living):
    copy = drill_of(living)[0]

    with (
        patch.object(features, "LEVEL", features.DRILLS - 1),
        pytest.raises(StartError, match="feature level"),
    ):
        living.start(copy)
