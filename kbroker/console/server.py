"""Run the console's web server on a listening socket until the process receives a stop signal."""

from __future__ import annotations

import asyncio
import gc
import socket
from collections.abc import Callable

from kbroker.client.errors import ClientError
from kbroker.client.schemas.settings import RegistrySettings
from kbroker.client.settings import ClientSettings
from kbroker.console.advice import Advisor
from kbroker.console.app import build_app, build_templates
from kbroker.console.clusters import Clusters
from kbroker.console.page import Console
from kbroker.console.site import Site
from kbroker.console.visitors import Visitors
from kbroker.web.server import WebServer, until_signal

# Connections above this limit get HTTP status 503.
CONNECTIONS_MAX = 500
# The maximum size of the request line and headers. It is large because a URL can hold an offset for each partition.
HEAD_BYTES_MAX = 256 << 10
TIDY_SECONDS = 5.0
# The garbage collector's threshold. At Python's default of 700, collection takes a quarter of the time to render the
# overview of 5,000 topics. At ten times this value, reference cycles left by a JMESPath search take 16 MB.
OBJECTS_PER_COLLECTION = 20_000


async def serve(
    site: Site,
    settings: ClientSettings,
    listener: socket.socket,
    *,
    registry: RegistrySettings | None,
    advisor: Advisor,
    on_ready: Callable[[], None],
) -> None:
    """Serve the console until a stop signal arrives."""
    if site.is_shared and (settings.sasl is not None or settings.tls_options().has_keystore):
        raise ClientError(
            "a console that listens on a non-loopback address cannot have its own Kafka credentials, "
            "because each user logs in with their own account. Remove "
            "the SASL user and the client certificate, and pass only -b (with --tls or --ca for TLS)"
        )
    console = Console(site, Visitors(site.token), Clusters(settings, registry), build_templates(), advisor)
    server = WebServer(
        build_app(console),
        certificate=site.certificate,
        key=site.key,
        connections_max=CONNECTIONS_MAX,
        head_bytes_max=HEAD_BYTES_MAX,
    )
    gc.freeze()  # objects created at startup live forever, so the collector need not scan them
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    tidying = asyncio.create_task(_tidy(console), name="closing idle connections")
    try:
        async with server.serving(listener):
            await until_signal(on_ready)
    finally:
        tidying.cancel()
        await console.clusters.close_idle(everything=True)


async def _tidy(console: Console) -> None:
    while True:
        await asyncio.sleep(TIDY_SECONDS)
        console.visitors.expire()
        console.catalogs.tidy(console.visitors.credentials | {console.clusters.settings.sasl})
        await console.clusters.close_idle()
