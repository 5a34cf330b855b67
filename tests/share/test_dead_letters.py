"""Dead letters on one real broker: what they hold, why they wait, and how the wait is shown and ended."""

import json
import os
from contextlib import ExitStack
from random import Random
from urllib.request import urlopen

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.errors import ErrorCode as E
from kbroker.protocol import compression
from kbroker.protocol.messages.own import DescribeDeadLettersRequest
from kbroker.protocol.messages.topics import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from kbroker.protocol.records import build_batch, record
from kbroker.share.dead_letters import copier, reminders
from kbroker.testing import Broker
from tests.support import acls
from tests.support.batches import with_crc
from tests.support.inside import Broker as InsideBroker
from tests.support.odd_batches import UNCHECKED, store_unchecked
from tests.support.peers import Endpoint, free_ports
from tests.support.raw_client import LIMIT_S, produce_request
from tests.support.raw_share import ACCEPT, REJECT, TAKES_LETTERS, Queue, configure, letters_to
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

SMALL = TAKES_LETTERS | {"max.message.bytes": "900"}
COMPACTED = TAKES_LETTERS | {"cleanup.policy": "compact"}


class Scene(ExitStack):
    """A broker with the queue "jobs", whose dead letters go to "dlq.jobs"."""

    def start(self, config=None, *, kind=Broker, topic=TAKES_LETTERS, name="dlq.jobs", **options):
        config = {"share.coordinator.state.topic.num.partitions": 1} | (config or {})
        self.broker, self.name = self.enter_context(kind(config)), name
        self.at = Endpoint(self.broker.bootstrap_servers)
        if topic is not None:
            self.broker.create_topic(name, config=topic)
        self.queue = self.enter_context(Queue(self.at, "jobs", **letters_to(name) | options))

    def produce(self, *values, keys=None, codec=compression.NONE):
        records = [
            record(value, key=key) for value, key in zip(values, keys or [None] * len(values), strict=True)
        ]
        request = produce_request("jobs", build_batch(records, codec=codec))
        assert 0 == self.queue.producer.ask(request, 9).responses[0].partition_responses[0].error_code

    def reject(self, *offsets):
        """Take all records, reject these or all, accept the others, and leave."""
        worker = self.queue.worker()
        [(first, last, _)] = worker.take(max_records=2000)
        kinds = [REJECT if at in offsets or not offsets else ACCEPT for at in range(first, last + 1)]
        assert E.NONE == worker.acknowledge((first, last, *kinds), epoch=-1)
        worker.leave()

    def waiting(self):
        return self.queue.coordinator.ask(DescribeDeadLettersRequest(group_id="jobs"), 0).waiting

    def letters(self):
        """Return the offset and the value of each letter, once no record is left."""
        eventually(self.queue.lag, such_that=lambda lag: lag == 0)
        found = self.broker.records(self.name)
        return [(int(dict(each.headers)["__dlq.errors.offset"]), each.value) for each in found]

    def command(self, line):
        done = CliRunner().invoke(main, [*line.split(), "-b", self.broker.bootstrap_servers])
        assert 0 == done.exit_code, done.output
        return done


@pytest.fixture
def scene():
    with Scene() as scene:
        yield scene


@pytest.mark.parametrize("codec", [compression.NONE, compression.ZSTD])
def test_each_rejected_record_of_many_batches_has_one_letter_with_its_value(scene, codec):
    scene.start(topic=TAKES_LETTERS | {"max.message.bytes": "20000"})
    values = [b"%d" % at * 20 for at in range(1800)]
    for first in range(0, 1800, 300):
        scene.produce(*values[first : first + 300], codec=codec)
    rejected = sorted({*Random(1).sample(range(1800), 100), *range(1400, 1800)})

    scene.reject(*rejected)

    assert [(at, values[at]) for at in rejected] == scene.letters()


