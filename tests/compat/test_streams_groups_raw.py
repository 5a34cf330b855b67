"""StreamsGroupHeartbeat, StreamsGroupDescribe and fenced offsets, request by request. Apache Kafka answers alike."""

from __future__ import annotations

import pytest

from kbroker.config import ResourceType
from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages import configs, groups, metadata, offsets, topics
from kbroker.protocol.messages import streams_groups as sg
from tests.support.raw_consumers import RawConsumer
from tests.support.raw_streams import (
    RawStreamer,
    StreamsScene,
    internal,
    owning,
    pairs,
    settle,
    subtopology,
    word_count,
)
from tests.support.waiting import eventually

STALE, SOURCE_MISSING, WRONGLY_PARTITIONED, INTERNAL_MISSING, SHUTDOWN, DELAYED, TAGS_MISSING = range(7)
ALL = [("0", at) for at in range(6)]


@pytest.fixture
def scene(peers, topic):
    with StreamsScene(peers["streams"].get().plain, topic) as made:
        if (
            peers["streams"].get().name == "kafka"
        ):  # its coordinator learns of a topic after Metadata shows it
            probe = RawStreamer(made, "probe", group_id=f"{topic}-probe")
            eventually(lambda: len(probe.join().active), equals=6)
        yield made


def stable(scene, *names, subtopologies=None, **first):
    members = []
    for name in names:
        members.append(RawStreamer(scene, name, subtopologies, **({} if members else first)).join())
        settle(*members)
    return members


def create(scene, name, partitions):
    new = topics.CreatableTopic(name=name, num_partitions=partitions, replication_factor=-1)
    assert 0 == scene.ask(topics.CreateTopicsRequest(topics=[new], timeout_ms=30_000), 7).topics[0].error_code


def statuses(member):
    assert E.NONE == member.beat().error_code
    return sorted(member.statuses)


def test_tasks_move_to_a_new_member_once_their_owner_has_given_them_up(scene):
    [a] = stable(scene, "a")
    epoch, b = a.epoch, RawStreamer(scene, "b").join()
    eventually(lambda: (a.beat().member_epoch, len(a.active)), equals=(epoch, 3))

    assert (None, None, []) == (a.beat().active_tasks, b.beat().active_tasks, b.active)
    described = scene.describe()
    assert ("Reconciling", epoch + 1, epoch + 1, "sticky") == (
        described.group_state, described.group_epoch, described.assignment_epoch, described.assignor_name
    )  # fmt: skip
    assert epoch + 1 == a.acknowledge().member_epoch
    b.beat()
    assert (ALL, "Stable") == (sorted(a.active + b.active), scene.describe().group_state)
    [member] = [each for each in scene.describe().members if each.member_id == "b"]
    assert (b.epoch, "process of b", b.active, b.active) == (
        member.member_epoch, member.process_id, pairs(member.assignment.active_tasks),
        pairs(member.target_assignment.active_tasks),
    )  # fmt: skip


def test_internal_topics_are_created_with_their_configs_and_then_their_tasks_are_assigned(scene):
    a = RawStreamer(scene, "a", word_count(scene.name)).join()
    eventually(lambda: INTERNAL_MISSING in a.statuses or statuses(a), equals=True)
    assert [] == a.active

    settle(a)

    [_, counting] = scene.describe().topology.subtopologies
    assert (12, {}) == (len(a.active), a.statuses)
    assert [6, 6] == [
        each.partitions for each in counting.repartition_source_topics + counting.state_changelog_topics
    ]
    changelog = configs.DescribeConfigsResource(
        resource_type=ResourceType.TOPIC,
        resource_name=f"{scene.name}-changelog",
        configuration_keys=["cleanup.policy"],
    )
    [result] = scene.ask(configs.DescribeConfigsRequest(resources=[changelog]), 4).results
    assert "compact" == result.configs[0].value


def foreign_key_join(wide, narrow, name):
    there, back, out = f"{name}-there", f"{name}-back", f"{name}-out"
    return [
        subtopology("0", [narrow], reads=[back], writes=[there, out], joins=[[narrow, back]]),
        subtopology(
            "1", [wide], reads=[there], writes=[back], joins=[[wide, there]], changelogs=[f"{name}-log"]
        ),
        subtopology("2", reads=[out]),
    ], {there: 6, back: 2, out: 2, f"{name}-log": 6}


def fixed_count_in_a_join(wide, narrow, name):
    fixed, free = f"{name}-fixed", f"{name}-free"
    return [
        subtopology("0", [wide], writes=[fixed, free]),
        subtopology("1", reads=[internal(fixed, 3), free], joins=[[fixed, free]], changelogs=[f"{name}-log"]),
    ], {fixed: 3, free: 3, f"{name}-log": 3}


