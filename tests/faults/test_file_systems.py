"""Starts on real file systems: after a failed fsync, after a restore, without free space, and in a container's layer.

The page cache outlives a broker, and shows the next one bytes that are not on the disk. A power cut or a reboot tells.
"""

from __future__ import annotations

import os
import random
import shutil
from contextlib import ExitStack, closing

import pytest

from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.records import build_batch, record
from tests.faults.buckets import kbroker
from tests.support.broker_process import BrokerProcess
from tests.support.histories import produce
from tests.support.mounts import Mount, require_file_system, run
from tests.support.small_disk import mounted
from tests.support.waiting import eventually

# Too large for the journal: such a batch is synced in its segment.
LARGE_BYTES = 200_000
# A sitecustomize.py. Each fdatasync of a segment fails while the file `fail` lies beside it.
FAILING_FSYNC = """
import errno, os

def fdatasync(fd, real=os.fdatasync):
    is_segment = os.readlink(f"/proc/self/fd/{fd}").endswith(".log")
    if is_segment and os.path.exists(os.path.join(os.path.dirname(__file__), "fail")):
        raise OSError(errno.EIO, os.strerror(errno.EIO))
    real(fd)

os.fdatasync = fdatasync
"""

pytestmark = pytest.mark.faults
on_ext4_and_xfs = pytest.mark.parametrize("kind", ["ext4", pytest.param("xfs", marks=pytest.mark.long)])
with_each_ending = pytest.mark.parametrize(
    "ending", ["power cut", pytest.param("reboot", marks=pytest.mark.long)]
)


@pytest.fixture
def stack():
    with ExitStack() as undo:
        yield undo


@pytest.fixture
def new_disk(stack, tmp_path):
    def make(kind, *size_mb):
        disk = mounted(tmp_path, kind, *size_mb, thin=True)
        stack.callback(disk.unmount)
        return disk

    return make


@pytest.fixture
def broker_in(stack, tmp_path):
    """Start a broker whose data directory lies in this folder. All of them write to one log."""

    def start(folder, **settings):
        broker = BrokerProcess(tmp_path, data=folder / "data", **settings)
        stack.callback(broker.close)
        broker.start()
        return broker

    return start


def create(broker, *topics):
    with broker.admin() as admin:
        for topic in topics:
            admin.create_topic(topic)


def send(wire, topic, value):
    """Return the error code of the answer."""
    return produce(wire, topic, 0, build_batch([record(value, timestamp=1)])).error_code


def write(broker, topic, count, size=100):
    """Return the values of so many acknowledged records."""
    values = [random.randbytes(size) for _ in range(count)]
    with closing(broker.wire()) as wire:
        assert {0} == {send(wire, topic, value) for value in values}
    return values


def assert_holds(broker, topic, acknowledged, *, refused=()):
    """The topic has these values, in order and once. A record that was refused may be there too."""
    with broker.admin() as admin:
        found = [each.value for each in admin.records(topic) if each.value not in refused]
    is_whole = acknowledged == found  # pytest would take long to show how they differ
    lost, others = set(acknowledged) - set(found), set(found) - set(acknowledged)
    assert is_whole, (
        f"{topic} lacks {len(lost)} of {len(acknowledged)} records, and has {len(others)} unknown ones"
    )


def refuse_a_large_batch(broker, topic):
    """Send a batch whose fsync fails, and wait for the broker's end. Return the value."""
    value = random.randbytes(LARGE_BYTES)
    with closing(broker.wire()) as wire:
        assert ErrorCode.KAFKA_STORAGE_ERROR == send(wire, topic, value)
    assert 1 == broker.wait()
    return value


def lose_the_page_cache(broker, disk, ending="power cut"):
    if ending == "reboot":
        assert 0 == broker.stop()
    else:
        broker.kill()
        disk.cut_off()
    disk.reboot()
    broker.start()


def forget_reserved_blocks(broker, disk):
    """File systems set blocks aside behind a growing file. The pool has given those, so writes to them would succeed."""
    lose_the_page_cache(broker, disk, "reboot")


@on_ext4_and_xfs
@with_each_ending
def test_records_that_follow_a_failed_fsync_and_a_restart_are_on_the_disk(new_disk, broker_in, kind, ending):
    disk = new_disk(kind)
    broker = broker_in(disk.path)
    create(broker, "t")
    acknowledged = write(broker, "t", 2, LARGE_BYTES)
    forget_reserved_blocks(broker, disk)
    disk.exhaust_pool()
    refused = refuse_a_large_batch(broker, "t")
    disk.extend_pool()

    broker.start()
    acknowledged += write(broker, "t", 10)
    lose_the_page_cache(broker, disk, ending)

    assert_holds(broker, "t", acknowledged, refused=[refused])


@on_ext4_and_xfs
@with_each_ending
def test_topics_that_follow_a_failed_fsync_and_a_restart_are_on_the_disk(new_disk, broker_in, kind, ending):
    disk = new_disk(kind)
    broker = broker_in(disk.path)
    create(broker, "before")
    acknowledged = write(broker, "before", 10)
    # The entry fills several blocks of the cluster log. The next append would write the last of them again anyway.
    long_config = {"leader.replication.throttled.replicas": ",".join(f"0:{n}" for n in range(3000))}
    # Let the log exceed 64 KiB, because ext4 sets blocks aside for all smaller files when the broker saves its clock.
    with broker.admin() as admin:
        for number in range(4):
            admin.create_topic(f"filler-{number}", config=long_config)
    forget_reserved_blocks(broker, disk)
    disk.exhaust_pool()
    with pytest.raises((KafkaError, OSError)), broker.admin() as admin:
        admin.create_topic("refused", config=long_config)
    assert 1 == broker.wait()
    disk.extend_pool()

    broker.start()
    create(broker, "after")
    later = write(broker, "after", 10)
    lose_the_page_cache(broker, disk, ending)

    assert_holds(broker, "before", acknowledged)
    assert_holds(broker, "after", later)


