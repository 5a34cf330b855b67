"""The mirror's decisions on topics, batches and offsets."""

from uuid import UUID

import pytest

from kbroker.config.topic_state import MIRROR_SOURCE, RESTORE_SOURCE
from kbroker.mirror import batches, offsets, topics
from kbroker.mirror.batches import Diverged, batches_in
from kbroker.mirror.offsets import Offset
from kbroker.mirror.topics import Action, Topic
from kbroker.model import uuid_text
from kbroker.protocol.messages.own import RESTORED_PRODUCER
from kbroker.protocol.records import build_batch, record
from tests.support.points import batch_at, in_transaction

ORIGINAL = Topic("t", UUID(int=1), 2)
ID = uuid_text(ORIGINAL.id)


def copy(configs, partitions=2):
    return Topic("t", UUID(int=2), partitions, configs)


@pytest.mark.parametrize(
    ("original", "there", "action", "state"),
    [
        (ORIGINAL, None, Action.CREATE, "new"),
        (ORIGINAL, copy({}, 1), Action.ADOPT, "new"),
        (ORIGINAL, copy({RESTORE_SOURCE: "adopted"}), Action.ADOPT, "new"),
        (ORIGINAL, copy({}, 3), Action.NONE, "left-out"),
        (ORIGINAL, copy({RESTORE_SOURCE: "1/a"}), Action.NONE, "left-out"),
        (ORIGINAL, copy({MIRROR_SOURCE: f"following other {ID}"}), Action.NONE, "left-out"),
        (ORIGINAL, copy({MIRROR_SOURCE: f"following old {ID}"}), Action.FOLLOW, "following"),
        (ORIGINAL, copy({MIRROR_SOURCE: f"following old {ID} once"}), Action.NONE, "following"),
        (None, copy({MIRROR_SOURCE: f"following old {ID}"}), Action.NONE, "following"),
        (ORIGINAL, copy({MIRROR_SOURCE: "following old earlier"}), Action.STOP, "stopped"),
        (ORIGINAL, copy({MIRROR_SOURCE: "promoted old earlier 0"}), Action.NONE, "promoted"),
    ],
)
def test_a_topic_follows_only_the_topic_that_its_mark_names(original, there, action, state):
    assert (action, state) == topics.judge(original, there, "old")[:2]


def test_a_copy_gets_the_configs_of_records_and_keeps_those_of_its_own_cluster():
    own = {
        "min.insync.replicas": "3",
        "confluent.tier": "1",
        "segment.bytes": "14",
        "min.cleanable.dirty.ratio": "1.0E-4",
    }
    original = Topic("t", UUID(int=1), 1, own, {"retention.ms": "-1"})
    there = copy({"min.insync.replicas": "2", "segment.ms": "5", "min.cleanable.dirty.ratio": "0.0001"})

    assert {"retention.ms": "-1", "segment.ms": None} == topics.config_changes(original, there)
    assert ["confluent.tier=1", "segment.bytes=14"] == topics.configs_for_copy(original)[1]


@pytest.mark.parametrize(
    ("ours", "theirs", "expected"),
    [
        (in_transaction(5, 7 | RESTORED_PRODUCER), in_transaction(5, 7), True),
        (in_transaction(5, 7), in_transaction(5, 8), False),
        (batch_at(4, 2), batch_at(4, 2, padding=1), False),
        (batch_at(4, 2), batch_at(5), False),
        (batch_at(4, 2), build_batch([record(b"4")], base_offset=4, last_offset_delta=1), None),
        (batch_at(4, 2), batch_at(6), None),
    ],
    ids=["renamed producer", "other producer", "other records", "other bounds", "thinned", "removed"],
)
def test_two_batches_differ_only_if_compaction_cannot_explain_it(ours, theirs, expected):
    assert expected is batches.is_same(
        *(batches.fingerprint_at(5, batches_in(each)) for each in (ours, theirs))
    )


def test_batches_are_taken_from_the_copys_end_to_the_goal_and_none_across_the_end():
    found = batches_in(batch_at(0, 2) + batch_at(2) + batch_at(7) + batch_at(8) + batch_at(9)[:-1])

    assert (found[1:], 9) == batches.following(found, 2, None)
    assert (found[1:3], 8) == batches.following(found, 2, 5)
    assert ([], 5) == batches.following(batches_in(build_batch((), last_offset_delta=4)), 2, None)
    with pytest.raises(Diverged, match="other records at offset 0"):
        batches.following(found, 1, None)


def test_a_cut_batch_is_none_and_an_old_format_stops_the_topic():
    whole = batch_at(0)

    assert [len(whole)] == [size for size in range(len(whole) + 1) if batches.has_batch(whole[:size])]
    with pytest.raises(Diverged, match="format from before"):
        batches_in(whole[:16] + b"\1" + whole[17:])


def test_holes_stop_a_copy_only_after_the_retention_of_tombstones():
    found = batches_in(batch_at(3, 2))

    batches.check_nothing_missed(found, 3, behind_ms=10, retention_ms=10)
    batches.check_nothing_missed(found, 2, behind_ms=11, retention_ms=10)
    with pytest.raises(Diverged, match="behind for longer"):
        batches.check_nothing_missed(found, 3, behind_ms=11, retention_ms=10)


def test_an_offset_stays_within_its_copy_and_falls_only_if_the_mirror_wrote_it():
    wanted = offsets.capped({"a": Offset(9, "note"), "b": Offset(1), "c": Offset(1)}, {"a": 5, "b": 5})

    assert {"a": Offset(5, "note"), "b": Offset(1)} == wanted
    assert {"b"} == offsets.ahead(wanted, {"a": Offset(2), "b": Offset(3)}, {"b": Offset(2)})
    assert set() == offsets.ahead(wanted, {"b": Offset(3)}, {"b": Offset(3)})


def test_a_share_group_without_lag_starts_at_the_end():
    assert [2300, 2000, 2000] == [offsets.share_start(2000, lag, 2300).offset for lag in (0, 50, None)]
