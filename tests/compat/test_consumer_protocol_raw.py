"""ConsumerGroupHeartbeat, ConsumerGroupDescribe and fenced offsets, request by request. Apache Kafka answers alike."""

from __future__ import annotations

import pytest

from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages import groups
from tests.support.raw_consumers import RawConsumer, Scene
from tests.support.waiting import eventually


@pytest.fixture
def scene(consumer_peer, topic):
    with Scene(consumer_peer.plain, topic) as made:
        if consumer_peer.name == "kafka":  # its coordinator learns of a topic after Metadata shows it
            probe = RawConsumer(made, "probe", group_id=f"{topic}-probe")
            eventually(lambda: len(probe.join().partitions), equals=6)
        yield made


def stable_pair(scene, **first):
    a, b = RawConsumer(scene, "a", **first).join(), RawConsumer(scene, "b").join()
    for member in (a, a, b, b):
        member.acknowledge()
    assert "Stable" == scene.describe().group_state
    return a, b


def test_partitions_move_to_a_new_member_once_their_owner_has_given_them_up(scene, consumer_peer):
    a, b = RawConsumer(scene, "a").join(), RawConsumer(scene, "b").join()
    assert (2, 6, 3, 0) == (a.epoch, len(a.partitions), b.epoch, len(b.partitions))

    revocation = a.beat()
    assert (2, 3) == (revocation.member_epoch, len(a.partitions))
    # Only kbroker repeats a revocation until it is acknowledged. See docs/reference/differences.md.
    repeated = None if consumer_peer.name == "kafka" else revocation.assignment
    assert (2, repeated, None) == (a.beat().member_epoch, a.beat().assignment, b.beat().assignment)
    described = scene.describe()
    held = {each.member_id: each.assignment.topic_partitions for each in described.members}
    assert (6, []) == (len(held["a"][0].partitions), held["b"]), "partitions count until they are given up"
    assert ("Reconciling", 3, 3, "uniform") == (
        described.group_state, described.group_epoch, described.assignment_epoch, described.assignor_name
    )  # fmt: skip

    assert 3 == a.acknowledge().member_epoch
    b.beat()
    assert ([0, 1, 2, 3, 4, 5], "Stable") == (
        sorted(a.partitions + b.partitions),
        scene.describe().group_state,
    )
    [member] = [each for each in scene.describe().members if each.member_id == "b"]
    [assigned] = member.assignment.topic_partitions
    assert (3, 1, [scene.name], scene.name, b.partitions) == (
        member.member_epoch, member.member_type, member.subscribed_topic_names, assigned.topic_name,
        sorted(assigned.partitions),
    )  # fmt: skip


BAD_JOINS = {
    "no member id": ({"member_id": ""}, E.INVALID_REQUEST),
    "no group id": ({"group_id": ""}, E.INVALID_REQUEST),
    "empty instance id": ({"instance_id": " "}, E.INVALID_REQUEST),
    "empty rack": ({"rack_id": ""}, E.INVALID_REQUEST),
    "no rebalance timeout": ({"rebalance_timeout_ms": -1}, E.INVALID_REQUEST),
    "no subscription": ({"subscribed_topic_names": None}, E.INVALID_REQUEST),
    "null partitions": ({"topic_partitions": None}, E.INVALID_REQUEST),
    "claims partitions": ({"owned": [0]}, E.INVALID_REQUEST),
    "epoch -3": ({"member_epoch": -3}, E.INVALID_REQUEST),
    "static leave without instance": ({"member_epoch": -2}, E.INVALID_REQUEST),
    "unknown member": ({"member_epoch": 3}, E.UNKNOWN_MEMBER_ID),
    "unknown member leaves": ({"member_epoch": -1}, E.UNKNOWN_MEMBER_ID),
    "unknown instance": ({"member_epoch": 3, "instance_id": "other"}, E.UNKNOWN_MEMBER_ID),
    "unknown assignor": ({"server_assignor": "fair"}, E.UNSUPPORTED_ASSIGNOR),
    "invalid pattern": ({"subscribed_topic_regex": "(?=a)b"}, E.INVALID_REGULAR_EXPRESSION),
    "instance in use": ({"instance_id": "i"}, E.UNRELEASED_INSTANCE_ID),
    "instance of another": ({"instance_id": "i", "member_epoch": 3}, E.FENCED_INSTANCE_ID),
}


