"""The layout of a large cluster: three racks, and 100 replicas on each broker. Cases, metrics and pages share it."""

from __future__ import annotations

RACKS = 3  # also the replicas of a partition, and the voters
REPLICAS_PER_BROKER = 100
# The numbers of brokers that the case `many-brokers` runs as processes.
CLUSTER_SIZES = (3, 9, 27)


def rack_of(node: int) -> str:
    """Return a broker's rack. The first three brokers, which vote, stand in different ones."""
    return f"rack-{node % RACKS}"


def partitions_of(brokers: int) -> int:
    return brokers * REPLICAS_PER_BROKER // RACKS
