"""One timer for many sleepers."""

from __future__ import annotations

from math import inf

from kbroker.coordination.alarms import HEAP_TIDY_MIN, Alarms
from tests.support.storage import ManualClock, scheduler_on


class AlarmOwner:
    def __init__(self):
        self.armed_at = inf


class AlarmsOnClock:
    def __init__(self):
        self.clock = ManualClock()
        self.start = self.clock.monotonic()
        self.rung = []
        self.alarms = Alarms(self.clock, scheduler_on(self.clock).groups, self.rung.append)

    def set(self, owner, seconds):
        self.alarms.set(owner, self.start + seconds)


def test_each_alarm_rings_at_its_time():
    setup = AlarmsOnClock()
    early, late = AlarmOwner(), AlarmOwner()
    setup.set(late, 5)
    setup.set(early, 3)
    assert 1 == len(setup.clock.timers)

    setup.clock.advance(3_000)
    assert [early] == setup.rung
    setup.clock.advance(2_000)

    assert [early, late] == setup.rung
    assert [] == setup.clock.timers


def test_an_earlier_time_counts_and_rings_once():
    setup = AlarmsOnClock()
    owner = AlarmOwner()
    setup.set(owner, 5)
    setup.set(owner, 1)

    for _ in range(10):
        setup.clock.advance(1_000)

    assert [owner] == setup.rung
    assert inf == owner.armed_at


def test_an_alarm_may_be_set_again_while_it_rings():
    setup = AlarmsOnClock()
    owner = AlarmOwner()
    setup.alarms = Alarms(
        setup.clock,
        scheduler_on(setup.clock).groups,
        lambda who: (setup.rung.append(who), setup.set(who, 9)),
    )
    setup.set(owner, 1)

    setup.clock.advance(1_000)
    assert 1 == len(setup.rung)
    setup.clock.advance(8_000)

    assert 2 == len(setup.rung)


def test_a_cancelled_alarm_does_not_ring():
    setup = AlarmsOnClock()
    owner = AlarmOwner()
    setup.set(owner, 1)
    setup.alarms.cancel(owner)
    setup.alarms.cancel(owner)

    setup.clock.advance(5_000)

    assert [] == setup.rung


def test_outdated_entries_are_removed_from_the_heap():
    setup = AlarmsOnClock()
    owner = AlarmOwner()
    for number in range(10_000):
        setup.set(owner, 20_000 - number)

    assert len(setup.alarms._heap) <= HEAP_TIDY_MIN + 3


def test_after_a_stop_no_alarm_rings():
    setup = AlarmsOnClock()
    setup.set(AlarmOwner(), 1)
    setup.alarms.stop()

    setup.clock.advance(5_000)

    assert ([], []) == (setup.rung, setup.clock.timers)


def test_many_alarms_that_are_due_together_ring_in_several_turns_and_in_order():
    clock, rung = ManualClock(), []

    def ring(owner):
        rung.append(owner)
        clock.now_ms += 2

    alarms, owners = Alarms(clock, scheduler_on(clock).groups, ring), [AlarmOwner() for _ in range(10)]
    for owner in owners:
        alarms.set(owner, clock.monotonic())

    clock.advance(0)
    assert owners[:3] == rung
    for _ in range(3):
        clock.advance(0)
    assert owners == rung
