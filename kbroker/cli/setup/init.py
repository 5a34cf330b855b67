"""`kbroker init`, which writes broker and client configuration files. --secure adds certificates and an admin user."""

from __future__ import annotations

import os
import secrets
import shlex
import sys
from datetime import UTC, datetime
from pathlib import Path

import click

from kbroker.cli import GivenPath
from kbroker.cli.advice.proposals import command_line
from kbroker.cli.common import Failure, agrees, local
from kbroker.cli.connecting.client_settings import load_properties
from kbroker.cli.connecting.profiles import Profiles
from kbroker.cli.setup import files
from kbroker.cli.setup.certs import parse_hosts
from kbroker.cli.setup.layout import DEFAULT_FOLDER, Layout, Member, members_of
from kbroker.cli.setup.store import create_authority, opened
from kbroker.config.client_files import PURPOSES
from kbroker.config.listeners import is_loopback
from kbroker.security.authority import AUTHORITY_DAYS, broker_name
from kbroker.security.preset import ADMIN, CERTS, PASSWORD_BYTES, USERS_FILE

PORT_MAX = 65_535


@click.command()
@click.argument(
    "folder", metavar="[DIR]", default=DEFAULT_FOLDER, type=GivenPath(path_type=Path, file_okay=False)
)
@click.option("--secure", is_flag=True, help="Set up TLS, SCRAM and ACLs, with a CA and the user admin.")
@click.option(
    "--host",
    "hosts",
    multiple=True,
    default=["localhost"],
    metavar="HOST",
    callback=parse_hosts,
    help="The host name that clients use to reach a broker. Repeat for each broker in a cluster "
    "[default: localhost].",
)
@click.option(
    "--port",
    type=click.IntRange(1, PORT_MAX),
    default=9092,
    help="The client port. Brokers in a cluster connect to each other on the next port [default: 9092].",
)
@click.option(
    "--admin-port",
    type=click.IntRange(1, PORT_MAX),
    help="Serve /readyz and /metrics on this port of localhost. Brokers that share a machine use "
    "consecutive ports [default: none].",
)
@click.option(
    "--profile", metavar="NAME", help="Also create this profile for the cluster [default: ask on a terminal]."
)
@local
def init(
    folder: Path, secure: bool, hosts: list[str], port: int, admin_port: int | None, profile: str | None
) -> None:
    """Write ready-to-use configuration files for brokers and their clients.

    The files are written to DIR [default: kafka]. No file is overwritten, and the current profile is not changed.

    \b
    Examples:
      kbroker init
      kbroker init shop --secure --host kafka.example.com --admin-port 9404 --profile shop
    """
    layout = Layout(Path(os.path.abspath(folder)), members_of(hosts, port, admin_port), secure)
    _check(layout)
    password = secrets.token_hex(PASSWORD_BYTES)
    servers = {layout.server_file(member): layout.server_text(member) for member in layout.members}
    others = layout.client_texts(password) | ({USERS_FILE: f"{ADMIN}={password}\n"} if secure else {})
    for name in (*servers, *others, *([CERTS] if secure else [])):
        if os.path.lexists(folder / name):
            raise Failure(f"{folder / name} already exists, so nothing was written. Choose another directory")
    if profile is not None and os.path.lexists(Profiles().file_of(profile)):
        raise Failure(
            f"the profile {profile} already exists, so nothing was written. Choose another name with "
            "--profile"
        )
    if secure:
        _issue_certificates(layout)
    for name, text in (servers | others).items():
        files.create(
            folder / name, text.encode(), files.PRIVATE if secure and name in others else files.PUBLIC
        )
    if not os.path.lexists(folder / ".gitignore") and secure:
        ignored = "".join(f"/{name}\n" for name in (CERTS, *others, "data", "data-*"))
        files.create(folder / ".gitignore", ignored.encode(), files.PUBLIC)
    click.echo(_summary(folder, layout))
    _offer_profile(layout.folder / "client.properties", profile)


