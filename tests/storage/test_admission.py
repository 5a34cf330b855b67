"""The admission bounds the unsynced bytes by the disk's speed, and shares the room fairly."""

from collections import Counter

import pytest

from kbroker.storage.pacing.admission import Admission
from kbroker.turn import Turn

MIB = 1 << 20


class Disk:
    """An admission, and senders that append as soon as they may."""

    def __init__(self):
        self.now, self.turn, self.appended = 0.0, Turn(), []
        self.admission = Admission(self.turn, self)

    def monotonic(self):
        return self.now

    def send(self, name, size, *, is_leader=False, again=False):
        ticket = self.admission.ask(size, is_leader=is_leader)

        def append():
            self.appended.append((name, size))
            ticket.close()
            self.admission.add(size)
            if again:
                self.send(name, size, is_leader=is_leader, again=True)

        append() if ticket.is_granted else ticket.when_granted(append)
        return ticket

    def flush(self, bytes_per_second):
        size = self.admission.backlog_bytes
        self.now += size / bytes_per_second
        self.admission.remove(size, True)
        self.admission.flush_ended()
        self.turn.run()


@pytest.mark.parametrize(("mib_per_second", "limit_mib"), [(1, 2), (20, 10), (1000, 64)])
def test_the_limit_follows_the_speed_of_the_disk(mib_per_second, limit_mib):
    disk = Disk()
    disk.send("producer", MIB, again=True)
    for speed in [100] * 20 + [mib_per_second] * 200:
        disk.flush(speed * MIB)
        assert disk.admission.backlog_bytes < disk.admission.limit_bytes + MIB

    assert pytest.approx(limit_mib * MIB, rel=0.01) == disk.admission.limit_bytes


def test_a_small_batch_goes_before_large_ones_that_have_waited_longer():
    disk = Disk()
    for number in range(8):
        disk.send(number, MIB)
    disk.send("small", 100)

    disk.flush(MIB)

    assert [0, 1, 2, 3, "small", 4, 5] == [name for name, _ in disk.appended]


def test_leaders_go_first_and_producers_keep_a_fifth():
    disk = Disk()
    disk.admission.add(4 * MIB)
    disk.send("leader", MIB, is_leader=True, again=True)
    for _ in range(20):
        disk.send("producer", MIB // 4, again=True)

    for _ in range(50):
        disk.flush(20 * MIB)

    shares = sum((Counter({name: size}) for name, size in disk.appended), Counter())
    assert pytest.approx(0.2, abs=0.01) == shares["producer"] / shares.total()


def test_a_ticket_that_is_given_up_holds_no_room():
    disk = Disk()
    granted = disk.admission.ask(4 * MIB)
    waiting = disk.send("gone", MIB)
    disk.now += 3

    waiting.close()
    granted.close()
    disk.turn.run()

    assert ([], False, 3) == (disk.appended, disk.admission.is_full, disk.admission.waited_seconds)
