"""A start, reads and a deletion on an ext4 where a shorter reserve gives nothing: no inodes, or only root's blocks."""

import os
import subprocess
import time
from contextlib import closing, suppress
from itertools import count

import pytest

from kbroker.protocol.records import build_batch, record
from tests.faults.buckets import kbroker
from tests.support import small_disk
from tests.support.broker_process import BrokerProcess
from tests.support.clients import require
from tests.support.histories import produce
from tests.support.waiting import eventually

pytestmark = pytest.mark.faults

BATCHES = 30
VALUE = bytes(400_000)
OWNER = 4242  # of the reserved blocks, so that the broker may use them no more than an ordinary user


@pytest.fixture
def disk(tmp_path, monkeypatch):
    require("setpriv", "apt-get install util-linux")
    monkeypatch.setitem(small_disk.MKFS_OPTIONS, "ext4", ("-F", "-m", "5", "-b", "4096", "-N", "256"))
    monkeypatch.setitem(small_disk.MOUNT_OPTIONS, "ext4", f"loop,resuid={OWNER}")
    one = small_disk.mounted(tmp_path, "ext4", 64)
    yield one
    one.unmount()


def take_inodes(disk):
    with suppress(OSError):
        for number in count():
            (disk.path / f"empty-{number}").touch()
    assert 0 == os.statvfs(disk.path).f_favail


def take_reserved_blocks(disk):
    with (disk.path / "ballast").open("ab") as file:
        argv = ["setpriv", f"--reuid={OWNER}", "head", "-c", "64M", "/dev/zero"]
        subprocess.run(argv, stdout=file, stderr=subprocess.DEVNULL, timeout=60, check=False)
    assert 0 == disk.free_bytes()


def is_written(broker, topic):
    with closing(broker.wire()) as wire:
        return not produce(
            wire, topic, 0, build_batch([record(VALUE, timestamp=int(time.time() * 1000))])
        ).error_code


@pytest.mark.parametrize(
    "take, deletion",
    [
        (take_inodes, "delete-records t --before -1"),
        (take_reserved_blocks, "delete-records t --before -1"),
        pytest.param(take_inodes, "delete t", marks=pytest.mark.long),
        pytest.param(take_reserved_blocks, "delete t", marks=pytest.mark.long),
    ],
)
def test_a_broker_starts_serves_reads_and_deletes(disk, tmp_path, take, deletion):
    launcher = ("setpriv", "--bounding-set=-sys_resource", "--inh-caps=-sys_resource")
    with closing(BrokerProcess(tmp_path, data=disk.path / "data", launcher=launcher)) as broker:
        broker.start()
        with broker.admin() as admin:
            admin.create_topic("t")
            admin.create_topic("new")
        assert all(is_written(broker, "t") for _ in range(BATCHES))
        assert 0 == broker.stop()  # now the checkpoints name the topic
        broker.start()
        assert is_written(broker, "t")
        broker.kill()
        take(disk)

        broker.start()
        with broker.admin() as admin:
            assert [VALUE] * (BATCHES + 1) == [each.value for each in admin.records("t")]
        assert not is_written(broker, "new")
        assert (take is take_inodes) == ("no inodes are free" in broker.log_text())
        kbroker("topic", *deletion.split(), "--yes", "-b", broker.bootstrap_servers)

        eventually(lambda: is_written(broker, "new"), "the broker takes writes")
        assert 1 == broker.log_text().count("has space again")
        assert "Traceback" not in broker.log_text()
