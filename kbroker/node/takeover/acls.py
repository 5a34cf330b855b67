"""Keeps a log directory of Apache Kafka as protected as it was: its ACLs are taken over, or the start is refused."""

from __future__ import annotations

import os
from collections.abc import Mapping
from uuid import UUID

from kbroker.cluster.commands import AlterAcls
from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.model import CLUSTER_METADATA_TOPIC, TopicPartition
from kbroker.observe import logs
from kbroker.seams import Disk
from kbroker.security.acls import Acl
from kbroker.server.services import Services

logger = logs.get_logger("security")

_OVERRIDE = "or set kbroker.adopt.without.acls=true to serve every client"


async def take_over(services: Services, partitions: Mapping[TopicPartition, UUID]) -> None:
    """Store Kafka's ACLs in a cluster state that no broker has registered in yet."""
    acls, fault = checked(services.settings, services.directory.disk, partitions)
    if fault:
        logger.warning(
            "ACLs of Apache Kafka not taken over",
            why=fault,
            cure="if it had any, apply the file of `kbroker export` with `kbroker import`",
        )
    elif acls:
        await services.propose(AlterAcls(added=acls))
        logger.info("ACLs of Apache Kafka taken over", acls=len(acls))


def checked(
    settings: Settings, disk: Disk, partitions: Mapping[TopicPartition, UUID]
) -> tuple[list[Acl], str | None]:
    """Return Kafka's ACLs, or why they cannot be read. StartError if a client would be let in that they kept out."""
    parent = settings.static.get("metadata.log.dir")
    folder = f"{os.path.abspath(parent) if parent else settings.log_dir}/{CLUSTER_METADATA_TOPIC}-0"
    if not partitions and not disk.exists(folder):
        return [], None  # a new directory
    if partitions and settings.cluster:
        return [], None  # such a broker forms no cluster, and one that it joins has its own ACLs

    from kbroker.node.takeover.metadata_log import read_acls

    acls, fault = read_acls(disk, folder, partitions)
    if not settings.kbroker_adopt_without_acls:
        _refuse_if_more_open(settings, folder, acls, fault)
    return ([], f"{folder}: {fault}") if fault else (acls, None)


def _refuse_if_more_open(settings: Settings, folder: str, acls: list[Acl], fault: str | None) -> None:
    if not settings.authorizer_class_name:
        if acls:
            raise StartError(
                f"{folder} holds ACLs of Apache Kafka, which this broker would not enforce: "
                f"set authorizer.class.name as Kafka had it, {_OVERRIDE}"
            )
    elif settings.allow_everyone_if_no_acl_found:
        if fault:
            raise StartError(
                f"the ACLs of Apache Kafka cannot be read from {folder} ({fault}), so all topics would be open: set "
                f"allow.everyone.if.no.acl.found=false until `kbroker import` has brought the ACLs back, {_OVERRIDE}"
            )
        if acls and settings.cluster:
            raise StartError(
                f"{folder} holds ACLs of Apache Kafka, which a cluster does not take over: "
                f"start this broker once alone, {_OVERRIDE}"
            )
