"""`kbroker changes`: list who changed what, and print the commands that revert a change."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.arguments import complete_groups, complete_topics
from kbroker.cli.common import Failure, Session, remote
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import (
    NUMBER,
    PIPE,
    PROSE,
    TERMINAL,
    Column,
    Format,
    Table,
    json_field,
    printable,
    prints,
)
from kbroker.text.times import parse_time, time_text

if TYPE_CHECKING:
    from kbroker.client.change_list.revert_commands import Revert
    from kbroker.protocol.messages.changes import ChangeEntry, DescribeChangesResponse

# The most values of one change that a terminal shows in a list. A reset can have hundreds.
DETAILS_SHOWN_MAX = 6
INT32_MAX = (1 << 31) - 1

CHANGES = Table(
    "One row for each change, newest first. The JSON document also has `complete_since`, `has_more`, and `warnings` "
    "with the reasons why later changes may be missing.",
    Column("number", "number", "The change's number, which rises in the order of the changes.", NUMBER),
    Column(
        "time",
        "time",
        "When the change was made, in UTC.",
        Format(on_terminal=lambda time, _: f"{time.partition('.')[0]}Z"),
    ),
    Column("principal", "by", "The user who made the change. Without a login, this is `User:ANONYMOUS`."),
    Column("host", "host", "The client's address, as the broker saw it."),
    Column("client_id", "client id", "The client id, which the client chooses."),
    Column("action", "action", "The action, such as `create`, `alter`, `delete` or `reset-offsets`."),
    Column("resource_type", "type", "The type of the resource, such as `topic`, `group`, `acl` or `quota`."),
    Column("resource", "name", "The resource's name. The defaults of all brokers have the name `(all)`."),
    Column("details", "details", "The old and new values, or the ACLs, in words.", PROSE, (TERMINAL, PIPE)),
    json_field(
        "values",
        "The changed values, with `kind`, `name`, `partition`, `old`, `new` and `hidden`. `null` means not set.",
    ),
    json_field("acls", "The created or deleted ACLs, with the fields of `kbroker acl list`."),
    json_field("omitted", "The number of values or ACLs that were too many to record."),
    json_field("requests", "The number of requests that were merged into the change."),
    json_field("revert", "The commands that revert the change."),
    json_field("notes", "What these commands do not bring back, or would overwrite."),
    under="changes",
)


def _time(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    import time

    try:
        return None if text is None else parse_time(text, time.time_ns() // 1_000_000)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


@click.command(cls=Command)
@click.argument("numbers", nargs=-1, type=click.IntRange(min=0), metavar="[NUMBER]...")
@click.option(
    "-t",
    "--topic",
    metavar="NAME",
    shell_complete=complete_topics,
    help="Select the changes of this topic, of the ACLs that apply to it, and of group offsets in it.",
)
@click.option(
    "-g",
    "--group",
    metavar="NAME",
    shell_complete=complete_groups,
    help="Select the changes of this group, and of the ACLs that apply to it.",
)
@click.option("--user", metavar="NAME", help="Select the changes of this user's password, ACLs and quotas.")
@click.option(
    "--broker",
    type=click.IntRange(0, INT32_MAX),
    metavar="ID",
    help="Select the changes of this broker, of the defaults of all brokers, and of its replicas.",
)
@click.option("--by", metavar="USER", help="Select the changes that this user made.")
@click.option(
    "--since",
    "since_ms",
    metavar="TIME",
    callback=_time,
    help="Select the changes from this time on: an age such as 7d, or a time such as 2026-11-24T10:00:00Z.",
)
@click.option(
    "--until", "until_ms", metavar="TIME", callback=_time, help="Select the changes before this time."
)
@click.option(
    "-n", "--limit", type=click.IntRange(1, INT32_MAX), metavar="N", help="Select only the newest N changes."
)
@click.option(
    "--commands",
    "as_commands",
    is_flag=True,
    help="Print the commands that revert the selected changes, without running them.",
)
@remote
@prints(CHANGES)
async def changes(session: Session, numbers: tuple[int, ...], as_commands: bool, **filters: Any) -> None:
    """Show who changed what, with the old and new values, and how to revert it.

    The cluster records the changes of topics, configs, ACLs, users, quotas, replicas and group offsets, whichever
    tool made them. A change must match all options. NUMBER selects a change from the list, and shows all of its
    values. This command changes nothing. docs/changes.md has the steps.

    \b
    Examples:
      kbroker changes --topic orders --since 7d
      kbroker changes --by anne --since 2h
      kbroker changes 42 --commands
    """
    from kbroker.client.change_list.entries import describe_changes, gaps_of, request_for
    from kbroker.client.change_list.reverts import reverts_of

    request, reverts = request_for(**filters), []
    async with session.cluster() as cluster:
        response = await describe_changes(cluster, request)
        entries = _numbered(session, response.entries, numbers)
        if as_commands or session.json:
            reverts = await reverts_of(
                cluster, entries, session.commands, topic=request.topic, together=not session.json
            )
    if session.json:
        beside = {"complete_since": time_text(response.complete_since_ms), "has_more": response.has_more}
        rows = (_row(each) | _exact(each, revert) for each, revert in zip(entries, reverts, strict=True))
        session.show(CHANGES, rows, beside=beside | {"warnings": gaps_of(response)})
        return
    if as_commands:
        _print_commands(entries, reverts)
    elif entries:
        shown_max = DETAILS_SHOWN_MAX if session.is_for_people and not numbers else None
        session.show(CHANGES, (_row(each, shown_max) for each in entries))
    _print_extent(response, is_empty=not entries)
    if entries and not as_commands:
        line = session.commands.line("changes", *map(str, numbers or ["NUMBER"]), options=["--commands"])
        click.echo(printable(f"to see the commands that revert a change, run: {line}"), err=True)
    if numbers and (
        left := [str(each.number) for each, of in zip(entries, reverts, strict=False) if not of.commands]
    ):
        raise Failure(f"there is no command that reverts change {', '.join(left)}")


def _numbered(session: Session, entries: list[ChangeEntry], numbers: Sequence[int]) -> list[ChangeEntry]:
    if missing := sorted(set(numbers) - {each.number for each in entries}):
        raise Failure(
            f"there is no change {missing[0]} among the selected changes. A change gets a new number when it is "
            f"merged with a later one. Look up the number with `{session.commands.line('changes')}`"
        )
    return [each for each in entries if not numbers or each.number in numbers]


def _row(entry: ChangeEntry, shown_max: int | None = None) -> dict[str, Any]:
    from kbroker.client.change_list.wording import details_of, name_of

    return {
        "number": entry.number,
        "time": time_text(entry.time_ms),
        "principal": entry.principal,
        "host": entry.host,
        "client_id": entry.client_id or None,
        "action": entry.action,
        "resource_type": entry.resource_type,
        "resource": name_of(entry) or None,
        "details": "; ".join(details_of(entry, shown_max)) or None,
    }


def _exact(entry: ChangeEntry, revert: Revert) -> dict[str, Any]:
    """Return the fields that only JSON has."""
    from kbroker.security.acl_messages import acl_of

    return {
        "values": [
            {
                "kind": each.kind,
                "name": each.name or None,
                "partition": None if each.partition < 0 else each.partition,
                "old": each.old,
                "new": each.new,
                "hidden": each.is_hidden,
            }
            for each in entry.values
        ],
        "acls": [acl_of(each).in_words() for each in entry.acls],
        "omitted": entry.omitted,
        "requests": max(entry.requests, 1),
        "revert": revert.commands,
        "notes": revert.notes,
    }


def _print_commands(entries: Sequence[ChangeEntry], reverts: Sequence[Revert]) -> None:
    """Print only the commands on stdout, so that they can be saved as a script. Their explanations go to stderr."""
    from kbroker.client.change_list.wording import title_of

    for entry, revert in zip(entries, reverts, strict=True):
        lead = "to revert" if revert.commands else "no command reverts"
        click.echo(printable(f"{lead} change {entry.number} ({title_of(entry)})"), err=True)
        for note in revert.notes:
            click.echo(printable(f"  note: {note}"), err=True)
        for command in revert.commands:
            click.echo(command)


def _print_extent(response: DescribeChangesResponse, *, is_empty: bool) -> None:
    """Say on stderr which changes the output covers."""
    from kbroker.client.change_list.entries import gaps_of

    lines = ["no change matches"] * is_empty
    lines += ["older changes match too. Raise --limit to see them"] * response.has_more
    gaps = [f"warning: {gap}" for gap in gaps_of(response)]
    if not response.old_brokers:
        lines.append(f"the list is complete since {time_text(response.complete_since_ms)}")
    click.echo("\n".join([*lines, *gaps]), err=True)
