"""`SpanExport`: sets up the OpenTelemetry SDK, which sends spans to a collector from a background thread.

The global tracer provider is not set, so a program that embeds the broker keeps its own.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from urllib.parse import urlsplit

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.sdk.trace.sampling import ALWAYS_ON

from kbroker import __version__
from kbroker.errors import StartError
from kbroker.observe import logs

logger = logs.get_logger("tracing")

# The export batch size. It is small because the SDK's thread holds the GIL while it encodes a batch, for about 2 ms.
SPANS_PER_EXPORT = 64

# A longer reason for a failed export is truncated, because it may contain a collector's whole response.
REASON_CHARACTERS_MAX = 600
GRPC_PORT = 4317


class _SdkMessages(logging.Handler):
    """Collects the SDK's warnings during an export, because the SDK reports the reason for a failure only in its log.

    Each broker of a process exports from a thread of its own, so the messages are collected per thread.
    """

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._thread = threading.local()

    def collect(self) -> list[str]:
        """Return a new list, to which this thread's messages are appended until the next call."""
        messages: list[str] = []
        self._thread.messages = messages
        return messages

    def emit(self, record: logging.LogRecord) -> None:
        getattr(self._thread, "messages", []).append(record.getMessage())


# The handler also keeps Python from printing the SDK's warnings to stderr unformatted, once for every retry.
_sdk_messages = _SdkMessages()
logging.getLogger("opentelemetry").addHandler(_sdk_messages)


class SpanExport:
    """Exports one broker's spans with OTLP over HTTP. Raises StartError if `endpoint` is not a valid collector URL."""

    def __init__(self, endpoint: str, node_id: int) -> None:
        self._exporter = _LoggingExporter(traces_url(endpoint))
        service = {
            "service.name": "kbroker",
            "service.version": __version__,
            "service.instance.id": str(node_id),
        }
        # Environment variables such as OTEL_SERVICE_NAME override the attributes above.
        resource = Resource.create(service).merge(OTELResourceDetector().detect())
        # The SDK records every span, because `RequestTracer` has already made the sampling decision.
        self._provider = TracerProvider(ALWAYS_ON, resource, shutdown_on_exit=False)
        self._provider.add_span_processor(
            BatchSpanProcessor(self._exporter, max_export_batch_size=SPANS_PER_EXPORT)
        )
        self.tracer = self._provider.get_tracer("kbroker", __version__)

    def finish(self) -> None:
        """Export the remaining spans and stop the SDK's thread. This blocks, so do not call it on the event loop."""
        self._provider.shutdown()

    def give_up(self) -> None:
        """Drop the spans that are left, so that `finish` returns soon."""
        self._exporter.shutdown()


def traces_url(endpoint: str) -> str:
    """Validate `endpoint` and return it, with the standard OTLP path /v1/traces added if it has no path."""
    try:
        url = urlsplit(endpoint)
        # Reject a URL that may contain credentials, because it is shown in logs and DescribeConfigs responses.
        may_hold_secret = "@" in url.netloc or url.query
        is_valid = url.scheme in ("http", "https") and url.hostname and url.port != 0 and not may_hold_secret
    except ValueError:
        is_valid = False
    if not is_valid:
        raise StartError(
            "kbroker.tracing.endpoint must be the URL of an OTLP/HTTP collector, such as "
            "http://localhost:4318, without a user name or query string. Set credentials in "
            "OTEL_EXPORTER_OTLP_HEADERS"
        )
    return endpoint if url.path.strip("/") else url._replace(path="/v1/traces").geturl()


class _LoggingExporter(SpanExporter):
    """An OTLP exporter that logs one line when exports begin to fail, and one when they succeed again."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._otlp: SpanExporter = OTLPSpanExporter(url)
        self._last = SpanExportResult.SUCCESS
        self._closed = False

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        if self._closed:
            return SpanExportResult.FAILURE
        before, messages = self._last, _sdk_messages.collect()
        try:
            self._last = self._otlp.export(spans)
        except OSError as error:  # older SDKs raise connection errors instead of logging them
            self._last = SpanExportResult.FAILURE
            messages.append(str(error))
        if self._last is before:
            return before
        if self._last is SpanExportResult.SUCCESS:
            logger.info("spans are exported again", url=self._url)
        else:
            # After retries, the last message says only that the SDK gave up, and the one before it has the reason.
            details = {"why": " ".join(messages[-2:])[:REASON_CHARACTERS_MAX] or "the SDK gave no reason"}
            if urlsplit(self._url).port == GRPC_PORT:
                details["cure"] = "use the collector's port for OTLP over HTTP (4318), not for gRPC (4317)"
            logger.warning(
                "spans are dropped: the collector cannot be reached or refuses them", url=self._url, **details
            )
        return self._last

    def shutdown(self) -> None:
        if not self._closed:
            self._closed = True
            self._otlp.shutdown()
