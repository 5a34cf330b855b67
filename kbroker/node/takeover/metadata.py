"""Takes over the ACLs and group configs from an Apache Kafka log directory.

Startup fails if clients would get access that Kafka denied them. Each group config that is not taken over is logged.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING
from uuid import UUID

from kbroker.cluster.commands import AlterAcls, AlterConfigs, ConfigChange, EnableNetworkAcls
from kbroker.config import ResourceType, Settings
from kbroker.config.alter import SET, ConfigOp
from kbroker.errors import StartError
from kbroker.model import TopicPartition
from kbroker.node import waiting
from kbroker.node.startup import kafka_log_folder
from kbroker.observe import logs
from kbroker.seams import Disk
from kbroker.security.acl_hosts import KAFKA_MATCHES_FROM, names_network, network_of
from kbroker.security.acls import Acl, Permission
from kbroker.server.services import Services

if TYPE_CHECKING:
    from kbroker.node.takeover.metadata_log import KafkaMetadata

logger = logs.get_logger("security")

_OVERRIDE = "or set kbroker.adopt.without.acls=true to allow access for all clients"


async def take_over(services: Services, partitions: Mapping[TopicPartition, UUID]) -> None:
    """Store Kafka's ACLs and group configs in the cluster state. No broker may have registered yet."""
    found = checked(services.settings, services.directory.disk, partitions)
    if found is None:
        return
    if found.fault:
        logger.warning(
            "ACLs of Apache Kafka not taken over, nor the configs of groups",
            why=f"{kafka_log_folder(services.settings)}: {found.fault}",
            cure="if Kafka had ACLs or group configs, export them with `kbroker export FILE`, and apply the "
            "file with `kbroker import FILE`",
        )
        return
    if acls := found.acls:
        if any(network_of(acl.host) for acl in acls):
            # No feature level check is needed, because no other broker is registered.
            await waiting.applied(services, EnableNetworkAcls())
        await waiting.applied(services, AlterAcls(added=acls))
        logger.info("ACLs of Apache Kafka taken over", acls=len(acls))
    if changes := _group_configs(found.group_configs):
        await waiting.applied(services, AlterConfigs(changes))
        logger.info("configs of groups taken over", groups=len(changes))


def checked(
    settings: Settings, disk: Disk, partitions: Mapping[TopicPartition, UUID]
) -> KafkaMetadata | None:
    """Return Kafka's ACLs and group configs, or None if there is nothing to take over.

    Raises StartError if a client would get access that Kafka denied, unless `kbroker.adopt.without.acls` is set, or if
    records would stay behind in Kafka's tiered storage, unless `kbroker.adopt.without.remote.records` is set.
    """
    folder = kafka_log_folder(settings)
    if partitions and settings.cluster:
        # A broker with partitions cannot found a cluster, and the cluster that it joins has its own ACLs.
        return None

    from kbroker.node.takeover.metadata_log import read_metadata
    from kbroker.node.takeover.remote_records import check_all_local

    found = read_metadata(disk, folder, partitions)
    if not settings.kbroker_adopt_without_remote_records:
        check_all_local(settings, disk, partitions, found)
    if not settings.kbroker_adopt_without_acls:
        _refuse_if_more_open(settings, folder, found.acls, found.fault)
        if not (found.fault or settings.cluster):
            _refuse_if_networks_differ(folder, found)
    if settings.cluster:
        for group, name in found.group_configs:
            _name_lost(
                group,
                name,
                "a multi-broker cluster does not adopt group configs",
                "start this broker once as a standalone broker, or import the config",
            )
    return found


def _group_configs(configs: Mapping[tuple[str, str], str]) -> list[ConfigChange]:
    """Return the changes that set these group configs, and log the configs that kbroker does not accept."""
    from kbroker.config.groups import GROUP_OPTIONS

    ops: dict[str, list[ConfigOp]] = {}
    for (group, name), value in sorted(configs.items()):
        why = GROUP_OPTIONS[name].refusal(value) if name in GROUP_OPTIONS else "kbroker has no such config"
        if why is None:
            ops.setdefault(group, []).append(ConfigOp(name, SET, value))
        else:
            _name_lost(group, name, why, "check that the group's applications can do without it")
    return [ConfigChange(ResourceType.GROUP, group, own) for group, own in ops.items()]


def _name_lost(group: str, name: str, why: str, cure: str) -> None:
    logs.get_logger("groups").warning(
        "config of a group not taken over", group=group, config=name, why=why, cure=cure
    )


def _refuse_if_networks_differ(folder: str, found: KafkaMetadata) -> None:
    """Raise StartError for a network ALLOW ACL that Kafka may have ignored, or a DENY ACL that only Kafka understands."""
    matched = found.metadata_version >= KAFKA_MATCHES_FROM
    for acl in found.acls:
        allows, readable = acl.permission == Permission.ALLOW, network_of(acl.host) is not None
        if allows and readable and not matched:
            fault = (
                "Kafka before 4.4 ignores ACLs whose host is a network range, but this broker would grant "
                "access to clients in that range"
            )
        elif not allows and names_network(acl.host) and not readable and matched:
            fault = "Its host is not a valid network, so this broker would deny nothing"
        else:
            continue
        raise StartError(
            f"{folder} contains the {acl.in_a_line()}. {fault}. Remove the ACL in Kafka, or set "
            "kbroker.adopt.without.acls=true to adopt it unchanged"
        )


def _refuse_if_more_open(settings: Settings, folder: str, acls: list[Acl], fault: str | None) -> None:
    if not settings.authorizer_class_name:
        if acls:
            raise StartError(
                f"{folder} contains ACLs from Apache Kafka, which this broker would not enforce. Set "
                f"authorizer.class.name to the value used in Kafka, {_OVERRIDE}"
            )
    elif settings.allow_everyone_if_no_acl_found:
        if fault:
            raise StartError(
                f"the Apache Kafka ACLs cannot be read from {folder} ({fault}), so all topics would be open. "
                "Set allow.everyone.if.no.acl.found=false until `kbroker import` has restored the ACLs, "
                f"{_OVERRIDE}"
            )
        if acls and settings.cluster:
            raise StartError(
                f"{folder} contains ACLs from Apache Kafka, which a multi-broker cluster does not adopt. "
                f"Start this broker once as a standalone broker, {_OVERRIDE}"
            )
