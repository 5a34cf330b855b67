"""A real broker is killed while its newest acknowledged records are in no segment, and its disk fills before it starts."""

from __future__ import annotations

import signal

import pytest

from kbroker.protocol.records import build_batch, record
from tests.support.broker_process import BrokerProcess
from tests.support.histories import produce
from tests.support.small_disk import mounted

PARTITIONS = 8
VALUE_BYTES = 30_000
# More than `disk.reserve` has.
LACKING_BYTES_MIN = 700_000
BATCHES_MAX = 1500

pytestmark = pytest.mark.faults


@pytest.fixture(params=["ext4", pytest.param("xfs", marks=pytest.mark.long)])
def disk(request, tmp_path):
    one = mounted(tmp_path, request.param)
    yield one
    one.unmount()


@pytest.fixture
def broker(tmp_path, disk):
    one = BrokerProcess(tmp_path, data=disk.path / "data")
    one.start()
    yield one
    one.close()


def write_until_paused_with_buffers(broker):
    """Return the acknowledged values, in the order in which the partitions took turns."""
    wire, values = broker.wire(), []
    for number in range(BATCHES_MAX):
        values.append((b"%d" % number).ljust(VALUE_BYTES, b"."))
        batch = build_batch([record(values[-1], timestamp=1)])
        assert 0 == produce(wire, "t", number % PARTITIONS, batch).error_code
        broker.send(signal.SIGSTOP)
        in_segments = sum(path.stat().st_size for path in broker.data.glob("t-*/*.log"))
        if len(values) * VALUE_BYTES - in_segments > LACKING_BYTES_MIN:
            wire.close()
            return values
        broker.send(signal.SIGCONT)
    raise AssertionError("the segments have all records")


@pytest.mark.parametrize("ending", ["kill", "stop"])
def test_acknowledged_records_that_no_segment_has_find_room_on_a_full_disk(broker, disk, ending):
    with broker.admin() as admin:
        admin.create_topic("t", PARTITIONS)
    values = write_until_paused_with_buffers(broker)

    disk.fill()
    if ending == "kill":
        broker.kill()
    else:
        broker.send(signal.SIGCONT)
        assert 0 == broker.stop()
    broker.start()

    with broker.admin() as admin:
        for partition in range(PARTITIONS):
            assert values[partition::PARTITIONS] == [each.value for each in admin.records("t", partition)]
