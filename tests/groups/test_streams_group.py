"""Streams groups in a coordinator that is driven by hand: time, limits, restarts, and what differs from Kafka."""

from math import inf

import pytest

from kbroker.cooperative import run_now
from kbroker.errors import ErrorCode as E
from kbroker.errors import KafkaError
from kbroker.groups.records import group_key
from kbroker.groups.streams import records
from kbroker.groups.streams.endpoints import partitions_by_endpoint
from kbroker.groups.streams.events import StatusCode
from kbroker.groups.streams.layout import TASKS_MAX
from kbroker.groups.streams.member import Endpoint
from kbroker.groups.streams.topology import SUBTOPOLOGIES_MAX, TOPIC_MENTIONS_MAX
from kbroker.protocol.messages.streams_groups import CopartitionGroup
from tests.support.consumer_groups import converge, state_of
from tests.support.groups import newest, write
from tests.support.raw_streams import internal, subtopology
from tests.support.streams_groups import (
    COUNTING,
    REBALANCE_MS,
    SESSION_MS,
    Streamer,
    streams_house,
    topology_of,
)

ALL = [0, 1, 2, 3, 4, 5]


def joined(house, *names, **joining):
    members = [Streamer(house, name, **joining).join() for name in names]
    converge(*members)
    return members


def codes(response):
    return [each.code for each in response.statuses]


def described(house):
    found = house.groups.group("g").description()
    members = sorted((each.id, each.profile, each.current[:3], target) for each, target, _ in found.members)
    return found.state, found.group_epoch, found.assignment_epoch, found.topology.value, members


def test_members_that_start_together_get_one_target_and_ask_as_soon_as_it_is_there():
    house = streams_house(settings={"group.streams.initial.rebalance.delay.ms": "3000"})
    a, b = Streamer(house, "a"), Streamer(house, "b")
    first = a.try_to_join()
    house.clock.advance(1000)
    second = b.try_to_join()
    assert ([StatusCode.ASSIGNMENT_DELAYED], 3050, 2050) == (
        codes(first),
        first.interval_ms,
        second.interval_ms,
    )

    house.clock.advance(2050)

    assert [(5000, [])] * 2 == [((response := each.beat()).interval_ms, codes(response)) for each in (a, b)]
    assert (3, 3, "Stable") == (len(a.active), len(b.active), state_of(house))


def test_a_member_that_waits_for_tasks_asks_often_at_first():
    house = streams_house()
    _, b = *joined(house, "a"), Streamer(house, "b")

    assert 100 == b.try_to_join().interval_ms
    house.clock.advance(20_000)
    assert 2000 == b.beat().interval_ms


def test_a_second_target_waits_for_the_assignment_interval():
    house = streams_house(settings={"group.streams.assignment.interval.ms": "1000"})
    [a] = joined(house, "a")

    assert [StatusCode.ASSIGNMENT_DELAYED] == codes(Streamer(house, "b").try_to_join())
    assert "Assigning" == state_of(house)
    house.clock.advance(1001)
    assert ("Reconciling", [], 3) == (state_of(house), codes(a.beat()), len(a.active))


def test_a_member_that_keeps_a_task_beyond_its_rebalance_timeout_is_removed():
    house = streams_house()
    a, b = *joined(house, "a"), Streamer(house, "b").join()
    a.beat()

    house.clock.advance(REBALANCE_MS + 1)

    assert (E.UNKNOWN_MEMBER_ID, E.NONE, ALL) == (a.beat().error, b.beat().error, b.active)


def test_a_standby_is_promoted_in_one_step_when_its_owners_session_ends():
    house = streams_house(standbys=1)
    a, b = joined(house, "a", "b")
    assert a.active == b.standby
    house.clock.advance(SESSION_MS - 1000)
    b.beat()

    house.clock.advance(2000)
    b.beat()

    assert (ALL, [], "Stable") == (b.active, b.standby, state_of(house))


def test_a_task_that_moves_to_a_new_process_stays_as_a_standby():
    house = streams_house(standbys=1)
    a, _ = *joined(house, "a"), Streamer(house, "b").join()

    a.beat()

    assert (3, ALL) == (len(a.active), sorted(a.active + a.standby))


def test_a_member_that_missed_an_order_to_give_up_tasks_gets_it_again():
    house = streams_house()
    a, _ = *joined(house, "a"), Streamer(house, "b").join()
    a.ask(a.epoch)

    a.acknowledge()

    assert 3 == len(a.active)


