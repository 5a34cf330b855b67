"""Pauses before retries on one real broker. They last an hour, so none ends by itself."""

import json
import re
from contextlib import ExitStack
from urllib.request import urlopen

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.errors import ErrorCode as E
from kbroker.protocol.messages.own import DescribeRetriesRequest
from kbroker.testing import Broker
from tests.support import acls
from tests.support.peers import Endpoint, free_ports
from tests.support.raw_share import ACCEPT, RELEASE, Queue, configure
from tests.support.waiting import LIMIT_S, eventually

AN_HOUR = {"retry_backoff_ms": 3_600_000, "retry_backoff_max_ms": 3_600_000}
SHORT_LOCKS = {"group.share.min.record.lock.duration.ms": 1000}
FIRST, LONGEST = "kbroker.share.retry.backoff.ms", "kbroker.share.retry.backoff.max.ms"


class Scene(ExitStack):
    """A broker with the queue "jobs"."""

    def start(self, config=None, **options):
        self.broker = self.enter_context(
            Broker({"share.coordinator.state.topic.num.partitions": 1} | (config or {}))
        )
        self.at = Endpoint(self.broker.bootstrap_servers)
        self.queue = self.enter_context(Queue(self.at, "jobs", **AN_HOUR | options))
        return self.queue

    def fail(self, records):
        """Produce records, and return the member that has released them."""
        self.queue.produce(records)
        worker = self.queue.worker()
        [(first, last, _)] = worker.take()
        assert E.NONE == worker.acknowledge((first, last, RELEASE))
        return worker

    def waiting(self):
        told = self.queue.coordinator.ask(DescribeRetriesRequest(group_id="jobs"), 0)
        return [each.records for each in told.waiting]

    def command(self, line, status=0):
        done = CliRunner().invoke(main, [*line.split(), "-b", self.broker.bootstrap_servers])
        assert status == done.exit_code, done.output
        return done


@pytest.fixture
def scene():
    with Scene() as scene:
        yield scene


def test_records_pass_a_waiting_one_until_the_window_is_full(scene):
    queue = scene.start(partition_max_record_locks=100)
    anne = scene.fail(1)
    queue.produce(99, 10)

    assert [(1, 99, 1)] == anne.take()
    assert [] == anne.fetch((1, 99, ACCEPT))
    assert (0, 11) == queue.progress()

    configure(scene.at, "jobs", retry_backoff_ms=0)

    assert [(0, 0, 2)] == anne.take()
    assert [(100, 109, 1)] == anne.fetch((0, 0, ACCEPT))


@pytest.mark.parametrize(
    "leave",
    [
        lambda worker: worker.acknowledge(epoch=-1),
        lambda worker: worker.acknowledge((1, 2, RELEASE), epoch=-1),
        lambda worker: worker.client.close(),
    ],
    ids=["closes its session", "releases them while it closes", "loses its connection"],
)
@pytest.mark.parametrize("others_wait", [False, True])
def test_records_that_a_member_gives_back_when_it_leaves_come_again_at_once(scene, leave, others_wait):
    queue = scene.start()
    queue.produce(3)
    anne = queue.worker()
    anne.take()
    anne.acknowledge((0, 0, RELEASE if others_wait else ACCEPT))

    leave(anne)

    assert [(1, 2, 2)] == queue.worker().take()


def test_a_pause_is_repeated_after_a_kill_and_its_record_keeps_its_count(scene):
    queue = scene.start()
    scene.fail(2)
    queue.produce(1)
    scene.broker.kill()

    scene.broker.restart()

    bob = scene.enter_context(Queue(scene.at, "jobs", topic_id=queue.topic_id)).worker()
    assert [(2, 2, 1)] == bob.take()
    configure(scene.at, "jobs", retry_backoff_ms=0)
    assert [(0, 1, 2)] == bob.take()


def test_a_record_that_fails_at_its_last_delivery_is_archived_without_a_pause(scene):
    queue = scene.start(delivery_count_limit=2, retry_backoff_ms=0)
    anne = scene.fail(1)
    assert [(0, 0, 2)] == anne.take()
    configure(scene.at, "jobs", **AN_HOUR)

    assert E.NONE == anne.acknowledge((0, 0, RELEASE))

    assert (1, 0) == queue.progress()


def test_pauses_that_cannot_work_are_refused_with_the_option_to_change(scene):
    scene.start()

    for configs, words in [
        (f"{LONGEST}=1000", f"{FIRST} (3600000) must not be greater than {LONGEST} (1000)"),
        (f"--unset {LONGEST}", f"{LONGEST} (60000)"),
        (f"{LONGEST}=3600001", "no more than 3600000"),
        (f"{FIRST}=-1", "at least 0"),
        (f"{FIRST}=soon", "Not a number"),
        ("share.retry.backoff.ms=1000", f"did you mean {FIRST}?"),
    ]:
        assert words in scene.command(f"config set group jobs {configs}", status=1).stderr


