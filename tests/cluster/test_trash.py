"""The cluster state lists deleted topics for the trash, and remembers purges."""

from __future__ import annotations

from uuid import UUID

import pytest

from kbroker.cluster import commands as c
from kbroker.cluster import features, restored_state
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cluster.parts.trash import PARTITIONS_MAX, why_final
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.config.topic_state import may_drop_source, trash_mark, trashed_id
from tests.support.states import TOPIC_ID, Scene

KEEP = "kbroker.trash.keep.ms"


def create(scene, number, partitions=1, name=None):
    scene.apply(c.CreateTopics([c.NewTopic(name or f"t{number}", UUID(int=number), [(0,)] * partitions)]))
    return UUID(int=number)


def delete(scene, *ids, time_ms=5, keep_ms=1000):
    scene.apply(c.DeleteTopics(ids, time_ms, keep_ms))


@pytest.mark.parametrize(
    ("configs", "keep_ms", "reason"),
    [
        ({}, 1000, ""),
        ({KEEP: "1000"}, 0, ""),
        ({"kbroker.restore.source": "replaced"}, 1000, ""),
        ({"kbroker.mirror.source": "promoted cluster topic"}, 1000, ""),
        ({}, 0, f"the broker config {KEEP} is 0"),
        ({KEEP: "0"}, 1000, f"the topic config {KEEP} is 0"),
        ({"remote.storage.enable": "true"}, 1000, "the trash does not keep tiered topics"),
        (
            {"kbroker.restore.source": "1/a"},
            1000,
            "the trash does not keep a topic whose restore is unfinished",
        ),
        (
            {"kbroker.mirror.source": "following cluster topic"},
            1000,
            "the trash does not keep a mirror topic that has not been promoted",
        ),
    ],
)
def test_a_topic_is_listed_with_its_configs_unless_its_deletion_is_final(configs, keep_ms, reason):
    scene = Scene((0, 1), configs=configs)
    assert reason == why_final(scene.state, "t", keep_ms)

    delete(scene, TOPIC_ID, keep_ms=keep_ms)

    assert ([] if reason else [configs]) == [each.configs for each in scene.state.trashed.values()]


def test_nothing_is_listed_in_a_mixed_cluster_or_for_an_old_command_and_no_level_is_used():
    scene = Scene((0,))
    scene.restart(2, feature_level=features.TRASH - 1)
    assert "not all brokers have been upgraded" in why_final(scene.state, "t", 1000)
    delete(scene, TOPIC_ID)
    scene.restart(2)
    delete(scene, create(scene, 2), time_ms=0)

    delete(scene, create(scene, 3))

    assert ["t3"] == [each.name for each in scene.state.trashed.values()]
    assert scene.state.level_in_use < features.TRASH


def test_the_offsets_topic_is_not_listed_but_remembered_even_if_the_same_command_deletes_it():
    scene = Scene((0,))
    groups_id = create(scene, 2, partitions=3, name=GROUPS_TOPIC)

    delete(scene, groups_id, TOPIC_ID, TOPIC_ID)

    assert [("t", (groups_id, 3))] == [
        (each.name, each.offsets_topic) for each in scene.state.trashed.values()
    ]


def test_the_oldest_topics_leave_a_full_list_but_never_the_newest():
    scene = Scene((0,))
    delete(scene, TOPIC_ID, create(scene, 2), create(scene, 3, PARTITIONS_MAX - 1))
    assert ["t2", "t3"] == [each.name for each in scene.state.trashed.values()]
    scene.state = ClusterState.restore(scene.state.snapshot())

    delete(scene, create(scene, 4))
    assert ["t3", "t4"] == [each.name for each in scene.state.trashed.values()]
    delete(scene, create(scene, 5, PARTITIONS_MAX + 1))
    assert ["t5"] == [each.name for each in scene.state.trashed.values()]


def test_a_late_purge_of_records_lowers_nothing_and_purges_end_with_their_topic():
    scene = Scene((0,), (0,))
    other_id = create(scene, 2)
    purged_below = lambda: ClusterState.restore(scene.state.snapshot()).parts.trashed.purged_below  # noqa: E731

    for topic_id, starts in ((TOPIC_ID, (7,)), (TOPIC_ID, (5, 3, 9)), (other_id, (1,)), (UUID(int=9), (1,))):
        scene.apply(c.DeleteTopics([], purged_records=[c.RecordPurge(topic_id, starts)]))
    assert {TOPIC_ID: (7, 3), other_id: (1,)} == purged_below()
    delete(scene, TOPIC_ID)
    delete(scene, other_id, keep_ms=0)
    assert {TOPIC_ID: (7, 3)} == purged_below()

    scene.apply(c.DeleteTopics([], purged=[TOPIC_ID]))
    assert ({}, {}) == (purged_below(), scene.state.trashed)


def test_a_restore_point_omits_the_list():
    scene = Scene((0,))
    scene.apply(c.DeleteTopics([], purged_records=[c.RecordPurge(TOPIC_ID, (1,))]))
    delete(scene, TOPIC_ID)

    saved = restored_state.for_point(scene.state.saved(), Settings({}))

    assert ([], []) == (saved.trashed, saved.purged_records)


@pytest.mark.parametrize("is_agreed", [False, True])
def test_the_mark_of_a_restore_names_its_source_and_the_users_agreement(is_agreed):
    mark = trash_mark(TOPIC_ID, may_drop_source=is_agreed) + "-copied"

    assert (TOPIC_ID, is_agreed) == (trashed_id(mark), may_drop_source(mark))
    assert (None, False) == (trashed_id("0/trash-x-dropping"), may_drop_source("1/a-dropping"))
