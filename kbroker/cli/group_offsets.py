"""`kbroker group reset-offsets` and `kbroker group delete-offsets`, which change a group's committed offsets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from kbroker.cli import positions
from kbroker.cli.arguments import complete_topics, group_argument
from kbroker.cli.common import Failure, Session, remote, yes_option
from kbroker.cli.help_layout import Command
from kbroker.cli.output import NUMBER, PROSE, Column, Table, did_you_mean, json_field, printable, prints
from kbroker.client.position_text import AS_A_TIME, LIKE_A_TIME_FROM
from kbroker.client.positions import Position
from kbroker.client.resets import NoSuchGroup, NothingCommitted, check_topics, plan_reset

if TYPE_CHECKING:
    from kbroker.client.admin import Place
    from kbroker.client.cluster import Cluster

_TOPIC = Column("topic", "topic", "The topic's name.")
_PARTITION = Column("partition", "partition", "The partition's number.", NUMBER)
RESETS = Table(
    "One row for each partition. The JSON document also has `group`, `executed`, `obstacle`, `notices` and "
    "`creates_group`.",
    _TOPIC,
    _PARTITION,
    Column("from", "from", "The committed offset before the reset.", NUMBER),
    Column("to", "to", "The new offset.", NUMBER),
    Column("effect", "effect", "The offsets that the reset skips or repeats, in words.", PROSE),
    json_field("asked", "The requested offset, which may be outside the log."),
    under="offsets",
)
DELETED_OFFSETS = Table(
    "One row for each deleted offset. The JSON document also has `group`.",
    _TOPIC,
    _PARTITION,
    Column("offset", "deleted offset", "The offset that was committed.", NUMBER),
    under="deleted",
)


@click.command("reset-offsets", cls=Command)
@group_argument
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    metavar="TOPIC[:P,P]",
    shell_complete=complete_topics,
    help="Reset only this topic, or the listed partitions [default: all partitions with a committed "
    "offset]. Repeatable.",
)
@positions.where_option("--to", help=f"The new position: {positions.HELP}.")
@click.option("--by", "shift", type=int, metavar="N", help="Shift each offset by N. A negative N rewinds.")
@click.option(
    "--execute",
    is_flag=True,
    help="Apply the reset. Without this option, the command only previews the new offsets.",
)
@remote
@prints(RESETS)
async def reset_offsets(
    session: Session,
    group: str,
    topics: tuple[str, ...],
    where: Position | None,
    shift: int | None,
    execute: bool,
) -> None:
    """Reset a group's committed offsets, to replay or skip records.

    Stop the group's consumers first: it must have no active members. A group that does not exist is created, with
    a warning.

    \b
    Examples:
      kbroker group reset-offsets billing --to 1h
      kbroker group reset-offsets billing --to beginning --topic orders:0,1 --execute
      kbroker group reset-offsets billing --by -100 --execute
    """
    from kbroker.cli.fixes import say
    from kbroker.client import groups
    from kbroker.client.errors import Denied
    from kbroker.client.unknown_names import group_ids

    if (where is None) == (shift is None):
        raise click.UsageError("specify either --to WHERE or --by N")
    async with session.cluster() as cluster:
        wanted = await requested_partitions(cluster, topics) if topics else None
        try:
            plan = await plan_reset(cluster, group, wanted, where or shift or 0)
        except NoSuchGroup as error:
            hint = did_you_mean(group, await group_ids(cluster))
            raise Failure(
                printable(
                    f"{error}{hint or '. Create it with --topic and --to, or run `kbroker group list`'}"
                )
            ) from None
        except NothingCommitted as error:
            fix = "Use --to to set an absolute position" if topics else "Specify the topics with --topic"
            raise Failure(printable(f"{error}. {fix}")) from None
        old, new, asked, obstacle, notices, creates_group = plan
        try:
            await check_topics(cluster, group, new)
        except Denied as error:
            if execute:
                raise
            obstacle = obstacle or say(error)
        if creates_group:
            hint = did_you_mean(group, await group_ids(cluster))
            click.echo(
                printable(f"warning: there is no group {group!r}, so the reset creates it{hint}"), err=True
            )
        if execute:
            if obstacle is not None:
                raise Failure(printable(obstacle))
            await groups.commit(cluster, group, new)
    rows = [
        _place_fields(place)
        | {"from": old.get(place), "to": new[place], "effect": plan.effect(place), "asked": asked.get(place)}
        for place in sorted(new)
    ]
    fields = {"group": group, "executed": execute, "obstacle": obstacle, "notices": notices}
    session.show(RESETS, rows, beside=fields | {"creates_group": creates_group})
    if session.json:
        return
    for words in notices_of_moved_offsets(asked, new) + notices:
        click.echo(printable(words), err=True)
    if where is not None and where.offset is not None and where.offset >= LIKE_A_TIME_FROM:
        click.echo(AS_A_TIME, err=True)
    if obstacle is not None:
        click.echo(
            printable(f"nothing has been changed, and the reset cannot be executed now: {obstacle}"), err=True
        )
    elif not execute:
        click.echo("nothing has been changed yet. Add --execute to apply the reset", err=True)


def notices_of_moved_offsets(asked: dict[Place, int], new: dict[Place, int]) -> list[str]:
    """Return a notice for each requested offset that is out of range, stating the offset that is used instead."""
    return [
        f"{topic}-{partition}: offset {offset} is "
        f"{'after' if offset > (to := new[topic, partition]) else 'before'} the available range, so {to} "
        "is used instead"
        for (topic, partition), offset in sorted(asked.items())
        if offset != new[topic, partition]
    ]


async def requested_partitions(cluster: Cluster, topics: tuple[str, ...]) -> list[Place]:
    """Return the partitions selected by arguments of the form TOPIC or TOPIC:0,1."""
    found: set[Place] = set()
    for word in topics:
        name, colon, listed = word.partition(":")
        topic = await cluster.topic(name)
        known = {part.partition_index for part in topic.partitions}
        if not colon:
            found |= {(name, partition) for partition in known}
            continue
        for number in map(str.strip, listed.split(",")):
            if not number.isdecimal() or int(number) not in known:
                raise click.UsageError(
                    f"topic {name} has no partition {number!r}. Its partition count is {len(known)}"
                )
            found.add((name, int(number)))
    return sorted(found)


@click.command("delete-offsets", cls=Command)
@group_argument
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    required=True,
    metavar="TOPIC[:P,P]",
    shell_complete=complete_topics,
    help="Delete the offsets of this topic, or of the listed partitions. Repeatable.",
)
@yes_option
@remote
@prints(DELETED_OFFSETS)
async def delete_offsets(session: Session, group: str, topics: tuple[str, ...]) -> None:
    """Delete a group's committed offsets for topics that it no longer consumes.

    \b
    Examples:
      kbroker group delete-offsets billing --topic payments
    """
    from kbroker.cli.fixes import say
    from kbroker.client import groups

    async with session.cluster() as cluster:
        wanted = await requested_partitions(cluster, topics)
        old = await groups.committed(cluster, group)
        places = [place for place in wanted if place in old]
        if unread := sorted({topic for topic, _ in wanted} - {topic for topic, _ in places}):
            named = ", ".join(word for word in topics if word.partition(":")[0] in unread)
            raise Failure(
                printable(
                    f"group {group} has no committed offsets for {named}. Check its offsets with "
                    f"`{session.commands.line('group describe', group)}`"
                )
            )
        session.confirm(f"delete the offsets of {group} in {', '.join(topics)}?")
        errors = await groups.delete_offsets(cluster, group, places)
    rows = [_place_fields(place) | {"offset": old[place].offset} for place in places if errors[place] is None]
    if rows or session.json:
        session.show(DELETED_OFFSETS, rows, beside={"group": group})
    if refusals := {f"{topic}: {say(error)}" for (topic, _), error in errors.items() if error is not None}:
        raise Failure(printable("; ".join(sorted(refusals))))


def _place_fields(place: Place) -> dict[str, Any]:
    topic, partition = place
    return {"topic": topic, "partition": partition}
