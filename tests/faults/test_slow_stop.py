"""A stop ends in its time although the disk does not, and the next start has every acknowledged record."""

import os
from contextlib import closing

import pytest

from tests.support.broker_process import CLEAN_MARKER, BrokerProcess
from tests.support.histories import produce
from tests.support.storage import batch

pytestmark = pytest.mark.faults

# Python imports this before the broker. Each sync takes a minute while the file `slow` exists.
SLOW_SYNCS = """
import os, time

def slowed(sync):
    def slow_sync(fd):
        if os.path.exists(os.path.join(os.path.dirname(__file__), "slow")):
            time.sleep(60)
        sync(fd)
    return slow_sync

for name in {"fsync", "fdatasync"} & set(dir(os)):
    setattr(os, name, slowed(getattr(os, name)))
"""


def test_a_stop_whose_syncs_hang_ends_at_its_time_out_and_names_the_option(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SLOW_SYNCS)
    path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    launcher = ("env", f"PYTHONPATH={path}")
    with closing(BrokerProcess(tmp_path, launcher=launcher, kbroker_stop_timeout_ms="1000")) as broker:
        broker.start()
        with broker.admin() as admin, closing(broker.wire()) as wire:
            admin.create_topic("t")
            assert 0 == produce(wire, "t", 0, bytes(batch(b"kept").view)).error_code
        (tmp_path / "slow").touch()

        assert 1 == broker.stop()

        assert "raise kbroker.stop.timeout.ms" in broker.log_text()
        assert not (broker.data / CLEAN_MARKER).exists()
        (tmp_path / "slow").unlink()
        broker.start()
        with broker.admin() as admin:
            assert [b"kept"] == [each.value for each in admin.records("t")]
