"""A group between the classic and the consumer protocol, and classic members in a consumer group."""

import pytest

from kbroker.errors import ErrorCode as E
from kbroker.groups.events import Heartbeat, Leave, LeavingMember, Protocol, Sync
from kbroker.protocol.messages import consumer_protocol as m
from tests.support.consumer_groups import Consumer, consumer_house, converge, state_of

ALL = [0, 1, 2, 3, 4, 5]


def assignment(partitions, user_data=None):
    topics = [m.TopicPartition(topic="t", partitions=partitions)]
    return m.write(m.ConsumerProtocolAssignment(assigned_partitions=topics, user_data=user_data), 1)


class Classic:
    """A classic consumer of "t". A cooperative one keeps its partitions while it joins."""

    def __init__(self, house, *, cooperative=False, **fields):
        self.house, self.cooperative, self.fields = house, cooperative, fields
        self.id, self.generation, self.partitions = "", -1, []

    def join(self):
        owned = [m.TopicPartition(topic="t", partitions=self.partitions)] if self.cooperative else []
        metadata = m.write(m.ConsumerProtocolSubscription(topics=["t"], owned_partitions=owned), 1)
        given = {"protocols": (Protocol("range", metadata),), "session_timeout_ms": 90_000} | self.fields
        return self.house.join("g", self.id, **given)

    def rejoin(self, own=b""):
        [joined] = self.join()
        assert E.NONE == joined.error
        self.id, self.generation = joined.member_id, joined.generation
        responses = []
        self.house.groups.handle(
            "g", Sync(responses.append, self.generation, self.id, None, None, None, ((self.id, own),))
        )
        self.house.settle()
        read = m.read(m.ConsumerProtocolAssignment, responses[0].assignment)
        self.partitions = [each for topic in read.assigned_partitions for each in topic.partitions]
        return self

    def beat(self):
        responses = []
        self.house.groups.handle("g", Heartbeat(responses.append, self.generation, self.id, None))
        self.house.settle()
        return responses[0].error


def kind_of(house):
    return house.groups.group("g").kind


@pytest.fixture
def house():
    return consumer_house()


def test_an_eager_member_keeps_its_partitions_through_an_upgrade_until_it_joins_again(house):
    old = Classic(house).rejoin(assignment(ALL))

    new = Consumer(house, "new").join()
    old.house = new.house = house = house.again()

    assert ("consumer", [], E.REBALANCE_IN_PROGRESS) == (kind_of(house), new.partitions, old.beat())
    assert [E.NONE] == house.commit("g", {("t", 5): 1}, generation=old.generation, member=old.id)
    old.rejoin()
    new.beat()
    assert ([0, 1, 2], [3, 4, 5], E.NONE) == (old.partitions, new.partitions, old.beat())


def test_a_member_syncs_with_the_selected_protocol_after_an_upgrade_although_it_prefers_another(house):
    metadata = m.write(m.ConsumerProtocolSubscription(topics=["t"]), 1)
    sticky, ranged = Protocol("cooperative-sticky", metadata), Protocol("range", metadata)
    leader = Classic(house, protocols=(sticky,)).rejoin(assignment(ALL))
    joining = Classic(house, protocols=(ranged, sticky)).join()
    leader.rejoin(assignment([0, 1, 2]))
    [joined], responses = joining, []
    assert "cooperative-sticky" == joined.protocol_name

    Consumer(house, "new").join()
    sync = Sync(
        responses.append, joined.generation, joined.member_id, None, "consumer", joined.protocol_name, ()
    )
    house.groups.handle("g", sync)
    house.settle()

    assert ("consumer", E.REBALANCE_IN_PROGRESS) == (kind_of(house), responses[0].error)


def test_a_cooperative_member_joins_twice_to_give_up_partitions(house):
    old = Classic(house, cooperative=True).rejoin(assignment(ALL))
    new = Consumer(house, "new").join()

    old.rejoin()
    new.beat()
    assert ([0, 1, 2], [], E.REBALANCE_IN_PROGRESS) == (old.partitions, new.partitions, old.beat())

    old.rejoin()
    new.beat()
    assert ([3, 4, 5], "Stable") == (new.partitions, state_of(house))


def test_partitions_that_a_cooperative_member_is_giving_up_are_not_free_at_an_upgrade(house):
    old = Classic(house, cooperative=True).rejoin(assignment(ALL))
    old.rejoin(assignment([0]))

    assert [] == Consumer(house, "new").join().partitions


