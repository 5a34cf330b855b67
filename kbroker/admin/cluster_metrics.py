"""The metrics of the cluster as this broker knows it: brokers, the controller, the cluster's log."""

from __future__ import annotations

from collections.abc import Iterator

from kbroker.observe import metrics as m
from kbroker.observe.exposition import render
from kbroker.server.services import Services


def cluster_metrics(services: Services) -> Iterator[bytes]:
    """Yield the metrics in parts."""
    state, status = services.cluster.state, services.cluster.status
    yield render(m.BROKERS, len(state.brokers)) + render(m.FENCED, len(state.brokers) - len(state.unfenced))
    yield render(m.CONTROLLER, services.cluster.leader) + render(m.TOPICS, len(state.topics))
    yield render(m.CLUSTER_TERM, status.term) + render(m.CLUSTER_INDEX, status.index)
