"""`kbroker group describe`, which shows a group's members, its lag in each partition, and anything that blocks it."""

from __future__ import annotations

import asyncio
import math
import re
import shutil
import time
from collections import Counter
from collections.abc import Sequence
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

import click

from kbroker.cli.arguments import group_argument
from kbroker.cli.common import Session, name_silent_brokers, remote
from kbroker.cli.group import time_lag
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import (
    JSON,
    NUMBER,
    PIPE,
    PROSE,
    TERMINAL,
    Column,
    Format,
    Row,
    Table,
    fits,
    heading,
    on_terminal,
    paragraph,
    printable,
    prints,
    show,
)
from kbroker.client.errors import ClientError, Disconnected, OtherCluster, TlsRefused, Unreachable
from kbroker.client.monitoring.open_transactions import Hold, Status, holds
from kbroker.client.progress.lag import Progress, count_unknown, known_lag, progress_of, total_lag
from kbroker.errors import KafkaError
from kbroker.text.sizes import counted

if TYPE_CHECKING:
    from kbroker.client.admin.group_kinds import Description
    from kbroker.client.admin.share_retries import Retries
    from kbroker.client.cluster import Cluster
    from kbroker.client.progress.dead_letters import DeadLetters
    from kbroker.client.progress.group_status import GroupStatus
    from kbroker.client.progress.group_watch import GroupWatch
    from kbroker.client.progress.unread import Budget
    from kbroker.client.trash.group_losses import Loss
    from kbroker.model import PartitionKey
    from kbroker.protocol.messages.own import PartitionExpiredLocks, WaitingRetries

WATCH_SECONDS = 2.0
# With --watch, a refresh that takes longer than this is reported as overdue.
OVERDUE_SECONDS = 3.0
# Terminal lines that --watch reserves for headings and notes, and extra lines for each partition that is behind or stuck.
SPARE_LINES, LINES_PER_MARK = 12, 2
# The length of an abbreviated member id. A classic member's id is its client id followed by a UUID.
SHORT_ID_LENGTH = 8
_LAST_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\Z")

PROGRESS = Table(
    "One row for each partition. Tables also have a row for each member without partitions, and piped "
    "output always has at least one row. The JSON document also has `group`, `state`, `protocol`, `lag`, "
    "`members`, `missing_topics`, `type`, `epoch`, and a share group's `dead_letters`, `retries` and "
    "`expired_locks`. With --time-lag, it has the group's `time_lag_ms`, `status` and `lost`, and with --watch "
    "also `lag_per_second` and `catch_up_seconds`.",
    Column("topic", "topic", "The topic's name."),
    Column("partition", "partition", "The partition's number.", NUMBER),
    Column(
        "committed",
        "committed",
        "The group's committed offset, at which a restarted consumer resumes.",
        NUMBER,
    ),
    Column("end", "end", "The partition's log end offset.", NUMBER),
    Column(
        "lag",
        "lag",
        "The number of offsets that the group has yet to consume. Unknown if nothing was committed.",
        NUMBER,
    ),
    Column("member", "member", "The id of the member that the partition is assigned to."),
    Column("client", "client", "The assigned member's client id."),
    Column("host", "host", "The assigned member's address."),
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
        "The transactional id of the blocking transaction. In JSON, an object with `offset`, "
        "`transactional_id`, `producer_id` and `status`.",
        Format(in_pipe=itemgetter("transactional_id")),
        (PIPE, JSON),
    ),
    *time_lag.columns("partition"),
    under="partitions",
    color=time_lag.color_of,
)
MEMBERS = Table(
    "On a terminal that is too narrow for the first table, one row for each member. The first table then has "
    "abbreviated member ids, and no `client` and `host` columns.",
    Column("client", "client", "The member's client id.", forms=(TERMINAL,)),
    Column("host", "host", "The member's address.", forms=(TERMINAL,)),
    Column("member", "member", "The member's full id.", forms=(TERMINAL,)),
)
TASKS = Table(
    "For a streams group, one row for each member.",
    Column("client", "client", "The member's client id.", forms=(TERMINAL,)),
    Column("active", "active tasks", "The tasks that the member runs.", PROSE, (TERMINAL,)),
    Column(
        "standby",
        "standby tasks",
        "The tasks for which the member keeps a standby copy of the state.",
        PROSE,
        (TERMINAL,),
    ),
    Column("endpoint", "endpoint", "The member's `application.server`.", forms=(TERMINAL,)),
)


