"""`WebServer`: uvicorn on a listening socket, with limits, and without its logs and its signal handlers."""

from __future__ import annotations

import asyncio
import signal
import socket
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

import uvicorn

from kbroker.client.errors import ClientError

if TYPE_CHECKING:
    from starlette.types import ASGIApp

# Requests that are under way get this time when the server stops.
STOP_SECONDS = 2


class WebServer(uvicorn.Server):
    """A server of one application. Connections beyond `connections_max` get the status 503."""

    def __init__(
        self,
        app: ASGIApp,
        *,
        certificate: Path | None,
        key: Path | None,
        connections_max: int,
        head_bytes_max: int,
        is_fast: bool = False,
    ) -> None:
        """`is_fast` parses HTTP by httptools, where that is installed: h11 takes most of a short request's time."""
        config = uvicorn.Config(
            app,
            http=_fast_http() if is_fast and find_spec("httptools") else "h11",
            ws="none",
            lifespan="off",
            log_config=None,
            log_level="error",
            access_log=False,  # an address may have the console's token
            proxy_headers=False,
            server_header=False,
            limit_concurrency=connections_max,
            h11_max_incomplete_event_size=head_bytes_max,
            timeout_graceful_shutdown=STOP_SECONDS,
            ssl_certfile=certificate,
            ssl_keyfile=key,
            ssl_keyfile_password="-",  # an encrypted key fails, where OpenSSL would ask on the terminal
        )
        try:
            config.load()
        except OSError as error:
            raise ClientError(
                f"--https-cert {certificate} cannot be used ({error.strerror}). Provide a PEM certificate "
                "chain, with its unencrypted key in the same file or in --https-key"
            ) from None
        super().__init__(config)

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave the signals to the program: it may run several servers."""
        yield

    @asynccontextmanager
    async def serving(self, listener: socket.socket) -> AsyncIterator[None]:
        """Serve while the block runs, and close the socket."""
        running = asyncio.create_task(self.serve([listener]), name="serving HTTP")
        try:
            yield
        finally:
            self.should_exit = True
            await running


def _fast_http() -> type[asyncio.Protocol]:
    from kbroker.web.fast_http import FastHttp

    return FastHttp


async def until_signal(on_ready: Callable[[], None]) -> None:
    """Call `on_ready` once SIGTERM, SIGINT and SIGHUP are an ordinary end, and return at the first of them."""
    stopped = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    on_ready()
    await stopped.wait()
