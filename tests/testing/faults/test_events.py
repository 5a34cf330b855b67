"""Events in groups, and the passing of time."""

import pytest

from kbroker.testing import FaultyBroker
from kbroker.testing.faults.ageing import oldest_kept_ms
from kbroker.testing.faults.script import Advance
from tests.support import raw_groups
from tests.support.orders import values, write
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of, fetch_request
from tests.support.raw_consumers import RawConsumer, Scene
from tests.support.raw_groups import Group
from tests.support.raw_streams import RawStreamer, StreamsScene

HOUR_MS = 3_600_000
REBALANCE_IN_PROGRESS, UNKNOWN_MEMBER_ID = 27, 25


@pytest.fixture
def group(connect):
    client_ids = iter(["admin", "first", "second"])
    return Group(lambda: connect(next(client_ids)), "billing")


@pytest.mark.parametrize("static", [False, True])
def test_a_rebalance_ends_in_the_next_generation_of_the_same_members(kafka_faults, group, static):
    members = group.settled(2, static=static)
    generation = members[0].generation

    kafka_faults.rebalance("billing")

    assert [REBALANCE_IN_PROGRESS] * 2 == [member.beat() for member in members]
    for member in members:
        member.send_join()
    joined = [member.joined() for member in members]
    assert [generation + 1] * 2 == [each.generation_id for each in joined]
    assert [member.member_id for member in members] == [each.member_id for each in joined[0].members]


@pytest.mark.parametrize("chosen, expired", [({}, 0), ({"client_id": "second"}, 1)])
def test_an_expired_member_can_commit_no_more_and_the_others_rebalance(kafka_faults, group, chosen, expired):
    members = group.settled(2)

    member_id = kafka_faults.expire_member("billing", **chosen)

    assert members[expired].member_id == member_id
    assert UNKNOWN_MEMBER_ID == members[expired].commit("orders", 1)
    assert REBALANCE_IN_PROGRESS == members[1 - expired].beat()


def test_a_consumer_group_gives_up_all_partitions_in_a_rebalance_and_loses_an_expired_member(kafka_faults):
    with Scene(Endpoint(kafka_faults.bootstrap_servers), "billing") as scene:
        member = RawConsumer(scene, "a").join()

        kafka_faults.rebalance("billing")

        assert [(2, 0), (3, 6)] == [
            (member.acknowledge().member_epoch, len(member.partitions)) for _ in range(2)
        ]
        assert "a" == kafka_faults.expire_member("billing")
        assert UNKNOWN_MEMBER_ID == member.beat().error_code


def test_a_streams_group_gives_up_all_tasks_in_a_rebalance_and_loses_an_expired_member(kafka_faults):
    with StreamsScene(Endpoint(kafka_faults.bootstrap_servers), "billing") as scene:
        member = RawStreamer(scene, "a").join()

        kafka_faults.rebalance("billing")

        assert [(2, 0), (3, 6)] == [(member.acknowledge().member_epoch, len(member.active)) for _ in range(2)]
        assert "a" == kafka_faults.expire_member("billing")
        assert UNKNOWN_MEMBER_ID == member.beat().error_code


def test_lost_offsets_stay_lost_and_the_member_stays(kafka_faults, connect, group):
    [member] = group.settled(1)
    kafka_faults.create_topic("topics")  # its subscription
    member.commit("topics", 5)

    kafka_faults.lose_offsets("billing")

    assert ([], 0) == (group.committed(), member.beat())
    kafka_faults.restart()
    assert {} == raw_groups.committed(connect(), "billing")


def test_an_event_without_its_subject_fails_and_names_what_is_there(kafka_faults, group):
    [member] = group.settled(1)

    with pytest.raises(KeyError, match=r"no group 'biling': did you mean 'billing'\?"):
        kafka_faults.rebalance("biling")
    with pytest.raises(KeyError, match="client id 'other': choose among 'first'"):
        kafka_faults.expire_member("billing", client_id="other")
    with pytest.raises(ValueError, match="has no offsets"):
        kafka_faults.lose_offsets("billing")
    member.leave()
    for event in (kafka_faults.rebalance, kafka_faults.expire_member):
        with pytest.raises(ValueError, match="has no members"):
            event("billing")


