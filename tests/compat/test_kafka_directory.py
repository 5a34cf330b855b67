"""A log directory that Apache Kafka wrote goes on with kbroker: same records, same offsets, same identities."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from kbroker.protocol.messages import streams_groups
from kbroker.protocol.messages.groups import DescribeGroupsRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.compat.driver import Client, Record
from tests.compat.registry import ALL_CODECS
from tests.compat.scenario import sample
from tests.compat.successor import Successor
from tests.support import raw_groups, raw_streams
from tests.support.clients import require
from tests.support.long import long_except
from tests.support.peers import Certificates, free_ports
from tests.support.peers import Endpoint as At
from tests.support.raw_client import RawClient, address_of, fetch_request, stored
from tests.support.raw_consumers import RawConsumer, Scene
from tests.support.raw_groups import Group
from tests.support.raw_share import ACCEPT, REJECT, RELEASE, Queue
from tests.support.raw_streams import RawStreamer, StreamsScene, word_count
from tests.support.waiting import eventually
from tools import kafka
from tools.kafka import Kafka

MANY, SMALL, ONE = "many-partitions", "small.segments", "one_producer"
PARTITIONS = {MANY: 3, SMALL: 1, ONE: 1}
SEGMENT_BYTES = 1024 * 1024
DELETED_BEFORE = 7
DUMP = "org.apache.kafka.tools.DumpLogSegments"
NOT_LED = {3, 5, 6}  # unknown topic or partition, leader not available, not leader


def remove_own_folders(data_dir):
    """Prepare a rollback as docs/moving.md describes, because Kafka takes each folder for a partition."""
    for folder in [data_dir / "cluster", *data_dir.glob("trash"), *data_dir.glob("*-trash")]:
        shutil.rmtree(folder)


@contextmanager
def kafka_and_successor(
    folder: Path, certificates: Certificates, config: dict[str, str] | None = None
) -> Iterator[tuple[Kafka, At, Successor]]:
    """A running Kafka, its address, and a kbroker for its directory and port that is not started yet."""
    why = kafka.missing()
    require("Apache Kafka", (why or "").partition(": ")[2], found=why is None)
    broker = Kafka(port=free_ports(1)[0], folder=folder / "kafka", config=config, short_lived=True)
    broker.start()
    successor = Successor(folder / "kbroker", certificates, broker.data_dir, broker.port)
    successor.settings |= config or {}
    try:
        yield broker, At(broker.bootstrap_servers), successor
    finally:
        successor.close()
        broker.close()


@dataclass(frozen=True, slots=True)
class Seen:
    """What clients see of the topics."""

    ids: dict[str, bytes]
    ends: dict[tuple[str, int], tuple[Any, Any]]  # earliest and latest offset
    records: dict[tuple[str, int], list[tuple[int | None, Record]]]
    by_time: dict[int, Any]  # offsets in one partition


def look(client: Client, at: At) -> Seen:
    """Everything, by one client."""
    ends, records = {}, {}
    for topic, count in PARTITIONS.items():
        for partition in range(count):
            first, last = (
                client.offset(at, topic, when, partition=partition) for when in ("earliest", "latest")
            )
            assert first is not None
            assert last is not None
            read = client.consume(at, topic, first, last - first, partition=partition)
            ends[topic, partition] = (first, last)
            records[topic, partition] = [(record.offset, record) for record in read]
    times = [record.timestamp or 0 for _, record in records[MANY, 0]]
    by_time = {time: client.offset(at, MANY, time) for time in (0, *times[::9], max(times), max(times) + 1)}
    return Seen({topic: id_and_epochs(at, topic)[0] for topic in PARTITIONS}, ends, records, by_time)


def id_and_epochs(at: At, topic: str) -> tuple[bytes, list[int]]:
    """A topic's id, and its partitions' leader epochs."""
    with RawClient(address_of(at.servers)) as raw:
        asked = MetadataRequest(topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=False)
        [found] = raw.ask(asked, 12).topics
    partitions = sorted(found.partitions, key=lambda each: each.partition_index)
    return bytes(found.topic_id), [each.leader_epoch for each in partitions]


def led(at: At, topics: dict[str, int]) -> None:
    """Wait for the leaders of these numbers of partitions: Kafka answers a creation, and serves, before they lead."""
    with RawClient(address_of(at.servers)) as raw:

        def is_led(topic: str, partition: int) -> bool:
            [found] = raw.ask(fetch_request(topic, partition=partition), 12).responses[0].partitions
            return found.error_code not in NOT_LED

        for topic, count in topics.items():
            for partition in range(count):
                eventually(partial(is_led, topic, partition), equals=True)


def fill(client: Client, at: At) -> None:
    """Every codec in several partitions, several segments, deleted records, an idempotent producer."""
    client.create(at, MANY, partitions=PARTITIONS[MANY])
    client.create(at, SMALL, segment_bytes=str(SEGMENT_BYTES))
    client.create(at, ONE)
    led(at, PARTITIONS)
    for codec in ALL_CODECS:
        for partition in range(PARTITIONS[MANY]):
            client.produce(at, MANY, sample(client), partition=partition, codec=codec)
    for number in range(5):
        client.produce(at, SMALL, [Record(key=b"%d" % number, value=bytes([number]) * 90_000)] * 8)
    client.produce(
        at, ONE, [Record(value=b"%d" % number) for number in range(50)], idempotent=True, tiny=True
    )
    client.call("delete_records", at, topic=MANY, partition=1, offset=DELETED_BEFORE)


@pytest.mark.parametrize("end", long_except([Kafka.stop, Kafka.kill], Kafka.kill), ids=["stopped", "killed"])
def test_a_directory_of_kafkas_is_served_and_written_on(
    end: Callable[[Kafka], None], helper: Client, certificates: Certificates, tmp_path: Path
) -> None:
    with kafka_and_successor(tmp_path, certificates) as (broker, at, successor):
        fill(helper, at)
        broker.stop()
        broker.start()  # its leader epochs rise, and no record shows it
        led(at, PARTITIONS)
        before = look(helper, at)
        epochs = {topic: id_and_epochs(at, topic)[1] for topic in PARTITIONS}
        end(broker)

        successor.start()

        assert before == look(helper, at)
        assert (DELETED_BEFORE, 100) == before.ends[MANY, 1]
        assert len(list(broker.data_dir.glob(f"{SMALL}-0/*.log"))) > 2
        now = {topic: id_and_epochs(at, topic)[1] for topic in PARTITIONS}
        for topic, old in epochs.items():
            assert all(was < is_ for was, is_ in zip(old, now[topic], strict=True)), f"{topic}: {old}, {now}"

        more = [Record(value=b"more %d" % number) for number in range(20)]
        assert list(range(100, 120)) == helper.produce(at, MANY, more, partition=2, codec="zstd")
        # a new producer: its id must not be one that Kafka gave out
        assert list(range(50, 70)) == helper.produce(at, ONE, more, idempotent=True, tiny=True)
        successor.restart()

        after = look(helper, at)
        assert before.ids == after.ids
        for where, old_records in before.records.items():
            assert old_records == after.records[where][: len(old_records)]
        assert [record.value for record in more] == [got.value for _, got in after.records[MANY, 2][100:]]
        assert 70 == len(after.records[ONE, 0])


@pytest.mark.parametrize("client", ["java"], indirect=True)
def test_an_idempotent_producer_goes_on_from_kafka_to_kbroker(
    client: Client, helper: Client, certificates: Certificates, tmp_path: Path
) -> None:
    """The same address and directory: to a client it was a restart."""
    with kafka_and_successor(tmp_path, certificates) as (broker, at, successor):
        helper.create(at, ONE)
        led(at, {ONE: 1})
        records = [Record(value=b"%d" % number) for number in range(200)]
        producing = client.begin_produce(
            at, ONE, records, idempotent=True, tiny=True, pause_ms=50, give_up_ms=150_000
        )
        with RawClient(address_of(at.servers)) as raw:
            eventually(lambda: bool(stored(raw, ONE)), equals=True)
        broker.stop()
        assert not producing.done(), producing.result()

        successor.start()

        producing.result(160)
        read = helper.consume(at, ONE, "earliest", 200)
        assert [record.value for record in records] == [record.value for record in read]
        assert 200 == helper.offset(at, ONE, "latest")


def test_a_share_group_goes_on_from_kafka_to_kbroker(certificates: Certificates, tmp_path: Path) -> None:
    with kafka_and_successor(tmp_path, certificates) as (broker, at, successor):
        with Queue(at, "jobs") as queue:
            queue.produce(10, 5)
            worker = queue.worker()
            worker.take(max_records=10)
            assert 0 == worker.acknowledge((0, 1, ACCEPT), (3, 3, RELEASE), (5, 6, REJECT), (9, 9, ACCEPT))
            before, epoch = queue.progress(), queue.described().group_epoch
            broker.kill()

        successor.start()

        with Queue(at, queue.name, topic_id=queue.topic_id) as queue:
            assert (before, 10) == (queue.progress(), queue.lag())
            described = queue.described()
            assert (epoch, [worker.id]) == (
                described.group_epoch,
                [each.member_id for each in described.members],
            )
            assert 0 == queue.heartbeat(worker.id, worker.epoch).error_code
            assert [(2, 2, 1), (3, 3, 2), (4, 4, 1), (7, 8, 1), (10, 14, 1)] == queue.worker().take()


@pytest.mark.long
def test_kafka_takes_a_share_group_back_whose_list_has_tags_of_kbroker(
    certificates: Certificates, tmp_path: Path
) -> None:
    """The group's second partition is an added one, and a member has named a topic that does not exist."""
    with kafka_and_successor(tmp_path, certificates) as (broker, at, successor):
        with Queue(at, "jobs") as queue:
            queue.worker().leave()
            queue.grow(2)
            queue.produce(3, partition=1)
        broker.stop()
        successor.start()

        with Queue(at, queue.name, topic_id=queue.topic_id) as queue:
            eventually(lambda: queue.heartbeat("bob", 0, ["jobs", "missing"]).assignment.topic_partitions)
            anne = queue.worker()
            assert [(0, 2, 1)] == anne.take(partition=1)
            assert 0 == anne.acknowledge((0, 0, ACCEPT), partition=1)
        successor.stop()
        remove_own_folders(broker.data_dir)
        broker.start()

        with Queue(at, queue.name, topic_id=queue.topic_id) as queue:
            eventually(lambda: queue.progress(1), equals=(1, 2), despite=AssertionError)