@pytest.mark.parametrize(
    ("start", "reason", "fix"),
    [
        ({"topic": None}, "no_topic", "topic create dlq.jobs --config errors.deadletterqueue.group.enable=true"),
        ({"topic": {}}, "not_enabled", "config set topic dlq.jobs errors.deadletterqueue.group.enable=true"),
        ({"name": "bad"}, "prefix", "config set broker 0 errors.deadletterqueue.topic.name.prefix="),
        ({"topic": SMALL}, "refused", "config set topic dlq.jobs max.message.bytes=9000"),
        ({"topic": COMPACTED}, "refused", "config set topic dlq.jobs cleanup.policy=delete"),
    ],
    ids=["no topic", "not enabled", "prefix", "too large", "compacted"],
)  # fmt: skip
def test_a_record_waits_for_its_letter_until_the_topic_takes_it(scene, start, reason, fix):
    scene.start(**start)
    value = Random(1).randbytes(1000)
    scene.produce(b"good", value, b"good")

    scene.reject(1)

    [waiting] = eventually(scene.waiting)
    assert ("jobs", 1, 1, reason) == (waiting.topic, waiting.first_offset, waiting.records, waiting.reason)
    assert (1, 1) == scene.queue.progress()
    scene.command(fix)
    assert [(1, value)] == scene.letters()
    assert [] == scene.waiting()


@pytest.mark.parametrize(
    ("start", "words"),
    [
        (
            {"topic": None, "name": "dlq.bad name!"},
            "Set the group's errors.deadletterqueue.topic.name to at most",
        ),
        ({"topic": COMPACTED}, "its cleanup.policy includes compact"),
    ],
    ids=["impossible name", "compacted"],
)
def test_the_message_of_a_letter_that_waits_names_the_option_to_change(scene, start, words):
    scene.start(**start)
    scene.produce(b"a")

    scene.reject()

    assert words in eventually(scene.waiting)[0].message


def test_a_reset_warns_only_if_it_skips_a_record_whose_letter_waits(scene):
    scene.start(topic=None)
    scene.produce(b"good", b"bad", b"good")
    scene.reject(1)
    eventually(scene.waiting)

    def notices(offset):
        return json.loads(scene.command(f"group reset-offsets jobs --to {offset} -o json").stdout)["notices"]

    [repeats, notice] = notices(2)
    assert "delivered again, including those that were already accepted or rejected" in repeats
    assert notice.startswith("jobs-0: the skipped records from offset 1 onward will get no dead letters")
    assert [repeats] == notices(1)


def test_the_log_the_metrics_and_group_describe_say_why_letters_wait(scene, caplog):
    caplog.set_level("INFO", "kbroker")
    [port] = free_ports(1)
    scene.start({"kbroker.admin.port": port}, kind=InsideBroker, topic=None)
    scene.produce(b"a", b"b")

    def metrics():
        with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=LIMIT_S) as page:
            return [
                line for line in page.read().decode().splitlines() if line.startswith("kbroker_dead_letters")
            ]

    scene.reject()

    eventually(scene.waiting)
    why = "the topic dlq.jobs does not exist. Create it with errors.deadletterqueue.group.enable=true"
    assert (
        f"jobs-0: 2 dead letters from offset 0 onward cannot be written: {why}\n"
        == scene.command("group describe jobs").stderr
    )
    waiting = {
        "topic": "jobs",
        "partition": 0,
        "first_offset": 0,
        "records": 2,
        "reason": "no_topic",
        "message": why,
    }
    told = json.loads(scene.command("group describe jobs -o json").stdout)
    assert {"topic": "dlq.jobs", "waiting": [waiting]} == told["dead_letters"]
    assert 'kbroker_dead_letters_waiting{group="jobs",reason="no_topic"} 2' in metrics()

    scene.broker.create_topic("dlq.jobs", config=TAKES_LETTERS)

    assert 2 == len(scene.letters())
    assert ["kbroker_dead_letters_total 2.0"] == metrics()
    assert 1 == caplog.text.count("dead letters wait") == caplog.text.count("dead letters no longer wait")
    assert why in caplog.text


def test_a_client_hears_only_of_the_letters_of_groups_and_topics_that_it_may_describe(scene):
    plain, sasl = free_ports(2)
    listeners = {
        "super.users": "User:ANONYMOUS",
        "listeners": f"PLAINTEXT://127.0.0.1:{plain},SASL_PLAINTEXT://127.0.0.1:{sasl}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": acls.JAAS,
    }
    scene.start(acls.AUTHORIZER | listeners, topic=None)
    scene.produce(b"a")
    scene.reject()
    eventually(scene.waiting)
    anne = scene.enter_context(acls.logged_in(("127.0.0.1", sasl), "anne"))

    def told(*resources):
        rights = [acls.allow("DESCRIBE", *each.split(), user="*") for each in resources]
        acls.set_acls(scene.queue.coordinator, *rights)
        response = anne.ask(DescribeDeadLettersRequest(group_id="jobs"), 0)
        return response.error_code, response.topic, ["dlq.jobs" in each.message for each in response.waiting]

    assert (E.GROUP_AUTHORIZATION_FAILED, "", []) == told("TOPIC jobs", "TOPIC dlq.jobs")
    assert (E.NONE, "dlq.jobs", []) == told("GROUP jobs", "TOPIC dlq.jobs")
    assert (E.NONE, "", [False]) == told("GROUP jobs", "TOPIC jobs")
    assert (E.NONE, "dlq.jobs", [True]) == told("GROUP jobs", "TOPIC jobs", "TOPIC dlq.jobs")


