"""Moves a topic into the trash at startup, if the broker was down at its deletion or stopped in the middle of it."""

from __future__ import annotations

from kbroker.cluster.commands import TrashedTopic
from kbroker.cooperative import Work
from kbroker.errors import KafkaError, StartError
from kbroker.model import TopicPartition
from kbroker.observe import logs
from kbroker.replication.deleted_replicas import replicas_to_keep
from kbroker.server.services import Services

logger = logs.get_logger("node")


def delete_into_trash(services: Services, tp: TopicPartition, topic: TrashedTopic) -> Work[None]:
    """Delete a partition's folder. Its log is recovered first, which finds the offsets that the trash records."""
    directory, trash = services.directory, services.directory.trash.deleted
    if not trash.was_expected(topic.id):
        _expect(services, topic)
    try:
        log = yield from directory.opening(tp, topic.id, services.settings.topic_config(topic.configs))
    except (OSError, KafkaError, StartError) as error:
        logger.warning("deleted partition not kept in the trash", what=str(tp), error=str(error))
    else:
        if log in directory.unsaved_losses:
            directory.unsaved_losses.remove(log)
            trash.refuse(topic.id, tp.partition)
    directory.delete(tp)


def mark_again(services: Services) -> None:
    """Record the empty partitions of the kept topics whose marker a power cut has lost.

    If the whole trash folder was removed, the other partitions may have been in it, so none counts as empty.
    """
    for topic_id, kept in list(services.directory.trash.deleted.topics.items()):
        if kept.marker is None and (topic := services.cluster.state.trashed.get(topic_id)) is not None:
            _expect(services, topic, may_be_empty=services.directory.trash.was_found)


def _expect(services: Services, topic: TrashedTopic, *, may_be_empty: bool = True) -> None:
    directory, opened = services.directory, services.directory.opened
    partitions = [TopicPartition(topic.name, index) for index in range(len(topic.partitions))]

    def is_empty(tp: TopicPartition) -> bool:
        key = topic.id, tp.partition
        is_lost = tp in opened.lost or key in opened.missing or key in directory.journalled
        had_folder = tp in directory.folders.nameless or str(tp) in directory.folders.deleted_at_start
        return may_be_empty and not (is_lost or had_folder or directory.trash.deleted.replica(*key))

    expected = replicas_to_keep(
        directory,
        topic,
        services.node_id,
        # The sizes are unknown before recovery. The keeper drops the topic if it does not fit.
        sizes={tp.partition: 0 for tp in partitions if opened.partitions.get(tp) == topic.id},
        is_empty=is_empty,
        watermark_of=lambda tp: directory.checkpoints.watermarks.get(tp, 0),
    )
    if expected is not None:
        directory.trash.deleted.expect([expected], directory.health.reserve, at_startup=True)
