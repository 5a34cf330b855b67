"""`kbroker group ...`: list, describe with lag, move offsets, delete."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from math import ceil
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli import positions
from kbroker.cli.arguments import complete_groups, complete_topics, group_argument
from kbroker.cli.common import Failure, Session, asks_first, name_silent_brokers, refuse_dashes, remote
from kbroker.cli.output import heading, on_terminal, printable, table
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


@click.group()
def group() -> None:
    """List and describe groups with their lag, move their offsets, delete them."""


@group.command("list")
@click.option("--state", help="Only groups in this state: Stable, Empty, ...")
@remote
async def list_(session: Session, state: str | None) -> None:
    """List groups."""
    from kbroker.client.groups import list_groups

    async with session.cluster() as cluster:
        found = await list_groups(cluster)
    name_silent_brokers(cluster)
    chosen = [each for each in found if state is None or each.group_state.lower() == state.lower()]
    names = ("group", "state", "type", "protocol_type")
    rows = [
        (each.group_id, each.group_state or None, each.group_type or None, each.protocol_type or None)
        for each in chosen
    ]
    if session.json:
        session.document([dict(zip(names, row, strict=True)) for row in rows])
    else:
        table(["group", "state", "type", "protocol"], rows)
    if cluster.silent:  # no row can show what is missing
        raise Failure("the list is incomplete: see kbroker cluster status")


@group.command()
@group_argument
@remote
async def describe(session: Session, group: str) -> None:
    """Show a group's members, offsets and lag, and the transactions, retries or dead letters that it waits for.

    docs/stuck-group.md has the steps for a group that makes no progress.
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
                "partitions": [
                    row._asdict() | {"held_by": _hold_as_json(held.get(_place(row)))} for row in rows
                ],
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
    columns = ["topic", ">partition", ">committed", ">end", ">lag", "member", "client", "host"]
    if on_terminal():
        table(columns, rows)
        _print_tasks(described)
        for (topic, partition), hold in sorted(held.items()):
            words = f"{topic}-{partition}: read_committed waits at offset {hold.offset} for {_hold_in_words(hold)}"
            click.echo(printable(words))
        if letters is not None and letters.topic:
            click.echo(printable(f"dead letters go to {letters.topic}"))
    else:  # there is no heading: each row carries the state, and there is always one
        cells = [(*row, state, *_hold_as_cells(held.get(_place(row)))) for row in rows or [NOTHING]]
        table([*columns, "state", "held at", "held by"], cells)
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


def _hold_as_json(hold: Hold | None) -> dict[str, Any] | None:
    if hold is None:
        return None
    found = hold.transaction
    return {
        "offset": hold.offset,
        "transactional_id": None if found is None else found.transactional_id,
        "producer_id": None if found is None else found.producer_id,
        "status": Status.UNKNOWN if found is None else found.status,
    }


def _hold_as_cells(hold: Hold | None) -> tuple[int | None, str | None]:
    if hold is None:
        return None, None
    return hold.offset, None if hold.transaction is None else hold.transaction.transactional_id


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
        (member.client_id, " ".join(tasks.active) or None, " ".join(tasks.standby) or None, tasks.endpoint)
        for member in described.members
        if (tasks := member.tasks) is not None
    ]
    if rows:
        click.echo()
        table(
            ["client", "active tasks", "standby tasks", "endpoint"],
            rows,
            folding=["active tasks", "standby tasks"],
        )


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
    help="Only of this topic, or of these partitions [default: all that the group committed]. Repeatable.",
)
@positions.where_option("--to", help=f"Where to go: {positions.HELP}.")
@click.option("--by", "shift", type=int, metavar="N", help="So many records on, or back where N is negative.")
@click.option("--execute", is_flag=True, help="Do it; without this the plan is shown alone.")
@remote
async def reset_offsets(
    session: Session,
    group: str,
    topics: tuple[str, ...],
    where: Position | None,
    shift: int | None,
    execute: bool,
) -> None:
    """Move a group's offsets. It must have no members."""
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
    names = ("topic", "partition", "from", "to")
    rows = [(*place, old.get(place), new[place]) for place in sorted(new)]
    if session.json:
        moves = [dict(zip(names, row, strict=True)) for row in rows]
        for move, place in zip(moves, sorted(new), strict=True):
            move["asked"] = asked.get(place)
        session.document(
            {"group": group, "executed": execute, "obstacle": obstacle, "offsets": moves, "notices": notices}
        )
        return
    table(["topic", ">partition", ">from", ">to"], rows)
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
@asks_first("delete {} and all offsets it committed?", "groups")
@remote
async def delete(session: Session, groups: tuple[str, ...]) -> None:
    """Delete groups and the offsets they committed."""
    from kbroker.cli.fixes import say
    from kbroker.client.groups import delete_group
    from kbroker.errors import KafkaError

    async with session.cluster() as cluster:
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
    help="Of this topic, or of these partitions. Repeatable.",
)
@asks_first("delete the group's offsets in {}?", "topics")
@remote
async def delete_offsets(session: Session, group: str, topics: tuple[str, ...]) -> None:
    """Delete a group's offsets in topics that it no longer reads, and print them."""
    from kbroker.cli.fixes import say
    from kbroker.client import groups

    async with session.cluster() as cluster:
        wanted = await requested_partitions(cluster, topics)
        old = await groups.committed(cluster, group)
        places = [place for place in wanted if place in old]
        if unread := sorted({topic for topic, _ in wanted} - {topic for topic, _ in places}):
            named = ", ".join(word for word in topics if word.partition(":")[0] in unread)
            raise Failure(printable(f"group {group} has no offset in {named}: see kbroker group describe"))
        errors = await groups.delete_offsets(cluster, group, places)
    rows = [(*place, old[place].offset) for place in places if errors[place] is None]
    if session.json:
        deleted = [dict(zip(("topic", "partition", "offset"), row, strict=True)) for row in rows]
        session.document({"group": group, "deleted": deleted})
    elif rows:
        table(["topic", ">partition", ">deleted offset"], rows)
    if refusals := {f"{topic}: {say(error)}" for (topic, _), error in errors.items() if error is not None}:
        raise Failure(printable("; ".join(sorted(refusals))))