def test_a_grown_source_topic_stops_all_tasks_and_names_the_fix(caplog):
    caplog.set_level("INFO")
    house = streams_house()
    [a] = joined(house, "a")
    house.delete_topic("t")
    house.create("t", 8)

    [status] = a.beat().statuses

    assert ([], "NotReady") == (a.active, state_of(house))
    assert status.detail.startswith("Internal topic log has 6 partitions, but the topology needs 8. Reset")
    assert 1 == caplog.text.count(status.detail)


def test_one_member_at_a_time_is_asked_to_create_internal_topics():
    house = streams_house()
    house.delete_topic("log")
    a, b = Streamer(house, "a"), Streamer(house, "b")

    assert [("log", 6)] == [(each.name, each.partitions) for each in a.try_to_join().to_create]
    assert () == b.try_to_join().to_create
    house.clock.advance(1000)
    assert 1 == len(b.beat().to_create)


def test_a_table_may_have_its_input_as_its_changelog():
    house = streams_house()
    house.create("narrow", 2)

    [a] = joined(house, "a", topology=topology_of(subtopology("0", ["t", "narrow"], changelogs=["narrow"])))

    assert ALL == a.active


def test_an_empty_group_takes_another_topology_and_keeps_its_offsets():
    house = streams_house()
    house.create("u", 2)
    [a] = joined(house, "a")
    house.commit("g", {("t", 0): 7}, generation=a.epoch, member="a")
    b = Streamer(house, "b", topology=topology_of(subtopology("0", ["t"]), subtopology("1", ["u"])))
    assert "Stop all existing members first" in b.try_to_join().message

    a.beat(epoch=-1)
    b.join()

    b.house = house = house.again()
    assert (E.NONE, 8, {("t", 0): 7}) == (b.acknowledge().error, len(b.active), house.committed("g"))


def test_the_threads_of_a_process_share_one_endpoint_whose_inputs_may_have_fewer_partitions():
    house = streams_house()
    house.create("narrow", 2)
    merging = topology_of(subtopology("0", ["t", "narrow"]))
    a, _ = joined(house, "a", "b", topology=merging, process_id="p", endpoint=Endpoint("h", 80))

    served = run_now(partitions_by_endpoint(a.beat(endpoints_epoch=-1).hosts))

    assert {("h", 80): ({"t": set(ALL), "narrow": {0, 1}}, {})} == served


def test_a_new_coordinator_lists_the_endpoints_again():
    house = streams_house()
    [a] = joined(house, "a", endpoint=Endpoint("h", 80))
    known = a.beat(endpoints_epoch=-1).endpoints_epoch
    assert None is a.beat(endpoints_epoch=known).hosts

    house.clock.advance(1000)
    a.house = house.again()

    assert a.beat(endpoints_epoch=known).hosts


def test_offsets_of_the_topologys_inputs_do_not_expire_while_the_group_is_stable():
    house = streams_house()
    house.create("old")
    [a] = joined(house, "a")
    long_ago = house.offset(7, commit_ms=0)
    house.commit("g", {("t", 0): long_ago, ("old", 0): long_ago}, generation=a.epoch, member="a")
    [hosted] = house.groups.hosted_groups()

    hosted.shard.expire(hosted, 1000)
    house.settle()

    assert {("t", 0): 7} == house.committed("g")


def test_a_group_whose_members_have_left_sets_no_further_alarm():
    house = streams_house()
    [a] = joined(house, "a")
    a.beat(epoch=-1)

    house.clock.advance(SESSION_MS + 1)

    assert inf == house.groups.group("g").alarm_at


def test_only_offsets_of_the_topologys_subtopologies_are_kept():
    house = streams_house()
    [a] = joined(house, "a")

    a.beat(offsets={("0", 1): 5, ("x" * 3000, 1): 5})

    [(_, _, reported)] = house.groups.group("g").description().members
    assert {("0", 1): 5} == reported.offsets


def test_an_older_topology_epoch_lets_no_other_topology_in():
    house = streams_house()
    joined(house, "a")

    b = Streamer(house, "b", topology=topology_of(subtopology("0", ["u"]), epoch=-1))

    assert E.INVALID_REQUEST == b.try_to_join().error


# -- limits

