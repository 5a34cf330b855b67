"""`kbroker cluster accept-loss`."""

from __future__ import annotations

import click

from kbroker.cli.arguments import topics_argument
from kbroker.cli.common import Session, remote


@click.command("accept-loss")
@topics_argument
@remote
async def accept_loss(session: Session, topics: tuple[str, ...]) -> None:
    """Acknowledge lost partitions, which clears their alert.

    A partition is lost if its only replica came back empty. First run the restore commands that `kbroker cluster
    status` prints, because it no longer shows them afterwards. No records are changed. Without a TOPIC, all losses
    are accepted.

    \b
    Examples:
      kbroker cluster accept-loss orders
    """
    from kbroker.client import maintenance
    from kbroker.client.health import some

    async with session.cluster() as cluster:
        accepted = await maintenance.accept_loss(cluster, list(topics))
    said = f"accepted the loss in {some(accepted)}" if accepted else "there is no loss to accept"
    session.done(said, {"accepted": accepted})