def test_records_age_by_the_advances_after_their_write(kafka_faults, client):
    kafka_faults.create_topic("short", config={"retention.ms": 48 * HOUR_MS})
    held = []

    for value, hours in [(b"a", 60), (b"b", 30), (b"c", 10), (b"d", 10), (b"e", 0)]:
        write(client, value, topic="short")
        kafka_faults.advance(hours=hours)
        held.append(b"".join(values(kafka_faults, "short")))

    assert [b"", b"b", b"bc", b"cd", b"cde"] == held
    assert 1 == client.ask(fetch_request("short", 0), 12).responses[0].partitions[0].error_code


@pytest.mark.parametrize("config", [{"retention.ms": -1}, {"cleanup.policy": "compact"}])
def test_records_without_a_retention_time_stay(kafka_faults, client, config):
    kafka_faults.create_topic("kept", config=config)
    write(client, b"value", topic="kept")

    kafka_faults.advance(days=1000)

    assert [b"value"] == values(kafka_faults, "kept")


def test_offsets_expire_by_their_age_but_not_those_of_a_live_member(kafka_faults, client, group):
    [member] = group.settled(1)
    kafka_faults.create_topic("topics")
    member.commit("topics", 5)
    raw_groups.commit(client, "old", {("orders", 0): 1})
    kafka_faults.advance(days=4)
    raw_groups.commit(client, "young", {("orders", 0): 2})

    kafka_faults.advance(days=4)

    assert [{}, {("orders", 0): 2}, {("topics", 0): 5}] == [
        raw_groups.committed(client, name) for name in ("old", "young", "billing")
    ]
    assert 0 == member.beat()


def test_offsets_of_a_group_age_from_the_leave_of_its_last_member(kafka_faults, group):
    [member] = group.settled(1)
    kafka_faults.create_topic("topics")
    member.commit("topics", 5)
    kafka_faults.advance(days=30)
    member.leave()

    kafka_faults.advance(days=6)
    assert 1 == len(group.committed())
    kafka_faults.advance(hours=25)
    assert [] == group.committed()


def test_an_idle_producer_is_forgotten_and_a_later_one_is_not(kafka_faults, client):
    def send(producer_id):
        write(client, b"%d" % producer_id, producer_id=producer_id, producer_epoch=0, base_sequence=0)

    send(1)
    kafka_faults.advance(hours=20)
    send(2)
    kafka_faults.advance(hours=20)

    send(1)
    send(2)

    assert [b"1", b"2", b"1"] == values(kafka_faults)


def test_ages_outlive_a_restart_and_follow_the_brokers_options():
    with FaultyBroker(log_retention_hours=10) as broker:
        broker.create_topic("orders")
        with RawClient(address_of(broker.bootstrap_servers)) as client:
            write(client, b"order")
        broker.advance(hours=6)
        broker.restart()
        assert [b"order"] == values(broker)

        broker.advance(hours=6)

        assert [] == values(broker)


def test_an_internal_topic_does_not_age(kafka_faults):
    with RawClient(address_of(kafka_faults.bootstrap_servers), client_id="__admin_client") as client:
        for name in "__share_group_state", "ordinary":
            write(client, b"state", topic=kafka_faults.create_topic(name, config={"retention.ms": HOUR_MS}))

    kafka_faults.advance(hours=2)

    assert [1, 0] == [len(kafka_faults.records(name)) for name in ("__share_group_state", "ordinary")]


def test_the_oldest_timestamp_that_is_kept_is_the_first_within_the_retention():
    advances = [Advance(10, 30, {}), Advance(20, 0, {}), Advance(25, 7, {})]

    def age(timestamp):
        return 40 - timestamp + sum(each.age_ms for each in advances if timestamp <= each.wall_ms)

    for retention in range(90):
        assert min(at for at in range(-60, 41) if age(at) <= retention) == oldest_kept_ms(
            advances, 40, retention
        )
