"""The spans that a collector receives from a broker."""

from __future__ import annotations

import socket
import sys
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from random import Random

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from kbroker import is_compiled
from kbroker.errors import ErrorCode, StartError
from kbroker.protocol import compression
from kbroker.protocol.records import build_batch, record
from kbroker.tracing import spans
from kbroker.tracing.record_contexts import RECORDS_MAX, contexts_in
from tests.admin.conftest import connect, produce
from tests.support.inside import Broker
from tests.support.raw_client import fetch_request, produce_request
from tests.support.waiting import eventually


class Collector(HTTPServer):
    """A collector of OTLP over HTTP that keeps what it gets."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Export)
        self.status = 200
        self.spans = []
        self.resource = {}

    def named(self, name):
        return [span for span in self.spans if span.name == name]


class _Export(BaseHTTPRequestHandler):
    def do_POST(self):
        assert "/v1/traces" == self.path
        status = self.server.status
        request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        for each in request.resource_spans:
            self.server.resource = attributes(each.resource)
            self.server.spans += [span for scope in each.scope_spans for span in scope.spans]
        self.send_response(status)
        self.end_headers()


def attributes(of):
    return {each.key: each.value.string_value or each.value.int_value for each in of.attributes}


@pytest.fixture
def collector(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "20")
    monkeypatch.setattr("kbroker.node.monitoring.LAST_SPANS_SECONDS", 30.0)
    with Collector() as collector:
        threading.Thread(target=collector.serve_forever, args=(0.01,)).start()
        yield collector
        collector.shutdown()


@contextmanager
def traced(collector, ratio=0):
    """Yield a client of a broker with the topic orders. The collector has all spans after the block."""
    options = {
        "kbroker.tracing.endpoint": f"http://127.0.0.1:{collector.server_port}",
        "kbroker.tracing.sample.ratio": ratio,
        "kbroker.fsync.before.ack": True,
    }
    with Broker(options) as broker, connect(broker) as client:
        broker.create_topic("orders")
        yield client


def traceparent(number, flags=1):
    return b"00-%032x-%016x-%02x" % (number, number + 100, flags)


def batch_of(*traceparents, **options):
    return build_batch(
        [record(b"value", headers=[("traceparent", each)]) for each in traceparents], **options
    )


@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
def test_a_produce_continues_the_trace_of_its_record_down_to_the_fsync(collector, codec):
    with traced(collector) as client:
        produce(client, "orders")  # opens the log, so that the next one could take the pass
        produce(client, "orders", batch_of(traceparent(7), codec=codec))

    append, fsync, wait, request = collector.spans
    assert ["append", "fsync", "replication wait", "Produce"] == [span.name for span in collector.spans]
    assert {7} == {int.from_bytes(span.trace_id) for span in collector.spans}
    assert 107 == int.from_bytes(request.parent_span_id)
    assert [request.span_id, request.span_id, wait.span_id] == [
        span.parent_span_id for span in (append, wait, fsync)
    ]
    times = [span.start_time_unix_nano for span in (request, append, wait, fsync)]
    times += [span.end_time_unix_nano for span in (fsync, wait, request)]
    assert sorted(times) == times
    assert {"messaging.destination.name": "orders", "messaging.kafka.offset": 2}.items() <= attributes(
        append
    ).items()
    assert "Produce" == attributes(request)["messaging.operation.name"]
    assert "kbroker" == collector.resource["service.name"]


def test_the_first_sampled_context_is_the_parent_and_the_others_are_links(collector):
    with traced(collector) as client:
        produce(client, "orders", batch_of(traceparent(1, flags=0), *map(traceparent, (2, 2, 3))), acks=1)

    _, request = collector.spans
    assert [2, 3] == [int.from_bytes(each.trace_id) for each in (request, *request.links)]


def test_a_record_that_its_producer_did_not_sample_is_not_traced(collector):
    with traced(collector, ratio=1) as client:
        produce(client, "orders", batch_of(traceparent(1, flags=0)))

    assert [] == collector.spans


def test_malformed_contexts_are_ignored_and_their_records_are_stored(collector):
    with traced(collector, ratio=1) as client:
        assert 0 == produce(client, "orders", batch_of(None, b"", b"\xff\n", traceparent(0), b"0" * 100_000))

    assert [b""] == [span.parent_span_id for span in collector.named("Produce")]


@pytest.mark.parametrize("codec", range(5))
def test_the_search_for_contexts_survives_any_damage_to_a_batch(codec):
    whole, random = batch_of(traceparent(1), traceparent(2), codec=codec), Random(codec)
    for position in range(len(whole)):
        for damaged in (whole[:position], whole[:position] + random.randbytes(1) + whole[position + 1 :]):
            assert len(contexts_in(produce_request("orders", memoryview(damaged)))) <= 2


def test_the_search_for_contexts_ends_after_the_first_records():
    batch = batch_of(*map(traceparent, range(1, 200)))

    assert RECORDS_MAX == len(contexts_in(produce_request("orders", memoryview(batch))))


def test_no_request_is_traced_beyond_the_limit_of_spans(collector, monkeypatch):
    monkeypatch.setattr(spans, "SPANS_PER_SECOND_MAX", 0)
    with traced(collector) as client:
        assert 0 == produce(client, "orders", batch_of(traceparent(1)))

    assert [] == collector.spans


def test_a_refused_request_has_its_error_in_the_span(collector):
    with traced(collector, ratio=1) as client:
        assert ErrorCode.UNKNOWN_TOPIC_OR_PARTITION == produce(client, "missing")

    [span] = collector.spans
    assert "UNKNOWN_TOPIC_OR_PARTITION" == span.status.message == attributes(span)["error.type"]


def test_the_span_of_a_waiting_request_ends_with_its_connection(collector):
    with traced(collector, ratio=1) as client:
        client.send(fetch_request("orders", max_wait_ms=60_000), 12)
        client.close()

        [span] = eventually(lambda: collector.named("Fetch"), "the span")

    assert ["connection closed"] == [event.name for event in span.events]


def test_a_collector_that_refuses_spans_is_logged_once_and_clients_are_served(collector, caplog):
    caplog.set_level("INFO", "kbroker.tracing")
    with traced(collector, ratio=1) as client:
        for number, collector.status in enumerate((404, 404, 200), 1):
            assert 0 == produce(client, "orders")
            eventually(lambda number=number: number == len(collector.named("Produce")), "an export")

    assert [1, 1] == [caplog.text.count(line) for line in ("spans are dropped", "spans are exported again")]
    dropped = next(line for line in caplog.text.splitlines() if "spans are dropped" in line)
    assert "404" in dropped.partition("why=")[2]
    assert "gRPC" not in dropped


@pytest.mark.slow
def test_a_collector_that_cannot_be_reached_is_logged_with_the_reason(collector, caplog, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "2")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        collector.server_port = closed.getsockname()[1]
        with traced(collector, ratio=1) as client:
            assert 0 == produce(client, "orders")
            eventually(lambda: "spans are dropped" in caplog.text, "the warning")

    assert "Connection refused" in caplog.text.partition("spans are dropped")[2].splitlines()[0]


@pytest.mark.parametrize(
    "endpoint",
    [
        "localhost:4318",
        "grpc://localhost",
        "http://localhost:x",
        "http://a:b@localhost",
        "http://localhost?token=a",
    ],
)
def test_an_endpoint_that_is_no_url_of_a_collector_stops_the_start(endpoint):
    with pytest.raises(StartError, match=r"^kbroker.tracing.endpoint must be the URL"):
        Broker({"kbroker.tracing.endpoint": endpoint}).start()


def test_traces_without_the_extra_stop_the_start_with_the_command_that_installs_it(collector, monkeypatch):
    monkeypatch.delitem(sys.modules, "kbroker.tracing.export", raising=False)
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.resources", None)

    # The compiled build is installed from a wheel, and the sources from the clone.
    package = r"'kbroker\[tracing\] @ file:.*\.whl'" if is_compiled() else r"(-e )?'\.\[tracing\]'"

    with pytest.raises(StartError, match=f"pip install {package}"), traced(collector):
        pass