def found(raw: RawClient, *groups: str) -> None:
    """Wait for the groups' coordinator: Kafka makes the topic of groups first."""
    for name in groups:
        Group(lambda: raw, name)


@pytest.mark.parametrize("end", long_except([Kafka.stop, Kafka.kill], Kafka.stop), ids=["stopped", "killed"])
def test_groups_of_a_kafka_directory_resume_at_their_offsets(
    end: Callable[[Kafka], None], helper: Client, certificates: Certificates, tmp_path: Path
) -> None:
    """Offsets, and a member in its generation; then a restart of our own."""
    with kafka_and_successor(tmp_path, certificates) as (broker, at, successor):
        helper.create(at, MANY, partitions=3)
        led(at, {MANY: 3})
        for partition in range(3):
            helper.produce(at, MANY, [Record(value=b"v")] * 5, partition=partition)
        with RawClient(address_of(at.servers)) as raw:
            found(raw, "of one", "simple")
            joined = raw_groups.join(raw, "of one", b"all of it")
            assert 0 == raw_groups.commit(raw, "of one", {(MANY, 0): 1, (MANY, 1): 2}, joined)
            assert 0 == raw_groups.commit(raw, "of one", {(MANY, 1): 3}, joined)
            assert 0 == raw_groups.commit(raw, "simple", {(MANY, 2): 4})
        end(broker)

        for _ in range(2):
            successor.start()
            with RawClient(address_of(at.servers)) as raw:
                found(raw, "of one", "simple")
                assert {(MANY, 0): 1, (MANY, 1): 3} == raw_groups.committed(raw, "of one")
                assert {(MANY, 2): 4} == raw_groups.committed(raw, "simple")
                assert 0 == raw_groups.beat(raw, "of one", joined)
                [described] = raw.ask(DescribeGroupsRequest(groups=["of one"]), 5).groups
                assert ("Stable", "range") == (described.group_state, described.protocol_data)
                assert [b"all of it"] == [each.member_assignment for each in described.members]
                assert 0 == raw_groups.commit(raw, "of one", {(MANY, 1): 3}, joined)
            successor.stop()


