"""The feedback brings every kind of volume to its share, and deletes little more than that needs."""

from collections import deque
from math import ceil

import pytest

from kbroker.retention.feedback import Decision, Feedback, Verdict
from kbroker.retention.reading import Reading

MB = 1_000_000
SEGMENT = 2 * MB
SHARE = 60


def segments(size):
    return [SEGMENT] * (size // SEGMENT) + [size % SEGMENT]


class Volume:
    """1,000 MB, on which a byte of the logs takes `rate` bytes. A second is one round."""

    def __init__(self, used_mb, *, rate=1.0, late_seconds=0, other_mb=0):
        self.total, self.other, self.rate, self.late_seconds = 1000 * MB, other_mb * MB, rate, late_seconds
        self.own = int((used_mb - other_mb) * MB / rate)
        self.now = self.removed = self.protected = 0
        self.has_snapshot = False
        self.late = deque()
        self.verdicts = set()
        self.feedback = Feedback(self.reading())

    @property
    def used(self):
        return int(self.own * self.rate + self.other + sum(size for _, size in self.late))

    @property
    def percent(self):
        return 100 * self.used / self.total

    def reading(self):
        return Reading(self.now, self.total, self.total - self.used, self.own, 0, self.removed)

    def run(self, seconds, *, written_mb=0.0, each_second=lambda: None):
        for _ in range(seconds):
            self.now += 1
            self.own += int(written_mb * MB)
            each_second()
            while self.late and self.late[0][0] <= self.now:
                self.late.popleft()
            verdict, step = self.feedback.decide(self.reading(), SHARE, segments(self.own - self.protected))
            self.verdicts.add(verdict)
            if step:
                self.remove(ceil(step / SEGMENT) * SEGMENT)
                self.feedback.accepted(self.reading())
        return self

    def remove(self, size):
        self.own, self.removed = self.own - size, self.removed + size
        if self.has_snapshot:
            self.other += size * self.rate
        elif self.late_seconds:
            self.late.append((self.now + self.late_seconds, size * self.rate))

    def take(self, megabytes, *, by):
        if by == "file":
            self.other += megabytes * MB
        else:
            self.total -= megabytes * MB


@pytest.mark.parametrize(
    "rate", [1.0, 1.2, 3.0, 0.25], ids=["plain", "small segments", "three brokers", "compression"]
)
@pytest.mark.parametrize("written_mb", [0, 2])
def test_a_volume_reaches_its_share_within_a_minute_and_stays_there(rate, written_mb):
    volume = Volume(850, rate=rate).run(60, written_mb=written_mb)

    for _ in range(100):
        assert SHARE - 1 < volume.run(1, written_mb=written_mb).percent <= SHARE + 0.1


@pytest.mark.parametrize("written_mb", [0, 2])
def test_space_that_returns_late_costs_no_further_records(written_mb):
    volume = Volume(700, late_seconds=5).run(300, written_mb=written_mb)

    assert SHARE - 2 < 100 * volume.own / volume.total <= SHARE
    assert Verdict.NO_HELP not in volume.verdicts


@pytest.mark.parametrize("rate", [1.0, 0.25])
def test_under_a_snapshot_a_load_costs_the_records_of_40_seconds(rate):
    volume = Volume(620, rate=rate)
    volume.has_snapshot = True

    volume.run(200, written_mb=1)

    assert 40 * MB < volume.removed < 60 * MB


def test_under_a_snapshot_single_segments_are_tried_ever_more_rarely():
    volume = Volume(610)
    volume.has_snapshot = True

    segments = [volume.run(seconds).removed // SEGMENT for seconds in (330, 20, 280, 20, 580, 20)]

    assert [1, 2, 2, 3, 3, 4] == segments


@pytest.mark.parametrize("is_removed, seconds", [(True, 20), (False, 320)])
def test_steps_go_on_once_the_snapshot_is_removed_or_keeps_no_further_blocks(is_removed, seconds):
    volume = Volume(650)
    volume.has_snapshot = True
    volume.run(60)

    volume.has_snapshot = False
    volume.other *= not is_removed

    assert SHARE - 1 < volume.run(seconds).percent <= SHARE


@pytest.mark.parametrize("by", ["file", "pool"])
def test_space_that_others_take_counts_after_40_seconds(by):
    volume = Volume(500).run(5)

    volume.take(300, by=by)

    assert 0 == volume.run(39).removed
    assert SHARE - 1 < volume.run(40).percent <= SHARE


@pytest.mark.parametrize("by", ["file", "pool"])
def test_a_temporary_file_beside_a_load_costs_no_more_than_the_load(by):
    volume = Volume(600).run(60, written_mb=3)
    own = volume.own

    volume.run(35, written_mb=3, each_second=lambda: volume.take(2, by=by))

    assert volume.own >= own - 2 * SEGMENT


def test_after_a_restart_the_logs_own_excess_and_growth_go_at_once():
    volume = Volume(800, other_mb=150)
    volume.feedback = Feedback(volume.reading(), restarted_with_percent=SHARE)

    assert 595 * MB < volume.run(39, written_mb=2).own <= 600 * MB
    assert SHARE - 1 < volume.run(40).percent <= SHARE


def test_a_neighbour_that_grows_for_ever_is_not_taken_for_a_snapshot():
    volume = Volume(600)

    volume.run(300, written_mb=3, each_second=lambda: volume.take(1, by="file"))

    assert volume.percent < SHARE + 5
    assert Verdict.NO_HELP not in volume.verdicts


def test_nothing_goes_if_all_that_may_go_would_not_reach_the_share():
    volume = Volume(850)
    volume.protected = 610 * MB

    assert (0, {Verdict.TOO_FEW}) == (volume.run(1000).removed, volume.verdicts)


def test_one_step_shows_that_compressed_records_would_not_reach_the_share():
    volume = Volume(850, rate=0.25, other_mb=700).run(200)

    assert 0 < volume.removed <= 20 * MB
    assert Verdict.NO_HELP in volume.verdicts


@pytest.mark.parametrize(
    "later, deletable_mb, expected",
    [
        (Reading(1, 1000 * MB, 400 * MB, 600 * MB), 600, Decision(Verdict.BELOW)),
        (Reading(1, 1000 * MB, 320 * MB, 680 * MB), 79, Decision(Verdict.TOO_FEW)),
        (Reading(1, 1000 * MB, 320 * MB, 680 * MB), 80, Decision(Verdict.STEP, 680 * MB // 512)),
        (Reading(1, 1000 * MB, 315 * MB, 685 * MB), 600, Decision(Verdict.STEP, 5 * MB + 685 * MB // 512)),
        (Reading(1, 1000 * MB, 320 * MB, 680 * MB, 80 * MB), 600, Decision(Verdict.AWAITS_SPACE)),
        (Reading(1, 1000 * MB, 320 * MB, 670 * MB, 0, 10 * MB), 600, Decision(Verdict.AWAITS_SPACE)),
    ],
    ids=["below", "too few", "the first step", "and the growth", "deleted already", "not returned"],
)
def test_the_table(later, deletable_mb, expected):
    feedback = Feedback(Reading(0, 1000 * MB, 320 * MB, 680 * MB))

    assert expected == feedback.decide(later, SHARE, segments(deletable_mb * MB))


@pytest.mark.parametrize("free_mb, verdict", [(300, Verdict.OTHERS), (190, Verdict.STEP)])
def test_a_new_journal_counts_at_once_only_on_a_disk_that_is_halfway_to_full(free_mb, verdict):
    feedback = Feedback(Reading(0, 1000 * MB, 400 * MB, 600 * MB))

    later = Reading(1, 1000 * MB, free_mb * MB, 700 * MB, journal_bytes=100 * MB)

    assert verdict == feedback.decide(later, SHARE, segments(600 * MB)).verdict


def test_space_that_a_load_has_used_at_once_counts_as_freed():
    """The load writes 20 MB a second. Five steps remove a little less than that, and the sixth a little more."""
    own, removed = 680 * MB, 0
    feedback = Feedback(Reading(0, 1000 * MB, 1000 * MB - own, own))

    for second, step_mb in enumerate([19] * 5 + [25], 1):
        own, removed = own + (20 - step_mb) * MB, removed + step_mb * MB
        decision = feedback.decide(Reading(second, 1000 * MB, 1000 * MB - own, own, 0, removed), SHARE)

    assert (Verdict.ABOVE, None, 1.0) == (decision.verdict, feedback.awaited_since, feedback.freed_ratio)
    assert Verdict.STEP == feedback.decide(feedback.reading, SHARE, segments(300 * MB)).verdict


def test_a_postponed_step_is_not_taken_for_a_snapshot_when_a_copy_has_hidden_the_last_removal():
    feedback = Feedback(Reading(0, 1000 * MB, 500 * MB, 500 * MB))
    after_the_copy = Reading(1, 1000 * MB, 350 * MB, 650 * MB, 0, MB)
    assert Verdict.TOO_LARGE == feedback.decide(after_the_copy, SHARE, [400 * MB]).verdict

    later = after_the_copy._replace(at=60)

    assert Verdict.STEP == feedback.decide(later, SHARE, segments(600 * MB)).verdict


def test_a_segment_that_a_rebuild_has_copied_in_one_piece_is_not_too_large_for_a_tiny_volume():
    reading = Reading(0, 6 * MB, 2 * MB, 4 * MB)

    assert Verdict.STEP == Feedback(reading).decide(reading, SHARE, [2 * MB]).verdict


def test_a_step_after_one_that_has_helped_is_an_eighth_of_the_excess():
    feedback = Feedback(Reading(0, 1000 * MB, 310 * MB, 690 * MB))

    later = Reading(1, 1000 * MB, 320 * MB, 680 * MB, 0, 10 * MB)

    assert Decision(Verdict.STEP, 10 * MB) == feedback.decide(later, SHARE, segments(600 * MB))


def test_under_a_snapshot_a_restart_costs_one_small_step():
    volume = Volume(850)
    volume.has_snapshot = True

    for _ in range(5):
        volume.run(60)
        volume.feedback = Feedback(volume.reading())

    assert 5 * SEGMENT == volume.removed


def test_a_removal_that_the_last_writes_have_hidden_is_followed_by_a_trial_at_once():
    """Another broker's deletion and the end of a load fell between two readings: seeds 139 and 140 of `--retention`."""
    volume = Volume(599.5).run(60)
    volume.remove(5 * SEGMENT)
    volume.take(1, by="file")

    assert volume.run(1, written_mb=10).run(60).percent <= SHARE


def test_under_a_snapshot_a_load_that_has_ended_costs_one_early_trial():
    volume = Volume(599.5).run(60)
    volume.has_snapshot = True
    before = volume.run(10, written_mb=5).run(20).removed

    assert before + SEGMENT == volume.run(200).removed