def _offer_profile(file: Path, name: str | None) -> None:
    """Create a profile if --profile was passed or the user agrees at a prompt. Otherwise print how to create one."""
    store = Profiles()
    if name is None:
        name = store.free_name(file.parent.name)
        if not (
            sys.stdin.isatty()
            and sys.stdout.isatty()
            and agrees(f"Create the profile {name} for this cluster?")
        ):
            command = command_line("profile", "create", name, "--command-config", str(file))
            click.echo(f"To create a profile for this cluster, run: {command}", err=True)
            return
    store.save(name, load_properties(file))
    click.echo(
        f"created profile {name}. Use it with --profile {name}, or make it the current profile with "
        f"`kbroker profile use {name}`",
        err=True,
    )


def _check(layout: Layout) -> None:
    path = str(layout.folder)
    if "," in path or not path.isprintable():
        raise click.UsageError(
            f"{path!r} cannot be used in log.dirs. Choose a directory without commas or control characters "
            "in its path"
        )
    remote = [member.host for member in layout.members if not is_loopback(member.host)]
    if any("*" in host for host in remote):
        raise click.UsageError("--host cannot be a wildcard, because clients connect to this name")
    if remote and not layout.secure:
        raise click.UsageError(
            f"other machines can reach {remote[0]}, so the broker needs TLS and authentication. Add --secure"
        )
    if 0 < len(remote) < len(layout.members):
        raise click.UsageError(
            f"each --host defines one broker, and the broker on {remote[0]} would be unable to reach a "
            "broker on localhost. Remove "
            "localhost"
        )
    if len(layout.members) == 2:
        raise click.UsageError(
            "each --host defines one broker, and a cluster of two cannot survive the loss of either "
            "broker. Specify "
            "one host, or three"
        )
    if len(layout.members) > 1 and any(member.peer_port > PORT_MAX for member in layout.members):
        raise click.UsageError("--port is too high, because each broker needs two ports. Choose a lower port")
    taken = {member.port for member in layout.members}
    if len(layout.members) > 1:
        taken |= {member.peer_port for member in layout.members}
    for port in filter(None, (member.admin_port for member in layout.members)):
        if port > PORT_MAX:
            raise click.UsageError(
                "--admin-port is too high, because each broker needs its own port. Choose a lower port"
            )
        if port in taken:
            raise click.UsageError(
                f"--admin-port and --port both need port {port}. Choose ports that are further apart"
            )


def _issue_certificates(layout: Layout) -> None:
    now = datetime.now(UTC)
    create_authority(layout.folder / CERTS, now, AUTHORITY_DAYS)
    with opened(layout.folder / CERTS, now) as store:
        for member in layout.members:
            identity = store.issuer().issue_broker(member.names, now=now, node_id=member.node_id)
            store.add(broker_name(member.node_id), identity)


_OTHER_HOSTS = "These files contain this machine's paths. To run a broker on another machine, see docs/three-machines.md."


def _summary(folder: Path, layout: Layout) -> str:
    rows = [(layout.server_file(each), _described(each)) for each in layout.members]
    if layout.secure:
        rows.append((f"{CERTS}/", "certificates (clients need only ca.pem, and brokers do not need ca.key)"))
        rows.append((USERS_FILE, f"the password of {ADMIN}, which is also in the client files below"))
    rows += PURPOSES.items()
    starts = [shlex.quote(str(folder / layout.server_file(member))) for member in layout.members]
    return "\n".join(
        [
            f"Wrote these files to {folder}:",
            *(f"  {name:<22}{purpose}" for name, purpose in rows),
            _how_to_start(layout),
            *(f"  kbroker start --config {path}" for path in starts),
            *([] if _is_local(layout) else [_OTHER_HOSTS]),
            "Then write a record from another terminal:",
            f"  echo hello | kcat -F {shlex.quote(str(folder / 'kcat.conf'))} -P -t greetings",
        ]
    )


def _is_local(layout: Layout) -> bool:
    return all(is_loopback(member.host) for member in layout.members)


def _how_to_start(layout: Layout) -> str:
    is_local = _is_local(layout)
    if len(layout.members) == 1:
        return "Start the broker:" if is_local else f"Start the broker on {layout.members[0].host}:"
    return "Start each broker in a separate terminal:" if is_local else "Start each broker on its host:"


def _described(member: Member) -> str:
    health = (
        f" (health check on that host: curl localhost:{member.admin_port}/readyz)"
        if member.admin_port
        else ""
    )
    return f"broker {member.node_id} on {member.host}{health}"
