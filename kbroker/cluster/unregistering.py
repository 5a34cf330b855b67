"""Decide whether a broker may be unregistered. Runs at the proposer: the command applies alike in all versions."""

from __future__ import annotations

from collections.abc import Container

from kbroker.cluster.entities import StateView
from kbroker.errors import ErrorCode, KafkaError


def refusal(state: StateView, voters: Container[int], broker: int) -> KafkaError | None:
    """Return why the cluster needs a registered broker, with the fix; None if it does not."""
    if broker not in state.brokers:
        return None
    if broker in voters:
        return voter_refusal(broker)
    others = state.brokers.keys() - {broker}
    held = [
        f"{topic.name}-{index}"
        for topic, index, each in state.partitions()
        if broker in each.isr and others.isdisjoint(each.isr)
    ]
    if not held:
        return None
    more = f" and {len(held) - 1} more" if len(held) > 1 else ""
    return KafkaError(
        ErrorCode.INVALID_REQUEST,
        f"Broker {broker} has the only in-sync replica of {held[0]}{more}. Reassign its partitions while it runs "
        f"(kbroker cluster remove {broker}), or delete their topics.",
    )


def voter_refusal(broker: int) -> KafkaError:
    """Return why a voter cannot leave, with the fix."""
    return KafkaError(
        ErrorCode.INVALID_REQUEST,
        f"Broker {broker} is a voter, and counts for the majority even when it is gone. To replace its machine, "
        f"start a broker with node.id={broker} on an empty data directory.",
    )