class _Observation(NamedTuple):
    """A snapshot of a group. `group_status` has the time lag and status, and is None if they were not looked up."""

    described: Description
    rows: list[Progress]
    group_status: GroupStatus | None
    held: dict[PartitionKey, Hold]
    letters: DeadLetters | None
    retries: Sequence[WaitingRetries]
    expired: Sequence[PartitionExpiredLocks]


@click.command(cls=Command)
@group_argument
@click.option(
    "-w",
    "--watch",
    is_flag=True,
    help=f"Refresh every {WATCH_SECONDS:g} s until Ctrl-C. Adds the rate at which the lag changes, the time to catch "
    "up, and the partitions that are stuck.",
)
@time_lag.time_lag_option
@remote
@prints(PROGRESS, MEMBERS, TASKS)
async def describe(session: Session, group: str, watch: bool, wants_time_lag: bool) -> None:
    """Show a group's members, committed offsets and lag.

    On a terminal, the output marks the partitions whose oldest unread record is at least a minute old, and proposes the
    command that shows the records around the committed offset. The record on which a consumer fails may be before or
    after that offset. With --watch, a partition is marked as stuck once it has had a member, unread records and an
    unchanged offset for a minute.

    The output also shows records that were deleted before the group read them, and open transactions, retries and dead
    letters that block the group. See docs/stuck-group.md to troubleshoot a group that makes no progress.

    \b
    Examples:
      kbroker group describe billing
      kbroker group describe billing --watch
    """
    has_time_lag = watch or wants_time_lag or session.is_for_people
    budget = time_lag.budget_of(is_asked=wants_time_lag) if has_time_lag else None
    async with session.cluster() as cluster:
        if watch:
            await _watch(session, cluster, group, budget)
        seen = await _observe(cluster, group, has_time_lag=has_time_lag, budget=budget)
        losses = await _losses(cluster, seen.group_status)
    name_silent_brokers(cluster)
    if session.json:
        session.document(_as_json(seen))
    else:
        _print(session, seen)
    if seen.group_status:
        if losses:
            from kbroker.cli.group.hints import explain_losses

            explain_losses(seen.group_status, losses, session.commands, err=not session.is_for_people)
        time_lag.explain_unchecked_partitions(seen.group_status, is_asked=wants_time_lag)


async def _losses(cluster: Cluster, group_status: GroupStatus | None) -> list[Loss]:
    if not (group_status and group_status.lost):
        return []
    from kbroker.client.trash.group_losses import losses_of

    return await losses_of(cluster, group_status)