def test_a_bad_heartbeat_gets_kafkas_error_and_no_other_member_notices(scene):
    a, b = stable_pair(scene, instance_id="i")
    before, stranger = scene.describe(), RawConsumer(scene, "c")

    errors = {
        name: stranger.beat(**stranger.joining | fields).error_code for name, (fields, _) in BAD_JOINS.items()
    }

    assert {name: error for name, (_, error) in BAD_JOINS.items()} == errors
    assert E.FENCED_MEMBER_EPOCH == a.beat(member_epoch=4).error_code
    assert E.FENCED_MEMBER_EPOCH == a.beat(member_epoch=1, owned=a.partitions).error_code
    assert E.FENCED_MEMBER_EPOCH == a.beat(member_epoch=2, owned=b.partitions).error_code
    assert E.FENCED_MEMBER_EPOCH == a.beat(member_epoch=2).error_code
    assert E.UNSUPPORTED_ASSIGNOR == a.beat(server_assignor="fair").error_code
    assert E.INVALID_REGULAR_EXPRESSION == a.beat(subscribed_topic_regex="[").error_code
    claim = a.beat(owned=[*range(6), 99])
    assert (E.NONE, None, None, before) == (
        claim.error_code,
        claim.assignment,
        b.beat().assignment,
        scene.describe(),
    )


def test_a_lost_answer_can_be_asked_for_again_with_the_previous_epoch(scene):
    a, _ = stable_pair(scene)

    response = a.beat(**a.joining | {"member_epoch": 2, "owned": a.partitions})

    assert (E.NONE, 3, 1) == (
        response.error_code,
        response.member_epoch,
        len(response.assignment.topic_partitions),
    )


def test_a_fenced_member_rejoins_with_epoch_zero(scene):
    """KAFKA-19233."""
    a, _ = stable_pair(scene)
    before = a.partitions

    assert E.FENCED_MEMBER_EPOCH == a.beat(member_epoch=9).error_code

    assert (3, before) == (a.join().epoch, a.partitions)


def test_a_member_of_version_0_is_given_its_id(scene):
    member = RawConsumer(scene, "")

    response = member.beat(0, **member.joining)

    assert [response.member_id] == [each.member_id for each in scene.describe().members] != [""]


def test_a_static_member_returns_without_a_rebalance(scene):
    a, b = stable_pair(scene, instance_id="i")

    assert E.INVALID_REQUEST == a.beat(member_epoch=-2).error_code
    assert -2 == a.beat(member_epoch=-2, instance_id="i").member_epoch
    assert "Reconciling" == scene.describe().group_state
    successor = RawConsumer(scene, "a2", instance_id="i").join()

    assert (3, a.partitions, None) == (successor.epoch, successor.partitions, b.beat().assignment)
    assert E.FENCED_INSTANCE_ID == a.beat(member_epoch=3, instance_id="i").error_code


def test_a_pattern_brings_the_partitions_of_the_topics_that_it_matches(scene):
    member = RawConsumer(
        scene, "a", subscribed_topic_names=None, subscribed_topic_regex=f"(?i){scene.name.upper()}"
    )

    member.join()

    eventually(lambda: (member.acknowledge().error_code, len(member.partitions)), equals=(E.NONE, 6))


