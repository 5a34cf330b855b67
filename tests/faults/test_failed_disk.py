"""A disk that fails: the broker ends at once, says why and what to do, and its next start has all that was acknowledged."""

from __future__ import annotations

import shutil
import threading

import pytest

from kbroker.errors import ErrorCode
from kbroker.protocol.records import build_batch, record
from tests.support.broker_process import CLEAN_MARKER, BrokerProcess
from tests.support.histories import fetch, produce
from tests.support.small_disk import mounted

ACKED = 200

pytestmark = pytest.mark.faults


@pytest.fixture
def disk(tmp_path):
    one = mounted(tmp_path, "ext4", 64)
    yield one
    one.unmount()


@pytest.fixture
def broker_on_disk(tmp_path, disk):
    one = BrokerProcess(tmp_path, data=disk.path / "data")
    one.start()
    yield one
    one.close()


def send(wire, topic, value):
    """The answer's error code."""
    return produce(wire, topic, 0, build_batch([record(value, timestamp=1)])).error_code


def ended(broker):
    """The sentence that the broker ended with."""
    assert 1 == broker.wait()
    assert "Traceback" not in broker.log_text()
    last = broker.log_text().splitlines()[-1]
    assert last.startswith(f"kbroker ended: log directory {broker.data} failed: "), last
    assert last.endswith(", then start the broker again")
    return last


def test_a_broker_whose_log_directory_is_moved_away_ends_and_names_the_cure(broker):
    with broker.admin() as admin:
        admin.create_topic("t")
        admin.create_topic("new")
    wire = broker.wire()
    assert 0 == send(wire, "t", b"kept")
    moved = broker.data.with_name("moved")
    broker.data.rename(moved)

    assert ErrorCode.KAFKA_STORAGE_ERROR == send(wire, "new", b"refused")  # its folder cannot be made
    wire.close()

    assert "where temporary-file cleaners cannot delete it" in ended(broker)
    assert not (moved / CLEAN_MARKER).exists()
    moved.rename(broker.data)
    broker.start()
    with broker.admin() as admin:
        assert [b"kept"] == [each.value for each in admin.records("t")]


def test_a_broker_notices_by_itself_that_the_folder_of_a_partition_is_gone(broker):
    with broker.admin() as admin:
        admin.create_topic("swept")
        admin.create_topic("other")
    wire = broker.wire()
    assert [0, 0] == [send(wire, "swept", b"lost"), send(wire, "other", b"kept")]
    wire.close()
    # In one step first: the broker may still make files there.
    shutil.rmtree((broker.data / "swept-0").rename(broker.data.with_name("swept")))

    assert f"{broker.data}/swept-0/" in ended(broker)

    broker.start()
    with broker.admin() as admin:
        assert [b"kept"] == [each.value for each in admin.records("other")]
        assert [] == admin.records("swept")
    wire = broker.wire()
    assert 0 == send(wire, "swept", b"new")
    wire.close()


@pytest.mark.parametrize(
    ("how", "cure"),
    [("turn_read_only", "and remount it as writable"), ("cut_off", "in the system log (dmesg)")],
)
def test_a_file_system_that_fails_ends_the_broker_and_loses_nothing_acknowledged(
    broker_on_disk, disk, how, cure
):
    broker = broker_on_disk
    with broker.admin() as admin:
        admin.create_topic("t")
    wire, waiting = broker.wire(), broker.wire()
    values = [b"%d" % number for number in range(ACKED)]
    assert {0} == {send(wire, "t", value) for value in values}
    responses = []

    def wait_for_news():
        try:
            responses.append(fetch(waiting, "t", 0, ACKED, wait_ms=3_600_000).error_code)
        except OSError as error:
            responses.append(error)

    reader = threading.Thread(target=wait_for_news)
    reader.start()
    getattr(disk, how)()

    assert ErrorCode.KAFKA_STORAGE_ERROR == send(wire, "t", b"refused")
    assert cure in ended(broker)
    reader.join(60)
    assert 1 == len(responses)  # an answer or a closed connection, within moments
    wire.close()
    waiting.close()

    disk.repair()
    assert not (broker.data / CLEAN_MARKER).exists()
    broker.start()
    with broker.admin() as admin:
        assert values == [each.value for each in admin.records("t")]
    assert 0 == broker.stop()
