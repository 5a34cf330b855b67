"""Pauses before retries on one real broker. They last an hour, so none ends by itself."""

from contextlib import ExitStack

import pytest
from click.testing import CliRunner

from kbroker.cli import main
from kbroker.errors import ErrorCode as E
from kbroker.testing import Broker
from tests.support.peers import Endpoint
from tests.support.raw_share import ACCEPT, RELEASE, Queue, configure

AN_HOUR = {"retry_backoff_ms": 3_600_000, "retry_backoff_max_ms": 3_600_000}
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
        (f"{LONGEST}=1000", f"{FIRST} (3600000) must not be above {LONGEST} (1000)"),
        (f"--unset {LONGEST}", f"{LONGEST} (60000)"),
        (f"{LONGEST}=3600001", "no more than 3600000"),
        (f"{FIRST}=-1", "at least 0"),
        (f"{FIRST}=5s", "Not a number"),
        ("share.retry.backoff.ms=1000", f"did you mean {FIRST}?"),
    ]:
        assert words in scene.command(f"config set group jobs {configs}", status=1).stderr
