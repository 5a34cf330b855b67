"""`kbroker group reset-offsets` and `kbroker group delete-offsets`, which change a group's committed offsets."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli import positions
from kbroker.cli.arguments import complete_topics, group_argument
from kbroker.cli.common import Failure, Session, remote, yes_option
from kbroker.cli.terminal.error_layout import for_stderr
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import (
    NUMBER,
    PROSE,
    Column,
    Table,
    did_you_mean,
    json_field,
    printable,
    prints,
)
from kbroker.client.admin.position_text import AS_A_TIME, LIKE_A_TIME_FROM, text_of
from kbroker.client.admin.positions import BEGINNING, END, Position
from kbroker.client.progress.resets import (
    NoSuchGroup,
    NothingCommitted,
    Reset,
    Target,
    check_topics,
    effect_of_move,
    plan_reset,
)

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.client.progress.reset_outcomes import Outcome
    from kbroker.model import PartitionKey

_UNCOMMITTED = {"beginning": BEGINNING, "end": END}
_TOPIC = Column("topic", "topic", "The topic's name.")
_PARTITION = Column("partition", "partition", "The partition's number.", NUMBER)
RESETS = Table(
    "One row for each partition. The JSON document also has `group`, `executed`, `obstacle`, `notices`, "
    "`creates_group` and `verified`, which is null unless a running group was reset.",
    _TOPIC,
    _PARTITION,
    Column("from", "from", "The committed offset before the reset.", NUMBER),
    Column("to", "to", "The new offset.", NUMBER),
    Column("effect", "effect", "The offsets that the reset skips or repeats, in words.", PROSE),
    json_field("asked", "The requested offset, which may be outside the log."),
    json_field(
        "result",
        "After the reset of a running group: `verified`, `unwritten`, `unfetched`, `overwritten` or `unknown`.",
    ),
    json_field("detail", "The result in words, with the consumer to restart if that is known."),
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
    "--offsets",
    multiple=True,
    metavar="TOPIC:P=N,P=N",
    help="Reset each listed partition P of a topic to its own offset N, in place of --topic and --to. Repeatable.",
)
@click.option(
    "--execute",
    is_flag=True,
    help="Apply the reset. Without this option, the command only previews the new offsets.",
)
@click.option(
    "--running",
    is_flag=True,
    help="Reset the group even if it has members, which keep running. The command waits until they have fetched "
    "the new offsets, and exits with status 1 if it cannot verify that.",
)
@click.option(
    "--uncommitted",
    type=click.Choice(list(_UNCOMMITTED)),
    help="With --running, also reset the group's other partitions that have records but no committed offset. "
    "`beginning` may repeat records, and `end` skips unread records.",
)
@remote
@prints(RESETS)
async def reset_offsets(
    session: Session,
    group: str,
    topics: tuple[str, ...],
    where: Position | None,
    shift: int | None,
    offsets: tuple[str, ...],
    execute: bool,
    running: bool,
    uncommitted: str | None,
) -> None:
    """Reset a group's committed offsets, to replay or skip records.

    To skip the record at offset N, reset its partition to N+1. If the group has members, add --running or stop its
    consumers first. A group that does not exist is created, with a warning.

    \b
    Examples:
      kbroker group reset-offsets billing --to 1h
      kbroker group reset-offsets billing --to beginning --topic orders:0,1 --execute
      kbroker group reset-offsets billing --by -100 --execute
      kbroker group reset-offsets billing --offsets orders:0=120,1=95 --execute
      kbroker group reset-offsets billing --topic orders:0 --to 8 --running --execute
    """
    from kbroker.cli.advice.fixes import say
    from kbroker.cli.group.running_reset import choices_for_uncommitted, reset_and_wait
    from kbroker.client.admin import groups
    from kbroker.client.errors import Denied
    from kbroker.client.progress.running_resets import can_reset_running, plan_running_reset

    if offsets and (topics or where is not None or shift is not None):
        raise click.UsageError("--offsets cannot be used with --topic, --to or --by")
    if not offsets and (where is None) == (shift is None):
        raise click.UsageError("specify either --to WHERE or --by N")
    exact = _offsets_in(offsets)
    topics += tuple(f"{topic}:{partition}" for topic, partition in exact)
    if uncommitted and not running:
        raise click.UsageError("--uncommitted requires --running")
    outcome = None
    async with session.cluster() as cluster:
        plan = await _plan(cluster, group, topics, exact or where or shift or 0)
        try:
            await check_topics(cluster, group, plan.new)
        except Denied as error:
            if execute:
                raise
            plan = plan._replace(obstacle=say(error))
        else:
            if plan.has_members and running:
                plan = await plan_running_reset(
                    cluster,
                    group,
                    plan,
                    is_shift=shift is not None,
                    uncommitted=_UNCOMMITTED.get(uncommitted or ""),
                )
            elif plan.has_members and shift is None and await can_reset_running(cluster, group, plan):
                plan = plan._replace(obstacle=f"{plan.obstacle}, or add --running to reset it while they run")
        if plan.uncommitted:
            choices = choices_for_uncommitted(cluster, group, _move(topics, where, offsets), execute=execute)
            plan = plan._replace(obstacle=f"{plan.obstacle}. {choices}")
        if execute:
            if plan.obstacle is not None:
                raise Failure(printable(plan.obstacle))
            if plan.has_members:
                _print_notices(session, plan, where)
                outcome = await reset_and_wait(cluster, group, plan)
            else:
                await groups.commit(cluster, group, plan.new)
    if outcome is not None:
        return _report_outcome(session, group, plan, outcome)
    _show(session, group, plan, is_executed=execute)
    _print_notices(session, plan, where)
    if execute or session.json:
        return
    if plan.obstacle is None:
        click.echo("nothing has been changed yet. Add --execute to apply the reset", err=True)
    else:
        words = f"nothing has been changed, and the reset cannot be executed now: {plan.obstacle}"
        click.echo(for_stderr(printable(words)), err=True)


def _offsets_in(arguments: tuple[str, ...]) -> dict[PartitionKey, int]:
    """Parse the values of --offsets."""
    found: dict[PartitionKey, int] = {}
    for argument in arguments:
        topic, _, listed = argument.partition(":")
        for pair in listed.split(","):
            if not (match := re.fullmatch(" *([0-9]{1,10})=([0-9]{1,19}) *", pair)):
                raise click.UsageError(
                    f"invalid --offsets {argument!r}. Expected a form such as orders:0=120,1=95"
                )
            if found.setdefault((topic, int(match[1])), int(match[2])) != int(match[2]):
                raise click.UsageError(
                    f"--offsets has two offsets for partition {match[1]} of {topic!r}. Remove one"
                )
    return found


def _move(topics: tuple[str, ...], where: Position | None, offsets: tuple[str, ...]) -> list[str]:
    """Return the options that request the same move again."""
    if where is None:
        return [word for each in offsets for word in ("--offsets", each)]
    return [*(word for topic in topics for word in ("--topic", topic)), "--to", text_of(where)]


async def _plan(cluster: Cluster, group: str, topics: tuple[str, ...], to: Target) -> Reset:
    """Plan the reset, and warn if it creates the group."""
    from kbroker.client.preview.unknown_names import group_ids

    wanted = await requested_partitions(cluster, topics) if topics else None
    try:
        plan = await plan_reset(cluster, group, wanted, to)
    except NoSuchGroup as error:
        hint = did_you_mean(group, await group_ids(cluster))
        raise Failure(
            printable(f"{error}{hint or '. Create it with --topic and --to, or run `kbroker group list`'}")
        ) from None
    except NothingCommitted as error:
        fix = "Use --to to set an absolute position" if topics else "Specify the topics with --topic"
        raise Failure(printable(f"{error}. {fix}")) from None
    if plan.creates_group:
        hint = did_you_mean(group, await group_ids(cluster))
        click.echo(
            printable(f"warning: there is no group {group!r}, so the reset creates it{hint}"), err=True
        )
    return plan


def _show(
    session: Session, group: str, plan: Reset, *, is_executed: bool, outcome: Outcome | None = None
) -> None:
    rows = []
    for tp, new in sorted(plan.new.items()):
        part = outcome.partitions[tp] if outcome else None
        old = part.old if part else plan.old.get(tp)
        move = {"from": old, "to": new, "effect": effect_of_move(old, new), "asked": plan.asked.get(tp)}
        rows.append(
            _partition_fields(tp) | move | {"result": part and part.result, "detail": part and part.text}
        )
    fields = {
        "group": group,
        "executed": is_executed,
        "obstacle": plan.obstacle,
        "notices": plan.notices,
        "creates_group": plan.creates_group,
        "verified": outcome and outcome.is_verified,
    }
    session.show(RESETS, rows, beside=fields)


def _print_notices(session: Session, plan: Reset, where: Position | None) -> None:
    if session.json:
        return
    for words in notices_of_moved_offsets(plan.asked, plan.new) + plan.notices:
        click.echo(printable(words), err=True)
    if where is not None and where.offset is not None and where.offset >= LIKE_A_TIME_FROM:
        click.echo(AS_A_TIME, err=True)


def _report_outcome(session: Session, group: str, plan: Reset, outcome: Outcome) -> None:
    """Print the result of a running group's reset, and fail unless the reset is verified."""
    if session.json or not outcome.is_unwritten:
        _show(session, group, plan, is_executed=not outcome.is_unwritten, outcome=outcome)
    if not session.json:
        for (topic, partition), each in sorted(outcome.partitions.items()):
            click.echo(for_stderr(printable(f"{topic}-{partition}: {each.text}")), err=True)
    if not outcome.is_verified:
        raise Failure(printable(outcome.summary))