@on_ext4_and_xfs
def test_a_restored_directory_survives_a_power_cut_soon_after_the_start(new_disk, broker_in, tmp_path, kind):
    disk = new_disk(kind)
    broker = broker_in(disk.path)
    create(broker, "written", "idle")
    written, idle = write(broker, "written", 10), write(broker, "idle", 10)
    assert 0 == broker.stop()
    run("tar", "-cf", tmp_path / "backup.tar", "-C", disk.path, "data")
    shutil.rmtree(broker.data)
    disk.sync()

    run("tar", "-xf", tmp_path / "backup.tar", "-C", disk.path)
    broker.start()
    written += write(broker, "written", 10)
    lose_the_page_cache(broker, disk)

    assert_holds(broker, "written", written)
    assert_holds(broker, "idle", idle)


@on_ext4_and_xfs
def test_a_start_with_fsync_makes_durable_what_a_run_without_it_has_left(new_disk, broker_in, kind):
    disk = new_disk(kind)
    careless = broker_in(disk.path, kbroker_fsync_before_ack="false")
    create(careless, "written", "idle")
    written, idle = write(careless, "written", 10), write(careless, "idle", 10)
    assert 0 == careless.stop()

    broker = broker_in(disk.path)
    written += write(broker, "written", 10)
    lose_the_page_cache(broker, disk)

    assert_holds(broker, "written", written)
    assert_holds(broker, "idle", idle)


def test_a_start_after_a_failed_fsync_needs_no_room_for_a_copy_of_a_segment(new_disk, broker_in, tmp_path):
    """The failure is injected, so that the disk still takes whatever the broker writes as it ends."""
    (tmp_path / "sitecustomize.py").write_text(FAILING_FSYNC)
    paths = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    disk = new_disk("ext4", 64)
    broker = broker_in(disk.path, launcher=("env", f"PYTHONPATH={paths}"))
    create(broker, "t")
    acknowledged = write(broker, "t", 40, LARGE_BYTES)
    assert 0 == broker.stop()  # all of it is below the recovery point now
    broker.start()
    (tmp_path / "fail").touch()
    refused = refuse_a_large_batch(broker, "t")
    (tmp_path / "fail").unlink()
    disk.fill(leave=20 * LARGE_BYTES)

    broker.start()

    assert_holds(broker, "t", acknowledged, refused=[refused])


@pytest.mark.long
def test_a_killed_broker_starts_on_a_btrfs_that_another_program_has_filled(new_disk, broker_in):
    """btrfs needs new blocks also to write bytes again that a file has already."""
    disk = new_disk("btrfs", 256)
    broker = broker_in(disk.path)
    create(broker, "t")
    acknowledged = write(broker, "t", 1000, 8_000)
    assert sum(path.stat().st_size for path in broker.data.glob("flush-journal.*")) > 1000 * 8_000
    broker.kill()
    for _ in range(2):  # a commit frees what btrfs had reserved
        disk.sync()
        disk.fill()

    broker.start()

    assert_holds(broker, "t", acknowledged)


@pytest.mark.long
@pytest.mark.timeout(400)
def test_retention_by_disk_usage_reaches_its_share_on_a_btrfs_that_compresses(stack, broker_in, tmp_path):
    """A deleted byte frees a quarter of one, and only at the next commit."""
    disk = mounted(tmp_path, "btrfs", 512)
    stack.callback(disk.unmount)
    run("mount", "-o", "remount,compress-force=zstd", disk.path)
    broker = broker_in(disk.path, kbroker_retention_disk_min_age_ms="0")
    create(broker, "t")
    with closing(broker.wire()) as wire:
        while disk.percent_used() < 70:
            assert {0} == {send(wire, "t", noise()) for _ in range(50)}
            disk.sync()

    kbroker(
        "config", "set", "broker", "", "kbroker.retention.disk.percent=50", "-b", broker.bootstrap_servers
    )

    eventually(lambda: disk.percent_used() <= 50, "the share", limit_s=180, pause_s=1)
    disk.sync()
    assert disk.percent_used() > 45
    assert "deletions free too little" not in broker.log.read_text()


def noise():
    """Return 800 kB that compress to a quarter."""
    return b"".join(random.randbytes(1000).ljust(4000) for _ in range(200))


def test_a_topic_in_a_layer_of_an_image_can_be_deleted_and_created_again(stack, broker_in, tmp_path):
    """overlayfs refuses to rename a folder of a lower layer."""
    require_file_system("overlay")
    layers = mounted(tmp_path, "tmpfs")
    stack.callback(layers.unmount)
    lower, upper, work = (layers.path / name for name in ("lower", "upper", "work"))
    for layer in (lower, upper, work):
        layer.mkdir()
    in_build = broker_in(lower)
    create(in_build, "t")
    write(in_build, "t", 10)
    assert 0 == in_build.stop()
    options = f"lowerdir={lower},upperdir={upper},workdir={work},redirect_dir=off"
    container = Mount(tmp_path / "container", "-t", "overlay", "-o", options, "overlay")
    stack.callback(container.unmount)
    broker = broker_in(container.path)

    with broker.admin() as admin:
        admin.delete_topic("t")
    create(broker, "t")
    acknowledged = write(broker, "t", 10)
    assert 0 == broker.stop()
    broker.start()

    assert_holds(broker, "t", acknowledged)
    assert ["t-0"] == [path.name for path in broker.data.glob("t-*")]
