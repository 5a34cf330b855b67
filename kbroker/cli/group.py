"""`kbroker group ...`: list, describe with lag, move offsets, delete."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from math import ceil
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli import positions
from kbroker.cli.arguments import complete_groups, complete_topics, group_argument
from kbroker.cli.common import Failure, Session, name_silent_brokers, refuse_dashes, remote, yes_option
from kbroker.cli.output import (
    JSON,
    NUMBER,
    PIPE,
    PROSE,
    TERMINAL,
    Column,
    Format,
    Row,
    Table,
    heading,
    json_field,
    on_terminal,
    printable,
    prints,
    show,
)
from kbroker.client.lag import Progress, progress_of, total_lag
from kbroker.client.open_transactions import Hold, Status, holds
from kbroker.client.position_text import AS_A_TIME, LIKE_A_TIME_FROM
from kbroker.client.positions import Position
from kbroker.client.resets import NothingCommitted, plan_reset

if TYPE_CHECKING:
    from kbroker.client.admin import Place
    from kbroker.client.cluster import Cluster
    from kbroker.client.dead_letters import DeadLetters
    from kbroker.client.group_kinds import Description
    from kbroker.client.retries import Retries
    from kbroker.protocol.messages.own import PartitionExpiredLocks, WaitingRetries

_TOPIC = Column("topic", "topic", "The topic's name.")
_PARTITION = Column("partition", "partition", "The partition's number.", NUMBER)
GROUPS = Table(
    "One row for each group.",
    Column("group", "group", "The group id."),
    Column("state", "state", "Its state, such as `Stable` or `Empty`."),
    Column("type", "type", "`classic`, `consumer`, `share` or `streams`."),
    Column("protocol_type", "protocol", "The protocol type of its members, such as `consumer` or `connect`."),
)
PROGRESS = Table(
    "One row for each partition. Tables add a row for each member without partitions, and a pipe gets at least one row. "
    "The JSON document also has `group`, `state`, `protocol`, `lag`, `members`, `missing_topics`, `type`, `epoch`, and "
    "a share group's `dead_letters`, `retries` and `expired_locks`.",
    _TOPIC,
    _PARTITION,
    Column("committed", "committed", "The group's committed offset.", NUMBER),
    Column("end", "end", "The partition's log end offset.", NUMBER),
    Column(
        "lag", "lag", "Offsets that the group has yet to consume. Unknown if nothing was committed.", NUMBER
    ),
    Column("member", "member", "The id of the member that the partition is assigned to."),
    Column("client", "client", "That member's client id."),
    Column("host", "host", "That member's address."),
    Column("state", "state", "The group's state.", forms=(PIPE,)),
    Column(
        "held_at",
        "held at",
        "The offset at which an open transaction stops `read_committed` consumers.",
        forms=(PIPE,),
    ),
    Column(
        "held_by",
        "held by",
        "That transaction's id. In JSON, an object with `offset`, `transactional_id`, `producer_id` and `status`.",
        Format(in_pipe=itemgetter("transactional_id")),
        (PIPE, JSON),
    ),
    under="partitions",
)
TASKS = Table(
    "For a streams group, one row for each member.",
    Column("client", "client", "The member's client id.", forms=(TERMINAL,)),
    Column("active", "active tasks", "The tasks that it runs.", PROSE, (TERMINAL,)),
    Column("standby", "standby tasks", "The tasks whose state it keeps a copy of.", PROSE, (TERMINAL,)),
    Column("endpoint", "endpoint", "Its `application.server`.", forms=(TERMINAL,)),
)
RESETS = Table(
    "One row for each partition. The JSON document also has `group`, `executed`, `obstacle` and `notices`.",
    _TOPIC,
    _PARTITION,
    Column("from", "from", "The committed offset before the reset.", NUMBER),
    Column("to", "to", "The new offset.", NUMBER),
    json_field("asked", "The requested offset, which may lie outside the log."),
    under="offsets",
)
DELETED_OFFSETS = Table(
    "One row for each deleted offset. The JSON document also has `group`.",
    _TOPIC,
    _PARTITION,
    Column("offset", "deleted offset", "The offset that was committed.", NUMBER),
    under="deleted",
)


@click.group()
def group() -> None:
    """List and describe consumer groups, reset their offsets, and delete them."""


@group.command("list")
@click.option("--state", help="List only groups in this state, such as Stable or Empty.")
@remote
@prints(GROUPS)
async def list_(session: Session, state: str | None) -> None:
    """List consumer groups, share groups and streams groups.

    \b
    Examples:
      kbroker group list
      kbroker group list --state Empty
    """
    from kbroker.client.groups import list_groups

    async with session.cluster() as cluster:
        found = await list_groups(cluster)
    name_silent_brokers(cluster)
    chosen = [each for each in found if state is None or each.group_state.lower() == state.lower()]
    rows = [
        {
            "group": each.group_id,
            "state": each.group_state or None,
            "type": each.group_type or None,
            "protocol_type": each.protocol_type or None,
        }
        for each in chosen
    ]
    session.show(GROUPS, rows)
    if cluster.silent:  # no row can show what is missing
        raise Failure("the list is incomplete: see kbroker cluster status")


@group.command()
@group_argument
@remote
@prints(PROGRESS, TASKS)
async def describe(session: Session, group: str) -> None:
    """Show a group's members, committed offsets and lag.

    The output also names open transactions, retries and dead letters that hold the group up. docs/stuck-group.md
    has the steps for a group that makes no progress.

    \b
    Examples:
      kbroker group describe billing
    """
    from kbroker.client.group_kinds import SHARE
    from kbroker.client.groups import describe_group

    async with session.cluster() as cluster:
        described = await describe_group(cluster, group)
        rows = await progress_of(cluster, described)
        held = await holds(cluster, {_place(row): row.end for row in rows if row.end is not None})
        letters = await _dead_letters(cluster, group) if described.kind == SHARE else None
        retries, expired = await _retries(cluster, group) if described.kind == SHARE else ([], [])
    name_silent_brokers(cluster)
    state = described.group_state

    def with_holds(some: list[Progress]) -> list[Row]:
        return [row._asdict() | {"state": state} | _hold_fields(held.get(_place(row))) for row in some]

    if session.json:
        session.document(
            {
                "group": group,
                "state": state,
                "protocol": described.protocol_data or None,
                "lag": total_lag(rows),
                "members": [
                    {
                        "member": member.member_id,
                        "instance": member.group_instance_id,
                        "client": member.client_id,
                        "host": member.client_host,
                        "protocol": member.protocol,
                        "epoch": member.epoch,
                        "tasks": member.tasks and member.tasks._asdict(),
                    }
                    for member in described.members
                ],
                "partitions": PROGRESS.objects(with_holds(rows)),
                "missing_topics": described.missing_topics,
                "type": described.kind or None,
                "epoch": described.epoch,
                "dead_letters": _letters_as_json(letters),
                "retries": [{name: getattr(each, name) for name in _RETRY_FIELDS} for each in retries],
                "expired_locks": [
                    {name: getattr(each, name) for name in _EXPIRED_FIELDS} for each in expired
                ],
            }
        )
        return
    count = len(described.members)
    heading(f"{group}  {state}, {count} member{_plural_s(count)}, lag {lag_in_words(rows)}")
    for words in _why_no_task_runs(described):
        click.echo(printable(words), err=not on_terminal())
    rows += _without_partitions(described)
    if on_terminal():
        session.show(PROGRESS, with_holds(rows))
        _print_tasks(described)
        for (topic, partition), hold in sorted(held.items()):
            words = f"{topic}-{partition}: read_committed waits at offset {hold.offset} for {_hold_in_words(hold)}"
            click.echo(printable(words))
        if letters is not None and letters.topic:
            click.echo(printable(f"dead letters go to {letters.topic}"))
    else:  # there is no heading: each row carries the state, and there is always one
        session.show(PROGRESS, with_holds(rows or [NOTHING]))
    for words in (
        *map(_retries_in_words, retries),
        *map(_expired_in_words, expired),
        *_waiting_in_words(letters),
    ):
        click.echo(printable(words), err=not on_terminal())  # beside a table for programs, on stderr


NOTHING = Progress(*[None] * len(Progress._fields))
_RETRY_FIELDS = ("topic", "partition", "records", "next_due_ms", "holds_back")
_EXPIRED_FIELDS = ("topic", "partition", "records", "last_ago_ms")


def _place(row: Progress) -> Place:
    return row.topic or "", row.partition or 0


def _place_fields(place: Place) -> dict[str, Any]:
    topic, partition = place
    return {"topic": topic, "partition": partition}


def _why_no_task_runs(described: Description) -> list[str]:
    if described.missing_topics and described.members:
        return [f"the group waits for topics that are missing: {', '.join(described.missing_topics)}"]
    # A group whose last missing topic was just created stays NotReady until its next heartbeat.
    if described.group_state == "NotReady":
        return [
            "no task runs: if that lasts, the topics' partitions do not fit the topology",
            "the logs of the application and of its coordinator name the fix",
        ]
    return []


async def _retries(cluster: Cluster, group: str) -> Retries:
    from kbroker.client.retries import retries_of

    return await retries_of(cluster, group)


def _retries_in_words(each: WaitingRetries) -> str:
    records = "1 record waits" if each.records == 1 else f"{each.records} records wait"
    words = f"{each.topic}-{each.partition}: {records} for a retry, the next is due in {ceil(each.next_due_ms / 1000)} s"
    return words + ("; new records wait too, at share.partition.max.record.locks" if each.holds_back else "")


def _expired_in_words(each: PartitionExpiredLocks) -> str:
    return (
        f"{each.topic}-{each.partition}: {each.records} lock{_plural_s(each.records)} expired, the last "
        f"{each.last_ago_ms // 1000} s ago: raise share.record.lock.duration.ms, or lower max.poll.records "
        "with kbroker.share.record.limit.enable=true"
    )


async def _dead_letters(cluster: Cluster, group: str) -> DeadLetters | None:
    from kbroker.client.dead_letters import dead_letters_of

    return await dead_letters_of(cluster, group)


def _letters_as_json(letters: DeadLetters | None) -> dict[str, Any] | None:
    if letters is None:
        return None
    names = ("topic", "partition", "first_offset", "records", "reason", "message")
    waiting = [{name: getattr(each, name) for name in names} for each in letters.waiting.values()]
    return {"topic": letters.topic or None, "waiting": waiting}


def _waiting_in_words(letters: DeadLetters | None) -> list[str]:
    return [
        f"{each.topic}-{each.partition}: {each.records} dead letter{_plural_s(each.records)} from offset "
        f"{each.first_offset} on cannot be written: {each.message}"
        for each in (letters.waiting.values() if letters else ())
    ]


def _hold_fields(hold: Hold | None) -> dict[str, Any]:
    if hold is None:
        return {"held_at": None, "held_by": None}
    found = hold.transaction
    holder = {
        "offset": hold.offset,
        "transactional_id": None if found is None else found.transactional_id,
        "producer_id": None if found is None else found.producer_id,
        "status": Status.UNKNOWN if found is None else found.status,
    }
    return {"held_at": hold.offset, "held_by": holder}


def _hold_in_words(hold: Hold) -> str:
    found = hold.transaction
    if found is None:
        return "an open transaction"
    owner = found.transactional_id or f"producer {found.producer_id}"
    if found.status == Status.HANGING:
        return f"a hanging transaction of {owner}; see kbroker transaction find-hanging"
    return f"the transaction of {owner}"


def _print_tasks(described: Description) -> None:
    """Print the tasks of a streams group's members."""
    rows = [
        {
            "client": member.client_id,
            "active": " ".join(tasks.active) or None,
            "standby": " ".join(tasks.standby) or None,
            "endpoint": tasks.endpoint,
        }
        for member in described.members
        if (tasks := member.tasks) is not None
    ]
    if rows:
        click.echo()
        show(TASKS, rows)