def two_writers_out_of_order(wide, narrow, name):
    merged, last = f"{name}-merged", f"{name}-last"
    return [
        subtopology("0", reads=[last]),
        subtopology("1", reads=[merged], writes=[last]),
        subtopology("2", [narrow], writes=[merged]),
        subtopology("3", [wide], writes=[merged]),
    ], {merged: 2, last: 2}


@pytest.mark.parametrize("shape", [foreign_key_join, fixed_count_in_a_join, two_writers_out_of_order])
def test_internal_topics_get_the_partitions_that_the_topology_needs(scene, shape):
    create(scene, f"{scene.name}-narrow", 2)
    subtopologies, expected = shape(scene.name, f"{scene.name}-narrow", scene.name)

    stable(scene, "a", subtopologies=subtopologies)

    asked = [metadata.MetadataRequestTopic(name=name) for name in expected]
    found = scene.ask(metadata.MetadataRequest(topics=asked, allow_auto_topic_creation=False), 12).topics
    assert expected == {each.name: len(each.partitions) for each in found}


def test_a_group_waits_for_a_missing_source_topic(scene):
    later = f"{scene.name}-later"
    a = RawStreamer(scene, "a", [subtopology("0", [later])]).join()
    eventually(lambda: statuses(a), equals=[SOURCE_MISSING])
    assert (True, [], "NotReady") == (
        later in a.statuses[SOURCE_MISSING],
        a.active,
        scene.describe().group_state,
    )

    create(scene, later, 2)

    settle(a)
    assert (ALL[:2], {}) == (a.active, a.statuses)


@pytest.mark.parametrize("other", ["is joined", "is the changelog"])
def test_topics_with_the_wrong_partitions_are_a_status(scene, other):
    narrow = f"{scene.name}-narrow"
    create(scene, narrow, 2)
    both = [scene.name, narrow]
    shapes = {
        "is joined": subtopology("0", both, joins=[both]),
        "is the changelog": subtopology("0", [scene.name], changelogs=[narrow]),
    }

    a = RawStreamer(scene, "a", [shapes[other]]).join()

    eventually(lambda: statuses(a), equals=[WRONGLY_PARTITIONED])
    assert (True, []) == (narrow in a.statuses[WRONGLY_PARTITIONED], a.active)


def test_the_status_names_an_internal_topic_that_cannot_be_created(scene):
    changelog = internal(f"{scene.name}-log", replication_factor=9)
    a = RawStreamer(scene, "a", [subtopology("0", [scene.name], changelogs=[changelog])]).join()

    eventually(
        lambda: statuses(a) == [INTERNAL_MISSING] and "factor" in a.statuses[INTERNAL_MISSING], equals=True
    )


def test_stateful_tasks_get_standbys_in_other_processes_once_the_group_is_configured_so(scene):
    a, b = stable(scene, "a", "b", subtopologies=word_count(scene.name))
    assert [] == a.standby + b.standby

    scene.configure("streams.num.standby.replicas", "1")

    eventually(lambda: settle(a, b) or len(a.standby + b.standby), equals=6)
    assert [[task for task in each.active if task[0] == "1"] for each in (a, b)] == [b.standby, a.standby]


def test_members_learn_the_partitions_of_each_endpoint(scene):
    a = RawStreamer(scene, "a", user_endpoint=sg.Endpoint(host="a.example", port=1)).join()
    b = RawStreamer(scene, "b", user_endpoint=sg.Endpoint(host="b.example", port=65535)).join()

    settle(a, b)

    served = {
        (each.user_endpoint.host, each.user_endpoint.port): [
            (some.topic, sorted(some.partitions)) for some in each.active_partitions
        ]
        for each in a.endpoints
    }
    assert {
        ("a.example", 1): [(scene.name, [at for _, at in a.active])],
        ("b.example", 65535): [(scene.name, [at for _, at in b.active])],
    } == served
    assert None is a.beat().partitions_by_user_endpoint


def test_all_members_are_told_to_shut_down_until_the_group_is_empty(scene):
    a, b = stable(scene, "a", "b")

    a.beat(member_epoch=-1, shutdown_application=True)

    assert SHUTDOWN in statuses(b)
    b.beat(member_epoch=-1)
    assert SHUTDOWN not in RawStreamer(scene, "c").join().statuses


def test_the_first_assignment_waits_for_the_initial_delay(scene):
    scene.configure("streams.initial.rebalance.delay.ms", "600000")
    scene.configure("streams.rack.aware.assignment.tags", "zone")

    def first_statuses():  # until the coordinator has the configs
        a = RawStreamer(scene, "a").join()
        found = sorted(a.statuses), a.active
        a.beat(member_epoch=-1)
        return found

    eventually(first_statuses, equals=([DELAYED, TAGS_MISSING], []))
    assert [DELAYED] == [each.status_code for each in RawStreamer(scene, "b").try_to_join(version=0).status]