def test_a_classic_member_is_asked_to_join_again_once_its_partitions_are_free(house):
    new = Consumer(house, "new").join()
    old = Classic(house).rejoin()
    assert ([], E.NONE) == (old.partitions, old.beat())

    converge(new)

    assert E.REBALANCE_IN_PROGRESS == old.beat()
    assert [3, 4, 5] == old.rejoin().partitions


def test_a_classic_member_that_does_not_join_again_is_removed_after_its_rebalance_timeout(house):
    old = Classic(house, rebalance_timeout_ms=20_000).rejoin(assignment(ALL))
    new = Consumer(house, "new").join()
    old.beat()

    house.clock.advance(20_100)

    new.beat()
    assert (E.UNKNOWN_MEMBER_ID, ALL) == (old.beat(), new.partitions)


def test_joins_that_wait_at_an_upgrade_are_asked_for_again(house):
    Classic(house).rejoin(assignment(ALL))
    waiting = Classic(house).join()

    Consumer(house, "new").join()

    assert [E.REBALANCE_IN_PROGRESS] == [each.error for each in waiting]


@pytest.mark.parametrize("how", ["leaves", "expires"])
def test_a_group_is_downgraded_with_its_offsets_when_the_last_new_member_is_gone(house, how):
    old, new = Classic(house).rejoin(assignment(ALL)), Consumer(house, "new").join()
    old.rejoin()
    house.commit("g", {("t", 0): 7}, generation=old.generation, member=old.id)

    if how == "leaves":
        new.beat(epoch=-1)
    else:
        house.clock.advance(46_000)

    assert (E.REBALANCE_IN_PROGRESS, "classic") == (old.beat(), kind_of(house))
    assert ALL == old.rejoin(assignment(ALL)).partitions
    house = house.again()
    assert ("classic", 1, {("t", 0): 7}) == (
        kind_of(house),
        house.groups.group("g").members,
        house.committed("g"),
    )


def test_a_group_rebalances_although_its_coordinator_ends_right_after_the_downgrade(house):
    old, new = Classic(house).rejoin(assignment(ALL)), Consumer(house, "new").join()
    old.rejoin()
    new.beat(epoch=-1)

    old.house = house = house.again()
    house.clock.advance(60_000)
    old.beat()
    house.clock.advance(31_000)

    assert E.REBALANCE_IN_PROGRESS == old.beat()


def test_a_downgrade_and_an_upgrade_behind_one_write_leave_a_consumer_group_in_the_log(house):
    old, first = Classic(house).rejoin(assignment(ALL)), Consumer(house, "first").join()
    second = Consumer(house, "second")

    first.send(rack_id="a write that is under way")
    first.send(epoch=-1)
    house.groups.handle("g", Leave(lambda _: None, (LeavingMember(old.id, None),)))
    second.send(**second.join_fields())
    house.settle()

    assert (ALL, "consumer") == (second.partitions, kind_of(house.again()))


def test_a_static_member_changes_its_protocol_in_both_directions_and_keeps_its_partitions(house):
    Classic(house, instance_id="i").rejoin(assignment(ALL))

    new = Consumer(house, "new", instance_id="i").join()
    assert (ALL, 1) == (new.partitions, house.groups.group("g").members)

    new.beat(epoch=-2, instance_id="i")
    [joined] = Classic(house, instance_id="i").join()
    assert (E.NONE, "classic") == (joined.error, kind_of(house))


def with_static_member(house):
    """Return the other member of a stable classic group of two. The static member "i" has partitions 3 to 5."""
    other = Classic(house).rejoin(assignment(ALL))
    Consumer(house, "first", instance_id="i").join().beat(epoch=-2, instance_id="i")
    other.rejoin()
    Consumer(house, "second", instance_id="i").join().beat(epoch=-2, instance_id="i")
    assert ([3, 4, 5], "classic") == (Classic(house, instance_id="i").rejoin().partitions, kind_of(house))
    return other


def test_a_static_member_that_changes_its_protocol_rebalances_nobody_else(house):
    other = with_static_member(house)
    other.house = house = house.again()
    assert (E.NONE, 2) == (other.beat(), house.groups.group("g").members)

    new = Consumer(house, "new", instance_id="i").join()
    other.house = house = house.again()

    assert ([3, 4, 5], E.NONE, "Stable") == (new.partitions, other.beat(), state_of(house))


