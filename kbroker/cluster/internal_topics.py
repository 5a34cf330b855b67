"""The partition counts, replication factors and configs of the coordinators' internal topics, derived from settings.

The `cleanup.policy` of an internal topic is *pinned*, because another policy would delete offsets or transactions. The
pin applies where the configs are read, in `ClusterState.topic_config`, and so also covers a policy that an older version
has stored. Applying a command and writing a snapshot ignore the pin, so every version derives the same state from a log.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.config import Settings
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.errors import ErrorCode, KafkaError

POLICY = "cleanup.policy"
PINNED_POLICIES = {GROUPS_TOPIC: "compact", TRANSACTIONS_TOPIC: "compact", SHARE_STATE_TOPIC: "delete"}
# The configs of an internal topic without retention or compaction, whose coordinators delete obsolete records themselves.
PRUNED = {
    POLICY: PINNED_POLICIES[SHARE_STATE_TOPIC],
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "unclean.leader.election.enable": "false",
}


class InternalTopic(NamedTuple):
    """The options for one internal topic."""

    partitions: int
    replication_factor: int  # the value of the option named in `replication_option`
    replication_option: str
    configs: dict[str, str]
    min_insync_replicas: int = 1

    @property
    def has_spare_replica(self) -> bool:
        """Whether the topic is configured with two replicas, in which case it gets a third if three brokers allow it.

        Users set a replication factor of 2 to survive the loss of a broker, which works in Kafka. In kbroker a commit
        needs a majority of the replicas, so surviving that loss takes three.
        """
        return self.replication_factor == 2

    def replicas_on(self, takers: int) -> int:
        """Return the desired replication factor if `takers` brokers can accept replicas."""
        return 3 if self.has_spare_replica and takers >= 3 else self.replication_factor

    def configs_for(self, replicas: int) -> dict[str, str]:
        """Return the topic's configs for this number of replicas.

        `min.insync.replicas` defaults to a majority, so it is set only if `min_insync_replicas` requires more.
        """
        least = min(self.min_insync_replicas, self.replication_factor, replicas)
        return self.configs | ({"min.insync.replicas": str(least)} if least > replicas // 2 + 1 else {})


def internal_topics(settings: Settings) -> dict[str, InternalTopic]:
    """Return the layout and configs of each internal topic, by topic name."""
    return {
        GROUPS_TOPIC: InternalTopic(
            settings.offsets_topic_num_partitions,
            settings.offsets_topic_replication_factor,
            "offsets.topic.replication.factor",
            _base_configs(GROUPS_TOPIC, settings.offsets_topic_segment_bytes)
            | {"compression.type": "producer"},
        ),
        TRANSACTIONS_TOPIC: InternalTopic(
            settings.transaction_state_log_num_partitions,
            settings.transaction_state_log_replication_factor,
            "transaction.state.log.replication.factor",
            _base_configs(TRANSACTIONS_TOPIC, settings.transaction_state_log_segment_bytes)
            | {"compression.type": "uncompressed", "unclean.leader.election.enable": "false"},
            settings.transaction_state_log_min_isr,
        ),
        SHARE_STATE_TOPIC: InternalTopic(
            settings.share_coordinator_state_topic_num_partitions,
            settings.share_coordinator_state_topic_replication_factor,
            "share.coordinator.state.topic.replication.factor",
            PRUNED | {"segment.bytes": str(settings.share_coordinator_state_topic_segment_bytes)},
            settings.share_coordinator_state_topic_min_isr,
        ),
    }


def with_pinned_policy(topic: str, configs: dict[str, str]) -> dict[str, str]:
    """Return `configs`, or a copy with the pinned `cleanup.policy` if `topic` is an internal topic."""
    pinned = PINNED_POLICIES.get(topic)
    return configs if pinned is None or configs.get(POLICY) == pinned else configs | {POLICY: pinned}


def check_policy(topic: str, configs: Mapping[str, str]) -> None:
    """Raise INVALID_CONFIG if the validated `configs` give an internal topic a policy other than its pinned one."""
    pinned = PINNED_POLICIES.get(topic)
    if pinned is not None and set(TOPIC_OPTIONS[POLICY].parse(configs.get(POLICY, pinned))) != {pinned}:
        raise KafkaError(
            ErrorCode.INVALID_CONFIG,
            f"The {POLICY} of the internal topic {topic} must be {pinned}, because the brokers store group or "
            f"transaction state in it. Set {POLICY}={pinned}, or omit that config.",
        )


def _base_configs(topic: str, segment_bytes: int) -> dict[str, str]:
    return {POLICY: PINNED_POLICIES[topic], "segment.bytes": str(segment_bytes)}
