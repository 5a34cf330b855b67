"""Recovers a cluster member's replicas at startup, and finds the replicas that the cluster must not trust."""

from __future__ import annotations

from uuid import UUID

from kbroker.cluster.commands import Finding, ReplicaReport
from kbroker.cluster.condition import SOUND
from kbroker.cluster.state import PartitionState
from kbroker.cooperative import Work
from kbroker.errors import KafkaError
from kbroker.model import TopicPartition
from kbroker.node.startup import open_each
from kbroker.server.services import Services
from kbroker.storage.checks.spot_checks import check_last_batch, check_recovery_point
from kbroker.storage.log import PartitionLog
from kbroker.storage.segments.scan import Damaged


async def damaged_replicas(
    services: Services, folders: dict[TopicPartition, UUID]
) -> dict[TopicPartition, UUID]:
    """Recover the logs of partitions that have more than one replica, and return the damaged partitions."""
    state, directory = services.cluster.state, services.directory
    damaged = {}

    def inspect(tp: TopicPartition, topic_id: UUID) -> Work[None]:
        topic = state.topics.get(tp.topic)
        if topic is None or topic.id != topic_id or tp.partition >= len(topic.partitions):
            return
        view = topic.partitions[tp.partition]
        if services.node_id not in view.replicas or len(view.replicas) == 1:
            return
        config = services.settings.topic_config(state.topic_config(tp.topic))
        expected = directory.expected(tp, topic_id, config, replaceable=True)
        log = yield from directory.opening(tp, topic_id, config, expected=expected)
        if log.lost:
            log.damaged(Damaged(0, "it is missing records"))
            damaged[tp] = topic_id
        elif not _ends_well(log, topic.partitions[tp.partition], services.node_id):
            damaged[tp] = topic_id

    await open_each(directory, (inspect(*each) for each in folders.items()), len(folders))
    return damaged


def reports(
    services: Services, damaged: dict[TopicPartition, UUID], *, crashed: bool, after_recovery: bool
) -> list[ReplicaReport]:
    """Return a report for each damaged log.

    If the broker `crashed`, also report each replicated partition in which it is an in-sync or unproven replica (rule 25a).
    A replica is unproven if it left the in-sync set after a crash. With `after_recovery`, those reports have the log's
    last epoch, so that the controller can compare the replicas.
    """
    found = []
    for topic, index, view in services.cluster.state.partitions() if crashed or damaged else ():
        tp = TopicPartition(topic.name, index)
        log = services.directory.logs.get(tp)
        end = log.end if log is not None and log.topic_id == topic.id else 0
        if damaged.get(tp) == topic.id:
            end = end if log is not None and log.size else 0
            found.append(ReplicaReport(topic.id, index, Finding.INCOMPLETE, view.leader_epoch, end))
        elif crashed and len(view.replicas) > 1 and _is_counted_on(view, services.node_id):
            last_epoch = log.epochs.last if log is not None and end else -1
            if after_recovery and (last_epoch >= 0 or not end):
                found.append(ReplicaReport(topic.id, index, Finding.SURVIVED, last_epoch, end))
            else:
                found.append(ReplicaReport(topic.id, index, Finding.RECOVERED, view.leader_epoch, end))
    return found


def _ends_well(log: PartitionLog, view: PartitionState, node_id: int) -> bool:
    """Return whether the batches that determine the log's end offset and last epochs are intact.

    These values matter because replicas are compared by them. An unexpected offset gap before the last batch counts as
    damage if the replica is in the in-sync set, or left the set after a crash (`Condition.unproven`). Any other replica is
    truncated at the gap.
    """
    try:
        gap = check_last_batch(log, view.leader_epoch)
        check_recovery_point(log)
        if gap is None or log.end <= log.saved_to:
            return True
        # The gap means that the last batch's offset is damaged, or that a crash interrupted the replication of a compacted
        # log.
        if _is_counted_on(view, node_id):
            log.damaged(Damaged(0, f"the records between offset {gap} and its last batch are missing"))
            return False
        log.truncate_to(gap)
    except KafkaError:  # the damage has already been logged
        return False
    return True


def _is_counted_on(view: PartitionState, node_id: int) -> bool:
    return node_id in view.isr or node_id in (view.condition or SOUND).unproven
