"""Measure this broker's disk and replicas for the controller's planner."""

from __future__ import annotations

from kbroker.cluster.moves.layout import Usage
from kbroker.cooperative import Work
from kbroker.server.services import Services


def measure_usage(services: Services) -> Work[Usage | None]:
    """Return the usage; None if the disk cannot be read. A partition that is not open has no records."""
    directory = services.directory
    sizes: dict[str, dict[int, int]] = {}
    for partition in services.partitions:
        if partition.gone is None and (size := partition.log.size):
            sizes.setdefault(partition.tp.topic, {})[partition.tp.partition] = size
        yield 1
    try:
        return Usage(
            directory.disk.total_bytes(directory.path), directory.disk.free_bytes(directory.path), sizes
        )
    except OSError:
        return None
