"""A record that would fit no batch refuses its member with the reason. Other members and groups notice nothing."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.cluster.commands import AlterConfigs, ConfigChange, CreatePartitions, MorePartitions
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.config.alter import ConfigOp
from kbroker.config.options import ResourceType
from kbroker.coordination.record_building import size_of
from kbroker.errors import ErrorCode as E
from kbroker.groups import refusals
from kbroker.groups.classic.kind import GROUP_BATCHES_MAX
from kbroker.groups.consumer import records as consumer_records
from kbroker.groups.consumer import state
from kbroker.groups.consumer.member import Current
from kbroker.groups.events import Protocol
from kbroker.groups.held import held_from
from kbroker.groups.kinds import SHARE
from kbroker.groups.records import value_of
from kbroker.groups.share import records as share_records
from kbroker.groups.share.events import LEAVE_EPOCH, ChangePartitions, Member, ShareHeartbeat
from kbroker.protocol.messages import consumer_group_records as c
from kbroker.protocol.messages import share_group_records as s
from tests.support.consumer_groups import Consumer, consumer_house, converge, state_of
from tests.support.in_memory_broker import NODE

BATCH_BYTES = 2000
SET = 0
CURE = "raise max.message.bytes of __consumer_offsets"


@pytest.fixture
def house():
    """A coordinator with small batches. Its one shard must never be loaded again."""
    house = consumer_house(
        settings={"group.share.assignment.interval.ms": "0"}, topic={"max.message.bytes": str(BATCH_BYTES)}
    )
    neighbour = Consumer(house, "neighbour", group="other").join()
    group = house.groups.group("other")
    yield house
    assert group is house.groups.group("other")
    assert E.NONE == neighbour.acknowledge().error


def grow(house, name, partitions):
    topic = house.state.topics[name]
    more = [(NODE,)] * (partitions - len(topic.partitions))
    house.do(CreatePartitions([MorePartitions(topic.id, len(topic.partitions), more)]))


def assert_refused(response, words):
    assert E.INVALID_REQUEST == response.error
    assert words in response.message
    assert CURE in response.message


# -- share groups


def share_beat(house, member_id, *topics, epoch=0):
    responses = []
    house.groups.handle(
        "g", ShareHeartbeat(responses.append, member_id, epoch, frozenset(topics) or None), SHARE
    )
    house.settle()
    return responses[0]


def test_a_share_consumer_whose_topics_fit_no_list_is_refused_and_the_others_stay(house):
    names = [f"{number}".rjust(20, "x") for number in range(60)]
    for name in names:
        house.create(name)
    small = share_beat(house, "small", "t")
    large = share_beat(house, "large", *names)

    assert_refused(share_beat(house, "large", epoch=large.epoch), "list of the share group's topics")
    for _ in range(2):
        small = share_beat(house, "small", "t", epoch=small.epoch)
    assert [frozenset(range(6))] == list(small.assignment.values())
    assert (1, small.assignment) == (
        house.groups.group("g").members,
        house.groups.group("g").listing.partitions,
    )


def test_of_share_consumers_that_join_together_the_one_that_needs_less_room_stays(house):
    house.create("wide", 460)
    responses = []
    for member_id, name in (("first", "absent"), ("a", "wide"), ("b", "t")):
        house.groups.handle("g", ShareHeartbeat(responses.append, member_id, 0, frozenset({name})), SHARE)
    house.settle()
    share_beat(house, "first", "absent")

    assert E.INVALID_REQUEST == share_beat(house, "a", "wide").error
    assert E.NONE == share_beat(house, "b", "t").error


@pytest.mark.parametrize("is_new", [False, True])
def test_a_share_consumer_is_refused_when_its_topic_comes_or_grows_later(house, is_new):
    if not is_new:
        house.create("late")
    share_beat(house, "a", "late")
    house.create("late", 600) if is_new else grow(house, "late", 600)

    assert E.NONE == share_beat(house, "a", "late").error
    assert_refused(share_beat(house, "a", "late"), "list of the share group's topics")
    assert "Empty" == state_of(house)


def test_start_offsets_of_partitions_that_fit_no_list_are_refused(house):
    wide, responses = house.create("wide", 600).id.bytes, []

    house.groups.handle(
        "g", ChangePartitions(responses.append, {wide: frozenset(range(600))}, creates=True), SHARE
    )

    assert_refused(responses[0], "list of the share group's topics")
    assert None is house.groups.group("g")


def test_a_share_group_goes_on_after_the_limit_was_lowered_below_its_records(house):
    house.create("wide", 400)
    share_beat(house, "a", "wide")
    lower = [ConfigOp("max.message.bytes", SET, "1000")]
    house.do(AlterConfigs([ConfigChange(ResourceType.TOPIC, GROUPS_TOPIC, lower)]))
    responses = []

    assert [400] == [len(some) for some in share_beat(house, "a", "wide").assignment.values()]
    share_beat(house, "a", epoch=LEAVE_EPOCH)
    house.groups.handle("g", ChangePartitions(responses.append), SHARE)
    house.settle()
    assert E.NONE == responses[0].error


# -- consumer groups


def test_a_member_whose_partitions_fit_no_batch_is_refused_and_no_other_loses_any(house):
    house.create("wide", 300)
    small = Consumer(house, "small").join()
    large = Consumer(house, "large", topics=frozenset({"t", "wide"}))

    assert_refused(large.beat(**large.join_fields()), "member's partition assignment would exceed")
    assert list(range(6)) == small.partitions
    assert None is small.acknowledge().assignment
    assert (1, "Stable") == (house.groups.group("g").members, state_of(house))


def test_a_member_whose_topic_grows_hears_the_reason_at_its_next_heartbeat(house):
    house.create("late")
    small, large = (
        Consumer(house, "small").join(),
        Consumer(house, "large", topics=frozenset({"late"})).join(),
    )
    converge(small, large)
    grow(house, "late", 300)

    converge(small)

    assert_refused(large.beat(), "member's partition assignment would exceed")
    assert E.UNKNOWN_MEMBER_ID == large.beat().error
    assert (6, "Stable") == (len(small.partitions), state_of(house))


def test_a_classic_member_of_a_consumer_group_is_refused_too(house):
    house.create("wide", 300)
    Consumer(house, "small").join()

    [refused] = house.join("g", topics=["wide"])

    assert (E.INVALID_REQUEST, 1) == (refused.error, house.groups.group("g").members)


def test_the_members_of_a_pattern_whose_matches_come_to_fit_no_batch_are_refused(house):
    small, a, b = (
        Consumer(house, id, pattern=each).join() for id, each in zip("sab", ("t", "x.*", "x.*"), strict=True)
    )
    for number in range(9):
        house.create(f"{number}".rjust(249, "x"))
    house.clock.advance(1000)

    assert_refused(a.beat(), "9 topics that the pattern matches")
    assert_refused(b.beat(), "9 topics that the pattern matches")
    converge(small)
    assert (6, "Stable") == (len(small.partitions), state_of(house))


def test_the_matches_of_all_patterns_of_a_group_have_a_limit(house, monkeypatch):
    monkeypatch.setattr(state, "MATCHES_MAX", 2)
    for member_id, pattern in (("a", "t"), ("b", "t|b"), ("same", "t")):
        Consumer(house, member_id, pattern=pattern).join()
    third = Consumer(house, "c", pattern="t|c")

    response = third.beat(**third.join_fields())

    assert (E.INVALID_REQUEST, True) == (response.error, "match more than 2 topics" in response.message)


def test_a_group_keeps_a_limited_number_of_reasons():
    kept = refusals.Refusals()
    for number in range(refusals.REFUSALS_MAX + 1):
        kept.add(str(number), "why")

    kept.check("0")
    with pytest.raises(Exception, match="why"):
        kept.check("1")


# -- classic groups


def test_a_classic_member_whose_subscription_fits_no_batch_does_not_disturb_its_group(house, caplog):
    house.stable("g", "t")

    [refused] = house.join("g", protocols=(Protocol("range", bytes(BATCH_BYTES + 1)),))

    assert (E.MESSAGE_TOO_LARGE, "Stable") == (refused.error, state_of(house))
    assert CURE in caplog.text


def test_a_classic_assignment_that_fits_no_batch_is_refused_and_logged(house, caplog):
    [joined] = house.join("g", topics=["t"])

    [synced] = house.sync("g", joined, bytes(BATCH_BYTES))

    assert (E.UNKNOWN_SERVER_ERROR, True) == (synced.error, CURE in caplog.text)


def test_the_metadata_of_all_members_of_a_classic_group_has_a_limit(house):
    protocols = (Protocol("range", bytes(BATCH_BYTES)),)
    [[first], *_] = [house.join("g", protocols=protocols) for _ in range(GROUP_BATCHES_MAX)]

    assert [E.MESSAGE_TOO_LARGE] == [each.error for each in house.join("g", protocols=protocols)]
    assert [E.NONE] == [each.error for each in house.join("g", first.member_id, protocols=protocols)]


# -- the sizes that these checks rest on

PARTITIONS = st.frozensets(st.integers(0, 999), min_size=1, max_size=5) | st.sampled_from(
    [31, 32, 126, 127, 5000]
).map(lambda count: frozenset(range(count)))
ASSIGNMENTS = st.dictionaries(st.binary(min_size=16, max_size=16), PARTITIONS, max_size=3)


@settings(max_examples=40)
@given(ASSIGNMENTS, ASSIGNMENTS)
def test_records_of_partitions_have_the_bytes_of_the_general_encoder_and_their_stated_size(one, other):
    topics = [c.TargetPartitions(topic_id=id, partitions=sorted(some)) for id, some in one.items()]
    assigned, revoking = held_from(one, 7), held_from(other, 5)
    held = [
        [
            c.HeldPartitions(topic_id=id, partitions=[*some], assignment_epochs=[*some.values()])
            for id, some in each.items()
        ]
        for each in (assigned, revoking)
    ]
    target = consumer_records.TARGETS.part("g", "m", one)

    assert (
        value_of(c.TargetValue(topic_partitions=topics))
        == target[1]
        == share_records.TARGETS.part("g", "m", one)[1]
    )
    assert (
        value_of(
            c.CurrentValue(
                member_epoch=8,
                previous_member_epoch=-1,
                state=1,
                assigned_partitions=held[0],
                partitions_pending_revocation=held[1],
            )
        )
        == consumer_records.current("g", "m", Current(8, -1, 1, assigned, revoking))[1]
    )
    assert (
        value_of(s.ShareCurrentValue(member_epoch=8, previous_member_epoch=3, assigned_partitions=topics))
        == share_records.current("g", Member("m", epoch=8, previous_epoch=3, assigned=one))[1]
    )
    assert size_of(
        [consumer_records.current("g", "m", Current(assigned=assigned))]
    ) <= consumer_records.held_bytes(target, one)
