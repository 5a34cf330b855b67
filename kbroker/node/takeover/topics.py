"""Derive topics from the folders of a log directory that Apache Kafka wrote, for a cluster that knows none. Pure.

Their configs stay behind in Kafka's own metadata log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from uuid import UUID

from kbroker.cluster.commands import AdoptedTopic
from kbroker.cluster.internal_topics import PRUNED
from kbroker.cluster.names import TRANSACTIONS_TOPIC
from kbroker.errors import StartError
from kbroker.model import TopicPartition, uuid_text

# What internal topics have in every Kafka, so that nothing of them ages away after an adoption.
INTERNAL_CONFIGS = {
    "__consumer_offsets": {"cleanup.policy": "compact"},
    "__transaction_state": {"cleanup.policy": "compact", "unclean.leader.election.enable": "false"},
    "__share_group_state": PRUNED,
}
# What every other topic gets: our default retention would delete what theirs kept for longer.
KEPT_FOR_EVER = {"retention.ms": "-1", "retention.bytes": "-1"}


def adopted_topics(
    stored: Mapping[TopicPartition, UUID],
    noted_epoch: Callable[[TopicPartition], int],
    *,
    path: str,
    transaction_partitions: int = 0,
) -> list[AdoptedTopic]:
    """Return the topics of these folders of the log directory `path`; the folders come with their topics' ids.

    `noted_epoch`: the newest leader epoch that a partition's files name. StartError if names and ids do not match one
    to one: the folders of a topic that is not adopted would be taken for those of a deleted one.
    `transaction_partitions`: of `__transaction_state`, if the directory holds only some. Ids are found by that number.
    """
    _check_pairs(stored, path)
    topics: dict[UUID, AdoptedTopic] = {}
    for tp, topic_id in sorted(stored.items()):
        configs = INTERNAL_CONFIGS.get(tp.topic, KEPT_FOR_EVER)
        epochs = topics.setdefault(topic_id, AdoptedTopic(tp.topic, topic_id, [], configs)).epochs
        epochs += [0] * (tp.partition - len(epochs))  # a partition whose folder is not here
        epochs.append(noted_epoch(tp))
    held = [topic_id for tp, topic_id in stored.items() if tp.topic == TRANSACTIONS_TOPIC]
    if held and len(held) < len(epochs := topics[held[0]].epochs):
        epochs += [0] * (transaction_partitions - len(epochs))
    return list(topics.values())


def _check_pairs(stored: Mapping[TopicPartition, UUID], path: str) -> None:
    """Raise StartError unless each name has one id."""
    by_name: dict[str, tuple[TopicPartition, UUID]] = {}
    by_id: dict[UUID, TopicPartition] = {}
    for tp, topic_id in sorted(stored.items()):
        other, other_id = by_name.setdefault(tp.topic, (tp, topic_id))
        if other_id == topic_id:
            other = by_id.setdefault(topic_id, tp)
        if other_id != topic_id or other.topic != tp.topic:
            raise StartError(
                f"{path} contains the folders {other} and {tp}, which have either the same topic name with "
                f"different topic ids, or the same id with different names ({tp} has id "
                f"{uuid_text(topic_id)}). Move one of them elsewhere"
            )
