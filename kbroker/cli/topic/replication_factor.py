"""`kbroker topic alter --replication-factor`: validates and starts the reassignments, and waits for them."""

from __future__ import annotations

import asyncio

import click

from kbroker.cli.common import Failure
from kbroker.client.admin import replicas, topics_and_configs
from kbroker.client.admin.log_dirs import disk_use
from kbroker.client.admin.replication_factor import begin_moves
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import in_portions
from kbroker.cluster.internal_topics import internal_topics
from kbroker.cluster.names import INTERNAL_TOPICS
from kbroker.config import Settings
from kbroker.protocol.messages.metadata import MetadataResponse
from kbroker.protocol.messages.own import DescribeMovesRequest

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
    if name in INTERNAL_TOPICS:
        await _check_lasts(cluster, told, name, factor)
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


async def _check_lasts(cluster: Cluster, told: MetadataResponse, name: str, factor: int) -> None:
    """Raise Failure if the controller would raise the internal topic's replication factor above `factor` again."""
    brokers = len(told.brokers)
    # Apache Kafka's controller never adds replicas.
    if factor >= brokers or not (await cluster.any()).offers(DescribeMovesRequest):
        return
    internal = internal_topics(Settings({}))[name]
    option, node = (
        internal.replication_option,
        max(told.controller_id, min(each.node_id for each in told.brokers)),
    )
    [config] = await topics_and_configs.describe_configs(
        cluster, topics_and_configs.BROKER, str(node), [option]
    )
    internal = internal._replace(replication_factor=int(config.value or 1))
    takers = brokers
    if internal.has_spare_replica:
        takers -= sum(disk.cordoned for disk in (await disk_use(cluster, or_nothing=True)).values())
    if (wanted := min(internal.replicas_on(takers), brokers)) <= factor:
        return
    fix = (
        "To shrink the cluster to two brokers, run `kbroker cluster remove ID`, which also drops these replicas"
        if factor == 2
        else f"Set {option}={factor} on all brokers, restart them, and then repeat this command"
    )
    raise Failure(
        f"the controller would raise {name} to {wanted} replicas again, because {option} is {config.value}. {fix}"
    )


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
