"""The subcommands of `kbroker mirror`. Each imports the replication code only when it runs, to keep --help fast."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.common import F, Session, remote, yes_option
from kbroker.cli.mirror.tables import DRY_RUN, STATES, TORN
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import printable, prints
from kbroker.text.times import parse_time

if TYPE_CHECKING:
    from kbroker.mirror.reports import Report
    from kbroker.mirror.selection import Selection


def _time_ms(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    try:
        return None if text is None else max(0, parse_time(text, time.time_ns() // 1_000_000))
    except ValueError:
        raise click.BadParameter(
            "expected a time such as 2026-11-24T10:00:00Z, or 1h for an hour ago"
        ) from None


def _a_number(ctx: click.Context, param: click.Parameter, value: float | None) -> float | None:
    if value is not None and math.isnan(value):  # click's range check accepts NaN
        raise click.BadParameter("expected a number, such as 50")
    return value


def _topic_patterns(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> list[str]:
    from kbroker.mirror.selection import WrongPattern, topic_patterns

    try:
        return topic_patterns(texts)
    except WrongPattern as error:
        raise click.BadParameter(printable(str(error))) from None


def _selection(options: dict[str, Any]) -> Selection:
    """Remove the topic and group patterns from `options`, and return them as a `Selection`."""
    from kbroker.mirror.selection import Selection, split

    groups = (split(options.pop(each, ())) for each in ("excluded_groups", "rewound_groups", "kept_groups"))
    return Selection(options.pop("included"), options.pop("excluded"), *groups)


def _selecting(*, needs_source: bool = True) -> Callable[[F], F]:
    source = click.option(
        "--from",
        "origin",
        required=needs_source,
        metavar="FILE|HOST:PORT|PROFILE",
        help="The source cluster: a client.properties with bootstrap.servers, the address of a PLAINTEXT listener, "
        "or the name of a profile.",
    )
    included = click.option(
        "-t",
        "--topic",
        "included",
        multiple=True,
        callback=_topic_patterns,
        metavar="PATTERN",
        help="Include only these topics, such as 'app-*,audit', where * matches any text "
        "[default: all but internal topics]. Repeatable.",
    )
    excluded = click.option(
        "--exclude",
        "excluded",
        multiple=True,
        callback=_topic_patterns,
        metavar="PATTERN",
        help="Exclude these topics. Repeatable.",
    )
    excluded_groups = click.option(
        "--exclude-group",
        "excluded_groups",
        multiple=True,
        metavar="PATTERN",
        help="Neither copy nor compare the offsets of these groups. Repeatable.",
    )
    return lambda command: source(included(excluded(excluded_groups(command))))


def _copying(command: F) -> F:
    since = click.option(
        "--since",
        "since_ms",
        callback=_time_ms,
        metavar="TIME",
        help="When a topic is first copied, skip records older than this time, such as 1h for an hour ago. "
        "Compacted topics are copied completely.",
    )
    replicas = click.option(
        "-r",
        "--replication-factor",
        "replicas",
        type=click.IntRange(1, 32_767),
        metavar="N",
        help="Replication factor of new topics [default: the target's default].",
    )
    rate = click.option(
        "--max-rate",
        "megabytes_per_second",
        type=click.FloatRange(0.001),
        callback=_a_number,
        metavar="MB",
        help="Throttle fetching to this many megabytes per second.",
    )
    return since(replicas(rate(command)))


@click.group(cls=Group)
def mirror() -> None:
    """Replicate another cluster's topics and groups, with the same offsets.

    The connection options specify the target cluster, and --from specifies the source. Nothing is written to the source.
    """


@mirror.command()
@_selecting()
@_copying
@click.option(
    "--once",
    is_flag=True,
    help="Copy up to the source's current end offsets, and then exit. The copies stay read-only.",
)
@click.option(
    "--metrics-port",
    type=click.IntRange(1, 65_535),
    metavar="PORT",
    help="Serve Prometheus metrics at /metrics on this port.",
)
@click.option(
    "--metrics-host",
    default="127.0.0.1",
    metavar="ADDRESS",
    help="The address of the metrics port [default: 127.0.0.1].",
)
@remote
@prints(STATES)
async def follow(
    session: Session, once: bool, metrics_port: int | None, metrics_host: str, **options: Any
) -> None:
    """Replicate continuously into read-only topics, until SIGTERM or Ctrl-C.

    \b
    Examples:
      kbroker mirror follow --from source.properties
      kbroker mirror follow --from old:9092 --topic 'shop.*' --max-rate 50
    """
    from kbroker.cli.mirror import connecting, printing

    selection = _selection(options)
    async with (
        connecting.mirror_of(session, selection=selection, is_service=True, **options) as running,
        AsyncExitStack() as stack,
    ):
        if metrics_port is not None:
            from kbroker.mirror.metrics import serving
            from kbroker.web.listening import listen

            await stack.enter_async_context(
                serving(running, listen(metrics_host, metrics_port, "the metrics"))
            )
        async with printing.progress_of(running, has_bar=once):
            if not once:
                return await running.follow()
            _, report = await running.once()
    printing.report(session, report)
    printing.fail_on("some topics or groups were not copied:", report.problems())


@mirror.command()
@_selecting(needs_source=False)
@click.option(
    "--check", is_flag=True, help="Exit with status 1 if a topic or group is not following its source."
)
@remote
@prints(STATES)
async def status(session: Session, origin: str | None, check: bool, **options: Any) -> None:
    """Show the state and lag of each mirrored topic and group.

    Without --from, or if the source does not respond, the target alone reports the age of each copy.

    \b
    Examples:
      kbroker mirror status --from source.properties --check
    """
    from kbroker.cli.mirror import connecting, printing
    from kbroker.mirror import assessment, target_only
    from kbroker.mirror.side import SOURCE, SideError

    async def of_target() -> Report:
        async with connecting.target_of(session) as target:
            return await target_only.status(target, selection, clock=connecting.loop_clock())

    selection = _selection(options)
    if origin is None:
        report = await of_target()
    else:
        try:
            async with connecting.mirror_of(session, origin, selection) as idle:
                report = await assessment.status(idle)
        except SideError as error:
            if error.side == SOURCE and not error.is_refusal:
                printing.report(session, await of_target())
            raise
    printing.report(session, report)
    unmatched = [
        f"no topic matches '{each}'" for each in selection.unmatched([each.topic for each in report.topics])
    ]
    if check:
        printing.fail_on("some topics or groups need your attention:", unmatched + report.faults())
    for each in unmatched:
        click.echo(f"warning: {each}", err=True)


@mirror.command()
@_selecting(needs_source=False)
@click.option(
    "--force",
    is_flag=True,
    help="Fail over without the source, and make the copies writable as they are. Transactions may end up "
    "only partly committed.",
)
@click.option(
    "--rewind-group",
    "rewound_groups",
    multiple=True,
    metavar="PATTERN",
    help="Reset these groups to the source's offsets in topics that are already promoted. They will reread the "
    "records that they have already read on the target cluster. Repeatable.",
)
@click.option(
    "--keep-group",
    "kept_groups",
    multiple=True,
    metavar="PATTERN",
    help="In topics that are already promoted, keep these groups' offsets on the target cluster if they are "
    "ahead of the source. This applies even if the groups have also committed new offsets on the source "
    "cluster. Repeatable.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Change nothing. Show each group's offsets and how many records exist in only one cluster. Exit with "
    "status 1 if the promotion would be refused. With --force, show what would be lost, as `mirror status` "
    "does.",
)
@yes_option
@remote
@prints(TORN, DRY_RUN)
async def promote(session: Session, origin: str | None, force: bool, dry_run: bool, **options: Any) -> None:
    """Cut over: copy the remaining records, and make the topics writable.

    The command refuses while producers or consumers still use the topics at the source, or if a topic or group
    differs from the source. It also refuses to migrate a group without its state topics, such as Kafka Streams
    changelogs, unless --exclude names them. A second promotion of a topic needs --rewind-group or --keep-group for
    each group with offsets in another promoted topic.

    \b
    Examples:
      kbroker mirror promote --from source.properties --dry-run
      kbroker mirror promote --from source.properties
      kbroker mirror promote --from source.properties --rewind-group billing
      kbroker mirror promote --force
    """
    from kbroker.cli.mirror import connecting, printing
    from kbroker.mirror import promotion

    if force == (origin is not None):
        raise click.UsageError(
            "pass either --from for a cut-over, or --force to fail over without contacting the source"
        )
    selection = _selection(options)
    if force and (selection.rewound_groups or selection.kept_groups):
        raise click.UsageError(
            "--rewind-group and --keep-group need the source. Pass --from instead of --force"
        )
    try:
        if dry_run:
            return await _rehearse(session, origin, selection)
        if origin is None:
            async with connecting.target_of(session) as target:
                confirm = partial(printing.confirm, session)
                result = await promotion.force(target, selection, confirm, clock=connecting.loop_clock())
        else:
            async with (
                connecting.mirror_of(session, origin, selection) as running,
                printing.progress_of(running),
            ):
                result = await promotion.cut_over(running)
    except promotion.Refused as refusal:
        printing.fail_on("no topics were promoted:", refusal.obstacles)
    else:
        printing.promotion(session, result, is_forced=force)
        printing.fail_on("the topics are writable, but may no longer match the source:", result.problems)


async def _rehearse(session: Session, origin: str | None, selection: Selection) -> None:
    from kbroker.cli.mirror import connecting, printing
    from kbroker.mirror import promotion

    if origin is None:
        async with connecting.target_of(session) as target:
            _, cost = await promotion.cost_of_force(target, selection, clock=connecting.loop_clock())
        printing.report(session, cost)
        return
    async with connecting.mirror_of(session, origin, selection) as idle:
        found, obstacles = await promotion.rehearse(idle)
    printing.dry_run(session, found, obstacles)
    printing.fail_on("the promotion would be refused:", obstacles)
    click.echo("nothing blocks the promotion. Run the command again without --dry-run", err=True)


@mirror.command()
@_selecting()
@_copying
@remote
@prints(TORN)
async def copy(session: Session, **options: Any) -> None:
    """Copy topics once and make them writable, while the source stays in use.

    \b
    Examples:
      kbroker mirror copy --from production.properties --topic orders --since 1h
    """
    from kbroker.cli.mirror import connecting, printing
    from kbroker.mirror.promotion import copy_and_open
    from kbroker.mirror.topics import ONE_TIME

    selection = _selection(options)
    async with (
        connecting.mirror_of(session, selection=selection, detail=ONE_TIME, **options) as running,
        printing.progress_of(running),
    ):
        result = await copy_and_open(running)
    printing.promotion(session, result)
    printing.fail_on("some topics or groups were not copied:", result.problems)
