"""Each protocol withholds exactly the partitions of a reset, also among several topics and members."""

import pytest

from kbroker.groups.classic.withholding import ClassicWithholding, assigned
from kbroker.groups.consumer.member import Current
from kbroker.groups.consumer.withholding import ConsumerWithholding
from kbroker.groups.members import MemberState
from kbroker.protocol.messages import consumer_protocol as m

WITHHELD = {"t": frozenset({1, 2}), "u": frozenset({0})}
each_partition = pytest.mark.parametrize(
    ("topic", "at", "is_withheld"),
    [("t", 0, False), ("t", 1, True), ("t", 2, True), ("u", 0, True), ("u", 1, False), ("v", 0, False)],
)


@pytest.fixture
def classic():
    return ClassicWithholding(
        frozenset((topic, at) for topic, some in WITHHELD.items() for at in some), 1, 0, []
    )


@pytest.fixture
def consumer():
    return ConsumerWithholding(WITHHELD, 1)


def listed(**partitions):
    return [m.TopicPartition(topic=topic, partitions=some) for topic, some in partitions.items()]


def owning(**partitions):
    return m.write(m.ConsumerProtocolSubscription(owned_partitions=listed(**partitions)), 1)


def test_a_classic_assignment_keeps_its_other_partitions_and_its_user_data(classic):
    given = m.ConsumerProtocolAssignment(
        assigned_partitions=listed(t=[0, 1], u=[0], v=[0, 1]), user_data=b"x"
    )

    left = classic.without(m.write(given, 1))

    assert [("t", 0), ("v", 0), ("v", 1)] == assigned(left)
    assert b"x" == m.read(m.ConsumerProtocolAssignment, left).user_data


@each_partition
def test_one_owned_partition_of_one_member_requires_a_new_announcement(classic, topic, at, is_withheld):
    assert not classic.is_confirmed_by([("a", owning())])
    classic.note_announcement()

    subscriptions = [("a", owning()), ("b", owning(other=[1], **{topic: [9, at]})), ("c", owning())]

    assert [not is_withheld] * 2 == [
        classic.is_confirmed_by(each) for each in (subscriptions, subscriptions[:1])
    ]


@each_partition
def test_one_held_partition_delays_the_release(consumer, topic, at, is_withheld):
    assert is_withheld == consumer.includes(topic, at)
    assert is_withheld != consumer.has_released(1, lambda *tp: tp == (topic, at))


def test_partitions_that_nobody_holds_are_released_only_in_a_new_epoch(consumer):
    consumer.last_until(5)

    assert [False, True, True] == [consumer.has_released(epoch, lambda *_: False) for epoch in (4, 5, 6)]


@each_partition
def test_a_member_gets_its_target_except_for_the_withheld_partitions(consumer, topic, at, is_withheld):
    after = consumer.reconcile(Current(), 1, {topic: frozenset({at, 9})}, {}, lambda *_: False)

    expected = ({9}, MemberState.UNRELEASED) if is_withheld else ({at, 9}, MemberState.STABLE)
    assert expected == (set(after.assigned[topic]), after.state)
