"""The `kbroker cluster elect-leaders` command, which runs a preferred or an unclean leader election."""

from __future__ import annotations

import click

from kbroker.cli.arguments import topics_argument
from kbroker.cli.common import Failure, Session, remote, yes_option
from kbroker.cli.terminal.help_layout import Command


@click.command("elect-leaders", cls=Command)
@topics_argument
@click.option(
    "--unclean",
    is_flag=True,
    help="Run an unclean election instead. Any running replica, even an empty one, may become the leader "
    "of a leaderless partition, so records may be lost. Requires unclean.leader.election.enable=true "
    "on the topic.",
)
@yes_option
@remote
async def elect_leaders(session: Session, topics: tuple[str, ...], unclean: bool) -> None:
    """Run a preferred leader election.

    The preferred leader of a partition is its first replica. Without a TOPIC, the election covers all topics.

    \b
    Examples:
      kbroker cluster elect-leaders
      kbroker cluster elect-leaders orders --unclean
    """
    from kbroker.cli.advice.fixes import say
    from kbroker.client.admin.maintenance import elect
    from kbroker.client.monitoring.health import some

    async with session.cluster() as cluster:
        if unclean:
            session.confirm(
                f"elect unclean leaders in {', '.join(topics) or 'all topics'}, and lose any records that "
                "the new leaders do not have?"
            )
        results, is_complete = await elect(cluster, list(dict.fromkeys(topics)), unclean=unclean)
    errors = {f"{topic}-{index}": error for (topic, index), error in sorted(results.items())}
    elected = [name for name, error in errors.items() if error is None]
    failed = {name: say(error) for name, error in errors.items() if error is not None}
    kind = "unclean" if unclean else "the preferred"
    summary = f"elected {kind} leaders of {len(elected)} partition(s)"
    if not is_complete:
        summary = (
            f"elected {kind} leaders, but the number of partitions is unknown, because the cluster did not confirm "
            f"an earlier attempt. The last attempt elected {len(elected)}"
        )
    session.done(summary, {"elected": elected, "failed": failed, "is_complete": is_complete})
    if failed:
        raise Failure(f"leader election failed for {some(list(failed))}: {next(iter(failed.values()))}")