def notices_of_moved_offsets(asked: dict[PartitionKey, int], new: dict[PartitionKey, int]) -> list[str]:
    """Return a notice for each requested offset that is out of range, stating the offset that is used instead."""
    return [
        f"{topic}-{partition}: offset {offset} is "
        f"{'after' if offset > (to := new[topic, partition]) else 'before'} the available range, so {to} "
        "is used instead"
        for (topic, partition), offset in sorted(asked.items())
        if offset != new[topic, partition]
    ]


async def requested_partitions(cluster: Cluster, topics: tuple[str, ...]) -> list[PartitionKey]:
    """Return the partitions selected by arguments of the form TOPIC or TOPIC:0,1."""
    found: set[PartitionKey] = set()
    words = [word.partition(":") for word in topics]
    described = {each.name: each for each in await cluster.topics(name for name, _, _ in words)}
    for name, colon, listed in words:
        known = {part.partition_index for part in described[name].partitions}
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
    from kbroker.cli.advice.fixes import say
    from kbroker.client.admin import groups

    async with session.cluster() as cluster:
        wanted = await requested_partitions(cluster, topics)
        old = await groups.committed(cluster, group)
        tps = [tp for tp in wanted if tp in old]
        if unread := sorted({topic for topic, _ in wanted} - {topic for topic, _ in tps}):
            named = ", ".join(word for word in topics if word.partition(":")[0] in unread)
            raise Failure(
                printable(
                    f"group {group} has no committed offsets for {named}. Check its offsets with "
                    f"`{session.commands.line('group describe', group)}`"
                )
            )
        session.confirm(f"delete the offsets of {group} in {', '.join(topics)}?")
        errors = await groups.delete_offsets(cluster, group, tps)
    rows = [_partition_fields(tp) | {"offset": old[tp].offset} for tp in tps if errors[tp] is None]
    if rows or session.json:
        session.show(DELETED_OFFSETS, rows, beside={"group": group})
    if refusals := {f"{topic}: {say(error)}" for (topic, _), error in errors.items() if error is not None}:
        raise Failure(printable("; ".join(sorted(refusals))))


def _partition_fields(tp: PartitionKey) -> dict[str, Any]:
    topic, partition = tp
    return {"topic": topic, "partition": partition}
