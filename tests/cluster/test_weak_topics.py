"""The controller's warnings of topics that can lose no broker."""

from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster.weak_topics import WeakTopics
from tests.support.states import Scene


@pytest.mark.parametrize(
    "replicas, configs, words",
    [
        ((0,), {}, "one replica"),
        ((0, 1), {}, "need all their replicas"),
        ((0, 1, 2), {"min.insync.replicas": "3"}, "need all their replicas"),
        ((0, 1, 2), {"min.insync.replicas": "1"}, "below a majority"),
    ],
)
def test_a_weak_topic_is_named_once_when_it_appears(replicas, configs, words):
    scene = Scene((0, 1, 2))
    topics = WeakTopics(scene.state)
    assert None is topics.warning(3)

    scene.apply(c.CreateTopics([c.NewTopic("new", UUID(int=2), [replicas], configs)]))
    topics.state_changed(scene.change)
    warning = topics.warning(3)
    scene.fence(0)
    topics.state_changed(scene.change)

    assert words in warning.event
    assert "new" == warning.facts["topics"]
    assert None is topics.warning(3)
