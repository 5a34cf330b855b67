"""The `kbroker backup restore` command and its options. The implementation in `run.py` is imported lazily."""

from __future__ import annotations

from typing import Any
from uuid import UUID

import click

from kbroker.bucket.store import Bucket
from kbroker.cli.buckets import time_of, url_argument
from kbroker.cli.common import Session, remote
from kbroker.cli.restore.gaps import GAPS
from kbroker.cli.restore.wish import Wish
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import (
    prints,
)
from kbroker.cluster.names import INTERNAL_TOPICS, check_topic_name
from kbroker.errors import KafkaError
from kbroker.model import uuid_of


def _topic_name(ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    if name in INTERNAL_TOPICS:
        raise click.BadParameter(
            f"{name} is an internal topic. To restore a topic's committed offsets, pass --offsets"
        )
    try:
        if name is not None:
            check_topic_name(name)
    except KafkaError as error:
        raise click.BadParameter(error.message or "") from None
    return name


def _topic_id(ctx: click.Context, param: click.Parameter, text: str | None) -> UUID | None:
    try:
        return None if text is None else uuid_of(text)
    except ValueError:
        raise click.BadParameter(
            "expected a topic id as shown by `kbroker backup list URL --topic TOPIC`"
        ) from None


@click.command(cls=Command)
@url_argument
@click.option(
    "-t",
    "--topic",
    required=True,
    metavar="TOPIC",
    callback=_topic_name,
    help="The topic's name in the backup.",
)
@click.option(
    "--as", "target", metavar="NAME", callback=_topic_name, help="Restore the topic under this name."
)
@click.option(
    "--id",
    "topic_id",
    metavar="ID",
    callback=_topic_id,
    help="Select the topic by its id, if several topics have had this name.",
)
@click.option(
    "--at",
    "at_ms",
    metavar="TIME",
    callback=time_of,
    help="Restore the topic as it was at this time [default: its newest backup].",
)
@click.option(
    "--point",
    type=click.IntRange(1),
    metavar="NUMBER",
    help="Restore from the restore point with this number.",
)
@click.option("--offsets", is_flag=True, help="Also restore all groups' committed offsets for the topic.")
@click.option(
    "-g",
    "--group",
    "groups",
    multiple=True,
    metavar="GROUP",
    help="Also restore this group's committed offsets. Repeatable.",
)
@click.option(
    "-r",
    "--replication-factor",
    type=click.IntRange(1, 32767),
    metavar="N",
    help="Number of replicas [default: as in the backup].",
)
@click.option(
    "--suspend-retention",
    is_flag=True,
    help="Suspend retention on the restored topic, so that old records are kept. Required if most records "
    "have expired.",
)
@click.option(
    "--allow-partial",
    is_flag=True,
    help="Restore what is readable from a partial restore point or a damaged backup.",
)
@click.option(
    "--untiered",
    is_flag=True,
    help="Restore a tiered topic as an untiered topic, with all its records on the brokers' disks.",
)
@remote
@prints(GAPS)
async def restore(
    session: Session,
    bucket: Bucket,
    topic: str,
    target: str | None,
    offsets: bool,
    groups: tuple[str, ...],
    **options: Any,
) -> None:
    """Restore one topic from a backup into a running cluster.

    Records keep their offsets, and the topic keeps its configs. A topic that has records is never overwritten.
    After an interruption, run the same command again. docs/deleted-topic.md has the steps.

    \b
    Examples:
      kbroker backup restore s3://backups/production --topic orders --offsets
      kbroker backup restore s3://backups/production --topic orders --as orders-old --at 2h
    """
    from kbroker.cli.restore.run import run

    if options["point"] and options["at_ms"] is not None:
        raise click.UsageError("--at and --point cannot be used together")
    wish = Wish(
        url=bucket.url,
        topic=topic,
        target=target or topic,
        offsets=offsets or bool(groups),
        groups=groups,
        commands=session.commands,
        user=session.settings.sasl.user if session.settings.sasl else "",
        **options,
    )
    await run(session, bucket, wish)
