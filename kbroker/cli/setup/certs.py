"""`kbroker certs`, which manages a certificate authority (CA) and the certificates of brokers and clients."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

import click

from kbroker.cli import GivenPath
from kbroker.cli.common import Failure, confirm, output_option, stdout_written, yes_option
from kbroker.cli.setup.inspection import USABLE, describe
from kbroker.cli.setup.store import (
    AUTHORITY,
    Store,
    certs_command,
    create_authority,
    opened,
    revocation_lists,
)
from kbroker.cli.terminal.output import (
    PROSE,
    Column,
    Format,
    Table,
    json_field,
    printable,
    prints,
    show,
)
from kbroker.cli.terminal.questions import Question
from kbroker.security.authority import AUTHORITY_DAYS, CERTIFICATE_DAYS, alternative_name, broker_name

# A client's name is used as a file name, as the certificate's common name (at most 64 characters) and in a
# principal. These characters need no escaping in any of the three.
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
_RESERVED = re.compile(r"ca|broker(-\d+)?", re.IGNORECASE)
_DAYS = click.IntRange(1, 36_500)

CERTIFICATES = Table(
    "One row for each certificate.",
    Column("file", "file", "The file that contains the certificate."),
    Column("kind", "kind", "`authority`, `broker`, `server` or `client`."),
    Column("subject", "subject", "Its distinguished name."),
    Column("hosts", "hosts", "The names and addresses that it is valid for.", PROSE),
    json_field("issuer", "The distinguished name of its CA."),
    json_field("not_before", "The time from which it is valid."),
    Column(
        "not_after",
        "expires",
        "The last day on which it is valid. JSON output includes the time.",
        Format(in_pipe=lambda time: time[: len("2026-11-24")]),
    ),
    json_field("days_left", "The number of days until it expires."),
    Column("status", "status", "`valid`, `expires soon`, or the reason why it cannot be used."),
    json_field("serial", "Its serial number."),
    json_field("sha256", "Its fingerprint."),
)

_folder = click.option(
    "--dir",
    "folder",
    type=GivenPath(path_type=Path, file_okay=False),
    default="certs",
    metavar="DIR",
    help="The CA's directory [default: certs].",
)
_days = click.option(
    "--days", type=_DAYS, default=CERTIFICATE_DAYS, show_default=True, help="Validity in days."
)
_force = click.option("--force", is_flag=True, help="Replace an existing key and certificate with this name.")


def parse_hosts(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> list[str]:
    """Return the hosts in the form used for subject alternative names. A value may be a comma-separated list."""
    try:
        return [str(alternative_name(host.strip()).value) for value in values for host in value.split(",")]
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


@click.group()
def certs() -> None:
    """Create, renew, revoke and show TLS certificates."""


@certs.command()
@_folder
@click.option("--days", type=_DAYS, default=AUTHORITY_DAYS, show_default=True, help="Validity in days.")
def authority(folder: Path, days: int) -> None:
    """Create a certificate authority (CA).

    \b
    Examples:
      kbroker certs authority
    """
    create_authority(folder, datetime.now(UTC), days)
    click.echo(f"wrote {folder / 'ca.pem'}: the truststore of all brokers and clients")
    click.echo(f"wrote {folder / 'ca.key'}: it signs certificates, and no broker or client needs it")


@certs.command()
@click.argument("hosts", nargs=-1, required=True, callback=parse_hosts)
@click.option(
    "--node-id",
    type=click.IntRange(0, 2**31 - 1),
    help="Bind the certificate to this node.id [default: valid for any broker].",
)
@_folder
@_days
@_force
def broker(hosts: list[str], node_id: int | None, folder: Path, days: int, force: bool) -> None:
    """Issue a broker's certificate.

    HOSTS are all names and addresses that clients connect to: those in advertised.listeners and in
    bootstrap.servers.

    \b
    Examples:
      kbroker certs broker kafka-0.example.com kafka.example.com --node-id 0
    """
    now, name = datetime.now(UTC), broker_name(node_id)
    with opened(folder, now) as store:
        if force and node_id is None:
            _check_replaces_a_broker(store, name)
        store.add(
            name, store.issuer().issue_broker(hosts, now=now, node_id=node_id, days=days), replace=force
        )
        click.echo(f"wrote {store.path(name)} for {', '.join(hosts)}, {_until(store, name)}")


@certs.command()
@click.argument("name")
@_folder
@_days
@_force
def client(name: str, folder: Path, days: int, force: bool) -> None:
    """Issue a client certificate for mutual TLS, for the principal User:CN=NAME.

    \b
    Examples:
      kbroker certs client billing
    """
    if not _NAME.fullmatch(name):
        raise click.UsageError(
            f"{name!r} is not a valid name. Use up to 64 ASCII letters, digits and ._@-, for example billing"
        )
    if _RESERVED.fullmatch(name):
        raise click.UsageError(f"the name {name} is reserved for the CA or a broker. Choose another name")
    now = datetime.now(UTC)
    with opened(folder, now) as store:
        store.add(name, store.issuer().issue_client(name, now=now, days=days), replace=force)
        click.echo(f"wrote {store.path(name)} for User:CN={name}, {_until(store, name)}")


@certs.command()
@click.argument("names", nargs=-1)
@_folder
@click.option("--days", type=_DAYS, help="Validity in days [default: unchanged].")
@click.option("--within", type=_DAYS, metavar="DAYS", help="Renew only certificates that expire within DAYS.")
def renew(names: tuple[str, ...], folder: Path, days: int | None, within: int | None) -> None:
    """Renew certificates, with new keys.

    Without NAMES, all broker and client certificates in the directory are renewed. The name `ca` extends the CA,
    which keeps its key. Brokers reload a replaced file without a restart.

    \b
    Examples:
      kbroker certs renew --within 30
      kbroker certs renew billing
    """
    now = datetime.now(UTC)
    with opened(folder, now) as store:
        chosen = sorted(names, key=lambda name: name != AUTHORITY) or store.renewable()
        due = {
            name: old
            for name, old in ((name, store.certificate(name)) for name in chosen)
            if within is None or old.not_valid_after_utc < now + timedelta(days=within)
        }
        for name, old in due.items():
            store.renew(name, days or max(1, (old.not_valid_after_utc - old.not_valid_before_utc).days))
            click.echo(f"renewed {store.path(name)}, {_until(store, name)}")
        if not due:
            click.echo("no certificate is due")


@certs.command()
@click.argument("name")
@_folder
@yes_option
def revoke(name: str, folder: Path, yes: bool) -> None:
    """Revoke all certificates that were issued for a name.

    \b
    Examples:
      kbroker certs revoke billing
    """
    with opened(folder, datetime.now(UTC)) as store:
        store.check_known(name)
        confirm(
            f"the CA in {folder}",
            f"permanently revoke all certificates of {name}?",
            Question.ON_TERMINAL,
            yes=yes,
        )
        count = store.revoke(name)
        click.echo(
            f"revoked {count} certificate{'s' * (count != 1)} of {name}: "
            f"brokers close its connections and refuse new ones once they have the new {store.path(AUTHORITY)}"
        )


@certs.command()
@_folder
def crl(folder: Path) -> None:
    """Print the CA's certificate revocation list (CRL), even if it is empty.

    \b
    Examples:
      kbroker certs crl > crl.pem
    """
    with opened(folder, datetime.now(UTC)) as store, stdout_written():
        click.echo(store.revocation_list(), nl=False)


@certs.command("show")
@click.argument("files", nargs=-1, type=GivenPath(path_type=Path, dir_okay=False))
@_folder
@output_option
@prints(CERTIFICATES)
def show_certificates(files: tuple[Path, ...], folder: Path, output: str) -> None:
    """Show the certificates in FILES, or all certificates in the CA's directory.

    The exit status is 1 if any certificate is expired, not yet valid, or revoked in the directory's ca.pem.

    \b
    Examples:
      kbroker certs show
      kbroker certs show /etc/kbroker/broker.pem
    """
    paths = files or sorted(folder.glob("*.pem"))
    if not paths:
        raise Failure(
            printable(
                f"{folder} has no *.pem files. Specify the certificate files, or choose another directory "
                "with --dir"
            )
        )
    lists = [each for path in folder.glob("ca.pem") for each in revocation_lists(path)]
    found = [each for path in paths for each in describe(path, lists, datetime.now(UTC))]
    with stdout_written():
        show(CERTIFICATES, [each._asdict() for each in found], as_json=output == "json")
    if any(each.status not in USABLE for each in found):
        raise click.exceptions.Exit(1)


def _check_replaces_a_broker(store: Store, name: str) -> None:
    """Reject --force without --node-id if all broker keystores are named broker-ID, since none would be replaced."""
    ids = [found[1] for each in store.names() if (found := re.fullmatch(r"broker-(\d+)", each))]
    if ids and name not in store.names() and not store.path(name).exists():
        raise Failure(
            f"there is no {store.path(name)} to replace. Pass --node-id {' or '.join(ids)} to replace that "
            "broker's keystore, or omit --force to create a new one"
        )


def _until(store: Store, name: str) -> str:
    ends = store.certificate(name).not_valid_after_utc
    capped = name != AUTHORITY and ends == store.certificate(AUTHORITY).not_valid_after_utc
    renewal = certs_command(store.folder, "renew", AUTHORITY)
    return f"valid until {ends:%Y-%m-%d}" + (f", when the authority expires ({renewal})" * capped)
