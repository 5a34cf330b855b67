"""`kbroker topic alter --replication-factor`: validates and starts the reassignments, and waits for them."""

from __future__ import annotations

import asyncio

import click

from kbroker.cli.common import Failure
from kbroker.client.admin import replicas, topics_and_configs
from kbroker.client.admin.replication_factor import begin_moves
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import in_portions

POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.1, 2.0
DEFAULT_CONFIG = 5  # the DescribeConfigs source of a config that is not set anywhere


async def change_replication_factor(cluster: Cluster, name: str | None, factor: int, *, wait: bool) -> int:
    """Change the replication factor of topic `name`, or of all non-internal topics if `name` is None.

    Return the number of partitions that are still being reassigned. With `wait`, return only when that number is 0.
    """
    told = await cluster.metadata(None if name is None else [name])
    topics = [each for each in told.topics if name is not None or not each.is_internal]
    shrinking = [each for each in topics if any(len(part.replica_nodes) > factor for part in each.partitions)]
    await in_portions(lambda topic: _check_min_insync(cluster, topic.name or "", factor), shrinking)
    await begin_moves(cluster, told, topics, factor)
    names, shown, pause = {each.name for each in topics}, 0, POLL_SECONDS_MIN
    while (left := sum(each in names for each, _ in await replicas.moves(cluster))) and wait:
        if left != shown and pause == POLL_SECONDS_MAX:
            click.echo(
                f"waiting for the replicas of {left} partition(s). The reassignment continues if you press Ctrl-C",
                err=True,
            )
            shown = left
        await asyncio.sleep(pause)
        pause = min(2 * pause, POLL_SECONDS_MAX)
    return left


async def _check_min_insync(cluster: Cluster, name: str, factor: int) -> None:
    for config in await topics_and_configs.describe_configs(
        cluster, topics_and_configs.TOPIC, name, ["min.insync.replicas"]
    ):
        if config.config_source != DEFAULT_CONFIG and int(config.value or 1) > factor:
            lowering = cluster.commands.line(
                "topic alter", name, options=["--config", f"min.insync.replicas={factor}"]
            )
            raise Failure(
                f"{name} has min.insync.replicas={config.value}, which {factor} replica(s) cannot "
                f"satisfy. Lower it with `{lowering}`"
            )