def test_a_kafka_directory_with_consumer_groups_is_taken_over(
    certificates: Certificates, tmp_path: Path
) -> None:
    """In the middle of a rebalance, with a pattern, a static member and offsets. Then Kafka reads what kbroker wrote."""
    at_once = {"group.consumer.assignment.interval.ms": "0"}
    with kafka_and_successor(tmp_path, certificates, at_once) as (broker, at, successor):
        with Scene(at, "orders") as scene:
            a = RawConsumer(
                scene, "a", instance_id="i", subscribed_topic_names=[], subscribed_topic_regex="ord.*"
            ).join()
            eventually(lambda: (a.beat().error_code, len(a.partitions)), equals=(0, 6))
            assert [0] == scene.commit("a", a.epoch, [0])
            b = RawConsumer(scene, "b").join()
            eventually(lambda: (a.beat().error_code, len(a.partitions)), equals=(0, 3))
            before, kept = scene.describe(), a.partitions
        broker.stop()
        successor.start()

        with Scene(at, "orders") as scene:
            a.scene = b.scene = scene
            assert _members_of(before) == _members_of(scene.describe())
            assert ((0, [7]), 0, []) == (scene.fetch(None, -1, 0), b.beat().error_code, b.partitions)
            assert [0, 0] == [member.acknowledge().error_code for member in (a, b)]
            assert (kept, [0, 1, 2, 3, 4, 5]) == (a.partitions, sorted(a.partitions + b.partitions))
        successor.stop()
        logs = [each for each in broker.data_dir.glob("__consumer_offsets-*/*.log") if each.stat().st_size]
        dumped = kafka.run(DUMP, "--offsets-decoder", "--files", ",".join(map(str, logs))).stdout
        assert '"classicMemberMetadata":null' in dumped
        assert f'"assignmentEpochs":[{b.epoch},{b.epoch},{b.epoch}]' in dumped