def test_letters_before_one_that_the_topic_refuses_are_written(scene):
    scene.start(topic=COMPACTED)
    scene.produce(b"a", b"b", b"c", b"d", keys=[b"0", b"1", None, b"3"])

    scene.reject()

    eventually(
        lambda: [each.first_offset for each in scene.waiting()], such_that=lambda offsets: offsets == [2]
    )
    assert [b"a", b"b"] == [each.value for each in scene.broker.records("dlq.jobs")]


def test_a_record_that_fits_its_topic_only_compressed_has_a_compressed_letter(scene):
    scene.start()
    scene.produce(bytes(3_000_000), codec=compression.LZ4)

    scene.reject()

    assert [(0, bytes(3_000_000))] == scene.letters()


def test_a_missing_topic_is_created_on_request_with_room_for_the_largest_record(scene):
    scene.start(
        {"errors.deadletterqueue.auto.create.topics.enable": True, "message.max.bytes": 2000}, topic=None
    )
    largest = Random(1).randbytes(1925)
    scene.produce(largest)

    scene.reject()

    assert [(0, largest)] == scene.letters()


def test_a_created_topic_has_create_time_although_the_brokers_default_is_log_append_time(scene):
    creates = {"errors.deadletterqueue.auto.create.topics.enable": True}
    scene.start(creates | {"log.message.timestamp.type": "LogAppendTime"}, topic=None)
    scene.produce(b"a")

    scene.reject()

    assert [(0, b"a")] == scene.letters()
    assert "CreateTime" in scene.command("config get topic dlq.jobs message.timestamp.type").stdout


def test_a_topic_that_cannot_be_created_is_the_reason(scene):
    scene.start({"errors.deadletterqueue.auto.create.topics.enable": True}, topic=None, name="dlq.a_b")
    scene.broker.create_topic("dlq.a.b")  # the names collide
    scene.produce(b"a")

    scene.reject()

    assert "the topic cannot be created" in eventually(scene.waiting)[0].message


def test_a_record_that_retention_deletes_while_it_waits_has_a_letter_of_headers_alone(scene):
    scene.start(topic=None)
    scene.produce(b"a", b"b")
    scene.reject()
    deleted = DeleteRecordsTopic(name="jobs", partitions=[DeleteRecordsPartition(offset=1)])
    scene.queue.producer.ask(DeleteRecordsRequest(topics=[deleted], timeout_ms=10_000), 2)

    scene.broker.create_topic("dlq.jobs", config=TAKES_LETTERS)

    assert [(0, None), (1, b"b")] == scene.letters()


def test_a_malformed_record_has_a_letter_of_headers_alone_and_its_neighbours_keep_theirs(scene):
    scene.start(UNCHECKED)
    batch = build_batch([record(b"a"), record(b"bad"), record(b"c")])
    store_unchecked(scene.broker, "jobs", with_crc(batch.replace(b"\x06bad", b"\x7ebad")))

    scene.reject()

    assert [(0, b"a"), (1, None), (2, b"c")] == scene.letters()


def test_a_record_is_copied_after_the_limit_of_decompression_was_lowered(scene):
    scene.start({"message.max.bytes": 20 << 20})
    scene.produce(bytes(17 << 20), b"small", codec=compression.ZSTD)
    scene.command(f"config set broker 0 message.max.bytes={1 << 20}")

    scene.reject(1)

    assert [(1, b"small")] == scene.letters()


def test_a_damaged_record_waits_until_copies_are_turned_off(scene):
    scene.start(topic=None)
    scene.produce(b"abc")
    scene.reject()
    [segment] = (scene.broker.data_dir / "jobs-0").glob("*.log")
    with segment.open("r+b") as file:
        os.pwrite(file.fileno(), b"x", segment.read_bytes().rindex(b"abc"))

    scene.broker.create_topic("dlq.jobs", config=TAKES_LETTERS)

    eventually(
        lambda: [each.reason for each in scene.waiting()], such_that=lambda reasons: reasons == ["unreadable"]
    )
    configure(scene.at, "jobs", **letters_to("dlq.jobs", copy=False))
    assert [(0, None)] == scene.letters()


