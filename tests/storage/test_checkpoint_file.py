"""How an offset checkpoint is replaced: no older content after newer content, and no name of a deleted partition."""

from __future__ import annotations

import errno
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kbroker.model import TopicPartition
from kbroker.seams import NotOpened
from kbroker.storage.checkpoints.checkpoint_file import CheckpointFile
from kbroker.storage.files.text_files import read_checked_offsets
from kbroker.storage.health import DirectoryHealth
from tests.support.memory_disk import MemoryDisk
from tests.support.storage import ManualClock, ManualThreads, scheduler_on

NAME = "recovery-point-offset-checkpoint"
PATH = f"/data/{NAME}"
ORDERS, INVOICES = TopicPartition("orders", 0), TopicPartition("invoices", 0)


class Opened:
    """A checkpoint file with the threads that write it."""

    def __init__(self, disk: MemoryDisk, *, fsync: bool = True) -> None:
        self.disk = disk
        self.threads = ManualThreads()
        self.health = DirectoryHealth("/data", disk=disk, clock=ManualClock())
        self.file = CheckpointFile(
            "/data",
            NAME,
            disk=disk,
            threads=self.threads,
            queue=scheduler_on(ManualClock()).background,
            health=self.health,
            fsync=fsync,
        )
        self.ends: list[BaseException | None] = []

    def set(self, **offsets: int) -> None:
        for topic, offset in offsets.items():
            self.file.offsets[TopicPartition(topic, 0)] = offset

    def write(self) -> None:
        """Ask for a write in the background."""
        self.file.write_in_background(self.ends.append)

    def settle(self) -> None:
        while self.threads.step():
            pass


def after_power_loss(disk: MemoryDisk) -> dict[str, int]:
    disk.crash("none")
    return {tp.topic: offset for tp, offset in read_checked_offsets(disk, PATH)[0].items()}


@pytest.fixture
def disk() -> MemoryDisk:
    disk = MemoryDisk()
    disk.mkdir("/data")
    disk.sync_dir("/")
    return disk


@pytest.fixture
def opened(disk: MemoryDisk) -> Opened:
    """A file that says orders: 10, durably."""
    opened = Opened(disk)
    opened.set(orders=10)
    opened.file.write_now()
    return opened


def test_what_write_now_wrote_survives_a_power_loss(disk, opened):
    assert {"orders": 10} == after_power_loss(disk)


def test_a_write_in_the_background_has_ended_when_its_content_survives_a_power_loss(disk, opened):
    opened.set(orders=20)
    opened.write()
    while not opened.ends:
        assert opened.threads.step()

    assert [None] == opened.ends
    assert {"orders": 20} == after_power_loss(disk)


@pytest.mark.parametrize("steps", range(3))
def test_a_write_in_the_background_never_puts_older_content_over_that_of_write_now(disk, opened, steps):
    """A log is cut to 5 while the recovery points are written: at no time may the file say 20 again."""
    opened.set(orders=20)
    opened.write()
    for _ in range(steps):
        opened.threads.step()

    opened.set(orders=5)
    opened.file.write_now()
    assert {ORDERS: 5} == read_checked_offsets(disk, PATH)[0]
    while opened.threads.step():
        assert {ORDERS: 5} == read_checked_offsets(disk, PATH)[0]

    assert [None] == opened.ends
    assert {"orders": 5} == after_power_loss(disk)


def test_older_content_does_not_follow_a_write_now_that_failed_after_its_rename(disk, opened):
    opened.set(orders=20)
    opened.write()
    opened.set(orders=5)
    disk.fail = lambda what, _: errno.EIO if what == "sync_dir" else None
    with pytest.raises(OSError, match="sync_dir failed"):
        opened.file.write_now()
    disk.fail = None
    while opened.threads.step():
        assert {ORDERS: 5} == read_checked_offsets(disk, PATH)[0]

    assert {"orders": 5} == after_power_loss(disk)


def test_writes_that_are_asked_for_during_one_are_done_together_with_the_newest_offsets(disk, opened):
    for offset in (20, 30, 40):
        opened.set(orders=offset)
        opened.write()
    before = disk.operations
    opened.settle()

    assert [None, None, None] == opened.ends
    assert {"orders": 40} == after_power_loss(disk)
    assert 2 == sum(what == "rename" for what, _ in disk.log[before:])


@pytest.mark.parametrize("steps", range(3))
def test_a_write_in_the_background_changes_nothing_after_the_file_was_released(disk, opened, steps):
    """The directory may be in the hands of another broker by then."""
    opened.set(orders=20)
    opened.write()
    for _ in range(steps):
        opened.threads.step()
    opened.file.release()
    next_owner = Opened(disk)
    next_owner.set(orders=5)
    next_owner.file.write_now()
    opened.write()
    opened.settle()

    assert {"orders": 5} == after_power_loss(disk)


