"""`kbroker topic rates`: measures the records and bytes per second that topics receive, once or repeatedly."""

from __future__ import annotations

import asyncio
import shutil
import time
from typing import TYPE_CHECKING

import click

from kbroker.cli.arguments import topics_argument
from kbroker.cli.common import Session, name_silent_brokers, remote
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import JSON, PIPE, Column, Format, Row, Table, heading, prints
from kbroker.text.sizes import counted, size_text

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.client.monitoring.rates import Sample

# The number of terminal lines that --watch reserves for headings and notices, so that the busiest topics do not scroll
# away.
SPARE_LINES = 7

RATES = Table(
    "One row for each topic, the busiest first. With --watch, the rows or the JSON document are repeated.",
    Column("topic", "topic", "The topic's name."),
    Column(
        "records_per_second",
        "records/s",
        "The growth of the topic's end offsets per second.",
        Format(is_right=True, in_pipe=lambda rate: f"{rate:.2f}", on_terminal=lambda rate, _: f"{rate:,.1f}"),
    ),
    Column(
        "bytes_per_second",
        "bytes/s",
        "The bytes written to one replica per second, after compression.",
        Format(is_right=True, on_terminal=lambda rate, _: size_text(rate)),
    ),
    Column("time_ms", "time", "The end of the measurement, in milliseconds since 1970.", forms=(PIPE, JSON)),
)


@click.command(cls=Command)
@topics_argument
@click.option("-a", "--all", "internal", is_flag=True, help="Include internal topics.")
@click.option("-w", "--watch", is_flag=True, help="Measure repeatedly until Ctrl-C.")
@click.option(
    "--interval",
    "interval_seconds",
    type=click.IntRange(1, 3600),
    default=2,
    show_default=True,
    metavar="SECONDS",
    help="The duration of a measurement.",
)
@remote
@prints(RATES)
async def rates(
    session: Session, topics: tuple[str, ...], internal: bool, watch: bool, interval_seconds: int
) -> None:
    """Show the records and bytes per second that are written to topics now.

    Byte rates require the describe permission on the cluster.

    \b
    Examples:
      kbroker topic rates
      kbroker topic rates orders payments --watch --interval 10
    """
    async with session.cluster() as cluster:
        await cluster.topics(topics)
        before = await cluster.retry(lambda: _samples(cluster, topics, internal))
        while True:
            await asyncio.sleep(interval_seconds)
            if watch:
                await cluster.refresh()  # refresh the metadata, in case a broker has come back
            after = await cluster.retry(lambda: _samples(cluster, topics, internal))
            if watch and session.is_for_people:
                _redraw(session, _rows(before, after))
            else:
                session.show(RATES, _rows(before, after))
            name_silent_brokers(cluster)
            if not watch:
                return
            before = after


async def _samples(cluster: Cluster, names: tuple[str, ...], internal: bool) -> dict[str, Sample]:
    from kbroker.client.monitoring.rates import take_samples

    found = (await cluster.metadata(sorted(set(names)) or None)).topics
    chosen = [each for each in found if names or internal or not each.is_internal]
    return await take_samples(cluster, chosen, time.monotonic)


def _rows(before: dict[str, Sample], after: dict[str, Sample]) -> list[Row]:
    from kbroker.client.monitoring.rates import rate_between

    now_ms = time.time_ns() // 1_000_000
    found = {name: rate_between(before.get(name), sample) for name, sample in after.items()}
    busiest = sorted(found, key=lambda name: (-(found[name].records_per_second or 0), name))
    return [{"topic": name, **found[name]._asdict(), "time_ms": now_ms} for name in busiest]


def _redraw(session: Session, rows: list[Row]) -> None:
    room = max(shutil.get_terminal_size().lines - SPARE_LINES, 1)
    click.clear()
    heading(f"{session.target} at {time.strftime('%H:%M:%S')}")
    session.show(RATES, rows[:room])
    if rows[room:]:
        click.echo(f"and {counted(len(rows[room:]), 'more topic')}")
