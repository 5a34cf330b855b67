"""The metrics of a running mirror, and their HTTP port."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from kbroker.config.topic_state import TopicState
from kbroker.mirror.following import Mirror
from kbroker.web.server import WebServer

# Only scrapers connect. Others beyond these limits get an error status.
CONNECTIONS_MAX, HEAD_BYTES_MAX = 32, 16 << 10


class _Collector:
    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror

    def collect(self) -> Iterator[Metric]:
        mirror, report = self._mirror, self._mirror.report()
        lag = GaugeMetricFamily(
            "kbroker_mirror_lag", "Offsets that a copy lacked at its last fetch.", labels=["topic"]
        )
        stopped = GaugeMetricFamily("kbroker_mirror_stopped", "1 if a topic is stopped.", labels=["topic"])
        for each in report.topics:
            stopped.add_metric([each.topic], each.state == TopicState.STOPPED.value)
            if each.lag is not None:
                lag.add_metric([each.topic], each.lag)
        yield from (lag, stopped)
        problems = len(report.problems()) + len(mirror.failing_rounds)
        yield GaugeMetricFamily("kbroker_mirror_problems", "Lasting errors, which the log names.", problems)
        yield CounterMetricFamily(
            "kbroker_mirror_copied_bytes", "Bytes of copied batches.", mirror.copier.copied_bytes
        )


def serving(mirror: Mirror, listener: socket.socket) -> AbstractAsyncContextManager[None]:
    """Serve /metrics while the block runs."""
    registry = CollectorRegistry()
    registry.register(_Collector(mirror))

    async def page(request: Request) -> Response:
        return Response(generate_latest(registry), media_type="text/plain; version=0.0.4")

    app = Starlette(routes=[Route("/metrics", page)])
    server = WebServer(
        app, certificate=None, key=None, connections_max=CONNECTIONS_MAX, head_bytes_max=HEAD_BYTES_MAX
    )
    return server.serving(listener)