@pytest.mark.long
def test_a_kafka_directory_with_a_streams_group_is_taken_over_and_given_back(
    certificates: Certificates, tmp_path: Path
) -> None:
    """In the middle of a rebalance, with standbys, a static member and offsets. Kafka then goes on with our records."""
    config = raw_streams.QUICK | {
        "group.streams.num.standby.replicas": "1",
        "group.streams.session.timeout.ms": "60000",
    }
    with kafka_and_successor(tmp_path, certificates, config) as (broker, at, successor):
        with StreamsScene(at, "orders") as scene:
            endpoint = streams_groups.Endpoint(host="a.example", port=80)
            a = RawStreamer(scene, "a", word_count("orders"), instance_id="i").join()
            raw_streams.settle(a)
            a.beat(user_endpoint=endpoint)  # Kafka answers -1 to an endpoint while topics are missing
            raw_streams.settle(a)
            assert [0] == scene.commit("a", a.epoch, [0])
            b = RawStreamer(scene, "b", word_count("orders")).join()
            eventually(lambda: (a.beat().error_code, len(a.active)), equals=(0, 6))
            before, kept = scene.describe(), a.active
        broker.stop()
        successor.start()

        with StreamsScene(at, "orders") as scene:
            a.scene = b.scene = scene
            assert _streamers_of(before) == _streamers_of(scene.describe())
            assert ((0, [7]), 0, []) == (scene.fetch(None, -1, 0), b.beat().error_code, b.active)
            raw_streams.settle(a, b)
            assert (kept, 12, 6) == (a.active, len({*a.active, *b.active}), len(a.standby + b.standby))
            c = RawStreamer(scene, "c", word_count("orders")).join()
            assert (0, 4) == (a.beat().error_code, len(a.active))
            before = scene.describe()
        successor.stop()
        remove_own_folders(broker.data_dir)
        broker.start()

        with StreamsScene(at, "orders") as scene:
            a.scene = b.scene = c.scene = scene
            assert _streamers_of(before) == _streamers_of(scene.describe())
            raw_streams.settle(a, b, c)
            assert [4, 4, 4] == [len(each.active) for each in (a, b, c)]


def _streamers_of(group: Any) -> Any:
    def tasks(assignment: Any) -> Any:
        return raw_streams.pairs(assignment.active_tasks), raw_streams.pairs(assignment.standby_tasks)

    return (
        group.group_state,
        group.group_epoch,
        {
            each.member_id: (
                each.instance_id,
                each.member_epoch,
                each.process_id,
                each.user_endpoint,
                tasks(each.assignment),
                tasks(each.target_assignment),
            )
            for each in group.members
        },
    )


def _members_of(group: Any) -> dict[str, Any]:
    def partitions(assignment: Any) -> list[int]:
        return sorted(at for each in assignment.topic_partitions for at in each.partitions)

    return {
        each.member_id: (
            each.instance_id,
            each.member_epoch,
            each.subscribed_topic_regex,
            partitions(each.assignment),
            partitions(each.target_assignment),
        )
        for each in group.members
    }