def test_a_deleted_partition_is_known_until_content_without_it_is_on_the_disk(disk, opened):
    opened.file.remove(ORDERS)
    assert ORDERS in opened.file.deleted

    opened.write()
    assert ORDERS in opened.file.deleted
    opened.settle()
    assert ORDERS not in opened.file.deleted
    assert {} == after_power_loss(disk)


def test_a_partition_deleted_during_a_write_stays_marked_as_still_in_the_file(disk, opened):
    opened.write()
    opened.file.remove(ORDERS)
    opened.settle()

    assert {ORDERS: 10} == read_checked_offsets(disk, PATH)[0]
    assert ORDERS in opened.file.deleted


@pytest.mark.parametrize("what", ["create", "append", "sync", "rename", "sync_dir"])
def test_a_failed_write_now_keeps_deleted_partitions_marked(disk, opened, what):
    """Neither does a write in the background, begun before, that ends well after it."""
    opened.write()
    opened.file.remove(ORDERS)
    disk.fail = lambda did, _: errno.ENOSPC if did == what else None
    with pytest.raises(OSError, match=f"{what} failed"):
        opened.file.write_now()
    assert ORDERS in opened.file.deleted
    disk.fail = None

    opened.settle()
    assert ORDERS not in opened.file.deleted
    assert {} == after_power_loss(disk)


def test_a_file_that_could_not_be_read_may_name_any_partition(disk, opened):
    disk.find(PATH).data[:] = b"no checkpoint"
    again = Opened(disk)
    with pytest.raises(ValueError, match="not a version 0 checkpoint"):
        again.file.read()
    assert INVOICES in again.file.deleted

    again.file.write_now()
    assert INVOICES not in again.file.deleted


def test_partitions_that_new_offsets_leave_out_count_as_deleted(opened):
    opened.file.replace({INVOICES: 3})

    assert ORDERS in opened.file.deleted
    assert INVOICES not in opened.file.deleted


@pytest.mark.parametrize(
    ("what", "error", "fails"),
    [
        ("append", errno.ENOSPC, False),
        ("append", errno.EIO, True),
        ("rename", errno.EIO, True),
        ("sync", errno.EIO, True),
        ("sync_dir", errno.ENOSPC, True),  # an fsync that failed is never repeated
    ],
)
def test_a_failed_write_is_reported_to_its_caller_and_to_the_directory(disk, opened, what, error, fails):
    disk.fail = lambda did, _: error if did == what else None
    opened.write()
    opened.settle()

    assert [error] == [each.errno for each in opened.ends]
    assert fails == (opened.health.failed is not None)
    assert opened.file.idle


def test_a_folder_that_cannot_be_opened_for_lack_of_descriptors_fails_nothing(disk, opened):
    opened.write()
    opened.threads.step()
    disk.no_descriptors = errno.EMFILE
    opened.settle()

    assert isinstance(opened.ends[0], NotOpened)
    assert opened.health.failed is None


@settings(max_examples=200, deadline=None)
@given(seed=st.integers(0, 1 << 32))
def test_in_any_order_of_events_the_file_holds_what_was_promised(seed: int) -> None:
    """Cuts are durable at once, and no new partition finds offsets of a deleted one, whenever the power goes."""
    chance = random.Random(seed)
    disk = MemoryDisk(seed=seed)
    disk.mkdir("/data")
    disk.sync_dir("/")
    opened = Opened(disk)
    file = opened.file
    limits = {
        ORDERS: 0,
        INVOICES: 0,
    }  # partition -> the highest offset that the file may say; none: it was deleted
    for _ in range(chance.randrange(1, 40)):
        tp = chance.choice((ORDERS, INVOICES))
        event = chance.choice(("raise", "cut", "delete or make anew", "write", "thread", "full disk"))
        if event == "raise" and tp in limits:
            file.offsets[tp] = limits[tp] = file.offsets.get(tp, 0) + chance.randrange(1, 10)
        elif event == "cut" and file.offsets.get(tp, 0):
            file.offsets[tp] = limits[tp] = chance.randrange(file.offsets[tp])
            file.write_now()
        elif event == "delete or make anew" and tp in limits:
            file.remove(tp)
            del limits[tp]
        elif event == "delete or make anew":
            if tp in file.deleted:
                file.write_now()
            limits[tp] = 0
        elif event == "write":
            opened.write()
        elif event == "thread":
            opened.threads.step()
        elif event == "full disk":
            disk.fail = lambda what, _: errno.ENOSPC if what == "append" else None
            with pytest.raises(OSError, match="append failed"):
                file.write_now()
            opened.threads.step()
            disk.fail = None
        check(disk, limits)
    disk.crash("torn")
    check(disk, limits)


def check(disk: MemoryDisk, limits: dict[TopicPartition, int]) -> None:
    said = read_checked_offsets(disk, PATH)[0]
    assert all(said.get(tp, 0) <= limit for tp, limit in limits.items()), (said, limits)
