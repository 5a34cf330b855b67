"""The last step of a restore: each broker becomes the leader of the partitions for which it is the preferred replica."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster.state import ClusterState
from kbroker.node import waiting
from kbroker.seams import Clock

# How long a restored broker retries its preferred leader election. Afterwards auto.leader.rebalance.enable takes over.
PREFERRED_SECONDS = 5.0
ELECT_AGAIN_SECONDS = 0.2


async def lead_preferred(
    state: ClusterState, node_id: int, propose: Callable[[c.Command], Awaitable[object]], clock: Clock
) -> None:
    """Elect broker `node_id` as the leader of the partitions for which it is the preferred replica.

    After a restore, the first broker to be unfenced leads all partitions, and removes the fenced followers from the
    in-sync sets. The election is retried, because it fails until this broker has rejoined the in-sync set.
    """
    end = clock.monotonic() + PREFERRED_SECONDS
    while (preferred := _led_by_others(state, node_id)) and clock.monotonic() < end:
        await propose(c.ElectLeaders(preferred))
        if _led_by_others(state, node_id):
            await waiting.pause(clock, ELECT_AGAIN_SECONDS)


def _led_by_others(state: ClusterState, node_id: int) -> list[tuple[UUID, int]]:
    return [
        (topic.id, at) for topic, at, each in state.partitions() if each.replicas[0] == node_id != each.leader
    ]
