"""The journal's writes on real file systems: who writes them, and that each one reaches the device.

The power cuts of `power_cuts` keep the device's cache, so they would pass a direct write that is never synced.
"""

from __future__ import annotations

import re
import sys
from contextlib import ExitStack
from urllib.request import urlopen

import pytest

from kbroker.protocol.records import build_batch, record
from tests.support.broker_process import BrokerProcess
from tests.support.histories import produce
from tests.support.peers import free_ports
from tests.support.small_disk import mounted

GROUPS = 300
# Runs `python -P -m kbroker ...` with a planted defect.
WITHOUT_DSYNC = """
import runpy, sys
from kbroker.storage.files import linux_aio
linux_aio.RWF_DSYNC = 0
del sys.argv[1:5]
runpy.run_module("kbroker", run_name="__main__")
"""

pytestmark = pytest.mark.faults


class OnDisk:
    """A broker on a loop device, whose journal is in use."""

    def __init__(self, stack, folder, file_system, **options):
        self.disk = mounted(folder, file_system, thin=True)
        stack.callback(self.disk.unmount)
        (self._port,) = free_ports(1)
        self.broker = BrokerProcess(
            folder, data=self.disk.path / "data", kbroker_admin_port=str(self._port), **options
        )
        stack.callback(self.broker.close)
        self.broker.start()
        with self.broker.admin() as admin:
            admin.create_topic("t")
        self._wire = self.broker.wire()
        stack.callback(self._wire.close)
        self.write(50)

    def write(self, groups):
        for _ in range(groups):
            assert 0 == produce(self._wire, "t", 0, build_batch([record(b"v", timestamp=1)])).error_code

    def syncs(self):
        """Return the journal's syncs, and the asynchronous ones among them."""
        with urlopen(f"http://127.0.0.1:{self._port}/metrics", timeout=60) as page:
            syncs = re.findall(r"\nkbroker_journal_(?:async_)?syncs_total (\S+)", page.read().decode())
        return list(map(float, syncs))

    def counted(self, groups):
        """Write, and return by how much both kinds of syncs and the device's flushes have risen."""
        before = [*self.syncs(), self.disk.flushes()]
        self.write(groups)
        return [now - then for now, then in zip([*self.syncs(), self.disk.flushes()], before, strict=True)]


@pytest.fixture
def on_disk(tmp_path):
    with ExitStack() as stack:
        yield lambda file_system, **options: OnDisk(stack, tmp_path, file_system, **options)


@pytest.mark.parametrize("is_async", [True, False], ids=["asynchronous", "thread"])
@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_each_acknowledged_group_flushes_the_devices_cache(on_disk, file_system, is_async):
    one = on_disk(file_system, kbroker_journal_async_io=str(is_async).lower())

    syncs, async_syncs, flushes = one.counted(GROUPS)

    assert (GROUPS, is_async) == (syncs, async_syncs > (GROUPS // 10 if is_async else 0))
    assert flushes >= GROUPS
    assert is_async == ("journal uses asynchronous I/O" in one.broker.log_text())
    assert 0 == one.broker.stop()


@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_writes_without_rwf_dsync_flush_too_seldom(on_disk, file_system):
    one = on_disk(file_system, launcher=(sys.executable, "-P", "-c", WITHOUT_DSYNC))

    syncs, _, flushes = one.counted(GROUPS)

    assert flushes < GROUPS == syncs


def test_a_thread_writes_on_a_file_system_that_copies_on_write(on_disk):
    one = on_disk("btrfs")

    assert [True, False] == [count > 0 for count in one.syncs()]
    assert 'reason="the file system is neither ext4 nor xfs"' in one.broker.log_text()