def test_a_fetch_ends_within_a_batch_once_the_group_has_the_record_limit(scene):
    queue = scene.start()
    queue.produce(30, 30)
    anne, ben = queue.worker(), queue.worker()
    assert [(0, 29, 1)] == anne.take(max_records=10)

    configure(scene.at, "jobs", record_limit_enable="true")

    assert [[(30, 39, 1)], [(40, 49, 1)]] == [each.take(max_records=10) for each in (anne, ben)]


@pytest.mark.slow
def test_the_command_line_and_the_metrics_count_expired_locks_and_no_released_records(scene):
    [port] = free_ports(1)
    queue = scene.start(
        {"kbroker.admin.port": port, "kbroker.admin.host": "127.0.0.1"} | SHORT_LOCKS,
        record_lock_duration_ms=60_000,
    )

    def counted():
        with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=LIMIT_S) as page:
            return re.findall(r'kbroker_expired_locks_total{group="jobs"} (\d+)', page.read().decode())

    anne = scene.fail(2)
    assert ["0"] == counted()
    configure(scene.at, "jobs", record_lock_duration_ms=1000)
    queue.produce(3)
    anne.take()

    eventually(counted, equals=["3"])
    [told] = json.loads(scene.command("group describe jobs -o json").stdout)["expired_locks"]
    assert told.pop("last_ago_ms") >= 0
    assert {"topic": "jobs", "partition": 0, "records": 3} == told
    assert "jobs-0: 3 locks expired, most recently " in scene.command("group describe jobs").stderr


def test_the_command_line_and_the_metrics_show_the_records_that_wait_and_when_the_next_is_due(scene):
    [port] = free_ports(1)
    queue = scene.start(
        {"kbroker.admin.port": port, "kbroker.admin.host": "127.0.0.1"}, partition_max_record_locks=100
    )
    anne = scene.fail(3)

    [told] = json.loads(scene.command("group describe jobs -o json").stdout)["retries"]
    assert 3_000_000 < told.pop("next_due_ms") <= 3_600_000
    assert {"topic": "jobs", "partition": 0, "records": 3, "holds_back": False} == told
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=LIMIT_S) as page:
        metrics = page.read().decode()
    assert 'kbroker_retries_waiting{group="jobs"} 3\n' in metrics
    assert re.search(r'kbroker_retries_next_due_seconds{group="jobs"} 3\d{3}\n', metrics)

    queue.produce(97, 1)
    anne.take()
    words = (
        r"jobs-0: 3 records are waiting for a retry\. The next retry is due in 3\d{3} s\. "
        r"New records are blocked too, .*\n"
    )
    assert re.fullmatch(words, scene.command("group describe jobs").stderr)


@pytest.mark.parametrize("change", [lambda queue: queue.alter(1), Queue.delete_offsets, Queue.delete])
def test_records_wait_without_a_member_until_an_admin_changes_the_start_offsets(scene, change):
    queue = scene.start()
    anne = scene.fail(3)
    anne.acknowledge(epoch=-1)
    anne.leave()
    assert [3] == scene.waiting()

    assert E.NONE == change(queue)

    eventually(scene.waiting, equals=[])


@pytest.mark.slow
def test_retries_and_expired_locks_are_told_only_with_describe_on_the_group_and_the_topic(scene):
    plain, sasl = free_ports(2)
    listeners = {
        "super.users": "User:ANONYMOUS",
        "listeners": f"PLAINTEXT://127.0.0.1:{plain},SASL_PLAINTEXT://127.0.0.1:{sasl}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": acls.JAAS,
    }
    queue = scene.start(acls.AUTHORIZER | listeners | SHORT_LOCKS, record_lock_duration_ms=1000)
    queue.produce(1)
    queue.worker().take()
    eventually(scene.waiting)
    anne = scene.enter_context(acls.logged_in(("127.0.0.1", sasl), "anne"))

    def told(*resources):
        acls.set_acls(
            queue.coordinator, *[acls.allow("DESCRIBE", each, "jobs", user="*") for each in resources]
        )
        response = anne.ask(DescribeRetriesRequest(group_id="jobs"), 0)
        return response.error_code, len(response.waiting), len(response.expired_locks)

    assert (E.GROUP_AUTHORIZATION_FAILED, 0, 0) == told("TOPIC")
    assert (E.NONE, 0, 0) == told("GROUP")
    assert (E.NONE, 1, 1) == told("GROUP", "TOPIC")
