"""Topics that are known by their folders only."""

from __future__ import annotations

from uuid import UUID

import pytest

from kbroker.cluster.commands import AdoptedTopic
from kbroker.errors import StartError
from kbroker.model import TopicPartition
from kbroker.node.takeover.topics import KEPT_FOR_EVER, adopted_topics

A, B = UUID(int=0xA), UUID(int=0xB)


def test_folders_of_one_id_are_a_topic_with_the_epochs_that_they_note():
    stored = {TopicPartition("orders", 2): A, TopicPartition("other", 0): B, TopicPartition("orders", 0): A}

    topics = adopted_topics(stored, lambda tp: 10 + tp.partition, path="/data")

    assert [
        AdoptedTopic("orders", A, [10, 0, 12], KEPT_FOR_EVER),  # the second one's folder is not here
        AdoptedTopic("other", B, [10], KEPT_FOR_EVER),
    ] == topics


@pytest.mark.parametrize(
    "name, configs",
    [
        ("__consumer_offsets", {"cleanup.policy": "compact"}),
        ("__transaction_state", {"cleanup.policy": "compact", "unclean.leader.election.enable": "false"}),
        (
            "__share_group_state",
            {
                "cleanup.policy": "delete",
                "retention.ms": "-1",
                "retention.bytes": "-1",
                "unclean.leader.election.enable": "false",
            },
        ),
        ("orders", {"retention.ms": "-1", "retention.bytes": "-1"}),
    ],
)
def test_an_adopted_topic_has_unlimited_retention(name, configs):
    [topic] = adopted_topics({TopicPartition(name, 0): A}, lambda tp: 0, path="/data")

    assert configs == topic.configs


@pytest.mark.parametrize(
    "stored",
    [
        {TopicPartition("orders", 0): A, TopicPartition("orders", 1): B},
        {TopicPartition("orders", 0): A, TopicPartition("orders-copy", 0): A},
    ],
)
def test_a_name_with_two_ids_or_an_id_with_two_names_is_refused(stored):
    first, second = stored

    with pytest.raises(StartError, match=f"/data contains the folders {first} and {second}"):
        adopted_topics(stored, lambda tp: 0, path="/data")


@pytest.mark.parametrize("held, count", [([0], 1), ([0, 1, 2], 3), ([1, 47], 50), ([0, 60], 61)])
def test_a_state_topic_of_which_only_some_partitions_are_here_gets_its_configured_count(held, count):
    stored = {TopicPartition("__transaction_state", index): UUID(int=1) for index in held}

    [topic] = adopted_topics(stored, lambda _: 0, path="/data", transaction_partitions=50)

    assert count == len(topic.epochs)
