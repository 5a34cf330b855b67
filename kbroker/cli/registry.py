"""`kbroker registry`: builds a `Site` from the options, and serves the schema registry until a signal stops it."""

from __future__ import annotations

import socket
from pathlib import Path

import click

from kbroker import __version__
from kbroker.cli import GivenPath
from kbroker.cli.common import Session, remote
from kbroker.cli.terminal.help_layout import Command
from kbroker.registry.site import DEFAULT_PORT, DEFAULT_TOPIC, Site
from kbroker.web.listening import LOOPBACK, listen

_FILE = GivenPath(path_type=Path, exists=True, dir_okay=False)


@click.command(cls=Command)
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    default=DEFAULT_PORT,
    help=f"Listen on this port [default: {DEFAULT_PORT}; 0 picks a free port].",
)
@click.option(
    "--listen",
    "host",
    default=LOOPBACK,
    metavar="ADDRESS",
    help=f"Listen on this address [default: {LOOPBACK}]. A non-loopback address requires --https-cert, "
    "--behind-proxy or --insecure.",
)
@click.option(
    "--topic",
    default=DEFAULT_TOPIC,
    metavar="NAME",
    help=f"Keep the schemas in this topic [default: {DEFAULT_TOPIC}].",
)
@click.option("--https-cert", type=_FILE, metavar="FILE", help="Serve HTTPS with this PEM certificate chain.")
@click.option(
    "--https-key",
    type=_FILE,
    metavar="FILE",
    help="The certificate's PEM private key [default: read from the --https-cert file].",
)
@click.option(
    "--behind-proxy",
    is_flag=True,
    help="Serve plain HTTP behind a proxy that terminates TLS. Users must log in.",
)
@click.option(
    "--insecure", is_flag=True, help="Do not require a login. Anyone can then read and change all schemas."
)
@click.option(
    "--host-name",
    "host_names",
    multiple=True,
    metavar="NAME",
    help="Accept requests for this host name in addition to localhost. Repeatable [default: any host name "
    "on a non-loopback address].",
)
@click.option(
    "--audit-log",
    metavar="FILE",
    help="Where to log each change and denied request: an absolute path, stderr or off [default: stderr on "
    "a non-loopback address].",
)
@click.option("--socket-fd", type=int, hidden=True)  # a listening socket inherited from the parent
@click.option("--require-login", is_flag=True, hidden=True)  # for `kbroker dev --secure`
@remote
async def registry(
    session: Session,
    port: int,
    host: str,
    topic: str,
    https_cert: Path | None,
    https_key: Path | None,
    behind_proxy: bool,
    insecure: bool,
    host_names: tuple[str, ...],
    audit_log: str | None,
    socket_fd: int | None,
    require_login: bool,
) -> None:
    """Serve Avro, Protobuf and JSON schemas through Confluent's REST API.

    Schemas are stored in a topic, so several instances can run at once. Requires the `registry` extra. If the extra
    is missing, the error message shows how to install it.

    \b
    Examples:
      kbroker registry -b localhost:9092 --port 8081
    """
    from kbroker.observe.logs import to_stderr
    from kbroker.registry.server import serve

    if not host.strip() or host.count(":") == 1:
        raise click.UsageError("--listen expects an address such as 0.0.0.0. Set the port with --port")
    if any(":" in name or "/" in name for name in host_names):
        raise click.UsageError(
            "--host-name expects a name such as schemas.example.com, without a scheme or a port"
        )
    names = tuple(name.lower() for name in host_names)
    site = Site(host, names, behind_proxy, https_cert, https_key, insecure, audit_log, require_login)
    to_stderr()
    with (
        listen(host, port, "the registry")
        if socket_fd is None
        else socket.socket(fileno=socket_fd) as listener
    ):
        url = site.url(listener.getsockname()[1])

        def on_ready() -> None:
            session.done(f"kbroker {__version__} registry at {url}", {"url": url})

        await serve(site, session.settings, listener, topic=topic, on_ready=on_ready)
