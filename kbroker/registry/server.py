"""Run a registry on a listening socket, either as its own process or inside another program's event loop."""

from __future__ import annotations

import asyncio
import gc
import socket
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, closing

from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.identity import NamedCluster, Successor
from kbroker.client.settings import ClientSettings
from kbroker.errors import StartError
from kbroker.net.loop import LoopClock
from kbroker.registry.access import Logins
from kbroker.registry.app import build_app
from kbroker.registry.service import Registry
from kbroker.registry.site import DEFAULT_TOPIC, Site
from kbroker.registry.store import Store
from kbroker.registry.stored_check import check_stored_schemas
from kbroker.registry.topic import CLIENT_ID, SchemaTopic
from kbroker.schemas import MissingLibrary, require_libraries
from kbroker.security.audit import AuditLog, writer_of
from kbroker.web.server import WebServer, until_signal

# Connections above this limit get status 503. Each serializer keeps a connection open for a few seconds.
CONNECTIONS_MAX = 2000
# The size limit for the request line and headers.
HEAD_BYTES_MAX = 32 << 10
# The GIL switch interval. It is below Python's default of 5 ms, so that threads that compare schemas delay the event
# loop less.
SWITCH_SECONDS = 0.0005


async def serve(
    site: Site, settings: ClientSettings, listener: socket.socket, *, topic: str, on_ready: Callable[[], None]
) -> None:
    """Serve until a signal comes. The process does nothing else."""
    sys.setswitchinterval(SWITCH_SECONDS)
    async with serving(site, settings, listener, topic=topic):
        gc.freeze()  # the modules and most schemas live until exit, so the collector can skip them
        await until_signal(on_ready)


async def serve_embedded(settings: ClientSettings, listener: socket.socket) -> None:
    """Serve on a loopback socket until cancelled. If the brokers require a login, so does the registry."""
    async with serving(Site(requires_login=settings.sasl is not None), settings, listener):
        await asyncio.Event().wait()


@asynccontextmanager
async def serving(
    site: Site, settings: ClientSettings, listener: socket.socket, *, topic: str = DEFAULT_TOPIC
) -> AsyncIterator[Registry]:
    """Load the topic, and serve while the block runs. Earlier requests wait in the socket's backlog.

    Raises ClientError or KafkaError if the registry cannot start.
    """
    settings.changes.require_writable("the registry cannot start (it needs to write to its topic)")
    try:
        require_libraries()
        write_line = writer_of(site.audit_log or ("stderr" if site.is_shared else "off"), "--audit-log")
    except (MissingLibrary, StartError) as error:
        raise ClientError(str(error)) from None
    audit = AuditLog(write_line, node_id=None, clock=LoopClock(asyncio.get_running_loop()))
    # The registry writes back schemas that are missing from its topic. Accept only the same cluster or a restored copy,
    # so that the schemas never end up in an unrelated cluster.
    named = NamedCluster(settings.bootstrap, Successor.RESTORED)
    cluster = Cluster(
        settings.bootstrap, settings.context(), sasl=settings.sasl, client_id=CLIENT_ID, named=named
    )
    store = Store(SchemaTopic(cluster, topic))
    logins = Logins(cluster) if site.has_logins else None
    async with aclosing(cluster):
        with closing(Registry(store)) as registry:
            server = WebServer(
                build_app(site, registry, logins, audit),
                certificate=site.certificate,
                key=site.key,
                connections_max=CONNECTIONS_MAX,
                head_bytes_max=HEAD_BYTES_MAX,
                is_fast=True,
            )
            await cluster.any()
            if logins is not None:
                await logins.prepare()
            await store.load()
            tasks = (
                asyncio.create_task(store.follow(), name="following the topic"),
                asyncio.create_task(check_stored_schemas(store), name="checking the stored schemas"),
            )
            try:
                async with server.serving(listener):
                    yield registry
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
