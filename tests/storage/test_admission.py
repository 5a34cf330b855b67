"""The admission bounds the unsynced bytes by the disk's speed, and shares the room fairly."""

from collections import Counter
from functools import partial
from itertools import count
from math import inf

import pytest

from kbroker.storage.pacing.admission import Admission
from kbroker.turn import Turn

MIB = 1 << 20


class Disk:
    """An admission, and senders that append as soon as they may."""

    def __init__(self):
        self.now, self.turn, self.appended, self.timers = 0.0, Turn(), [], []
        self.admission = Admission(self.turn, self)

    def monotonic(self):
        return self.now

    def call_at(self, when, call):
        self.timers.append((when, call))

    def send(self, name, size, *, is_leader=False, again=False):
        ticket = self.admission.ask(name, size, is_leader=is_leader)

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


def test_a_long_flush_is_remembered_for_a_few_seconds():
    disk = Disk()
    disk.send("producer", MIB, again=True)
    disk.flush(disk.admission.backlog_bytes / 0.6)

    disk.flush(disk.admission.backlog_bytes / 0.01)
    assert 0.5 < disk.admission.flush_seconds < 0.6

    for _ in range(500):
        disk.flush(disk.admission.backlog_bytes / 0.01)
    assert pytest.approx(0.01) == disk.admission.flush_seconds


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
    for number in range(20):
        disk.send(number, MIB // 4, again=True)

    for _ in range(50):
        disk.flush(20 * MIB)

    shares = sum((Counter({name: size}) for name, size in disk.appended), Counter())
    assert pytest.approx(0.2, abs=0.01) == 1 - shares["leader"] / shares.total()


def test_a_ticket_that_is_given_up_holds_no_room():
    disk = Disk()
    granted = disk.admission.ask("granted", 4 * MIB)
    waiting = disk.send("gone", MIB)
    disk.now += 3

    waiting.close()
    granted.close()
    disk.turn.run()

    assert ([], False, 3) == (disk.appended, disk.admission.is_full, disk.admission.waited_seconds)


# -- connections that are read one request at a time

SPEED = 10 * MIB
STEP_SECONDS = 0.02
READ_BYTES = 64 << 10
GRANTS = count(1)  # connections are read in the order of their grants


class Connection:
    """Gets a request of `size` bytes at `rate`, or always has one. Its next request is read a step after a wait."""

    def __init__(self, size, rate=inf, *, is_leader=False):
        self.size, self.rate, self.is_leader = size, rate, is_leader
        self.got, self.ticket, self.read_order = 0, None, 0

    def read(self, disk):
        """Handle the requests of one read. Tell whether there were any."""
        admission, before = disk.admission, self.got
        while (
            self.ticket is None
            and self.got + self.size <= self.rate * disk.now
            and self.got < before + READ_BYTES
        ):
            if self.is_leader and not admission.is_full:
                self.append(admission)
            elif (ticket := admission.ask(self, self.size, is_leader=self.is_leader)).is_granted:
                ticket.close()
                self.append(admission)
            else:
                self.ticket = ticket
                ticket.when_granted(partial(self.append, admission))
        return self.got > before

    def append(self, admission):
        if self.ticket is not None:
            self.ticket.close()
            self.read_order = next(GRANTS)
        self.ticket, self.got = None, self.got + self.size
        admission.add(self.size)


def rates_of(connections, *, producers_rate=0, seconds=30):
    """Return each connection's bytes a second on a disk whose flushes take all that waits, after a warm-up."""
    disk, flushing, flush_ends, before = Disk(), 0, 0.0, None
    admission, limit_max = disk.admission, 0
    if producers_rate:
        admission.limit_producers(producers_rate)
    largest = max(each.size for each in connections)
    for step in range(1, int(2 * seconds / STEP_SECONDS) + 1):
        disk.now = step * STEP_SECONDS
        if disk.now >= flush_ends:
            admission.remove(flushing, True)
            admission.flush_ended()
        due, disk.timers = (
            [each for each in disk.timers if each[0] <= disk.now],
            [each for each in disk.timers if each[0] > disk.now],
        )
        for _, call in due:
            call()
        disk.turn.run()
        readable = sorted(connections, key=lambda each: each.read_order)
        while readable:
            readable = [each for each in readable if each.read(disk)]
        if disk.now >= flush_ends:
            flushing = admission.backlog_bytes
            flush_ends = disk.now + flushing / SPEED - STEP_SECONDS / 2
        limit_max = max(limit_max, admission.limit_bytes)
        assert admission.backlog_bytes < limit_max + largest
        if before is None and disk.now >= seconds:
            before = [each.got for each in connections]
    return [(each.got - first) / seconds for each, first in zip(connections, before, strict=True)]


@pytest.mark.slow
@pytest.mark.parametrize("bulk_count", [1, 2, 8, 100])
@pytest.mark.parametrize("bulk_size", [16_000, 1_000_000])
@pytest.mark.parametrize("part_of_share", [0.05, 0.8])
def test_a_connection_below_its_share_gets_all_that_it_asks_for(bulk_count, bulk_size, part_of_share):
    rate = part_of_share * SPEED / (bulk_count + 1)
    connections = [Connection(bulk_size) for _ in range(bulk_count)] + [Connection(int(rate / 200), rate)]

    rates = rates_of(connections)

    assert rates[-1] > 0.98 * rate
    assert pytest.approx(SPEED, rel=0.05) == sum(rates)


def test_connections_above_their_share_get_equal_bytes_whatever_their_requests():
    rates = rates_of([Connection(size) for size in (20_000, 100_000, 500_000, 1_000_000)])

    assert pytest.approx([SPEED / 4] * 4, rel=0.1) == rates


@pytest.mark.slow
def test_thousands_of_small_producers_keep_the_bound_and_leave_the_others_their_share():
    crowd = [Connection(1000, 10_000) for _ in range(2000)]

    *_, bulk, smallest = rates_of([*crowd, Connection(16_000), Connection(100, 2000)], seconds=15)

    assert bulk > SPEED / 2001
    assert smallest > 0.95 * 2000


def test_a_connection_may_have_the_shares_that_many_smaller_ones_leave():
    crowd = [Connection(100, 1000) for _ in range(100)]

    *_, medium = rates_of([*crowd, Connection(1_000_000), Connection(5000, 0.4 * SPEED)])

    assert medium > 0.98 * 0.4 * SPEED


def test_a_small_producer_gets_all_on_a_disk_that_leaders_fill():
    rates = rates_of([Connection(2_000_000, is_leader=True), Connection(1000, 500_000)])

    assert pytest.approx(500_000, rel=0.05) == rates[-1]


def test_a_limited_rate_holds_only_the_producers_above_their_share():
    connections = [
        Connection(500_000),
        Connection(16_000),
        Connection(200, 40_000),
        Connection(50_000, MIB, is_leader=True),
    ]

    *bulk, small, leader = rates_of(connections, producers_rate=4 * MIB)

    assert pytest.approx([2 * MIB, 2 * MIB, 40_000, MIB], rel=0.05) == [*bulk, small, leader]


def test_a_limited_rate_does_not_hold_a_lone_small_producer_beside_leaders():
    connections = [Connection(200, 40_000), Connection(500_000, 0.7 * SPEED, is_leader=True)]

    small, _ = rates_of(connections, producers_rate=30_000)

    assert small > 0.98 * 40_000


def test_the_admission_forgets_its_senders_when_the_disk_is_no_longer_saturated():
    disk = Disk()
    for number in range(8):
        disk.send(number, MIB)
    while disk.admission.backlog_bytes:
        disk.flush(SPEED)
    assert {4, 5, 6, 7} == disk.admission.producers.recent_waiters()

    disk.now += 3
    disk.send("later", 100)
    disk.flush(SPEED)

    assert (False, set()) == (disk.admission.is_contended, disk.admission.producers.recent_waiters())


def test_producers_on_an_idle_disk_are_counted_without_a_wait_until_they_are_released():
    disk = Disk()
    disk.admission.count_producers()
    for _ in range(3):
        assert disk.send("producer", MIB).size == disk.admission.backlog_bytes
        disk.flush(SPEED)
    assert (3 * MIB, False) == (disk.admission.count_producers(), disk.admission.is_saturated)

    disk.admission.release_producers()
    disk.send("producer", MIB)
    disk.flush(SPEED)

    assert not disk.admission.is_contended
