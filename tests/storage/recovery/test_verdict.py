"""The rules that hold for the verdict on every combination of what a start expects and finds."""

from __future__ import annotations

from itertools import product

import pytest

from kbroker.storage.recovery.verdict import Action, Expected, Found, Loss, Role, decide

OFFSETS = (0, 5, 10, 15)  # each below, at and above the others


def all_expected():
    for role, clean, point, start, journalled in product(Role, (True, False), OFFSETS, OFFSETS, (0, 10, 15)):
        yield Expected(role, clean, point, start, max(point, start), journalled, False, 0)


def all_found():
    yield Found()
    for end, checked, stopped_at in product(OFFSETS, (True, False), (0, 15)):
        yield Found(end, end, False, checked, stopped_at=stopped_at)
        for first, hole_at in product(OFFSETS[: OFFSETS.index(end)], (None, 1)):
            whole = Found(first, end, True, checked, stopped_at=stopped_at, hole_at=hole_at)
            yield whole
            if checked:
                yield whole._replace(damaged_at=first)
                yield whole._replace(damaged_at=end, ends_damaged=True)


@pytest.fixture(scope="module")
def verdicts():
    return [
        (expected, found, decide(expected, found)) for expected, found in product(all_expected(), all_found())
    ]


def offenders(verdicts, holds, role=None):
    return [each for each in verdicts if role in (None, each[0].role) and not holds(*each)][:1]


def test_every_action_and_every_loss_occurs(verdicts):
    assert set(Action) == {verdict.action for *_, verdict in verdicts}
    assert set(Loss) == {loss for *_, verdict in verdicts for loss in verdict.losses}


def test_a_log_never_starts_beyond_its_end(verdicts):
    assert [] == offenders(verdicts, lambda expected, found, verdict: verdict.start <= verdict.end)


def test_an_only_copy_gives_no_flushed_offset_again(verdicts):
    def holds(expected, found, verdict):
        return verdict.end >= max(expected.point, expected.journalled, found.end)

    assert [] == offenders(verdicts, holds, Role.ONLY_COPY)


def test_a_log_with_bytes_keeps_its_segments_and_all_its_batches(verdicts):
    def holds(expected, found, verdict):
        return not found.has_bytes or (
            verdict.action in (Action.SERVE, Action.ROLL) and verdict.end >= found.end
        )

    assert [] == offenders(verdicts, holds)


def test_deleted_records_are_served_again_only_with_a_loss_that_says_so(verdicts):
    def holds(expected, found, verdict):
        return (verdict.start < expected.start) == (Loss.ENDS_BEFORE_START in verdict.losses)

    assert [] == offenders(verdicts, holds)


def test_nothing_is_appended_to_a_damaged_segment_or_behind_missing_offsets(verdicts):
    def holds(expected, found, verdict):
        return verdict.action is not Action.SERVE or (verdict.end == found.end and not found.ends_damaged)

    assert [] == offenders(verdicts, holds)


def test_a_replica_with_any_sign_of_a_loss_is_reported(verdicts):
    def holds(expected, found, verdict):
        short = found.end < max(expected.point, expected.journalled, found.stopped_at, expected.start)
        return bool(verdict.losses) == (short or found.damaged_at is not None or found.hole_at is not None)

    assert [] == offenders(verdicts, holds, Role.REPLICA)


def test_a_replica_claims_no_offset_that_only_the_journal_knows(verdicts):
    def holds(expected, found, verdict):
        return verdict.end <= max(found.end, expected.reached) and not verdict.needs_point

    assert [] == offenders(verdicts, holds, Role.REPLICA)


def test_offsets_skipped_on_the_journals_word_are_saved_before_it_is_erased(verdicts):
    def holds(expected, found, verdict):
        skips = verdict.action is not Action.RESTART and expected.journalled > max(
            expected.point, expected.start, found.end
        )
        return verdict.needs_point or not skips

    assert [] == offenders(verdicts, holds, Role.ONLY_COPY)


def test_a_whole_log_is_served_as_it_is(verdicts):
    def holds(expected, found, verdict):
        reaches = found.end >= max(expected.reached, expected.journalled, found.stopped_at)
        whole = found.has_bytes and reaches and found.damaged_at is None and found.hole_at is None
        return not whole or verdict == (Action.SERVE, max(found.first, expected.start), found.end, (), False)

    assert [] == offenders(verdicts, holds)
