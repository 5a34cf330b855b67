"""No kind of consumer gets a batch that the broker has found to be damaged, and each can be moved past it."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer

from kbroker.cli import main
from kbroker.errors import ErrorCode
from kbroker.protocol.messages import OWN_SOFTWARE
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from kbroker.protocol.messages.own import DescribeDamageRequest
from kbroker.protocol.records import split_batches
from kbroker.testing import Broker
from tests.support.acls import AUTHORIZER, allow, deny, set_acls
from tests.support.console import Visitor, console
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of, fetch_request
from tests.support.raw_share import Queue, configure
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

# The values are large enough to be sent straight from the file.
VALUES = [b"amount=%d00" % number + b" " * 300_000 for number in range(1, 4)]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """A broker that was restarted after its scrubber had found a flipped bit at offset 1 of `orders` and `compacted`."""
    data, scrubbing = (
        tmp_path_factory.mktemp("data"),
        {"kbroker.scrub.interval.ms": 1000, "kbroker.scrub.bytes.per.second": 1 << 30},
    )
    with Broker(scrubbing, data_dir=data) as running:
        for topic, policy in (("orders", "delete"), ("compacted", "compact")):
            running.create_topic(topic, config={"cleanup.policy": policy})
            for value in VALUES:
                running.produce(topic, value, key=value[:10])
        running.restart()
        for path in running.data_dir.glob("[oc]*-0/*.log"):
            with path.open("r+b") as file:
                file.seek(path.read_bytes().rindex(b"amount=200"))
                file.write(b"amount=600")
        eventually(lambda: len(list(running.data_dir.glob("*/check-crcs"))) == 2)
    options = AUTHORIZER | {"allow.everyone.if.no.acl.found": "true", "kbroker.scrub.bytes.per.second": 0}
    with Broker(options, data_dir=data) as restarted:
        yield restarted


each_software = pytest.mark.parametrize(
    "software, error", [(OWN_SOFTWARE, ErrorCode.KAFKA_STORAGE_ERROR), ("apache-kafka-java", 0), (None, 0)]
)


def connected(broker, software):
    client = RawClient(address_of(broker.bootstrap_servers))
    if software is not None:
        client.ask(ApiVersionsRequest(client_software_name=software, client_software_version="1"), 3)
    return client


@each_software
@pytest.mark.parametrize("topic", ["orders", "compacted"])
@pytest.mark.parametrize("isolation_level", [0, 1])
def test_a_fetch_gets_the_batches_around_the_damaged_one(broker, topic, isolation_level, software, error):
    def fetched(offset):
        request = fetch_request(topic, offset, isolation_level=isolation_level)
        [part] = client.ask(request, 12).responses[0].partitions
        batches = split_batches(memoryview(bytearray(part.records or b"")))
        return part.error_code, [each.base_offset for each in batches]

    with connected(broker, software) as client:
        assert [(0, [0]), (error, []), (0, [2])] == list(map(fetched, range(3)))


def test_only_a_reader_of_the_topic_learns_where_the_damage_ends(broker):
    def next_offset(*acls):
        set_acls(client, *acls)
        return client.ask(DescribeDamageRequest(topic="orders", offset=1), 0).next_offset

    with RawClient(address_of(broker.bootstrap_servers)) as client:
        everything, reading = ("ALL", "TOPIC", "orders"), ("READ", "TOPIC", "orders")
        denied = next_offset(allow(*everything, user="*"), deny(*reading, user="*"))
        allowed = next_offset(allow(*reading, user="*"))
        set_acls(client)

    assert (-1, 2) == (denied, allowed)


@each_software
def test_a_fetch_at_the_damaged_batch_waits_for_the_records_of_other_partitions(broker, software, error):
    other = broker.create_topic(f"beside-{software}")
    request = fetch_request("orders", 1, max_wait_ms=60_000)
    request.topics += fetch_request(other).topics

    with connected(broker, software) as client:
        client.send(request, 12)
        broker.produce(other, b"later")
        parts = [each.partitions[0] for each in client.receive().responses]
        [expired] = client.ask(fetch_request("orders", 1, max_wait_ms=10), 12).responses[0].partitions

    assert [(error, False), (0, True)] == [(each.error_code, bool(each.records)) for each in parts]
    assert (error, -1 if error else 3) == (expired.error_code, expired.high_watermark)


def test_a_share_group_stops_at_the_damaged_batch_until_it_is_reset(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        topic_id = (
            client.ask(MetadataRequest(topics=[MetadataRequestTopic(name="orders")]), 12).topics[0].topic_id
        )
    with Queue(Endpoint(broker.bootstrap_servers), "orders", topic_id=topic_id) as queue:
        configure(queue.at, "orders", auto_offset_reset="earliest")
        worker = queue.worker()
        assert [(0, 0, 1)] == worker.take()

        # The first request is still waiting when the second one takes over the session.
        worker.send_fetch(max_wait_ms=60_000)
        worker.send_fetch(max_wait_ms=10)
        assert [] == worker.client.receive().responses
        [part] = worker.client.receive().responses[0].partitions
        assert (ErrorCode.KAFKA_STORAGE_ERROR, []) == (part.error_code, part.acquired_records)
        assert "docs/bad-disk.md#if-the-partition-has-one-replica" in part.error_message

        worker.leave()
        run(broker, "group", "reset-offsets", "orders", "--topic", "orders:0", "--to", "2", "--execute")
        assert [(2, 2, 1)] == queue.worker().take()


def test_consume_fails_at_the_damaged_batch_and_says_how_to_skip_it(broker):
    failed = run(broker, "consume", "orders", "-e", "-f", "%o ")

    assert (1, "0 ") == (failed.exit_code, failed.stdout)
    assert "orders-0: offset 1 cannot be read, because the broker's log is damaged" in failed.stderr
    assert "`kbroker consume orders -p 0 --from 2 " in failed.stderr
    assert "`kbroker group reset-offsets GROUP --topic orders:0 --to 2 --execute " in failed.stderr
    for options, printed in ((("--until", "1"), "0 "), (("--from", "2"), "2 ")):
        done = run(broker, "consume", "orders", "-e", "-f", "%o ", *options)
        assert (0, printed) == (done.exit_code, done.stdout)


@pytest.fixture(scope="module")
def riddled(tmp_path_factory):
    """A broker whose topic `audit` has eight batches of ten records.

    The batches at 10, 20 and 40 have a wrong CRC, and the batch at 60 has a broken header.
    """
    scrubbing = {"kbroker.scrub.interval.ms": 1000, "kbroker.scrub.bytes.per.second": 1 << 30}
    with Broker(scrubbing, data_dir=tmp_path_factory.mktemp("riddled")) as running:
        running.create_topic("audit")
        producer = Producer({"bootstrap.servers": running.bootstrap_servers, "linger.ms": 10_000})
        producer.list_topics("audit")
        for offset in range(80):
            producer.produce("audit", b"<%d>" % offset + b" " * 500, partition=0)
            if offset % 10 == 9:
                assert 0 == producer.flush(60)
        running.restart()
        [path] = running.data_dir.glob("audit-0/*.log")
        data = bytearray(path.read_bytes())
        sizes = [each.size for each in split_batches(memoryview(data))]
        assert 8 == len(sizes)
        for number, byte in (1, 100), (2, 100), (4, 100), (6, 16):
            data[sum(sizes[:number]) + byte] ^= 1
        with path.open("r+b") as file:
            file.write(data)
        eventually((running.data_dir / "audit-0/check-crcs").exists)
        yield running


# After the broken header, a Fetch finds nothing before the next index entry, which has the last offset of its batch.
@pytest.mark.parametrize("start, after", [(0, 30), (15, 30), (30, 50), (50, 79), (65, 79)])
def test_consume_names_the_next_readable_offset(riddled, start, after):
    failed = run(riddled, "consume", "audit", "-e", "--from", str(start))

    assert f"`kbroker consume audit -p 0 --from {after} " in failed.stderr


def test_the_console_marks_damaged_batches_and_continues(riddled):
    expected = [*range(11), *range(30, 41), *range(50, 61)]

    with console(riddled.bootstrap_servers) as running:
        visitor = Visitor.with_link(running.link)
        newest_first, oldest_first = (
            visitor.get("/topics/audit"),
            visitor.get("/topics/audit?from=0&stored=1"),
        )
        single = visitor.get("/topics/audit/records/0/10")

    assert [*expected, *range(70, 80)] == newest_first.offsets[::-1]
    assert [*expected, 79] == oldest_first.offsets
    assert 3 == newest_first.body.count(b'class="badge bad">damaged')
    assert "10 to 29 cannot be read" in single.text
    assert "compaction" not in oldest_first.text


def run(broker, *arguments):
    return CliRunner().invoke(main, [*arguments, "-b", broker.bootstrap_servers])