async def _watch(session: Session, cluster: Cluster, group: str, budget: Budget | None) -> NoReturn:
    """Poll the group until interrupted. A terminal is redrawn each time, and a pipe gets the rows or JSON document again.

    During an outage, a terminal keeps the last view and shows a warning. With piped or JSON output the command
    fails, so that a script notices the outage.
    """
    from kbroker.cli.advice.fixes import say
    from kbroker.cli.group.hints import catch_up_seconds, trend_in_words
    from kbroker.client.progress.group_watch import GroupWatch, LagRate

    def draw() -> None:
        assert seen.group_status is not None
        click.clear()
        paragraph(f"{session.target} at {seen_at}. Press Ctrl-C to stop", dim=True)
        _print(session, seen, trend=trend_in_words(seen.group_status, rate))
        time_lag.explain_unchecked_partitions(seen.group_status, is_asked=budget is not None)

    def warn(problem: str) -> None:
        words = f"not updated since {seen_at}, still trying. {problem}"
        if session.is_for_people:
            paragraph(words, fg="red", bold=True)
        else:
            paragraph(words, err=True)

    watch, lag_rate = GroupWatch(), LagRate()
    seen = await _observe(cluster, group, has_time_lag=True, budget=budget, watch=watch)
    while True:
        assert seen.group_status is not None
        seen_at, rate = time.strftime("%H:%M:%S"), lag_rate.add(time.monotonic(), seen.rows)
        if session.json:
            trend = {"lag_per_second": rate, "catch_up_seconds": catch_up_seconds(seen.group_status, rate)}
            session.document(_as_json(seen) | trend)
        elif on_terminal():
            draw()
        else:
            _print(session, seen)
        name_silent_brokers(cluster)
        overdue = asyncio.get_running_loop().call_later(
            WATCH_SECONDS + OVERDUE_SECONDS, warn, "The refresh is overdue, so a broker may be down"
        )
        while True:
            try:
                await asyncio.sleep(WATCH_SECONDS)
                await cluster.refresh()  # a broker may have come back
                seen = await _observe(cluster, group, has_time_lag=True, budget=budget, watch=watch)
                break
            except (KafkaError, ClientError) as error:
                if not (session.is_for_people and _is_outage(error)):
                    raise
                draw()
                warn(f"The last refresh failed: {say(error)}")
                # Discard the offset history, so that the outage does not count as time without progress.
                watch, lag_rate = GroupWatch(), LagRate()
            finally:
                overdue.cancel()


def _is_outage(error: KafkaError | ClientError) -> bool:
    if isinstance(error, KafkaError):
        return error.code.retriable
    return isinstance(error, Unreachable | Disconnected) and not isinstance(error, TlsRefused | OtherCluster)


async def _observe(
    cluster: Cluster,
    group: str,
    *,
    has_time_lag: bool,
    budget: Budget | None,
    watch: GroupWatch | None = None,
) -> _Observation:
    from kbroker.client.admin.group_kinds import SHARE
    from kbroker.client.admin.groups import describe_group

    described = await describe_group(cluster, group)
    rows = await progress_of(cluster, described)
    ends, group_status = {row.tp: row.end for row in rows if row.end is not None}, None
    if has_time_lag:
        from kbroker.client.progress.group_status import EXPLAINED_MAX, group_statuses_of, urgency

        watches = {group: watch} if watch else None
        [group_status] = (
            await group_statuses_of(cluster, [(described, rows)], budget=budget, watches=watches)
        ).values()
        # Look for open transactions only in partitions that may be blocked. A busy topic always has short
        # transactions open, and showing those would make the view flicker.
        if watch:
            suspects = [each for each in group_status.partitions if each.lag and each.status != "ok"]
            tps = {each.tp for each in sorted(suspects, key=urgency)[:EXPLAINED_MAX]}
            ends = {tp: end for tp, end in ends.items() if tp in tps}
    held = await holds(cluster, ends, unreadable=group_status.unreadable if group_status else ())
    letters = await _dead_letters(cluster, group) if described.kind == SHARE else None
    retries, expired = await _retries(cluster, group) if described.kind == SHARE else ([], [])
    return _Observation(described, rows, group_status, held, letters, retries, expired)


def _table_of(seen: _Observation, cells: Sequence[Row] = (), *, is_for_people: bool = False) -> Table:
    has_time_lag = seen.group_status is not None
    return time_lag.without_unused(PROGRESS, cells, has_time_lag=has_time_lag, is_for_people=is_for_people)


def _cells(seen: _Observation, rows: Sequence[Progress], *, is_for_people: bool = False) -> list[Row]:
    statuses = {each.tp: each for each in seen.group_status.partitions} if seen.group_status else {}
    return [
        {
            **row._asdict(),
            "state": seen.described.group_state,
            **_hold_fields(seen.held.get(row.tp)),
            **time_lag.fields(statuses.get(row.tp), is_for_people=is_for_people),
        }
        for row in rows
    ]


