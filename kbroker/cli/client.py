"""`kbroker client list`: shows the connected clients with their load and topics, and proposes a quota for each."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import replace

import click

from kbroker.cli.common import Failure, Session, remote
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    JSON,
    NUMBER,
    PIPE,
    PROSE,
    SIZE,
    TERMINAL,
    Column,
    Format,
    Row,
    Table,
    json_field,
    printable,
    prints,
)
from kbroker.text.quota_options import quota_arguments

# Brokers omit the idle connections of the requesting client from the list. This subcommand has its own client id so
# that the connections of other kbroker subcommands are still listed.
CLIENT_ID = "kbroker-client-list"
# On a terminal narrower than this, the table omits the software and version columns.
WIDE_COLUMNS = 150

CLIENTS = Table(
    "One row for each client, busiest first. The JSON document also has `gaps` (a message for each "
    "broker whose client list is incomplete), `topic_gaps` (why topics or groups may be missing) and "
    "`window_seconds` (how long topics and groups stay listed after their last use).",
    Column(
        "client_id",
        "client id",
        "The client id that the client sent in its latest request.",
        forms=(TERMINAL,),
    ),
    Column("user", "user", "The user name, as used in quotas. Not set until the client has logged in."),
    Column(
        "client_id",
        "client id",
        "The client id. On a terminal, this is the first column.",
        forms=(PIPE, JSON),
    ),
    Column(
        "software", "software", "The client library, if the client reports it. Omitted on a narrow terminal."
    ),
    Column("version", "version", "The version of the client library."),
    Column("address", "address", "The IP address."),
    Column("connections", "conns", "The open connections to all brokers.", NUMBER),
    Column("bytes_in_per_second", "in/s", "Bytes of requests per second.", SIZE),
    Column("bytes_out_per_second", "out/s", "Bytes of responses per second.", SIZE),
    Column("requests_per_second", "req/s", "Requests per second.", NUMBER),
    Column(
        "throttled_percent",
        "throttled",
        "The percentage of time that the client was throttled by a quota, measured on its most "
        "throttled connection.",
        Format(is_right=True, on_terminal=lambda percent, _: f"{percent}%"),
    ),
    Column("brokers", "brokers", "The brokers that the client is connected to.", forms=(PIPE, JSON)),
    Column(
        "quota_command", "quota", "The `quota set` command that halves the client's load.", forms=(PIPE, JSON)
    ),
    Column(
        "quota_note",
        "note",
        "A warning about the quota command, or the reason why no command is proposed.",
        forms=(PIPE, JSON),
    ),
    Column(
        "uses",
        "uses",
        "The topics that the client produces to, the topics that it fetches from, and its groups. "
        "Shows up to three of each.",
        PROSE,
        (TERMINAL,),
    ),
    Column(
        "written_topics", "writes", "The topics that the client has recently produced to.", forms=(PIPE, JSON)
    ),
    Column(
        "read_topics", "reads", "The topics that the client has recently fetched from.", forms=(PIPE, JSON)
    ),
    Column(
        "groups",
        "groups",
        "The groups for which the client has recently sent heartbeats or committed offsets.",
        forms=(PIPE, JSON),
    ),
    json_field("has_unlisted_uses", "Whether a broker truncated the client's topic or group lists."),
    json_field("limits", "The client's current per-broker quotas, by quota name."),
    json_field("is_shortened", "Whether the user name or client id is truncated."),
    under="clients",
)


@click.group(cls=Group)
def client() -> None:
    """List the connected clients, their load and their topics."""


@client.command("list")
@click.option("--user", metavar="NAME", help="Show only the clients of this user.")
@click.option("--client-id", metavar="NAME", help="Show only the clients with this id.")
@click.option(
    "--topic",
    metavar="NAME",
    help="Show only the clients that have recently written to or read from this topic.",
)
@click.option(
    "--interval",
    type=click.IntRange(1, 30),
    default=2,
    show_default=True,
    metavar="SECONDS",
    help="Measure for this long.",
)
@remote
@prints(CLIENTS)
async def list_(
    session: Session, user: str | None, client_id: str | None, topic: str | None, interval: int
) -> None:
    """List the clients that are connected to any broker, sorted by bytes per second.

    Only open connections are listed, with the topics and groups that they used in the last 10 minutes. On a
    terminal, the output includes a `kbroker quota set` command that halves the first client's load. Exits with
    status 1 if a broker's client list is incomplete or, with --topic, if a client's topic list is incomplete.

    \b
    Examples:
      kbroker client list
      kbroker client list --topic orders
      kbroker client list --client-id importer --interval 10
    """
    from kbroker.client.monitoring.connected_clients import list_clients
    from kbroker.client.monitoring.quota_proposals import uses_in_words

    session.settings = replace(session.settings, client_id=CLIENT_ID)
    async with session.cluster() as cluster:
        found, gaps, topic_gaps, window_seconds = await list_clients(cluster, interval, topic)
    user = user and user.removeprefix("User:")
    rows = [row for row in found if _matches(row, "user", user) and _matches(row, "client_id", client_id)]
    for row in rows:
        words = row["quota"] and quota_arguments(*row["quota"])
        row["quota_command"] = session.commands.line("quota set", options=words) if words else None
        row["uses"] = uses_in_words(row) or None
    beside = {"gaps": gaps, "topic_gaps": topic_gaps, "window_seconds": window_seconds}
    session.show(_fitted_table(rows) if session.is_for_people else CLIENTS, rows, beside=beside)
    if not session.json:
        click.echo(f"open connections only, measured for {interval} s", err=True)
        if window_seconds:
            click.echo(
                f"topics and groups used in the last {window_seconds // 60} minutes, limited by your ACLs",
                err=True,
            )
        if found and not rows:
            click.echo(
                "no client has exactly that name. Omit --user and --client-id to see all clients", err=True
            )
    if rows and session.is_for_people:
        _print_quota(rows[0])
        if rows[1:]:
            click.echo("use --user, --client-id or --topic to select another client")
    errors, warnings = (gaps, topic_gaps) if topic is None else (gaps + topic_gaps, [])
    for warning in warnings:
        click.echo(printable(f"warning: {warning}"), err=True)
    if errors:
        raise Failure("\n".join(map(printable, errors)))


def _fitted_table(rows: Sequence[Row]) -> Table:
    """Return the client table, without its least informative columns if the terminal is narrow.

    These are the software and its version, and also the user if all users are ANONYMOUS.
    """
    if shutil.get_terminal_size().columns >= WIDE_COLUMNS:
        return CLIENTS
    narrow = CLIENTS.without("software", "version")
    return narrow.without("user") if all(row["user"] == "ANONYMOUS" for row in rows) else narrow


def _print_quota(row: Row) -> None:
    """Print a client's current quota, followed by the proposed quota command and any warning about that command."""
    from kbroker.cli.terminal.table_layout import fold
    from kbroker.client.monitoring.connected_clients import limits_in_words

    if row["limits"]:
        click.echo(printable(f"the first client's quota on each broker: {limits_in_words(row['limits'])}"))
    if row["quota_note"]:
        label = "warning" if row["quota_command"] else "no quota is proposed for the first client"
        click.echo(
            "\n".join(fold(printable(f"{label}: {row['quota_note']}"), shutil.get_terminal_size().columns))
        )
    if row["quota_command"]:
        click.echo(f"to limit the first client on each broker: {row['quota_command']}")


def _matches(row: Row, key: str, wanted: str | None) -> bool:
    """Return whether `row[key]` equals `wanted`, or is a truncated form of it. If `wanted` is None, every row matches."""
    name = row[key]
    if wanted in (None, name):
        return True
    return bool(wanted and name and row["is_shortened"] and name == wanted[: len(name) - 1] + "…")
