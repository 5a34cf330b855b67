"""Offsets in a transaction are pending until its marker, live and after a restart."""

import pytest

from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages import groups, offsets

PENDING = E.UNSTABLE_OFFSET_COMMIT
EVERY_RESTART = pytest.mark.parametrize("restarts", ["never", "before the marker", "after the marker"])


def end(scene, producer, restarts, *, commit=True):
    if restarts == "before the marker":
        scene.restart()
    scene.wait(producer.end(commit=commit))
    if restarts == "after the marker":
        scene.restart()


def join(scene, name):
    request = groups.JoinGroupRequest(
        group_id="g",
        session_timeout_ms=30_000,
        rebalance_timeout_ms=30_000,
        protocol_type="any",
        protocols=[groups.JoinGroupRequestProtocol(name="any", metadata=b"")],
    )
    scene.offset()
    return scene.sim.spawn(scene.sim.new_client(name).ask(scene.sim[0], request, 3))


@EVERY_RESTART
@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("commit", [True, False])
def test_pending_offsets_answer_88_until_the_marker(scene, version, commit, restarts):
    client, producer = scene.sim.client, scene.producer(version=version)
    scene.wait(client.commit("g", "t", 0, 1))
    scene.wait(producer.send_offset("g", "t", 2))
    assert (PENDING, 1) == (scene.offset(), scene.wait(client.committed("g", "t", 0)))

    end(scene, producer, restarts, commit=commit)

    assert (2 if commit else 1) == scene.offset()


@pytest.mark.parametrize("stable, expected", [(True, [(-1, PENDING), (-1, 0)]), (False, [(1, 0), (-1, 0)])])
def test_only_the_partition_with_a_pending_offset_is_unstable(scene, stable, expected):
    scene.wait(scene.sim.client.commit("g", "t", 0, 1))
    scene.wait(scene.producer().send_offset("g", "t", 2))
    topics = [offsets.OffsetFetchRequestTopics(name=name, partition_indexes=[0]) for name in "tu"]
    request = offsets.OffsetFetchRequest(
        groups=[offsets.OffsetFetchRequestGroup(group_id="g", topics=topics)], require_stable=stable
    )

    [group] = scene.wait(scene.sim.client.ask(scene.sim[0], request, 9)).groups

    assert expected == [
        (each.committed_offset, each.error_code) for topic in group.topics for each in topic.partitions
    ]


def test_an_offset_is_already_unstable_while_it_waits_for_its_fsync(scene):
    sim, producer = scene.sim, scene.producer()
    scene.wait(sim.client.commit("g", "t", 0, 1))
    scene.wait(producer.send_offset("g", "u", 5))  # adds the group to the transaction
    sim[0].threads.pools["sync"].work.hold()

    sending = sim.spawn(producer.send_offset("g", "t", 2))

    assert (PENDING, False) == (scene.offset(), sending.done())


@EVERY_RESTART
def test_a_later_plain_commit_wins_over_the_transaction(scene, restarts):
    producer = scene.producer()
    scene.wait(producer.send_offset("g", "t", 2))
    scene.wait(scene.sim.client.commit("g", "t", 0, 1))

    end(scene, producer, restarts)

    assert 1 == scene.offset()


@EVERY_RESTART
@pytest.mark.parametrize("later_ends_first", [False, True])
@pytest.mark.parametrize("later_commits", [False, True])
def test_the_later_of_two_committed_transactions_wins(scene, restarts, later_ends_first, later_commits):
    earlier, later = scene.producer("earlier"), scene.producer("later")
    scene.wait(earlier.send_offset("g", "t", 1))
    scene.wait(later.send_offset("g", "t", 2))

    for producer in (later, earlier) if later_ends_first else (earlier, later):
        assert PENDING == scene.offset()
        end(scene, producer, restarts, commit=producer is earlier or later_commits)

    assert (2 if later_commits else 1) == scene.offset()


@EVERY_RESTART
@pytest.mark.parametrize("deleted", ["group", "offset", "topic"])
def test_a_deleted_offset_stays_deleted_after_the_commit(scene, restarts, deleted):
    client, producer = scene.sim.client, scene.producer()
    scene.wait(producer.send_offset("g", "t", 2))
    if deleted == "group":
        scene.wait(client.call(groups.DeleteGroupsRequest(groups_names=["g"]), lambda each: each.results[0]))
    elif deleted == "offset":
        topic = offsets.OffsetDeleteRequestTopic(
            name="t", partitions=[offsets.OffsetDeleteRequestPartition()]
        )
        scene.wait(client.call(offsets.OffsetDeleteRequest(group_id="g", topics=[topic])))
    else:
        scene.wait(client.delete_topic("t"))
    assert -1 == scene.offset()

    end(scene, producer, restarts)

    assert -1 == scene.offset()


@pytest.mark.parametrize("has_old_offset", [False, True])
def test_expiry_spares_a_pending_offset_and_its_group(scene, has_old_offset):
    scene.sim[0].options |= {"offsets.retention.minutes": "1", "offsets.retention.check.interval.ms": "5000"}
    scene.restart(clean=True)
    producer = scene.producer(timeout_ms=600_000)
    if has_old_offset:
        scene.wait(scene.sim.client.commit("g", "t", 0, 1))
    scene.wait(producer.send_offset("g", "t", 2))

    scene.sim.run(90)
    end(scene, producer, "before the marker")

    assert 2 == scene.offset()


def test_a_commit_and_its_marker_count_during_a_rebalance(scene):
    producer, first = scene.producer(), scene.wait(join(scene, "first"))
    second = join(scene, "second")
    scene.sim.run(0.5)

    scene.wait(
        producer.send_offset("g", "t", 2, generation_id=first.generation_id, member_id=first.member_id)
    )
    scene.wait(producer.end(commit=True))

    assert (2, False) == (scene.offset(), second.done())


def test_offsets_of_a_group_that_moved_on_are_refused(scene):
    producer = scene.producer()
    assert E.ILLEGAL_GENERATION == scene.error_of(
        producer.send_offset("g", "t", 2, generation_id=1, member_id="m")
    )
    joined = scene.wait(join(scene, "member"))

    stale = producer.send_offset(
        "g", "t", 2, generation_id=joined.generation_id - 1, member_id=joined.member_id
    )
    unknown = producer.send_offset("g", "t", 2, generation_id=joined.generation_id, member_id="m")

    assert [E.ILLEGAL_GENERATION, E.UNKNOWN_MEMBER_ID] == [scene.error_of(stale), scene.error_of(unknown)]
    assert -1 == scene.offset()
    assert E.NONE == scene.error_of(producer.send_offset("g", "t", 2))  # as clients before v3 send it