def test_the_successor_of_a_static_member_gets_its_tasks_without_a_rebalance(scene):
    a, b = stable(scene, "a", "b", instance_id="i")
    epoch, heir = b.epoch, RawStreamer(scene, "heir", instance_id="i", process_id="process of a")
    assert E.UNRELEASED_INSTANCE_ID == heir.try_to_join().error_code

    assert -2 == a.beat(member_epoch=-2).member_epoch
    heir.join()

    assert (a.active, epoch, epoch) == (heir.active, heir.epoch, b.beat().member_epoch)
    assert E.FENCED_INSTANCE_ID == a.beat(member_epoch=epoch).error_code


def test_an_epoch_is_fenced_unless_the_member_has_only_missed_an_answer(scene):
    [a] = stable(scene, "a")
    before = a.epoch
    settle(a, RawStreamer(scene, "b").join())

    assert E.FENCED_MEMBER_EPOCH == a.beat(member_epoch=a.epoch + 1).error_code
    assert E.FENCED_MEMBER_EPOCH == a.beat(member_epoch=before, **owning(ALL, [])).error_code
    assert before + 1 == a.beat(member_epoch=before, **owning(a.active, [])).member_epoch


def test_an_older_epoch_commits_only_for_the_tasks_that_the_member_has_held_since(scene):
    [a] = stable(scene, "a")
    before, b = a.epoch, RawStreamer(scene, "b").join()
    settle(a, b)
    kept, lost = a.active[0][1], b.active[0][1]

    assert [0] == scene.commit("a", before, [kept])
    assert [E.STALE_MEMBER_EPOCH] == scene.commit("a", before, [lost]) == scene.commit("b", before, [lost])
    assert [E.STALE_MEMBER_EPOCH] == scene.commit("a", a.epoch + 1, [kept])
    assert [E.UNKNOWN_MEMBER_ID] == scene.commit("c", a.epoch, [kept]) == scene.commit("", -1, [kept])
    assert [E.UNSUPPORTED_VERSION] == scene.commit("a", a.epoch, [kept], version=8)
    assert [(0, [7]), (E.STALE_MEMBER_EPOCH, [])] == [
        scene.fetch("a", epoch, kept) for epoch in (a.epoch, before)
    ]
    assert [E.ILLEGAL_GENERATION, 0] == [scene.commit_in_transaction("a", before, at) for at in (lost, kept)]


def test_reported_offsets_of_tasks_are_described(scene):
    [a] = stable(scene, "a")
    offset, end = (sg.TaskOffset(subtopology_id="0", partition=1, offset=at) for at in (5, 9))

    a.beat(task_offsets=[offset], task_end_offsets=[end])

    described = scene.describe(include_topology_description=True)
    [member] = described.members
    assert ([5], [9]) == (
        [each.offset for each in member.task_offsets],
        [each.offset for each in member.task_end_offsets],
    )
    assert (None, 1) == (described.topology_description, described.topology_description_status)


def test_a_member_with_an_older_topology_is_told_so(scene):
    newer = sg.Topology(epoch=2, subtopologies=[subtopology("0", [scene.name])])
    stable(scene, "a", topology=newer)

    assert STALE in RawStreamer(scene, "b").join().statuses


def topology(*subtopologies):
    return {"topology": sg.Topology(subtopologies=list(subtopologies))}


BAD_JOINS = {
    "no member id": ({"member_id": ""}, E.INVALID_REQUEST),
    "no group id": ({"group_id": ""}, E.INVALID_REQUEST),
    "empty instance id": ({"instance_id": " "}, E.INVALID_REQUEST),
    "empty rack": ({"rack_id": ""}, E.INVALID_REQUEST),
    "no rebalance timeout": ({"rebalance_timeout_ms": -1}, E.INVALID_REQUEST),
    "no topology": ({"topology": None}, E.INVALID_REQUEST),
    "null tasks": ({"standby_tasks": None}, E.INVALID_REQUEST),
    "claims tasks": (owning(ALL, []), E.INVALID_REQUEST),
    "a topology without epoch 0": ({"member_epoch": 2}, E.INVALID_REQUEST),
    "another topology": (topology(subtopology("0", ["other"])), E.INVALID_REQUEST),
    "a pattern": (topology(subtopology("0", patterns=["a.*"])), E.INVALID_REQUEST),
    "an internal topic": (topology(subtopology("0", ["__consumer_offsets"])), E.STREAMS_INVALID_TOPOLOGY),
    "an invalid name": (topology(subtopology("0", ["a b"])), E.STREAMS_INVALID_TOPOLOGY),
    "a counted changelog": (
        topology(subtopology("0", ["a"], changelogs=[internal("b", 3)])),
        E.STREAMS_INVALID_TOPOLOGY,
    ),
}
BAD_BEATS = {
    "epoch -3": ({"member_epoch": -3}, E.INVALID_REQUEST),
    "static leave without instance": ({"member_epoch": -2}, E.INVALID_REQUEST),
    "one list of tasks": ({"active_tasks": []}, E.INVALID_REQUEST),
    "unknown subtopology": (owning([("9", 0)], []), E.INVALID_REQUEST),
    "unknown partition": (owning([], [("0", 6)]), E.INVALID_REQUEST),
    "unknown member": ({"member_id": "b"}, E.UNKNOWN_MEMBER_ID),
    "unknown member leaves": ({"member_id": "b", "member_epoch": -1}, E.UNKNOWN_MEMBER_ID),
}