def test_commits_and_fetches_are_fenced_by_the_member_epoch(scene):
    """KAFKA-20066. A fetch that is refused names no offset that a client could take for "nothing committed"."""
    a, b = stable_pair(scene)
    own, other = a.partitions[0], b.partitions[0]

    assert [E.NONE, E.NONE] == scene.commit("a", 3, [own, other])
    assert [E.NONE] == scene.commit("a", 2, [own])
    assert [E.STALE_MEMBER_EPOCH] * 2 == scene.commit("a", 2, [own, other])
    assert [E.STALE_MEMBER_EPOCH] == scene.commit("b", 2, [other]) == scene.commit("a", 4, [own])
    assert [E.UNSUPPORTED_VERSION] == scene.commit("a", 3, [own], version=8)
    assert [E.UNKNOWN_MEMBER_ID] == scene.commit("c", 3, [own]) == scene.commit("", -1, [own])
    assert (E.NONE, [7]) == scene.fetch("a", 3, own) == scene.fetch(None, -1, own)
    assert (E.STALE_MEMBER_EPOCH, []) == scene.fetch("a", 2, own)
    assert (E.UNKNOWN_MEMBER_ID, []) == scene.fetch("c", 3, own)


def test_a_commit_in_a_transaction_is_fenced_by_the_member_epoch(scene):
    a, b = stable_pair(scene)

    assert E.NONE == scene.commit_in_transaction("a", 3, a.partitions[0])
    assert E.NONE == scene.commit_in_transaction("a", 2, a.partitions[0])
    assert E.ILLEGAL_GENERATION == scene.commit_in_transaction("a", 2, b.partitions[0])
    assert E.UNKNOWN_MEMBER_ID == scene.commit_in_transaction("c", 3, 0)
    assert E.NONE == scene.commit_in_transaction("", -1, 0)


def test_a_commit_in_a_transaction_names_topics_by_id_and_gets_the_groups_own_errors_from_v6_on(scene):
    assert E.ILLEGAL_GENERATION == scene.commit_in_transaction("a", 1, 0)
    assert E.GROUP_ID_NOT_FOUND == scene.commit_in_transaction("a", 1, 0, version=6)
    a, b = stable_pair(scene)

    assert E.NONE == scene.commit_in_transaction("a", 3, a.partitions[0], version=6)
    assert E.STALE_MEMBER_EPOCH == scene.commit_in_transaction("a", 2, b.partitions[0], version=6)
    assert E.UNKNOWN_TOPIC_ID == scene.commit_in_transaction("a", 3, 0, version=6, topic_id=b"u" * 16)
    assert E.UNKNOWN_TOPIC_OR_PARTITION == scene.commit_in_transaction("a", 3, 999, version=6)


def test_the_apis_of_classic_groups_list_and_delete_a_consumer_group_but_do_not_describe_it(scene):
    a, name = RawConsumer(scene, "a"), scene.name
    assert E.GROUP_ID_NOT_FOUND == scene.describe().error_code == a.beat(member_epoch=1).error_code
    a.join()

    listed = scene.ask(groups.ListGroupsRequest(types_filter=["Consumer"]), 5).groups
    described = [
        scene.ask(groups.DescribeGroupsRequest(groups=[name]), version).groups[0] for version in (5, 6)
    ]
    delete = groups.DeleteGroupsRequest(groups_names=[name])

    found = [
        (each.protocol_type, each.group_state, each.group_type) for each in listed if each.group_id == name
    ]
    assert [("consumer", "Stable", "consumer")] == found
    assert [(0, "Dead"), (69, "Dead")] == [(each.error_code, each.group_state) for each in described]
    assert E.NON_EMPTY_GROUP == scene.ask(delete, 2).results[0].error_code
    assert (-1, "Empty") == (a.beat(member_epoch=-1).member_epoch, scene.describe().group_state)
    assert [E.NONE] == scene.commit("", -1, [0])
    assert (E.NONE, E.GROUP_ID_NOT_FOUND) == (
        scene.ask(delete, 2).results[0].error_code,
        scene.describe().error_code,
    )


def test_a_group_whose_last_member_has_left_has_the_assignment_of_its_epoch(scene):
    """KAFKA-20442."""
    a = RawConsumer(scene, "a").join()
    epoch = a.epoch

    a.beat(member_epoch=-1)

    described = scene.describe()
    assert (epoch + 1, epoch + 1) == (described.group_epoch, described.assignment_epoch)
