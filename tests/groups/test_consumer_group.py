"""Consumer groups in a coordinator: epochs, timers, patterns, commits, and writes that are slow or fail."""

import errno

import pytest

from kbroker.cluster.commands import AlterConfigs, ConfigChange, CreatePartitions, MorePartitions
from kbroker.config.alter import ConfigOp
from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode as E
from kbroker.groups.consumer.heartbeats import WAITING_INTERVAL_MS
from kbroker.groups.deadlines import REMOVALS_PER_TICK
from kbroker.groups.events import Now, Tick
from kbroker.regex import classes
from tests.support.consumer_groups import (
    REBALANCE_MS,
    SESSION_MS,
    Consumer,
    consumer_house,
    converge,
    state_of,
    tps_of,
)
from tests.support.in_memory_broker import NODE

SET = 0


@pytest.fixture
def house():
    return consumer_house()


def wait(house, ms):
    house.clock.advance(ms)
    house.settle()


def configure(house, **values):
    ops = [ConfigOp(name.replace("_", "."), SET, str(value)) for name, value in values.items()]
    house.do(AlterConfigs([ConfigChange(ResourceType.GROUP, "g", ops)]))


def test_a_partition_is_not_assigned_before_its_owner_gave_it_up(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    assert (2, [0, 1, 2, 3, 4, 5], 3, []) == (a.epoch, a.partitions, b.epoch, b.partitions)

    a.beat()
    b.beat()
    assert (2, [0, 1, 2], [], "Reconciling") == (a.epoch, a.partitions, b.partitions, state_of(house))

    a.acknowledge()
    b.beat()
    assert (3, [3, 4, 5], "Stable") == (a.epoch, b.partitions, state_of(house))


def test_null_owned_partitions_do_not_acknowledge_a_revocation(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()

    for member in (a, a, a, b):
        member.beat(owned=None)

    assert (2, []) == (a.epoch, b.partitions)


def lose_response(member, **fields):
    """Send a heartbeat whose response never reaches the member, and return that response."""
    known = member.epoch, member.assignment
    response = member.beat(**fields)
    member.epoch, member.assignment = known
    return response


@pytest.mark.parametrize("restart", [False, True])
def test_a_revocation_is_resent_until_the_member_acknowledges_it(house, restart):
    a = Consumer(house, "a").join()
    Consumer(house, "b").join()
    for _ in range(2):
        lose_response(a)
    if restart:
        a.house = house.again(crash="none")
        lose_response(a)

    a.acknowledge()
    assert (2, [0, 1, 2]) == (a.epoch, a.partitions)

    assert [None, None] == [a.acknowledge().assignment, a.beat().assignment]


def test_the_revocation_of_a_whole_topic_is_resent():
    house = consumer_house(partitions=1)
    house.create("u", 1)
    a = Consumer(house, "a", topics=frozenset("tu")).join()
    converge(a)
    Consumer(house, "b", topics=frozenset("u")).join()
    assert {("t", 0)} == tps_of(house, lose_response(a).assignment)

    a.acknowledge()

    assert {("t", 0)} == tps_of(house, a.assignment)


@pytest.mark.parametrize("restart", [False, True])
def test_released_partitions_are_resent_until_the_member_acknowledges_them(house, restart):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    converge(a)
    for _ in range(2):
        lose_response(b)
    if restart:
        b.house = house.again(crash="none")

    b.acknowledge()
    assert (3, [3, 4, 5]) == (b.epoch, b.partitions)

    assert [None, None] == [b.acknowledge().assignment, b.beat().assignment]


def test_an_acknowledged_assignment_is_repeated_only_once_after_a_restart(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    converge(a, b)

    b.house = house.again(crash="none")

    assert [b.assignment, None] == [b.beat().assignment, b.beat().assignment]


def test_an_assignment_is_resent_to_a_member_that_repeats_its_previous_epoch(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    converge(a, b)
    b.beat(epoch=-1)
    assert 4 == lose_response(a, owned=a.assignment).epoch

    a.acknowledge()

    assert (4, [0, 1, 2, 3, 4, 5], None) == (a.epoch, a.partitions, a.beat().assignment)


def test_a_missed_assignment_is_resent_with_a_new_epoch_that_does_not_change_it(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    converge(a)
    lose_response(b)
    Consumer(house, "c", topics=frozenset({"other"})).join()

    b.beat()

    assert (4, [3, 4, 5], None) == (b.epoch, b.partitions, b.beat().assignment)


def test_a_member_that_leaves_without_acknowledging_its_assignment_is_forgotten(house):
    a, _ = Consumer(house, "a").join(), Consumer(house, "b").join()
    roster = house.groups.group("g")._state.roster
    a.beat()
    assert ["a"] == list(roster.resending)

    a.beat(epoch=-1)

    assert {} == roster.resending


def test_a_member_that_waits_for_partitions_is_told_a_short_interval(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    assert WAITING_INTERVAL_MS == b.responses[-1].interval_ms

    converge(a, b)

    assert 5000 == b.responses[-1].interval_ms


def test_a_steady_heartbeat_writes_nothing_and_is_answered_at_once(house):
    a = Consumer(house, "a").join()
    written = len(house.log_of("g"))

    a.send()

    assert (2, None) == (len(a.responses), a.responses[-1].assignment)
    house.settle()
    assert written == len(house.log_of("g"))


def test_two_heartbeats_in_one_turn_do_not_share_a_partition_and_wait_for_the_disk(house):
    a, b = Consumer(house, "a"), Consumer(house, "b")

    for member in (a, b):
        member.send(**member.join_fields())
    assert [] == a.responses + b.responses

    house.settle()
    assert ([0, 1, 2, 3, 4, 5], []) == (a.partitions, b.partitions)


def test_a_silent_member_is_removed_after_the_groups_own_session_timeout(house):
    configure(house, consumer_session_timeout_ms=50_000, consumer_heartbeat_interval_ms=7000)
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    converge(a, b)

    wait(house, 49_000)
    assert (7000, [3, 4, 5]) == (b.beat().interval_ms, b.partitions)
    wait(house, 1100)

    b.beat()
    assert (E.UNKNOWN_MEMBER_ID, 6) == (a.beat().error, len(b.partitions))


def test_many_silent_members_are_removed_in_several_steps(house):
    for number in range(REMOVALS_PER_TICK + 5):
        Consumer(house, f"m{number}").join()
    [hosted] = house.groups.hosted_groups()

    hosted.group.handle(Tick(), Now(house.clock.monotonic() + 100, 0))

    assert (5, True) == (hosted.group.members, hosted.group.alarm_at <= house.clock.monotonic() + 100)


def test_a_groups_override_stays_within_bounds_that_have_changed(house):
    configure(house, consumer_heartbeat_interval_ms=15_000)

    again = house.again(**{"group.consumer.max.heartbeat.interval.ms": "9000"})

    assert 9000 == Consumer(again, "a").join().responses[0].interval_ms


def test_a_member_that_does_not_give_up_partitions_is_removed_after_its_rebalance_timeout(house, caplog):
    caplog.set_level("INFO")
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    a.beat()

    wait(house, REBALANCE_MS - 1000)
    assert E.NONE == a.beat().error
    wait(house, 1100)

    b.beat()
    assert (E.UNKNOWN_MEMBER_ID, 6) == (a.beat().error, len(b.partitions))
    assert "within its rebalance timeout" in caplog.text
    assert "(b) joins" in caplog.text


def test_a_static_member_that_does_not_return_loses_its_partitions_after_a_session(house):
    a, b = Consumer(house, "a", instance_id="i").join(), Consumer(house, "b").join()
    converge(a, b)
    a.beat(epoch=-2, instance_id="i")

    wait(house, SESSION_MS - 1000)
    b.beat()
    assert 3 == len(b.partitions)
    wait(house, 1100)

    b.beat()
    assert 6 == len(b.partitions)


def test_targets_are_an_assignment_interval_apart():
    house = consumer_house(settings={"group.consumer.assignment.interval.ms": "1000"})
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    assert (2, "Assigning") == (b.epoch, state_of(house))

    a.beat(topics=frozenset())
    assert [] == a.partitions, "a topic is taken from a member that has left it, before the next target"
    wait(house, 1000)

    converge(a, b)
    assert (4, 6) == (b.epoch, len(b.partitions))


def test_the_brokers_assignment_interval_changes_while_a_group_runs(house):
    Consumer(house, "a").join()
    name = "group.consumer.assignment.interval.ms"

    house.settings.apply_dynamic("", {name: "5000"})
    house.do(AlterConfigs([ConfigChange(ResourceType.BROKER, "", [ConfigOp(name, SET, "5000")])]))

    assert (2, "Assigning") == (Consumer(house, "b").join().epoch, state_of(house))


def test_members_follow_topics_that_are_created_grown_and_deleted(house):
    a = Consumer(house, "a", topics=frozenset({"later"})).join()
    house.create("other")
    assert 2 == a.beat().epoch

    house.create("later", 1)
    assert (3, [0]) == (a.beat().epoch, a.partitions)
    house.do(CreatePartitions([MorePartitions(house.state.topics["later"].id, 1, [(NODE,)])]))
    assert (4, [0, 1]) == (a.beat().epoch, a.partitions)
    house.delete_topic("later")
    converge(a)
    assert (5, []) == (a.epoch, a.partitions)


def test_the_assignor_that_most_members_name_is_used(house):
    Consumer(house, "a", assignor="range").join()
    assert "range" == house.groups.group("g").description().assignor

    for name in "bc":
        Consumer(house, name, assignor="uniform").join()

    assert "uniform" == house.groups.group("g").description().assignor


def test_a_full_group_refuses_newcomers_but_not_the_successor_of_a_static_member():
    house = consumer_house(settings={"group.consumer.max.size": "1"})
    Consumer(house, "a", instance_id="i").join().beat(epoch=-2, instance_id="i")
    late = Consumer(house, "b")

    assert E.GROUP_MAX_SIZE_REACHED == late.beat(**late.join_fields()).error
    assert 6 == len(Consumer(house, "c", instance_id="i").join().partitions)


def test_a_subscription_that_fits_no_batch_is_refused_and_leaves_the_group_alone():
    house = consumer_house(topic={"max.message.bytes": "4000"})
    a = Consumer(house, "a").join()

    response = a.beat(topics=frozenset(f"topic-{number}" for number in range(1000)))

    assert (E.INVALID_REQUEST, True) == (response.error, "Subscribe with a pattern" in response.message)
    assert (2, 6) == (a.beat().epoch, len(a.partitions))


# -- patterns


def test_a_pattern_matches_whole_names_and_follows_new_topics(house):
    for name in ("logs.a", "old.logs.a"):
        house.create(name)
    a = Consumer(house, "a", pattern=r"logs\..*").join()
    assert {("logs.a", 0)} == tps_of(house, a.assignment)

    house.create("logs.b")
    wait(house, 1000)
    converge(a)
    assert {("logs.a", 0), ("logs.b", 0)} == tps_of(house, a.assignment)

    a.beat(pattern="")
    converge(a)
    assert (set(), frozenset()) == (tps_of(house, a.assignment), house.groups.group("g").subscribed())


def test_a_pattern_leaves_out_topics_that_its_member_may_not_describe(house):
    house.create("u")

    a = Consumer(house, "a", pattern="t|u", may_describe="u".__eq__).join()

    assert {("u", 0)} == tps_of(house, a.assignment)


def test_a_slow_pattern_does_not_stop_the_loop(house):
    for number in range(20):
        house.create(f"{'a' * 240}{number}")
    a = Consumer(house, "a", pattern="((.?){30}){30}7")

    a.send(**a.join_fields())
    assert frozenset() == house.groups.group("g").subscribed()

    house.settle()
    converge(a)
    assert 2 == len(a.assignment)


def test_a_stored_pattern_finds_new_topics_after_a_restart(house):
    a = Consumer(house, "a", pattern=r"(?i)T|\pL{3}").join()
    a.house = house.again()
    a.house.create("new")
    wait(a.house, 2000)

    converge(a)

    assert {"t", "new"} == a.house.groups.group("g").subscribed()


def test_a_stored_pattern_in_the_syntax_of_a_later_version_keeps_its_topics(house, monkeypatch):
    with monkeypatch.context() as later:
        later.setitem(classes.UNICODE, "Later", classes.ANY)
        a = Consumer(house, "a", pattern=r"\p{Later}").join()
    a.house = house.again()
    wait(a.house, 2000)

    converge(a)

    assert 6 == len(a.partitions)


# -- offsets


def commit(member, epoch, *partitions):
    house = member.house
    offset = house.offset(1, topic_id=house.state.topics["t"].id.bytes)
    [error] = house.commit(
        "g", {("t", each): offset for each in partitions}, generation=epoch, member=member.id
    )
    return error


def test_a_commit_with_an_older_epoch_counts_for_partitions_held_since(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    converge(a, b)
    b.beat(epoch=-1)
    converge(a)
    a.house = house.again()

    assert (4, E.NONE) == (a.epoch, commit(a, 2, 0, 1))
    assert E.STALE_MEMBER_EPOCH == commit(a, 2, 2, 3), "one stale partition refuses the whole commit"
    assert {("t", 0): 1, ("t", 1): 1} == a.house.committed("g")


def test_offsets_of_subscribed_topics_stay_and_an_empty_group_expires_with_its_offsets():
    house = consumer_house(
        settings={"offsets.retention.minutes": "1", "offsets.retention.check.interval.ms": "10000"}
    )
    a = Consumer(house, "a").join()
    commit(a, a.epoch, 0)
    for _ in range(9):
        wait(house, 10_000)
        a.beat()
    assert ({("t", 0): 1}, {"g": E.NON_EMPTY_GROUP}) == (house.committed("g"), house.delete("g"))
    assert (E.GROUP_SUBSCRIBED_TO_TOPIC,) == house.forget("g", ("t", 0))[0].partitions

    a.beat(epoch=-1)
    wait(house, 71_000)

    assert (E.NONE, []) == house.again().listed()


def test_a_deletion_right_behind_the_last_leave_removes_every_record(house):
    a = Consumer(house, "a", pattern="t").join()

    a.send(epoch=-1)

    assert {"g": E.NONE} == house.delete("g")
    assert {None} == set({each.key: each.value for each in house.log_of("g")}.values())


# -- writes that fail


def no_space(what, path):
    return errno.ENOSPC if what == "append" else None


def test_a_failed_write_is_repeated_before_any_member_hears_of_its_change(house):
    a, b = Consumer(house, "a").join(), Consumer(house, "b").join()
    a.beat()
    classic = house.stable("classic")
    house.disk.fail = no_space

    assert {E.NOT_COORDINATOR} == {a.acknowledge().error, b.beat().error}
    assert [] == b.partitions

    house.disk.fail = None
    wait(house, 5000)
    b.beat(**b.join_fields() | {"epoch": b.epoch})
    assert [3, 4, 5] == b.partitions
    assert classic.member_id == house.groups.describe("classic").members[0].member_id
    assert house.groups.group("g").description() == house.again().groups.group("g").description()


def test_members_that_subscribe_alike_share_one_set_of_names_also_after_a_restart(house):
    for name in "ab":
        Consumer(house, name).join()

    def sets_of(house):
        return {id(member.profile.topics) for member, _ in house.groups.group("g").description().members}

    assert (1, 1) == (len(sets_of(house)), len(sets_of(house.again())))


def test_ten_thousand_partitions_are_assigned_in_slices_while_members_come_and_go():
    house = consumer_house(10_000, fsync=False)
    a, b, c = (
        Consumer(house, "a", instance_id="i"),
        Consumer(house, "b"),
        Consumer(house, "c", instance_id="i"),
    )

    a.send(**a.join_fields())
    assert "Assigning" == state_of(house)
    b.send(**b.join_fields())
    a.send(epoch=-2, instance_id="i")
    c.send(**c.join_fields())
    house.settle()
    converge(b, c)

    assert (5000, list(range(10_000))) == (len(b.partitions), sorted(b.partitions + c.partitions))
    assert house.groups.group("g").description() == house.again().groups.group("g").description()