def test_wrong_heartbeats_get_their_errors_and_change_nothing(scene):
    [a] = stable(scene, "a")
    before = scene.describe()

    def error_of_join(fields):
        b = RawStreamer(scene, "b")
        for name, value in fields.items():
            setattr(b.joining, name, value)
        return b.try_to_join().error_code

    found = {name: error_of_join(fields) for name, (fields, _) in BAD_JOINS.items()}
    found |= {name: a.beat(**fields).error_code for name, (fields, _) in BAD_BEATS.items()}

    assert {name: error for name, (_, error) in (BAD_JOINS | BAD_BEATS).items()} == found
    assert (before.group_epoch, 1) == (scene.describe().group_epoch, len(scene.describe().members))


@pytest.mark.parametrize("writes", [["loop"], []], ids=["a closed loop", "no writer"])
def test_a_repartition_topic_without_a_source_is_refused(scene, writes):
    shape = [subtopology("0", [scene.name]), subtopology("1", reads=["loop"], writes=writes)]

    assert E.STREAMS_INVALID_TOPOLOGY == RawStreamer(scene, "a", shape).try_to_join().error_code


def test_an_empty_group_changes_between_the_classic_and_the_streams_protocol_with_its_offsets(scene):
    join = groups.JoinGroupRequest(
        group_id=scene.name,
        session_timeout_ms=30_000,
        rebalance_timeout_ms=100,
        protocol_type="consumer",
        protocols=[groups.JoinGroupRequestProtocol(name="stream", metadata=bytes(10))],
    )
    assert [0] == scene.commit("", -1, [0])

    [a] = stable(scene, "a")

    assert ([("streams", "streams", "Stable")], (0, [7])) == (scene.listed(), scene.fetch("a", a.epoch, 0))
    assert E.INCONSISTENT_GROUP_PROTOCOL == scene.ask(join, 3).error_code
    consumer = RawConsumer(scene, "c")
    assert E.GROUP_ID_NOT_FOUND == consumer.beat(**consumer.joining).error_code
    a.beat(member_epoch=-1)
    assert E.NONE == scene.ask(join, 3).error_code
    assert ("classic", (0, [7])) == (scene.listed()[0][0], scene.fetch(None, -1, 0))
    assert E.GROUP_ID_NOT_FOUND == a.try_to_join().error_code == scene.describe().error_code


def test_a_group_and_the_offsets_of_its_topics_are_deleted_only_without_members(scene):
    [a] = stable(scene, "a")
    assert [0] == scene.commit("a", a.epoch, [0])
    first = [offsets.OffsetDeleteRequestPartition(partition_index=0)]
    forget = offsets.OffsetDeleteRequest(
        group_id=scene.name, topics=[offsets.OffsetDeleteRequestTopic(name=scene.name, partitions=first)]
    )

    def errors():
        of_offset = scene.ask(forget, 0).topics[0].partitions[0].error_code
        return of_offset, scene.ask(groups.DeleteGroupsRequest(groups_names=[scene.name]), 2).results[
            0
        ].error_code

    assert (E.GROUP_SUBSCRIBED_TO_TOPIC, E.NON_EMPTY_GROUP) == errors()
    a.beat(member_epoch=-1)
    assert ([("streams", "streams", "Empty")], (0, 0), []) == (scene.listed(), errors(), scene.listed())


def test_a_group_whose_last_member_has_left_has_the_assignment_of_its_epoch(scene):
    """KAFKA-20442."""
    [a] = stable(scene, "a")
    epoch = a.epoch

    a.beat(member_epoch=-1)

    described = scene.describe()
    assert (epoch + 1, epoch + 1) == (described.group_epoch, described.assignment_epoch)
