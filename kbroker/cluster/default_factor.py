"""The default replication factor, and the rule for which topics follow it as the cluster grows.

A topic *follows the cluster* (`Topic.follows_cluster`) if kbroker chose its replication factor. The controller's planner
adds replicas to such a topic up to the default, and never removes any. A user's reassignment clears the mark for good.

No command's effect depends on the mark, and the growth is an ordinary planned move. An older version can therefore drop
the mark safely, so the mark does not put a feature level into use.
"""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cluster.entities import StateView
from kbroker.config import Settings

DEFAULT_FACTOR_OPTION = "default.replication.factor"
# The default in a cluster with enough brokers. Smaller clusters use 1, because a partition with two replicas refuses
# `acks=all` while either broker restarts.
REPLICAS = 3


def default_factor(state: StateView, settings: Settings, voters: Iterable[int] = ()) -> int:
    """Return the number of replicas that a topic gets by default.

    Stopped and cordoned brokers count, so that a topic's durability does not depend on whether it was created during
    maintenance. So do `voters` that have not registered yet, so that the first topics of a new cluster get all their
    replicas.
    """
    if is_default_specified(settings):
        return settings.default_replication_factor
    brokers = len({*state.brokers, *voters}.difference(state.intents.leaving))
    if (factor_max := settings.kbroker_default_replication_factor_max) is not None:
        return min(factor_max, max(brokers, 1))
    return REPLICAS if brokers >= REPLICAS else 1


def is_default_specified(settings: Settings) -> bool:
    """Return whether the operator has set the default to a fixed number, which new topics then keep."""
    return (
        DEFAULT_FACTOR_OPTION in settings.static and settings.kbroker_default_replication_factor_max is None
    )
