"""Checks and configures the target topic of a restore from a backup, as the restore point describes that topic."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from kbroker.bucket.restore import reads, topic_archives
from kbroker.bucket.restore.reads import Part
from kbroker.bucket.restore.salvage import salvage
from kbroker.bucket.restore.source import Source
from kbroker.cli.common import Failure
from kbroker.cli.restore import target as targets
from kbroker.cli.restore import tiering
from kbroker.cli.restore.goal import notice
from kbroker.cli.restore.origin import Origin, earlier_points_hint
from kbroker.cli.restore.wish import Wish
from kbroker.client.admin.backups import backup_url
from kbroker.client.cluster import Cluster
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.cluster.names import restored_name
from kbroker.cluster.restored_state import configs_for_copy
from kbroker.config.alter import members_of
from kbroker.config.tiering import defaults_for
from kbroker.config.topics import RETENTION_SUSPENDED
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import uuid_text
from kbroker.protocol.records import split_batches


async def is_restored(cluster: Cluster, source: Source, there: TopicWriter | None, origin: Origin) -> bool:
    """Return whether the existing topic `there` is the result of an earlier, completed restore of `origin`.

    Every partition must have reached its end offset in the restore point. As a spot check, the last data batch of
    one partition must also match the backup.
    """
    entries = origin.topic.entries
    if there is None or there.mark or there.id == origin.topic.id or there.partitions < len(entries):
        return False
    if not all(
        end >= entry.end for end, entry in zip(await targets.ends_of(cluster, there), entries, strict=False)
    ):
        return False
    for entry in entries:
        extents = list(entry.extents)
        if not extents and (archive := origin.topic.archives.get(entry.partition)):
            extents = await source.call(partial(topic_archives.last_extents, entry=entry, archive=archive))
        if not extents:
            continue
        _, [view], _ = await source.call(partial(salvage, read=reads.read_of([Part(entry, extents[-1])])))
        for batch in reversed(split_batches(view)):
            if batch.count and not batch.is_control:
                return await targets.has_batch(cluster, there, entry.partition, batch)
    return False


async def check_unused(cluster: Cluster, there: TopicWriter | None, origin: Origin, wish: Wish) -> None:
    """Raise Failure, with suggested alternatives, if the existing topic `there` has ever contained a record.

    A topic that has the `kbroker.restore.source` config is not checked.
    """
    if there is None or there.mark:
        return
    ends = await targets.ends_of(cluster, there)
    if any(ends):
        raise _refusal(there, ends, origin, wish, await backup_url(cluster))


async def create(cluster: Cluster, origin: Origin, wish: Wish) -> TopicWriter:
    """Create the target topic. An existing topic of the same name is deleted first, if it has never had a record."""
    topic, is_chosen = origin.topic, wish.replication_factor is not None
    blueprint = targets.Blueprint(
        wish.target,
        origin.mark,
        len(topic.entries),
        wish.replication_factor or topic.replication_factor,
        lambda replicas: tiering.at_creation(configs_for_copy(origin.state, topic.name, replicas)),
        follows_cluster=not is_chosen and origin.state.follows_cluster(topic.name, topic.id),
        may_lower=not is_chosen,
    )

    async def refusal(there: TopicWriter, ends: list[int]) -> Failure:
        return _refusal(there, ends, origin, wish, await backup_url(cluster))

    return await targets.create(cluster, blueprint, wish, refusal)


async def keep_retention(
    cluster: Cluster, target: TopicWriter, origin: Origin, wish: Wish
) -> Mapping[str, str]:
    """Give the target topic the original topic's retention and tiering, and return all of the target's configs.

    The original topic may have inherited retention configs from its cluster's defaults. Where this cluster's defaults
    differ, the original values are set explicitly on the target topic.
    """
    present = await targets.configs_of(cluster, target.name)
    own = origin.configs
    setting = {
        name: value
        for name, value in defaults_for(own, origin.state.topic_defaults).items()
        if name not in own and set(members_of(value)) != set(members_of(present.get(name, "")))
    }
    if setting:
        listed = ", ".join(f"{name}={value}" for name, value in setting.items())
        notice(
            f"this cluster has different defaults, so the original values are set explicitly on "
            f"{target.name}: {listed}"
        )
    elif not origin.state.topic_defaults:
        notice(f"{origin} does not record the retention defaults, so this cluster's defaults apply")
    if wish.suspend_retention:
        setting[RETENTION_SUSPENDED] = "true"
    if setting:
        await targets.alter(cluster, target.name, setting)
    if switch := tiering.before_records(origin, wish):
        try:
            await targets.alter(cluster, target.name, switch)
        except KafkaError as error:
            if error.code not in (ErrorCode.INVALID_CONFIG, ErrorCode.UNSUPPORTED_VERSION):
                raise
            raise tiering.refusal(error.message or str(error), origin, wish) from None
    return present | setting | switch


async def keep_sealing_stopped(
    cluster: Cluster, target: TopicWriter, origin: Origin, present: Mapping[str, str]
) -> None:
    """Copy the original topic's `remote.log.copy.disable` config to a tiered target topic.

    Call this after the records are copied. `present` has the target topic's current configs.
    """
    if setting := tiering.after_records(origin, present):
        await targets.alter(cluster, target.name, setting)


def _refusal(there: TopicWriter, ends: list[int], origin: Origin, wish: Wish, own_url: str | None) -> Failure:
    """Return the error for a target topic that has already been written to, with commands for the alternatives.

    `own_url` is the cluster's own backup URL, which `kbroker backup now` writes to. It can differ from the URL that
    is being restored.
    """
    topic, name = origin.topic, there.name
    lines = [f"the topic {name} has been written to, and a restore replaces only an unused topic."]
    beside = f"    {wish.command(topic.id, restored_name(name))}"
    hint = [f"  {line}" for line in earlier_points_hint(origin, wish)]
    if topic.is_empty:
        anyway = "  If you want the topic without any records, restore this point under another name:"
        return Failure("\n".join([*lines, *hint, anyway, beside]))
    if (
        there.id != topic.id
        and len(ends) == len(topic.entries)
        and all(end >= entry.end for end, entry in zip(ends, topic.entries, strict=True))
    ):
        lines.append("  If you have already restored this topic, nothing is left to do.")
    if there.id == topic.id or own_url is None:
        return Failure("\n".join([*lines, "  Restore the backup under another name:", beside, *hint]))
    living = ("--topic", name, "--id", uuid_text(there.id), "--as", f"{name}-new")
    lines += [
        f"  Either restore the topic from {origin} under another name:",
        beside,
        f"  Or stop the producers of {name}, and copy its records to {name}-new:",
        f"    {wish.other('backup', 'now')}",
        f"    {wish.other('backup', 'restore', own_url, *living)}",
        f"  Only if both commands succeed and {name}-new has the records, replace {name}:",
        f"    {wish.on_target('topic delete')}",
        f"    {wish.command(topic.id, name)}",
    ]
    return Failure("\n".join(lines + hint))
