"""`kbroker group resend`: previews or resends a share group's dead-lettered records, using `client/resending`."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.arguments import group_argument
from kbroker.cli.common import Failure, Session, remote, yes_option
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import NUMBER, PROSE, Column, Table, json_field, printable, prints
from kbroker.text.sizes import counted
from kbroker.text.times import parse_time

if TYPE_CHECKING:
    from kbroker.client.progress.dead_letters import Original
    from kbroker.client.resending.report import Report

OUTCOMES = Table(
    "One row for each topic and outcome. The JSON document also has `group`, `letter_topic`, `executed`, `sent`, "
    "`left_out` and `notices`.",
    Column("topic", "topic", "The topic that the failed jobs (records) came from."),
    Column(
        "outcome",
        "outcome",
        "Jobs with the outcome `original` or `copy` are sent, and `sent-before` jobs were already sent. "
        "Jobs with any other outcome are skipped: `gone`, `only-copy`, `newer`, `uncommitted`, "
        "`in-doubt`, `compacted`, `not-read`, `malformed` and `refused`.",
    ),
    Column("jobs", "jobs", "The number of jobs.", NUMBER),
    Column(
        "other_groups",
        "also read by",
        "In a preview, the other groups that will also receive the resent jobs.",
        PROSE,
    ),
    json_field("first", "The first job with this topic and outcome, in the format that `--record` accepts."),
    under="outcomes",
)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _time(ctx: click.Context, param: click.Parameter, value: str | None) -> int | None:
    try:
        return None if value is None else parse_time(value, _now_ms())
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None


def _originals(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> frozenset[Original]:
    from kbroker.client.progress.dead_letters import Original

    try:
        return frozenset(map(Original.parse, values))
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param) from None


@click.command(cls=Command)
@group_argument
@click.option(
    "--from",
    "from_ms",
    metavar="TIME",
    callback=_time,
    help="Select only jobs that failed at or after this time: 2026-11-24T10:00:00Z, @SECONDS, or an age "
    "such as 15m (units: s, m, h, d, w).",
)
@click.option(
    "--until",
    "until_ms",
    metavar="TIME",
    callback=_time,
    help="Select only jobs that failed before this time.",
)
@click.option(
    "--cause",
    type=click.Choice(["rejected", "exhausted"], case_sensitive=False),
    help="Select only jobs that a worker rejected, or only jobs that reached the delivery limit.",
)
@click.option(
    "--record",
    "records",
    multiple=True,
    metavar="TOPIC:PARTITION:OFFSET",
    callback=_originals,
    help="Select only the job at this topic, partition and offset. Repeatable.",
)
@click.option(
    "--originals-only",
    is_flag=True,
    help="Send only original records, never the copies stored in dead letters.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Also send the jobs that the preview marks as `newer`, `uncommitted`, `in-doubt` or "
    "`compacted`, which are skipped by default.",
)
@click.option(
    "--execute", is_flag=True, help="Send the jobs. Without this option, the command only shows a preview."
)
@yes_option
@remote
@prints(OUTCOMES)
async def resend(session: Session, group: str, execute: bool, **chosen: Any) -> None:
    """Resend each of a share group's failed jobs once.

    Each job that has a dead letter is written to its original partition again, with its key, value and headers. The
    cluster stores which jobs were sent, so the command may be repeated or interrupted. With --execute, it exits
    with status 1 if a job is skipped. See docs/dead-letters.md for details.

    \b
    Examples:
      kbroker group resend workers
      kbroker group resend workers --from 2h --cause exhausted --execute
      kbroker group resend workers --record jobs:0:17 --execute
    """
    from asyncio import CancelledError

    from kbroker.cli.advice.fixes import say
    from kbroker.cli.terminal.progress import Progress
    from kbroker.client.errors import ClientError
    from kbroker.client.resending.jobs import Choice
    from kbroker.client.resending.run import Run
    from kbroker.errors import KafkaError

    async with session.cluster() as cluster:
        run = Run(cluster, group, Choice(**chosen), now_ms=_now_ms)
        report = run.report
        if execute:
            session.confirm(f"resend the failed jobs of {group} to all consumers of their topics?")
            try:
                with Progress("sending") as progress:
                    await run.send(on_round=lambda: progress.tell(counted(report.sent, "job")))
            except (KafkaError, ClientError) as error:
                if not (report.sent or report.committing):
                    raise
                raise Failure(f"{printable(say(error))}\n{_so_far(report)}") from None
            except CancelledError:  # Ctrl-C or SIGTERM
                click.echo(f"interrupted\n{_so_far(report)}", err=True)
                raise
        else:
            await run.preview()
            await run.find_other_groups()
    _show(session, group, report, execute=execute)
    if execute and report.left_out:
        raise Failure(f"{counted(report.left_out, 'job')} could not be sent")


def _so_far(report: Report) -> str:
    """Return a summary of what was sent before an error or an interruption."""
    perhaps = f", and perhaps {report.committing:,} more" if report.committing else ""
    sent = f"sent {counted(report.sent, 'job')} before stopping{perhaps}. Run the same command again to send the rest"
    return "\n".join([*(printable(row.notice) for row in report.copies), sent])


def _show(session: Session, group: str, report: Report, *, execute: bool) -> None:
    rows = [
        {
            "topic": row.topic,
            "outcome": row.outcome.value,
            "jobs": row.jobs,
            "other_groups": report.other_groups.get(row.first.topic) if row.outcome.is_sent else None,
            "first": str(row.first),
        }
        for row in report.rows
    ]
    notices = [*(row.notice for row in report.rows if row.explanation), *report.notices]
    beside = {"group": group, "letter_topic": report.letter_topic, "executed": execute}
    beside |= {"sent": report.sent, "left_out": report.left_out, "notices": notices}
    if rows or session.json:
        session.show(OUTCOMES, rows, beside=beside)
    if session.json:
        return
    jobs = f"{counted(report.sent, 'job')} to {', '.join(report.topics)}"
    if not report.sent:
        result = (
            "no job is left to send"
            if rows
            else f"{report.letter_topic} has no matching dead letters for {group}"
        )
    else:
        result = f"sent {jobs}" if execute else f"nothing has been sent yet. Add --execute to send {jobs}"
    for words in (*notices, result):
        click.echo(printable(words), err=True)
