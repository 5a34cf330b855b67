"""Run the console on a listening socket until a signal comes."""

from __future__ import annotations

import asyncio
import gc
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import uvicorn

from kbroker.client.errors import ClientError
from kbroker.client.settings import ClientSettings
from kbroker.console.app import build_app, build_templates
from kbroker.console.clusters import Clusters
from kbroker.console.page import Console
from kbroker.console.site import Site
from kbroker.console.visitors import Visitors

# Further connections get the status 503.
CONNECTIONS_MAX = 500
# A request's line and headers. The address of a page has an offset for each partition.
HEAD_BYTES_MAX = 256 << 10
STOP_SECONDS = 2
TIDY_SECONDS = 5.0
# New objects between two collections of cycles. With Python's 700, collections take a quarter of the overview of 5,000
# topics. With ten times this number, the cycles that a JMESPath search leaves take 16 MB.
OBJECTS_PER_COLLECTION = 20_000


class _Server(uvicorn.Server):
    """Uvicorn's server, for which a signal is an ordinary end."""

    def __init__(self, config: uvicorn.Config, on_ready: Callable[[], None]) -> None:
        super().__init__(config)
        self._on_ready = on_ready

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Stop at a signal, and do not raise it again."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(number, setattr, self, "should_exit", True)
        self._on_ready()
        yield


async def serve(
    site: Site,
    settings: ClientSettings,
    listener: socket.socket,
    *,
    explain: Callable[[BaseException], str],
    on_ready: Callable[[], None],
) -> None:
    """Serve pages. `explain` words an error with its fix."""
    if site.is_shared and (settings.sasl is not None or settings.tls_options().has_keystore):
        raise ClientError(
            "beyond loopback the console has no account, and each person logs in: leave out the SASL user and the "
            "client certificate, and give only -b and, for TLS, --tls or --ca"
        )
    console = Console(site, Visitors(site.token), Clusters(settings), build_templates(), explain)
    server = _Server(_config(console), on_ready)
    gc.freeze()  # the modules stay
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    tidying = asyncio.create_task(_tidy(console), name="closing idle connections")
    try:
        await server.serve([listener])
    finally:
        tidying.cancel()
        await console.clusters.close_idle(everything=True)


def _config(console: Console) -> uvicorn.Config:
    site = console.site
    config = uvicorn.Config(
        build_app(console),
        http="h11",
        ws="none",
        lifespan="off",
        log_config=None,
        log_level="error",
        access_log=False,  # an address may have the token
        proxy_headers=False,
        server_header=False,
        limit_concurrency=CONNECTIONS_MAX,
        h11_max_incomplete_event_size=HEAD_BYTES_MAX,
        timeout_graceful_shutdown=STOP_SECONDS,
        ssl_certfile=site.certificate,
        ssl_keyfile=site.key,
        ssl_keyfile_password="-",  # an encrypted key fails, where OpenSSL would ask on the terminal
    )
    try:
        config.load()
    except OSError as error:
        raise ClientError(
            f"--https-cert {site.certificate} cannot be used ({error.strerror}): it needs a certificate chain in PEM, "
            "and its unencrypted key in the same file or in --https-key"
        ) from None
    return config


async def _tidy(console: Console) -> None:
    while True:
        await asyncio.sleep(TIDY_SECONDS)
        console.visitors.expire()
        await console.clusters.close_idle()
