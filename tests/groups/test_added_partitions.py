"""The coordinator commits offset 0 in added partitions, for the groups that already read the topic."""

from contextlib import closing

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

from kbroker import is_compiled
from kbroker.cluster.commands import CreatePartitions, MorePartitions
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.config import groups as group_config
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.coordinator import ADDITION_SECONDS
from kbroker.groups.events import Commit, Offset
from kbroker.replication.partition import Partition
from kbroker.replication.transaction_rules import EndMarker, Permit
from kbroker.testing import Broker
from tests.support.consumer_groups import Consumer, consumer_house
from tests.support.in_memory_broker import NODE
from tests.support.streams_groups import Streamer, streams_house
from tests.support.waiting import LIMIT_S, eventually

OLD, QUIET, NEW = ("t", 0), ("t", 1), ("t", 2)


@pytest.fixture
def house():
    return consumer_house(2)


def grow(house, count=1, *, settle=True):
    topic = house.state.topics["t"]
    house.do(CreatePartitions([MorePartitions(topic.id, len(topic.partitions), [(NODE,)] * count)]))
    if settle:
        house.settle()


def reader(house, group="g", *, stops=False, offset=5):
    member = Consumer(house, "a", group).join()
    assert [ErrorCode.NONE] == house.commit(group, {OLD: offset}, generation=member.epoch, member="a")
    if stops:
        member.beat(epoch=-1)
    return member


def reload(house):
    house.groups.shards.serving("g").state_log.read_anew()


def refuse(*_):
    raise KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS)


def pass_seconds(house, seconds):
    house.clock.advance(int(seconds * 1000))
    house.settle()


@pytest.mark.parametrize("kind", ["classic", "consumer", "streams", "stopped"])
def test_a_reader_gets_a_stored_offset_0_only_in_the_added_partitions(kind):
    house = streams_house(2) if kind == "streams" else consumer_house(2)
    if kind == "classic":
        joined = house.stable("g", "t")
        house.commit("g", {OLD: 5}, generation=joined.generation, member=joined.member_id)
    elif kind == "streams":
        house.commit("g", {OLD: 5}, generation=Streamer(house, "a").join().epoch, member="a")
    else:
        reader(house, stops=kind == "stopped")

    grow(house, 2)

    assert {OLD: 5, NEW: 0, ("t", 3): 0} == house.committed("g") == house.again().committed("g")


def test_the_new_offset_has_the_commit_time_but_not_the_metadata_of_the_newest_offset(house):
    member = reader(house, offset=house.offset(5, commit_ms=1000))
    newest = house.offset(9, commit_ms=2000, metadata="mine", leader_epoch=3)
    house.commit("g", {QUIET: newest}, generation=member.epoch, member="a")

    grow(house)

    expected = Offset(0, -1, "", 2000, -1, house.state.topics["t"].wire_id)
    assert {NEW: expected} == house.groups.fetch("g", [NEW]).offsets


def test_other_groups_get_no_offsets(house):
    house.create("u")
    Consumer(house, "a", "never commits").join()
    other = Consumer(house, "a", "commits elsewhere").join()
    house.commit("commits elsewhere", {("u", 0): 1}, generation=other.epoch, member="a")
    house.commit("never had members", {OLD: 1})
    reader(house, "read a deleted topic", offset=house.offset(1, topic_id=b"\1" * 16))

    grow(house)
    reader(house, "starts later")

    assert [] == [each.group_id for each in house.listed()[1] if NEW in house.committed(each.group_id)]


@pytest.mark.parametrize("settle", [True, False], ids=["committed", "pending"])
def test_an_offset_in_a_new_partition_is_not_replaced(house, settle):
    member = reader(house)
    house.commit("g", {NEW: 3}, generation=member.epoch, member="a", settle=settle)

    grow(house, 2)

    assert {OLD: 5, NEW: 3, ("t", 3): 0} == house.committed("g")


@pytest.mark.parametrize("commits, expected", [(True, 3), (False, 0)])
def test_an_open_transactions_offset_is_replaced_only_after_an_abort(house, commits, expected):
    reader(house, stops=True)
    permit = Permit(7, 0, house.get(GROUPS_TOPIC).new_guard(7))
    house.groups.commit("g", Commit(lambda _: None, -1, "", None, ((*NEW, house.offset(3)),), permit))
    grow(house, 2)
    assert {OLD: 5, ("t", 3): 0} == house.committed("g")

    house.groups.write_marker(0, EndMarker(7, 0, commits, 0, False), lambda _: None)
    house.settle()
    pass_seconds(house, 2)

    assert expected == house.committed("g")[NEW]


def test_a_negative_offset_is_replaced_even_after_a_failed_write(house, monkeypatch):
    reader(house, stops=True)
    house.commit("g", {NEW: -1})
    with monkeypatch.context() as failing:
        failing.setattr(Partition, "append_own", refuse)
        grow(house)

    pass_seconds(house, 2)

    assert {OLD: 5, NEW: 0} == house.committed("g")


