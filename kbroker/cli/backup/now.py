"""`kbroker backup now`: ask the running cluster to write a restore point."""

from __future__ import annotations

import click

from kbroker.cli.common import Session, remote
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import printable
from kbroker.client.admin.backups import TIMEOUT_SECONDS, create_point, left_out_text
from kbroker.text.times import time_text


def _refuse_url(ctx: click.Context, param: click.Parameter, url: str | None) -> None:
    if url is not None:
        raise click.UsageError(
            "backup now does not accept a URL. The cluster that you select with -b writes to its own "
            "kbroker.bucket.url",
            ctx,
        )


@click.command(cls=Command)
@click.argument("url", required=False, metavar="", expose_value=False, callback=_refuse_url)
@click.option(
    "--timeout",
    type=click.IntRange(1, 10**6),
    default=TIMEOUT_SECONDS,
    show_default=True,
    metavar="SECONDS",
    help="Stop waiting after this time, and exit with status 1. The upload continues.",
)
@remote
async def now(session: Session, timeout: int) -> None:
    """Back up all acknowledged records now, and wait for the restore point.

    A restore point is written even if nothing has changed, so exit status 0 proves that backups work. After a restore
    or a change of kbroker.bucket.url, the command also waits until tiered records are copied from the previous bucket
    prefix. It checks that the tiered objects exist, but does not read them.

    \b
    Examples:
      kbroker backup now
    """
    async with session.cluster() as cluster:
        point = await create_point(cluster, timeout)
    time = time_text(point.time_ms)
    if point.left_out_topics:
        click.echo(printable(f"warning: {left_out_text(point.left_out_topics)}"), err=True)
    for warning in point.warnings:
        click.echo(printable(f"warning: {warning}"), err=True)
    if point.has_tiered_records:
        note = (
            "note: the tiered objects exist, but their contents were not read. To check for damaged or "
            f"offline objects, run `kbroker backup verify {point.url}`"
        )
        click.echo(printable(note), err=True)
    session.done(
        f"point {point.number} of {time} is whole, at {point.url}",
        {"url": point.url, "point": point.number, "time": time, "time_ms": point.time_ms}
        | ({"left_out_topics": point.left_out_topics} if point.left_out_topics else {}),
    )
