"""The state of a cluster that was stopped for an upgrade, while one of its brokers has not returned yet."""

from __future__ import annotations

from uuid import UUID

from kbroker.cluster.commands import RegisterBroker
from tests.sim.cluster import SimCluster


def leave_behind(sim: SimCluster, broker_id: int, level: int) -> None:
    """Stop a broker, and replace its registration with one of an old feature level."""
    broker = sim[broker_id]
    other = sim.others(broker)[0]
    sim.stop(broker)
    directory = other.state.brokers[broker_id].directory
    sim.propose(
        other, RegisterBroker(broker_id, directory, UUID(int=7), [], feature_level=level, fenced=True)
    )
    sim.run(0.5)