def test_a_member_that_asks_before_the_offset_is_committed_gets_0(house):
    house.create("u", 3)
    reader(house)

    grow(house, settle=False)

    assert {OLD: 5} == house.committed("g")
    found = house.groups.fetch("g", [QUIET, NEW, ("u", 2)]).offsets
    assert {NEW: 0} == {at: each.offset for at, each in found.items()}


def test_a_deleted_offset_stays_deleted(house):
    reader(house, stops=True)
    grow(house)

    house.forget("g", NEW)
    pass_seconds(house, 5)

    assert {} == house.groups.fetch("g", [NEW]).offsets == house.again().groups.fetch("g", [NEW]).offsets


def test_more_partitions_than_one_step_of_work_get_their_offsets(house):
    reader(house, stops=True)

    grow(house, 1500)

    assert 1501 == len(house.committed("g"))


def test_only_the_stopped_groups_that_committed_last_get_offsets_beyond_the_limit(house, monkeypatch, caplog):
    monkeypatch.setattr(group_config, "STOPPED_OFFSETS_MAX", 4)
    for group, commit_ms in {"running": 1, "oldest": 2, "newest": 4, "older": 3}.items():
        reader(house, group, stops=group != "running", offset=house.offset(5, commit_ms=commit_ms))

    grow(house, 2)

    started = {each.group_id for each in house.listed()[1] if NEW in house.committed(each.group_id)}
    assert {"running", "newest", "older"} == started
    assert "groups may skip records in added partitions topic=t groups=1 first=oldest" in caplog.text


def test_a_shard_that_is_loading_applies_the_addition_afterwards(house):
    reader(house)
    reload(house)

    grow(house)

    assert {OLD: 5, NEW: 0} == house.committed("g")


def test_a_shard_that_is_loaded_much_later_does_not_rewind_a_later_group(house):
    grow(house)
    reader(house, stops=True)
    pass_seconds(house, ADDITION_SECONDS)

    reload(house)
    house.settle()

    assert {OLD: 5} == house.committed("g")


@pytest.mark.parametrize(
    "seconds, expected",
    [(3, {OLD: 5, NEW: 0}), (int(ADDITION_SECONDS) + 2, {OLD: 5})],
    ids=["briefly", "for long"],
)
@pytest.mark.skipif(is_compiled(), reason="patches a compiled class")
def test_a_failed_write_is_retried_for_two_minutes(house, monkeypatch, caplog, seconds, expected):
    reader(house, stops=True)
    with monkeypatch.context() as failing:
        failing.setattr(Partition, "append_own", refuse)
        grow(house)
        for _ in range(seconds):
            pass_seconds(house, 1)
        assert {OLD: 5} == house.committed("g")

    pass_seconds(house, 2)

    assert expected == house.committed("g")
    assert (NEW not in expected) == ("groups may skip records in added partitions" in caplog.text)


@pytest.mark.parametrize(
    ("meanwhile", "expected"),
    [
        ("nothing", {OLD: 5, NEW: 3, ("t", 3): 0}),
        ("offsets deleted", {}),
        ("group deleted", {}),
        ("topic recreated", {OLD: 1}),
    ],
)
@pytest.mark.skipif(is_compiled(), reason="patches a compiled class")
def test_a_retry_fills_the_remaining_gaps_of_a_group_that_still_reads_the_topic(
    house, monkeypatch, meanwhile, expected
):
    for group in "other", "g":
        reader(house, group, stops=True)
    house.commit("g", {NEW: 3})
    with monkeypatch.context() as failing:
        failing.setattr(Partition, "append_own", refuse)
        grow(house, 2)

    if meanwhile == "offsets deleted":
        house.forget("g", OLD, NEW)
    elif meanwhile == "group deleted":
        house.delete("g")
    elif meanwhile == "topic recreated":
        house.delete_topic("t")
        house.create("t", 4)
        house.settle()
        house.commit("g", {OLD: 1})
    pass_seconds(house, 2)

    assert expected == house.committed("g") == house.again().committed("g")


def test_a_topic_that_is_deleted_at_once_leaves_no_offsets(house):
    reader(house)

    grow(house, settle=False)
    house.delete_topic("t")
    house.settle()

    assert {} == house.committed("g") == house.again().committed("g")


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_stock_consumer_that_starts_at_the_end_reads_the_first_record_of_an_added_partition(protocol):
    with Broker() as broker:
        broker.create_topic("t", 1)
        servers = {"bootstrap.servers": broker.bootstrap_servers}
        options = servers | {"group.id": "g", "group.protocol": protocol}
        with closing(confluent_kafka.Consumer(options)) as consumer:
            consumer.subscribe(["t"])
            eventually(lambda: consumer.poll(0.05) or consumer.assignment(), "the consumer has joined")
            consumer.commit(offsets=[confluent_kafka.TopicPartition("t", 0, 0)], asynchronous=False)
        admin = AdminClient(servers)
        admin.create_partitions([NewPartitions("t", 2)])["t"].result(LIMIT_S)
        broker.produce("t", "first", partition=1)

        with closing(confluent_kafka.Consumer(options)) as consumer:
            consumer.subscribe(["t"])

            assert b"first" == eventually(lambda: consumer.poll(0.05), "a record arrives").value()
