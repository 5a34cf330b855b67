"""Brokers that are too old for a rolling upgrade. `tests/faults/test_old_peers.py` runs the real old versions."""

from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from kbroker.cluster import features
from kbroker.errors import StartError
from kbroker.node.old_peers import OldPeers

OLD_LEVEL = features.OLDEST_ROLLING_LEVEL - 1


def test_an_old_broker_is_disconnected_unregistered_and_behind_the_controllers_log(sim):
    controller = sim.controller()
    old = sim.others(controller)[0]
    sim.stop(old)

    with patch.object(features, "LEVEL", OLD_LEVEL):
        old.start()
        sim.run(5)

    assert features.LEVEL == controller.state.brokers[old.id].feature_level
    assert f"start broker {old.id} with" in str(sim.log)
    assert old.applied_index < controller.applied_index


async def test_a_starting_broker_waits_until_the_controllers_registration_shows_that_it_is_old():
    stored = SimpleNamespace(feature_level=OLD_LEVEL, incarnation="former")
    log = Mock(leader=1, state=SimpleNamespace(brokers={1: stored}))
    links = Mock(node_id=0, has_asked_all=True, incarnation_of=lambda broker: "running")

    async def register_later(is_known, why):
        assert not is_known()
        stored.incarnation = "running"
        assert is_known()

    asking = Mock(for_as_long_as_it_takes=register_later)

    with pytest.raises(StartError, match="is running on broker 1"):
        await OldPeers(log, links, asking, Mock(monotonic=lambda: 0)).check()
