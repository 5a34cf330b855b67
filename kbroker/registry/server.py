"""Run a registry on a listening socket: as the work of a process, or inside another program's loop."""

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
from kbroker.registry.topic import CLIENT_ID, SchemaTopic
from kbroker.schemas import MissingLibrary, require_libraries
from kbroker.security.audit import AuditLog, writer_of
from kbroker.web.server import WebServer, until_signal

# Further connections get the status 503. Each serializer keeps one for a few seconds.
CONNECTIONS_MAX = 2000
# A request's line and headers.
HEAD_BYTES_MAX = 32 << 10
# A thread that compares schemas hands the interpreter to the loop after this time. Python's own is 5 ms.
SWITCH_SECONDS = 0.0005


async def serve(
    site: Site, settings: ClientSettings, listener: socket.socket, *, topic: str, on_ready: Callable[[], None]
) -> None:
    """Serve until a signal comes. The process does nothing else."""
    sys.setswitchinterval(SWITCH_SECONDS)
    async with serving(site, settings, listener, topic=topic):
        gc.freeze()  # the modules and most schemas stay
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

    ClientError or KafkaError says why the registry cannot start.
    """
    settings.changes.require_writable("the registry cannot start (it needs to write to its topic)")
    try:
        require_libraries()
        write_line = writer_of(site.audit_log or ("stderr" if site.is_shared else "off"), "--audit-log")
    except (MissingLibrary, StartError) as error:
        raise ClientError(str(error)) from None
    audit = AuditLog(write_line, node_id=None, clock=LoopClock(asyncio.get_running_loop()))
    # A registry writes the schemas that its topic lacks, which must not go into an unrelated cluster.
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
            following = asyncio.create_task(store.follow(), name="following the topic")
            try:
                async with server.serving(listener):
                    yield registry
            finally:
                following.cancel()
                await asyncio.gather(following, return_exceptions=True)
