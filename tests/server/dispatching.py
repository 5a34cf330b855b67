"""A dispatcher with two handlers that a test supplies, on a fake connection."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from kbroker.cluster.state import ClusterState
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.metadata import MetadataResponse
from kbroker.server.apis import Api
from kbroker.server.dispatch import Dispatcher, Peer
from kbroker.server.handlers.api_versions import handle_api_versions
from kbroker.server.needs import NOTHING
from kbroker.server.quotas.limits import Quotas, Windows
from kbroker.server.share_sessions import ShareSessions
from tests.support.fake_net import Wire
from tests.support.in_memory_broker import Loop
from tests.support.storage import ManualClock

EVERYBODY = (("user", None),)


METADATA, VERSIONS_OF_APIS, DESCRIBE_CLUSTER = 3, 18, 60


class House:
    """A dispatcher whose Metadata and DescribeCluster are answered by `handler`, and one connection to it."""

    def __init__(self, handler: Any = None) -> None:
        self.calls: list[Any] = []
        self.loop = Loop()
        self._handler = handler

        def handle(services: Any, call: Any, request: Any) -> Any:
            self.calls.append((call, request))
            return handler(call, request) if handler is not None else MetadataResponse()

        apis = {
            METADATA: Api(handle, (0, 13), (0, 13), NOTHING),
            VERSIONS_OF_APIS: Api(handle_api_versions, (0, 4), (0, 4), NOTHING),
            DESCRIBE_CLUSTER: Api(handle, (0, 2), (1, 1), NOTHING),
        }
        self.clock = ManualClock()
        self.quotas = Quotas(self.clock, windows=Windows(11, 1), mutation_windows=Windows(11, 1))
        services = SimpleNamespace(
            authorizer=None,
            share_sessions=ShareSessions(0, None),
            quotas=self.quotas,
            driver=self.loop.driver,
            cluster=SimpleNamespace(state=ClusterState()),
        )
        self.dispatcher = Dispatcher(services, apis)
        self.wire = Wire(on_frame=self.dispatcher.on_frame, on_close=self.dispatcher.on_close)
        self.peer = self.wire.connection.context = Peer("PLAINTEXT", "User:ANONYMOUS")

    def send(self, message: Any, version: int, correlation_id: int = 1, client_id: str | None = "me") -> None:
        self.wire.arrive(b"".join(encode_request(message, version, correlation_id, client_id)))

    def responses(self, cls: Any, version: int) -> list[tuple[int, Any]]:
        return [decode_response(cls, version, memoryview(frame)) for frame in self.wire.responses()]