def _as_json(seen: _Observation) -> dict[str, Any]:
    described = seen.described
    return {
        "group": described.group_id,
        "state": described.group_state,
        "protocol": described.protocol_data or None,
        "lag": total_lag(seen.rows),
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
        "partitions": _table_of(seen).objects(_cells(seen, seen.rows)),
        "missing_topics": described.missing_topics,
        "type": described.kind or None,
        "epoch": described.epoch,
        "dead_letters": _letters_as_json(seen.letters),
        "retries": [{name: getattr(each, name) for name in _RETRY_FIELDS} for each in seen.retries],
        "expired_locks": [{name: getattr(each, name) for name in _EXPIRED_FIELDS} for each in seen.expired],
        **(time_lag.fields(seen.group_status, is_for_people=False) if seen.group_status else {}),
    }


def _print(session: Session, seen: _Observation, *, trend: str | None = None) -> None:
    """Print a group as text. `trend` is passed only for --watch on a terminal, where the output must fit on one screen."""
    described = seen.described
    members = counted(len(described.members), "member")
    heading(f"{described.group_id}  {described.group_state}, {members}, lag {_lag_in_words(seen.rows)}")
    if trend:
        paragraph(trend)
    for words in _why_no_task_runs(described):
        click.echo(printable(words), err=not on_terminal())
    rows = seen.rows + _without_partitions(described)
    if on_terminal():
        _print_tables(seen, rows, is_watched=trend is not None)
        for (topic, partition), hold in sorted(seen.held.items()):
            words = f"{topic}-{partition}: read_committed waits at offset {hold.offset} for {_hold_in_words(session, hold)}"
            click.echo(printable(words))
        if seen.letters is not None and seen.letters.topic:
            click.echo(printable(f"dead letters go to {seen.letters.topic}"))
    else:
        # Piped output has no heading, so print at least one row to show the group's state.
        show(_table_of(seen), _cells(seen, rows or [NOTHING]))
    for words in (
        *map(_retries_in_words, seen.retries),
        *map(_expired_in_words, seen.expired),
        *_waiting_in_words(seen.letters),
    ):
        click.echo(printable(words), err=not on_terminal())  # keep this text out of a piped table
    if seen.group_status and on_terminal():
        from kbroker.cli.group.hints import explain_group

        explain_group(seen.group_status, session.commands, is_watched=trend is not None)


def _print_tables(seen: _Observation, rows: list[Progress], *, is_watched: bool) -> None:
    """Print the partitions, members and tasks on a terminal. With --watch, omit whatever does not fit on the screen."""
    members, spare_lines = seen.described.members, math.inf
    shown = rows
    if is_watched and seen.group_status:
        shown, spare_lines = _most_urgent(seen.group_status, rows)
    cells = _cells(seen, shown, is_for_people=True)
    table = _table_of(seen, cells, is_for_people=True)
    # An empty "committed" column shows that the group has never committed, so it must not be dropped to save space.
    is_split = bool(members) and not fits(table, cells, keeping="committed")
    if is_split:
        table, cells = table.without("client", "host"), _with_short_ids(seen.described, cells)
    show(table, cells)
    if len(rows) > len(shown):
        click.echo(f"and {counted(len(rows) - len(shown), 'more row')}")
    # Allow two lines for each member, because a long member id wraps onto its own line.
    if is_split and 2 * len(members) + 3 <= spare_lines:
        click.echo()
        show(
            MEMBERS,
            [
                {"member": each.member_id, "client": each.client_id, "host": each.client_host}
                for each in members
            ],
        )
    if not is_watched:
        _print_tasks(seen.described)


def _most_urgent(group_status: GroupStatus, rows: list[Progress]) -> tuple[list[Progress], int]:
    """Return the most urgent rows that fit on the screen, in their usual order, and the number of unused lines."""
    from kbroker.client.progress.group_status import EXPLAINED_MAX, urgency

    marks = min(len(group_status.marked), EXPLAINED_MAX)
    room = max(shutil.get_terminal_size().lines - SPARE_LINES - LINES_PER_MARK * marks, marks, 1)
    if len(rows) <= room:
        return rows, room - len(rows)
    kept = {each.tp for each in sorted(group_status.partitions, key=urgency)[:room]}
    return [row for row in rows if row.tp in kept], 0