def test_an_upgrade_by_a_static_member_assigns_the_partitions_that_nobody_has(house):
    Classic(house, instance_id="i").rejoin(assignment([0, 1]))

    assert ALL == Consumer(house, "new", instance_id="i").join().partitions


def test_a_downgrade_by_a_static_member_rebalances_a_group_that_has_not_reached_its_target(house):
    Classic(house).rejoin(assignment(ALL))
    Consumer(house, "new", instance_id="i").join().beat(epoch=-2, instance_id="i")

    Classic(house, instance_id="i").join()

    assert ("classic", "PreparingRebalance") == (kind_of(house), house.groups.group("g").state)


@pytest.mark.parametrize(
    ("policy", "fields", "own", "why"),
    [
        ("disabled", {}, assignment(ALL), "migration.policy"),
        ("DOWNGRADE", {}, assignment(ALL), "migration.policy"),
        ("upgrade", {"protocol_type": "connect"}, assignment(ALL), "embedded protocol"),
        ("upgrade", {}, assignment(ALL, b"sticky"), "custom assignor"),
        ("upgrade", {"protocols": (Protocol("range", b"\0"),)}, assignment(ALL), "the message is truncated"),
    ],
)
def test_an_upgrade_that_cannot_be_is_refused_and_leaves_the_group_alone(policy, fields, own, why):
    house = consumer_house(settings={"group.consumer.migration.policy": policy})
    old, new = Classic(house, **fields).rejoin(own), Consumer(house, "new")

    response = new.beat(**new.join_fields())

    assert (E.GROUP_ID_NOT_FOUND, True, E.NONE) == (response.error, why in response.message, old.beat())


def test_without_a_downgrade_classic_members_go_on_in_the_consumer_group():
    house = consumer_house(settings={"group.consumer.migration.policy": "upgrade"})
    old = Classic(house).rejoin(assignment(ALL))

    Consumer(house, "new").join().beat(epoch=-1)

    assert (E.REBALANCE_IN_PROGRESS, ALL, "consumer") == (old.beat(), old.rejoin().partitions, kind_of(house))


@pytest.mark.parametrize(
    "policy, error, members",
    [
        ("disabled", E.INCONSISTENT_GROUP_PROTOCOL, 1),
        ("DISABLED", E.INCONSISTENT_GROUP_PROTOCOL, 1),
        ("upgrade", E.NONE, 2),
        ("downgrade", E.NONE, 2),
    ],
)
def test_a_classic_member_joins_a_consumer_group_unless_migration_is_disabled(policy, error, members):
    house = consumer_house(settings={"group.consumer.migration.policy": policy})
    Consumer(house, "new").join()

    [joined] = Classic(house).join()

    assert (error, members) == (joined.error, house.groups.group("g").members)


def test_an_empty_group_changes_its_kind_whatever_the_policy_and_keeps_its_offsets():
    house = consumer_house(settings={"group.consumer.migration.policy": "disabled"})
    house.commit("g", {("t", 0): 7})

    Consumer(house, "new").join().beat(epoch=-1)
    house = house.again()
    assert "consumer" == kind_of(house)

    Classic(house).rejoin(assignment(ALL))
    house = house.again()
    assert ("classic", {("t", 0): 7}) == (kind_of(house), house.committed("g"))


@pytest.mark.parametrize(
    "fields",
    [
        {"protocol_type": "connect"},
        {"protocols": (Protocol("other", b""),)},
        {"protocols": (Protocol("range", b"?"),)},
    ],
)
def test_a_classic_member_that_does_not_fit_a_consumer_group_is_refused(house, fields):
    new = Consumer(house, "new").join()
    Classic(house).rejoin()

    [joined] = Classic(house, **fields).join()

    assert (E.INCONSISTENT_GROUP_PROTOCOL, 2) == (joined.error, new.house.groups.group("g").members)


def test_a_subscription_of_a_later_version_is_read_as_the_last_known_one():
    later = b"\0\x09" + m.write(m.ConsumerProtocolSubscription(topics=["t"], rack_id="r"), 3)[2:] + b"more"

    read = m.read(m.ConsumerProtocolSubscription, later)

    assert (["t"], "r") == (read.topics, read.rack_id)
