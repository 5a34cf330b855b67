"""`kbroker topic ...`: create, list, describe, delete and alter topics."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.arguments import (
    complete_topic_configs,
    complete_topic_settings,
    complete_topics,
    topic_argument,
)
from kbroker.cli.common import Failure, Session, name_silent_brokers, refuse_dashes, remote, yes_option
from kbroker.cli.config import (
    CONFIG_VALUE,
    change,
    config_pairs,
    must_be_known,
    refuse_set_and_unset,
)
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    NUMBER,
    PIPE,
    SIZE,
    TERMINAL,
    Column,
    Table,
    heading,
    printable,
    prints,
)
from kbroker.cli.topic import stored_data, write_rates
from kbroker.client.admin.config_sources import OF_THE_TOPIC

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster

# The limits of the protocol's int32 partition count and int16 replication factor.
PARTITIONS, REPLICAS = click.IntRange(1, (1 << 31) - 1), click.IntRange(1, (1 << 15) - 1)

TOPICS = Table(
    "One row for each topic.",
    Column("topic", "topic", "The topic's name."),
    Column("partitions", "partitions", "The number of partitions.", NUMBER),
    Column(
        "replication_factor", "replicas", "The number of replicas of the topic's first partition.", NUMBER
    ),
)
TOPIC_PARTITIONS = Table(
    "One row for each partition. The JSON document also has `topic`, `id`, `internal` and `configs`.",
    Column("partition", "partition", "The partition's number.", NUMBER),
    Column("leader", "leader", "The partition's leader.", NUMBER),
    Column("replicas", "replicas", "The brokers that have a replica. The first is the preferred leader."),
    Column("in_sync", "in sync", "The in-sync replicas (ISR)."),
    Column("earliest", "earliest", "The log start offset.", NUMBER),
    Column("latest", "latest", "The high watermark: the offset after the last readable record.", NUMBER),
    Column("configs", "configs", "The topic's configs as NAME=VALUE, separated by spaces.", forms=(PIPE,)),
    Column("local_start", "local from", "The first offset on the leader's disk. Tiered topics only.", NUMBER),
    Column("local_bytes", "local", "The bytes on the leader's disk. Tiered topics only.", SIZE),
    Column(
        "remote_bytes",
        "remote",
        "The tiered bytes in the bucket, some of which may also be on local disk. Tiered topics only.",
        SIZE,
    ),
    under="partitions",
)
TOPIC_CONFIGS = Table(
    "One row for each config that is set on the topic.",
    Column("config", "config", "The config's name.", forms=(TERMINAL,)),
    Column(
        "value",
        "value",
        "The config's value. Durations and sizes are also shown with units.",
        CONFIG_VALUE,
        forms=(TERMINAL,),
    ),
)

config_option = click.option(
    "-c",
    "--config",
    "configs",
    multiple=True,
    metavar="NAME=VALUE",
    callback=config_pairs,
    shell_complete=complete_topic_settings,
    help="Set a topic config, such as retention.ms=7d or retention.bytes=10GiB. Repeatable.",
)


@click.group(commands=[stored_data.size, stored_data.delete_records, write_rates.rates], cls=Group)
def topic() -> None:
    """Create, list, describe, delete and alter topics."""


def _new_names(ctx: click.Context, param: click.Parameter, names: tuple[str, ...]) -> tuple[str, ...]:
    """Reject additional topic names that look like the value of a forgotten option, and remove duplicates."""
    for name in refuse_dashes(ctx, param, names)[1:]:
        if name.isdecimal() and not names[0].isdecimal():
            raise click.UsageError(
                f"{name} looks like a partition count. Use --partitions {name}, or create a topic with "
                "that name in a separate command",
                ctx,
            )
        if "=" in name or ":" in name:
            raise click.UsageError(
                f"{name!r} is not a valid topic name. Use -c NAME=VALUE to set a config, or -b HOST:PORT "
                "to specify the cluster",
                ctx,
            )
    return tuple(dict.fromkeys(names))


@topic.command()
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...", callback=_new_names)
@click.option(
    "-p", "--partitions", type=PARTITIONS, help="Number of partitions [default: the broker's num.partitions]."
)
@click.option(
    "-r",
    "--replication-factor",
    "replicas",
    type=REPLICAS,
    help="Number of replicas of each partition [default: the cluster's default, which the topic follows as brokers join].",
)
@config_option
@click.option("--if-not-exists", is_flag=True, help="Succeed without a change if a topic already exists.")
@remote
async def create(
    session: Session,
    topics: tuple[str, ...],
    partitions: int | None,
    replicas: int | None,
    configs: dict[str, str],
    if_not_exists: bool,
) -> None:
    """Create topics.

    The options apply to each topic. If one topic is rejected, the others are still created. JSON output lists each
    result in `topics`.

    \b
    Examples:
      kbroker topic create orders --partitions 6 --replication-factor 3
      kbroker topic create clicks views -c retention.ms=3d -c retention.bytes=10GiB
      kbroker topic create customers -c cleanup.policy=compact
    """
    from kbroker.cli.advice.fixes import say
    from kbroker.client.tasks import each_result, or_error
    from kbroker.errors import KafkaError

    results, refused = [], defaultdict(list)
    async with session.cluster() as cluster:
        async for name, result in each_result(
            lambda name: or_error(_create(cluster, name, partitions, replicas, configs, if_not_exists)),
            topics,
        ):
            if isinstance(result, KafkaError):
                if len(topics) == 1:
                    raise result
                refused[say(result)].append(name)
                continue
            results.append(result)
            if not session.json:
                count, factor = result["partitions"], result["replication_factor"]
                words = (
                    f"created {name} with {count} partition{'s' * (count != 1)} "
                    f"and {factor} replica{'s' * (factor != 1)}"
                )
                click.echo(words if results[-1]["created"] else f"{name} exists already")
    if session.json:
        session.document((results[0] if len(topics) == 1 else {}) | {"topics": results})
    if refused:
        raise Failure(printable("; ".join(f"{', '.join(names)}: {why}" for why, names in refused.items())))


async def _create(
    cluster: Cluster,
    name: str,
    partitions: int | None,
    replicas: int | None,
    configs: dict[str, str],
    may_exist: bool,
) -> dict[str, Any]:
    from kbroker.client.admin import topic_changes
    from kbroker.client.admin.topic_description import id_of
    from kbroker.config.hints import with_cure
    from kbroker.errors import ErrorCode, KafkaError

    try:
        await topic_changes.create_topic(
            cluster,
            name,
            partitions=partitions or topic_changes.DEFAULTS,
            replicas=replicas or topic_changes.DEFAULTS,
            configs=configs,
        )
        created = True
    except KafkaError as error:
        if not may_exist or error.code != ErrorCode.TOPIC_ALREADY_EXISTS:
            raise with_cure(error, configs, clearing="omit {} to use the broker's default") from None
        created = False
    there = await cluster.topic(name)
    return {
        "topic": name,
        "created": created,
        "partitions": len(there.partitions),
        "replication_factor": len(there.partitions[0].replica_nodes),
        "id": id_of(there),
    }


@topic.command("list")
@click.option("-a", "--all", "internal", is_flag=True, help="Include internal topics.")
@remote
@prints(TOPICS)
async def list_(session: Session, internal: bool) -> None:
    """List topics.

    \b
    Examples:
      kbroker topic list
      kbroker topic list --all -o json
    """
    async with session.cluster() as cluster:
        response = await cluster.metadata(None)
    topics = sorted(
        (topic for topic in response.topics if internal or not topic.is_internal),
        key=lambda topic: topic.name or "",
    )
    rows = [
        {
            "topic": topic.name,
            "partitions": len(topic.partitions),
            "replication_factor": len(topic.partitions[0].replica_nodes) if topic.partitions else 0,
        }
        for topic in topics
    ]
    session.show(TOPICS, rows)


@topic.command()
@topic_argument
@click.option("--all-configs", is_flag=True, help="Include configs that have their default value.")
@remote
@prints(TOPIC_PARTITIONS, TOPIC_CONFIGS)
async def describe(session: Session, topic: str, all_configs: bool) -> None:
    """Show a topic's partitions, replicas, offsets and configs.

    A tiered topic also shows its local and remote bytes.

    \b
    Examples:
      kbroker topic describe orders
    """
    from kbroker.client.admin import topics_and_configs
    from kbroker.client.admin.topic_description import (
        TIER_FIELDS,
        has_tiers,
        id_of,
        mirroring_of,
        partitions_of,
    )
    from kbroker.config.tiering import is_tiered
    from kbroker.errors import ErrorCode, KafkaError

    async with session.cluster() as cluster:
        there = await cluster.retry(lambda: cluster.topic(topic))
        partitions = await partitions_of(cluster, there)
        name_silent_brokers(cluster)
        try:
            configs = await topics_and_configs.describe_configs(cluster, topics_and_configs.TOPIC, topic)
        except KafkaError as error:
            if error.code != ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                raise
            click.echo(
                "configs are not shown, because you do not have the describe-configs permission on this topic",
                err=True,
            )
            configs = []
        if configs and (mirroring := await mirroring_of(cluster, topic)):
            click.echo(printable(mirroring), err=True)
    values = {each.name: each.value for each in configs if all_configs or each.config_source == OF_THE_TOPIC}
    words = " ".join(f"{name}={value}" for name, value in values.items())
    if session.is_for_people:
        heading(f"{topic}  id {id_of(there)}")
    session.show(
        TOPIC_PARTITIONS
        if has_tiers(partitions) or is_tiered(values)
        else TOPIC_PARTITIONS.without(*TIER_FIELDS),
        [part | {"configs": words or None} for part in partitions],
        beside={"topic": topic, "id": id_of(there), "internal": there.is_internal, "configs": values},
    )
    if values and session.is_for_people:
        click.echo()
        session.show(TOPIC_CONFIGS, [{"config": name, "value": value} for name, value in values.items()])


@topic.command()
@click.argument(
    "topics",
    nargs=-1,
    required=True,
    metavar="TOPIC...",
    shell_complete=complete_topics,
    callback=refuse_dashes,
)
@click.option("--if-exists", is_flag=True, help="Ignore topics that do not exist.")
@click.option("--purge", is_flag=True, help="Make the deletion final, by removing the topics from the trash.")
@yes_option
@remote
async def delete(session: Session, topics: tuple[str, ...], if_exists: bool, purge: bool) -> None:
    """Delete topics and all their records.

    Before it asks for confirmation, the command counts the records, and names the groups that lose their offsets.

    The trash usually keeps a deleted topic for a day, and the command prints how to restore it. Otherwise it warns that
    the deletion is final. If the cluster has a bucket, the command first tries to create a restore point, except with
    --purge.

    \b
    Examples:
      kbroker topic delete orders
      kbroker topic delete test-1 test-2 --if-exists --yes
      kbroker topic delete leaked --purge
    """
    from kbroker.cli.topic.deleting import run

    await run(session, topics, if_exists=if_exists, purge=purge)


@topic.command()
@topic_argument
@click.option("-p", "--partitions", type=PARTITIONS, help="Increase the number of partitions to this total.")
@click.option(
    "-r",
    "--replication-factor",
    "replicas",
    type=REPLICAS,
    help="Change the number of replicas. Use '*' as TOPIC to change it for all topics.",
)
@click.option("--no-wait", is_flag=True, help="Do not wait until new replicas are in sync.")
@config_option
@click.option(
    "-u",
    "--unset",
    multiple=True,
    metavar="NAME",
    shell_complete=complete_topic_configs,
    help="Remove a config, so that the broker's default applies. Repeatable.",
)
@yes_option
@remote
async def alter(
    session: Session,
    topic: str,
    partitions: int | None,
    replicas: int | None,
    no_wait: bool,
    configs: dict[str, str],
    unset: tuple[str, ...],
) -> None:
    """Change a topic's configs, partition count or replication factor.

    Before a config change that deletes records, the command estimates how many, and asks for confirmation on a
    terminal.

    Partitions can be added, but not removed. After partitions are added, new records may go to a different
    partition than older records with the same key.

    \b
    Examples:
      kbroker topic alter orders -c retention.ms=30d --unset retention.bytes
      kbroker topic alter orders --partitions 12
      kbroker topic alter '*' --replication-factor 3
    """
    from kbroker.cli.topic.replication_factor import change_replication_factor
    from kbroker.client.admin import topic_changes, topics_and_configs

    only_replicas = partitions is None and not configs and not unset
    every = only_replicas and topic == "*"
    if only_replicas and replicas is None:
        raise click.UsageError(
            "nothing to alter. Specify --partitions, --config, --unset or --replication-factor"
        )
    refuse_set_and_unset(configs, unset)
    async with session.cluster() as cluster:
        present = 0 if every else len((await cluster.topic(topic)).partitions)
        added = 0 if partitions is None else max(partitions - present, 0)
        if configs or unset or added:
            await must_be_known(cluster, topics_and_configs.TOPIC, topic, unset)
            await change(
                session, cluster, topics_and_configs.TOPIC, topic, configs, unset, adds_partitions=added
            )
        if partitions is not None:
            await topic_changes.add_partitions(cluster, topic, partitions)
        words = "altered all topics" if every else f"altered {topic}"
        result = {"topic": topic, "partitions": partitions, "set": configs, "unset": list(unset)}
        if replicas is not None:
            left = await change_replication_factor(
                cluster, None if every else topic, replicas, wait=not no_wait
            )
            words += f"; {left} partition(s) are being copied" if left else ""
            result |= {"replication_factor": replicas, "moving": left}
    session.done(words, result)
