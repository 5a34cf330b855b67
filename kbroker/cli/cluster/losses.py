"""`kbroker cluster accept-loss`."""

from __future__ import annotations

import click

from kbroker.cli.arguments import topics_argument
from kbroker.cli.common import Session, remote


@click.command("accept-loss")
@topics_argument
@remote
async def accept_loss(session: Session, topics: tuple[str, ...]) -> None:
    """End the alert for lost partitions.

    Their only replica came back empty. Run the restore commands of `kbroker cluster status` first, because it then
    shows them no more. Changes no records. Without a TOPIC all topics are meant.
    """
    from kbroker.client import maintenance
    from kbroker.client.health import some

    async with session.cluster() as cluster:
        accepted = await maintenance.accept_loss(cluster, list(topics))
    said = f"accepted the loss in {some(accepted)}" if accepted else "there is no loss to accept"
    session.done(said, {"accepted": accepted})
