"""`kbroker console`: builds a `Site` from the options, and serves the web console until a signal stops it."""

from __future__ import annotations

import os
import socket
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kbroker import __version__
from kbroker.cli import GivenPath
from kbroker.cli.advice.proposals import Invocation
from kbroker.cli.common import Session, remote
from kbroker.cli.connecting.registry_option import registry_option, registry_settings_of
from kbroker.cli.terminal.help_layout import Command
from kbroker.console.site import DEFAULT_PORT, LOOPBACK, Site, chosen_token, listen

if TYPE_CHECKING:
    from kbroker.console.advice import Action

_FILE = GivenPath(path_type=Path, exists=True, dir_okay=False)


class _Advisor:
    """Explains an error in the console as the equivalent subcommand would."""

    def explain(self, error: BaseException, action: Action | None = None) -> str:
        from kbroker.cli.advice.fixes import say

        return say(error, invocation=action and Invocation(*action))

    def grant(self, error: BaseException, action: Action) -> str | None:
        from kbroker.cli.advice.grants import command_to_grant

        return command_to_grant(error, Invocation(*action))


@click.command(cls=Command)
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    help=f"Listen on this port [default: {DEFAULT_PORT}; 0 picks a free port].",
)
@click.option(
    "--listen",
    "host",
    default=LOOPBACK,
    metavar="ADDRESS",
    help=f"Listen on this address [default: {LOOPBACK}]. A non-loopback address requires --url, and either "
    "--https-cert or --behind-proxy.",
)
@click.option("--url", metavar="URL", help="The console's public URL: https://HOST or https://HOST:PORT.")
@click.option("--https-cert", type=_FILE, metavar="FILE", help="Serve HTTPS with this PEM certificate chain.")
@click.option(
    "--https-key",
    type=_FILE,
    metavar="FILE",
    help="The certificate's PEM private key [default: read from the --https-cert file].",
)
@click.option(
    "--behind-proxy", is_flag=True, help="Serve plain HTTP behind a proxy that terminates TLS for --url."
)
@click.option(
    "--read-only",
    is_flag=True,
    help="Hide the editing forms and reject all changes. Implied by a read-only profile.",
)
@registry_option("The schema registry for listing schemas, and for decoding Avro and Protobuf")
@click.option("--socket-fd", type=int, hidden=True)  # a listening socket inherited from `kbroker dev`
@click.option("--registry-fd", type=int, hidden=True)  # the inherited socket for the schema registry
@remote
async def console(
    session: Session,
    port: int | None,
    host: str,
    url: str | None,
    https_cert: Path | None,
    https_key: Path | None,
    behind_proxy: bool,
    read_only: bool,
    schema_registry: str | None,
    socket_fd: int | None,
    registry_fd: int | None,
) -> None:
    """Serve a web console for a cluster's topics, records and groups.

    Prints a link that contains an access token. The token is random, unless you set $KBROKER_CONSOLE_TOKEN.

    \b
    Examples:
      kbroker console
      kbroker console --profile prod --read-only
    """
    from kbroker.console.server import serve

    if not host.strip() or host.count(":") == 1:
        raise click.UsageError("--listen expects an address such as 0.0.0.0. Set the port with --port")
    read_only = read_only or bool(session.settings.changes.read_only_by)
    site = Site(chosen_token(), host, url, behind_proxy, https_cert, https_key, read_only)
    if port is None and url is not None:
        # Do not fall back to a free port, because --url or its proxy expects a fixed port.
        port = DEFAULT_PORT
    async with AsyncExitStack() as stack:
        if registry_fd is not None:
            from kbroker.cli.dev.registry import serving_on_demand

            schema_registry = await stack.enter_async_context(
                serving_on_demand(session.settings, registry_fd)
            )
        registry = registry_settings_of(session.settings, schema_registry)
        listener = stack.enter_context(
            listen(host, port) if socket_fd is None else socket.socket(fileno=socket_fd)
        )
        link = site.link(listener.getsockname()[1])

        def on_ready() -> None:
            # Pages show times in UTC, so a time that is typed without a zone must be parsed as UTC too.
            os.environ["TZ"] = "UTC"
            time.tzset()
            session.done(f"kbroker {__version__} console at {link}", {"link": link})

        await serve(
            site, session.settings, listener, registry=registry, advisor=_Advisor(), on_ready=on_ready
        )