BEYOND = subtopology("0", ["t"])
BEYOND.copartition_groups = [CopartitionGroup(source_topics=[-1])]
INVALID = {
    "subtopologies": [subtopology(str(n), ["t"]) for n in range(SUBTOPOLOGIES_MAX + 1)],
    "refers to topics more than": [subtopology("0", ["t"] * (TOPIC_MENTIONS_MAX + 1))],
    "the same id": [subtopology("0", ["t"]), subtopology("0", ["u"])],
    "does not read any topic": [subtopology("0")],
    "the subtopology does not read": [BEYOND],
    "cannot have -1 partitions": [subtopology("0", reads=[internal("r", -1)])],
    "both a source topic": [subtopology("0", ["t"], reads=["t"])],
    "part of a cycle": [
        subtopology("0", reads=["r"], writes=["s"]),
        subtopology("1", reads=["s"], writes=["r"]),
    ],
}


@pytest.mark.parametrize("words", INVALID)
def test_an_invalid_topology_is_refused_with_its_fault(words):
    with pytest.raises(KafkaError, match=words) as raised:
        topology_of(*INVALID[words])

    assert E.STREAMS_INVALID_TOPOLOGY == raised.value.code


TOO_LARGE = {
    f"may have at most {TASKS_MAX}": {
        "topology": topology_of(subtopology("0", reads=[internal("r", 2**31 - 1)]))
    },
    "tasks would take more than": {"topology": topology_of(subtopology("0", reads=[internal("r", 1000)]))},
    "topology exceeds": {
        "topology": topology_of(subtopology("0", ["t"], changelogs=[internal("log", a="x" * 9000)]))
    },
    "ids and tags exceed": {"tags": (("zone", "x" * 5000),)},
}


@pytest.mark.parametrize("words", TOO_LARGE)
def test_a_member_that_is_too_large_is_refused_and_leaves_the_classic_group_alone(words):
    house = streams_house(topic={"max.message.bytes": "8000"})
    house.commit("g", {("t", 0): 7})

    response = Streamer(house, "a", **TOO_LARGE[words]).try_to_join()

    assert (True, "classic") == (words in response.message, house.groups.group("g").kind), response
    assert ALL == Streamer(house, "b").join().active


def test_a_full_group_refuses_new_members_but_not_its_own():
    house = streams_house(settings={"group.streams.max.size": "1"})
    [a] = joined(house, "a")

    assert (E.GROUP_MAX_SIZE_REACHED, E.NONE) == (
        Streamer(house, "b").try_to_join().error,
        a.try_to_join().error,
    )


# -- from the log


def test_members_go_on_in_the_middle_of_a_rebalance_after_a_crash():
    house = streams_house(standbys=1)
    a, b = *joined(house, "a", tags=(("zone", "1"),), endpoint=Endpoint("h", 80)), Streamer(house, "b").join()
    a.beat()
    before = described(house)

    a.house = b.house = house = house.again(crash="none")

    assert before == described(house) == described(write(streams_house(), reversed(newest(house).items())))
    converge(a, b)
    assert (before[1], ALL, a.active) == (a.epoch, sorted(a.active + b.active), b.standby)


def test_a_group_that_was_loaded_before_its_topics_were_known_becomes_ready():
    house = streams_house()
    [a] = joined(house, "a")
    a.house = late = streams_house()
    late.delete_topic("log")
    a.house = late = write(late, newest(house).items())
    late.state.deleted.clear()  # so that the topic gets its old id
    late.create("log", 6)

    assert ([], ALL) == (codes(a.beat()), a.active)


def test_a_deleted_group_leaves_no_record():
    house = streams_house()
    [a] = joined(house, "a")
    a.beat(epoch=-1)

    assert {"g": E.NONE} == house.delete("g")
    assert {None} == set(newest(house).values())


@pytest.mark.parametrize("is_deleted", [False, True])
def test_records_that_an_older_version_left_lose_against_its_classic_group(is_deleted):
    """An older version ignored the records of a streams group in a directory of Kafka's, and wrote no tombstones."""
    house, old = streams_house(), streams_house()
    joined(house, "a")
    old.stable("g", "t")

    house = write(house, [(group_key("g"), None)] if is_deleted else newest(old).items())

    assert ([] if is_deleted else ["classic"]) == [each.kind for each in house.listed()[1]]
    assert {key for key, value in newest(house).items() if value is not None} <= {group_key("g")}


@pytest.mark.parametrize("value", [None, COUNTING.value[:-3], COUNTING.value.replace(b"log", b"l g")])
def test_a_group_without_a_valid_topology_keeps_its_offsets(value):
    house = streams_house()
    [a] = joined(house, "a")
    house.commit("g", {("t", 0): 7}, generation=a.epoch, member="a")

    a.house = house = write(house, [(records.topology("g", COUNTING)[0], value)])

    assert ("classic", {("t", 0): 7}) == (house.groups.group("g").kind, house.committed("g"))
    assert ALL == a.join().active
