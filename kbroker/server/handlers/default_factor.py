"""Decides the replication factor of a topic that is created without one, for CreateTopics and DescribeConfigs."""

from __future__ import annotations

from kbroker.server.services import Services

DEFAULT_FACTOR_OPTION = "default.replication.factor"
# The default in a cluster with enough brokers. Smaller clusters use 1, because a partition with two replicas refuses
# `acks=all` while either broker restarts.
REPLICAS = 3


def default_factor(services: Services) -> int:
    """Return the number of replicas that a new topic gets by default.

    Stopped brokers count, so that a topic's durability does not depend on whether it was created during a restart. So do
    voters that have not registered yet, so that the first topics of a new cluster get all their replicas.
    """
    settings, state = services.settings, services.cluster.state
    brokers = {*state.brokers, *services.cluster.status.voter_ids}
    if (factor_max := settings.kbroker_default_replication_factor_max) is not None:
        return min(factor_max, max(len(brokers.difference(state.intents.leaving)), 1))
    if DEFAULT_FACTOR_OPTION in settings.static:
        return settings.default_replication_factor
    takers = sum(map(state.takes_replicas, brokers))
    return REPLICAS if takers >= REPLICAS else 1