def lag_in_words(rows: list[Progress]) -> str:
    """The whole group's, and how much is not known of it."""
    lags = [row.lag for row in rows if row.lag is not None]
    unknown = len(rows) - len(lags)
    if not lags:
        return "unknown"
    return f"{sum(lags)}{f' + {unknown} partition{_plural_s(unknown)} unknown' if unknown else ''}"


def _plural_s(count: int) -> str:
    return "s" * (count != 1)


def _without_partitions(described: Description) -> list[Progress]:
    """Members that have none: as many as there may be, while a group rebalances all of them."""
    return [
        NOTHING._replace(member=member.member_id, client=member.client_id, host=member.client_host)
        for member in described.members
        if not member.assigned
    ]


@group.command("reset-offsets")
@group_argument
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    metavar="TOPIC[:P,P]",
    shell_complete=complete_topics,
    help="Reset only this topic, or these partitions of it [default: all with a committed offset]. Repeatable.",
)
@positions.where_option("--to", help=f"The new position: {positions.HELP}.")
@click.option("--by", "shift", type=int, metavar="N", help="Shift each offset by N. A negative N rewinds.")
@click.option("--execute", is_flag=True, help="Apply the reset. Without it, only preview the new offsets.")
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

    Stop the group's consumers first: it must have no active members.

    \b
    Examples:
      kbroker group reset-offsets billing --to 1h
      kbroker group reset-offsets billing --to beginning --topic orders:0,1 --execute
      kbroker group reset-offsets billing --by -100 --execute
    """
    from kbroker.client import groups

    if (where is None) == (shift is None):
        raise click.UsageError("say where to go: either --to WHERE or --by N")
    async with session.cluster() as cluster:
        wanted = await requested_partitions(cluster, topics) if topics else None
        try:
            old, new, asked, obstacle, notices = await plan_reset(cluster, group, wanted, where or shift or 0)
        except NothingCommitted as error:
            fix = "go there with --to" if topics else "name its topics with --topic"
            raise Failure(f"{error}: {fix}") from None
        if execute:
            if obstacle is not None:
                raise Failure(obstacle)
            await groups.commit(cluster, group, new)
    rows = [
        _place_fields(place) | {"from": old.get(place), "to": new[place], "asked": asked.get(place)}
        for place in sorted(new)
    ]
    session.show(
        RESETS, rows, beside={"group": group, "executed": execute, "obstacle": obstacle, "notices": notices}
    )
    if session.json:
        return
    for words in notices_of_moved_offsets(asked, new) + notices:
        click.echo(printable(words), err=True)
    if where is not None and where.offset is not None and where.offset >= LIKE_A_TIME_FROM:
        click.echo(AS_A_TIME, err=True)
    if obstacle is not None:
        click.echo(f"nothing is changed, and this cannot be executed now: {obstacle}", err=True)
    elif not execute:
        click.echo("nothing is changed yet: add --execute", err=True)


def notices_of_moved_offsets(asked: dict[Place, int], new: dict[Place, int]) -> list[str]:
    """Return a notice for each asked offset that its partition does not have, with the offset used instead."""
    return [
        f"{topic}-{partition}: {offset} is {'after' if offset > (to := new[topic, partition]) else 'before'} "
        f"what is there, it becomes {to}"
        for (topic, partition), offset in sorted(asked.items())
        if offset != new[topic, partition]
    ]


async def requested_partitions(cluster: Cluster, topics: tuple[str, ...]) -> list[Place]:
    """Return the partitions that words of the form TOPIC or TOPIC:0,1 name."""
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
                raise click.UsageError(f"topic {name} has no partition {number!r}: it has {len(known)}")
            found.add((name, int(number)))
    return sorted(found)


@group.command()
@click.argument(
    "groups",
    nargs=-1,
    required=True,
    metavar="GROUP...",
    shell_complete=complete_groups,
    callback=refuse_dashes,
)
@yes_option
@remote
async def delete(session: Session, groups: tuple[str, ...]) -> None:
    """Delete inactive groups and their committed offsets.

    \b
    Examples:
      kbroker group delete billing
    """
    from kbroker.cli.fixes import say
    from kbroker.client.groups import delete_group
    from kbroker.errors import KafkaError

    async with session.cluster() as cluster:
        session.confirm(f"delete {', '.join(groups)} with all committed offsets?")
        results = await asyncio.gather(
            *(delete_group(cluster, each) for each in groups), return_exceptions=True
        )
    outcome: dict[bool, list[str]] = defaultdict(list)
    for name, result in zip(groups, results, strict=True):
        if isinstance(result, BaseException) and not isinstance(result, KafkaError):
            raise result
        outcome[result is None].append(name if result is None else f"{name}: {say(result)}")
    if outcome[True] or session.json:
        session.done(f"deleted {', '.join(outcome[True])}", {"deleted": outcome[True]})
    if outcome[False]:
        raise Failure("; ".join(outcome[False]))


@group.command("delete-offsets")
@group_argument
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    required=True,
    metavar="TOPIC[:P,P]",
    shell_complete=complete_topics,
    help="Delete the offsets of this topic, or of these partitions of it. Repeatable.",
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
            raise Failure(printable(f"group {group} has no offset in {named}: see kbroker group describe"))
        session.confirm(f"delete the offsets of {group} in {', '.join(topics)}?")
        errors = await groups.delete_offsets(cluster, group, places)
    rows = [_place_fields(place) | {"offset": old[place].offset} for place in places if errors[place] is None]
    if rows or session.json:
        session.show(DELETED_OFFSETS, rows, beside={"group": group})
    if refusals := {f"{topic}: {say(error)}" for (topic, _), error in errors.items() if error is not None}:
        raise Failure(printable("; ".join(sorted(refusals))))
