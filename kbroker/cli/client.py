"""`kbroker client list`: the clients that are connected, their load, and the command that limits each."""

from __future__ import annotations

from dataclasses import replace

import click

from kbroker.cli.common import Failure, Session, remote
from kbroker.cli.output import (
    JSON,
    NUMBER,
    PIPE,
    SIZE,
    Column,
    Format,
    Row,
    Table,
    json_field,
    printable,
    prints,
)
from kbroker.cli.proposals import command_line, connection_words
from kbroker.quota_options import quota_arguments

# Brokers leave out the idle connections of the client that asks. Those of other subcommands must stay in the list.
CLIENT_ID = "kbroker-client-list"

CLIENTS = Table(
    "One row for each client, the busiest first. JSON also has `gaps`: a sentence for each broker whose clients are "
    "not all listed.",
    Column("user", "user", "The user, as a quota names it. None before the login."),
    Column("client_id", "client id", "The client id of the latest request."),
    Column("software", "software", "The client library, if it tells its name."),
    Column("version", "version", "The version of that library."),
    Column("address", "address", "The IP address."),
    Column("connections", "conns", "The open connections to all brokers.", NUMBER),
    Column("bytes_in_per_second", "in/s", "Bytes of requests per second.", SIZE),
    Column("bytes_out_per_second", "out/s", "Bytes of responses per second.", SIZE),
    Column("requests_per_second", "requests/s", "Requests per second.", NUMBER),
    Column(
        "throttled_percent",
        "throttled",
        "The percentage of the interval in which a quota paused the most throttled connection.",
        Format(is_right=True, on_terminal=lambda percent, _: f"{percent}%"),
    ),
    Column("brokers", "brokers", "The brokers that it is connected to.", forms=(PIPE, JSON)),
    Column("quota_command", "quota", "The `quota set` that halves its load.", forms=(PIPE, JSON)),
    Column("quota_note", "note", "A warning about that command, or why there is none.", forms=(PIPE, JSON)),
    json_field("is_shortened", "Whether the user or the client id is only the beginning of the name."),
    under="clients",
)


@click.group()
def client() -> None:
    """List the connected clients and their load."""


@client.command("list")
@click.option("--user", metavar="NAME", help="Show only the clients of this user.")
@click.option("--client-id", metavar="NAME", help="Show only the clients with this id.")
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
async def list_(session: Session, user: str | None, client_id: str | None, interval: int) -> None:
    """List the clients that are connected to any broker, sorted by bytes per second.

    Only open connections count. A terminal also gets the `kbroker quota set` that halves the first row's load: choose
    another row with --user or --client-id. Ends with 1 if a broker's clients are not all listed.

    \b
    Examples:
      kbroker client list
      kbroker client list --client-id importer --interval 10
    """
    from kbroker.client.connected import list_clients

    session.reach = replace(session.reach, client_id=CLIENT_ID)
    async with session.cluster() as cluster:
        found, gaps = await list_clients(cluster, interval)
    user = user and user.removeprefix("User:")
    rows = [row for row in found if _matches(row, "user", user) and _matches(row, "client_id", client_id)]
    connection = connection_words()
    for row in rows:
        words = row["quota"] and quota_arguments(*row["quota"])
        row["quota_command"] = command_line("quota", "set", *words, *connection) if words else None
    session.show(CLIENTS, rows, beside={"gaps": gaps})
    if not session.json:
        click.echo(f"open connections only, measured for {interval} s", err=True)
        if found and not rows:
            click.echo("no client has exactly that name; omit --user and --client-id to see all", err=True)
    if rows and session.is_for_people:
        if rows[0]["quota_command"]:
            click.echo(f"to limit the first client: {rows[0]['quota_command']}")
        if rows[0]["quota_note"]:
            click.echo(f"warning: {rows[0]['quota_note']}")
        if rows[1:]:
            click.echo("--user and --client-id choose another client")
    if gaps:
        raise Failure("\n".join(map(printable, gaps)))


def _matches(row: Row, key: str, wanted: str | None) -> bool:
    """Tell whether the row has this name, or may have it and shows only its beginning."""
    name = row[key]
    if wanted in (None, name):
        return True
    return bool(wanted and name and row["is_shortened"] and name == wanted[: len(name) - 1] + "…")
