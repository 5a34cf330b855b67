"""The `kbroker cluster accept-loss` and `reuse-offsets` commands, for partitions that have lost records."""

from __future__ import annotations

import click

from kbroker.cli.arguments import topics_argument
from kbroker.cli.common import Failure, Session, name_silent_brokers, remote, yes_option
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import printable
from kbroker.cli.terminal.questions import is_asking


@click.command("accept-loss", cls=Command)
@topics_argument
@yes_option
@remote
async def accept_loss(session: Session, topics: tuple[str, ...]) -> None:
    """Bring lost partitions back online without their records.

    A partition is lost if its broker started without the files of its only replica. It then has no leader. If the
    files still exist, restart the broker with them instead. Otherwise, first run the restore commands that `kbroker
    cluster status` prints, because the last restore point before the loss can expire afterwards. Without a TOPIC,
    all losses are accepted.

    \b
    Examples:
      kbroker cluster accept-loss orders
    """
    from kbroker.client.admin import maintenance
    from kbroker.client.admin.survey import lost_partitions
    from kbroker.client.monitoring.health import some

    accepted: list[str] = []
    async with session.cluster() as cluster:
        needs_answer = is_asking(yes=session.yes)
        if needs_answer and not any(
            each.topic in topics or not topics for each in await lost_partitions(cluster)
        ):
            await cluster.topics(topics)  # raises an error if a topic does not exist
        else:
            session.confirm(
                f"accept the data loss in {', '.join(topics) or 'all topics'}, continue without the lost "
                "records, and let their last backup expire?"
            )
            accepted = await maintenance.accept_loss(cluster, list(topics))
    said = f"accepted the loss in {some(accepted)}" if accepted else "there is no loss to accept"
    session.done(said, {"accepted": accepted})


@click.command("reuse-offsets", cls=Command)
@topics_argument
@yes_option
@remote
async def reuse_offsets(session: Session, topics: tuple[str, ...]) -> None:
    """Let tiered partitions continue without waiting for the bucket.

    A leader whose log has lost records reads the last restore point first, and continues after that point's
    offsets. This command skips that step, and does not need the bucket. New records may then reuse offsets, so a
    group that has already read those offsets skips the new records. Lost transaction markers are not rewritten, so
    a mirror may copy a transaction with a different outcome. Without a TOPIC, the command applies to all waiting
    partitions.

    \b
    Examples:
      kbroker cluster reuse-offsets events
    """
    from kbroker.client.admin import maintenance
    from kbroker.client.monitoring.health import some

    async with session.cluster() as cluster:
        await cluster.topics(topics)
        waiting = await maintenance.reuse_offsets(cluster, list(topics), validate_only=True)
        for each in waiting:
            risk = (
                f"{each.topic}-{each.partition}: offsets starting at {each.next_offset} may be "
                "reused. If a group has committed a higher offset, it will skip new records until "
                "you reset its offsets "
                "(see `kbroker group reset-offsets --help`). A mirror of this partition may show the last tiered "
                "transactions as committed when they were aborted, or the reverse"
            )
            click.echo(printable(f"warning: {risk}"), err=True)
        if waiting:
            session.confirm("continue without the bucket?")
            waiting = await maintenance.reuse_offsets(
                cluster, sorted({each.topic for each in waiting}), validate_only=False
            )
    name_silent_brokers(cluster)
    ended = [f"{each.topic}-{each.partition}" for each in waiting]
    if cluster.silent and not ended:
        raise Failure(
            "no partitions were found to be waiting for the bucket, but some brokers did not "
            "respond. Run the command again "
            "when all brokers are reachable"
        )
    session.done(
        f"ended the wait of {some(ended)}" if ended else "no partition waits for the bucket", {"ended": ended}
    )