def _with_short_ids(described: Description, cells: list[Row]) -> list[Row]:
    """Return rows whose member ids are abbreviated, unless that would make two of them equal."""
    short, sharers = {}, Counter(tp for member in described.members for tp in member.assigned)
    for member in described.members:
        uuid = _LAST_UUID.search(member.member_id)
        short[member.member_id] = (uuid[0] if uuid else member.member_id)[:SHORT_ID_LENGTH]
    if len(set(short.values())) < len(short):
        short = {}

    def cell_of(row: Row) -> str | None:
        count = sharers[row["topic"], row["partition"]]
        return counted(count, "member") if count > 1 else short.get(row["member"], row["member"])

    return [{**row, "member": cell_of(row)} for row in cells]


NOTHING = Progress(None, None, None, None, None, None, None, None)
_RETRY_FIELDS = ("topic", "partition", "records", "next_due_ms", "holds_back")
_EXPIRED_FIELDS = ("topic", "partition", "records", "last_ago_ms")


def _why_no_task_runs(described: Description) -> list[str]:
    if described.missing_topics and described.members:
        return [f"the group is waiting for missing topics: {', '.join(described.missing_topics)}"]
    # A group whose last missing topic was just created stays NotReady until its next heartbeat.
    if described.group_state == "NotReady":
        return [
            "no tasks are running. Partition counts may not match the topology",
            "check the logs of the application and the group coordinator for details",
        ]
    return []


async def _retries(cluster: Cluster, group: str) -> Retries:
    from kbroker.client.admin.share_retries import retries_of

    return await retries_of(cluster, group)


def _retries_in_words(each: WaitingRetries) -> str:
    records = "1 record is waiting" if each.records == 1 else f"{each.records} records are waiting"
    words = (
        f"{each.topic}-{each.partition}: {records} for a retry. "
        f"The next retry is due in {math.ceil(each.next_due_ms / 1000)} s"
    )
    return words + (
        ". New records are blocked too, because share.partition.max.record.locks has been reached"
        if each.holds_back
        else ""
    )


def _expired_in_words(each: PartitionExpiredLocks) -> str:
    return (
        f"{each.topic}-{each.partition}: {each.records} lock{_plural_s(each.records)} expired, most "
        f"recently {each.last_ago_ms // 1000} s ago. Increase share.record.lock.duration.ms, or lower "
        "max.poll.records and set kbroker.share.record.limit.enable=true"
    )


async def _dead_letters(cluster: Cluster, group: str) -> DeadLetters | None:
    from kbroker.client.progress.dead_letters import dead_letters_of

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
        f"{each.first_offset} onward cannot be written: {each.message}"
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


def _hold_in_words(session: Session, hold: Hold) -> str:
    found = hold.transaction
    if found is None:
        return "an open transaction"
    owner = found.transactional_id or f"producer {found.producer_id}"
    if found.status == Status.HANGING:
        return f"a hanging transaction of {owner}. Run `{session.commands.line('transaction find-hanging')}`"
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


def _lag_in_words(rows: list[Progress]) -> str:
    """Return the group's total lag as text, including the number of partitions whose lag is unknown."""
    lag, unknown = known_lag(row.lag for row in rows), count_unknown(rows)
    if lag is None:
        return "unknown"
    return f"{lag}{f' + {unknown} partition{_plural_s(unknown)} unknown' if unknown else ''}"


def _plural_s(count: int) -> str:
    return "s" * (count != 1)


def _without_partitions(described: Description) -> list[Progress]:
    """Return a row for each member without assigned partitions. During a rebalance, that may be every member."""
    return [
        NOTHING._replace(member=member.member_id, client=member.client_id, host=member.client_host)
        for member in described.members
        if not member.assigned
    ]