def test_a_full_window_of_records_that_wait_stops_the_partition_until_the_letters_are_given_up(scene, caplog):
    scene.start(kind=InsideBroker, topic=None, partition_max_record_locks=100)
    scene.produce(*[b"a"] * 100)
    scene.reject()
    scene.produce(b"next")
    worker = scene.queue.worker()
    assert [] == worker.fetch()

    scene.command("config set group jobs --unset errors.deadletterqueue.topic.name")

    assert [(100, 100, 1)] == worker.take()
    assert "dead letters given up group=jobs partition=jobs-0 offset=0 records=100" in caplog.text


def test_letters_that_wait_are_written_after_a_kill_without_a_consumer(scene, monkeypatch):
    monkeypatch.setattr(reminders, "INTERVAL_SECONDS", 0.01)
    scene.start(kind=InsideBroker, topic=None)
    scene.produce(b"a")
    scene.reject()

    scene.broker.kill()
    scene.broker.start()

    scene.queue = scene.enter_context(Queue(scene.at, "jobs", topic_id=scene.queue.topic_id))
    assert "no_topic" == eventually(scene.waiting)[0].reason
    scene.broker.create_topic("dlq.jobs", config=TAKES_LETTERS)
    assert [(0, b"a")] == scene.letters()


def test_a_failed_reminder_is_followed_by_the_next(scene, monkeypatch, caplog):
    remind = reminders.Reminders._remind

    def fail_once(self, keys):
        monkeypatch.setattr(reminders.Reminders, "_remind", remind)
        raise RuntimeError("the first reminder fails")

    scene.start(kind=InsideBroker, topic=None)
    scene.produce(b"a")
    scene.reject()
    scene.broker.kill()
    monkeypatch.setattr(reminders, "INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(reminders.Reminders, "_remind", fail_once)

    scene.broker.start()

    scene.queue = scene.enter_context(Queue(scene.at, "jobs", topic_id=scene.queue.topic_id))
    scene.broker.create_topic("dlq.jobs", config=TAKES_LETTERS)
    assert [(0, b"a")] == scene.letters()
    assert "the first reminder fails" in caplog.text


def test_stored_records_wait_for_their_letters_until_the_groups_configs_are_imported(scene, monkeypatch):
    """A takeover may bring the states without the configs."""
    monkeypatch.setattr(reminders, "INTERVAL_SECONDS", LIMIT_S)
    scene.start(kind=InsideBroker, topic=None)
    scene.produce(b"a")
    scene.reject()
    scene.broker.restart()
    scene.command("config set group jobs --unset errors.deadletterqueue.topic.name")
    monkeypatch.setattr(reminders, "INTERVAL_SECONDS", 0.0)
    scene.broker.restart()
    scene.queue = scene.enter_context(Queue(scene.at, "jobs", topic_id=scene.queue.topic_id))
    scene.broker.create_topic("dlq.jobs", config=TAKES_LETTERS)
    assert (0, 1) == scene.queue.progress()

    configure(scene.at, "jobs", **letters_to("dlq.jobs"))

    assert [(0, b"a")] == scene.letters()


def test_the_next_consumer_after_a_reset_begins_at_the_new_start_offset(scene):
    scene.start(topic=None)
    scene.produce(b"a")
    scene.reject()
    eventually(scene.waiting)
    scene.produce(b"skipped", b"next")

    assert E.NONE == scene.queue.alter(2)

    assert [(2, 2, 1)] == scene.queue.worker().take()
    assert [] == scene.waiting()


def test_the_letters_of_a_deleted_group_wait_no_longer(scene, monkeypatch):
    monkeypatch.setattr(copier, "BACKOFF_SECONDS_MAX", 0.05)
    scene.start(kind=InsideBroker, topic=None)
    scene.produce(b"a")
    scene.reject()
    eventually(scene.waiting)

    assert E.NONE == scene.queue.delete()

    eventually(scene.waiting, such_that=lambda waiting: not waiting)
    scene.broker.create_topic("dlq.jobs", config=TAKES_LETTERS)
    assert [] == scene.broker.records("dlq.jobs")
