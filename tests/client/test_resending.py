"""Which failed record a dead letter refers to, and whether it was resent. tests/cli/group/test_resend.py has whole runs."""

import pytest

from kbroker.client.consuming.log_reader import Kind
from kbroker.client.progress.dead_letters import Letter, Original
from kbroker.client.resending.jobs import Choice, Judge, Outcome, Stub
from kbroker.client.resending.receipts import Key, Sending, digest_of
from kbroker.client.search.browsing import Entry
from kbroker.protocol.record import Record
from kbroker.protocol.records import build_batch, record, split_batches

ORIGINAL = Original("jobs", 0, 0)
RESENDER = 7  # the producer id of the earlier run


def entry(value, timestamp, *, key=None, kind=Kind.DATA, producer_id=1):
    data = build_batch([record(value)], producer_id=producer_id, producer_epoch=0, base_sequence=0)
    return Entry(0, Record(0, timestamp, key, value), kind, split_batches(memoryview(data))[0], 0, 1, 0)


def letter(value, timestamp):
    return Stub(timestamp, 0, 0, value and digest_of(entry(value, 0).record))


def judge(*, is_in_doubt=False, **choice):
    """Return a judge who knows that the job "a" with timestamp 10 was resent for a dead letter with timestamp 20."""
    key = Key(*ORIGINAL, 10, digest_of(entry(b"a", 10).record))
    return Judge(Choice(**choice), {key: Sending("dlq", 20, 30, 0, 1, RESENDER, 0, is_in_doubt)}, ())


@pytest.mark.parametrize(
    ("value", "timestamp", "force", "expected"),
    [
        (b"a", 20, False, True),
        (None, 10, False, True),
        (b"b", 20, False, False),
        (b"a", 21, False, False),
        (b"a", 9, False, False),
        (b"a", 9, True, True),
    ],
)
def test_a_receipt_answers_only_the_letters_of_its_own_job(value, timestamp, force, expected):
    assert expected == judge(force=force).is_resent(ORIGINAL, letter(value, timestamp))


@pytest.mark.parametrize(
    ("copy", "found", "expected"),
    [
        (b"a", entry(b"a", 10), None),
        (b"a", None, None),
        (b"a", entry(b"a", 10, key=b"other"), None),
        (b"b", entry(b"b", 10), Outcome.ORIGINAL),
        (b"b", entry(b"a", 10), Outcome.COPY),
        (b"b", None, Outcome.COPY),
        (b"a", entry(b"a", 11), Outcome.ORIGINAL),
        (None, entry(b"b", 25), Outcome.ORIGINAL),
        (None, entry(b"b", 26), Outcome.NEWER),
        (None, entry(b"b", 10, kind=Kind.ABORTED), Outcome.UNCOMMITTED),
        (None, entry(b"b", 10, kind=Kind.ABORTED, producer_id=RESENDER), Outcome.ORIGINAL),
    ],
)
@pytest.mark.parametrize(
    ("is_in_doubt", "repeated"), [(False, Outcome.SENT_BEFORE), (True, Outcome.IN_DOUBT)]
)
def test_a_later_letter_repeats_a_job_only_with_its_key_value_and_timestamp(
    copy, found, expected, is_in_doubt, repeated
):
    outcome, key = judge(is_in_doubt=is_in_doubt).decide(ORIGINAL, letter(copy, 25), found)

    assert (expected or repeated, outcome.is_sent) == (outcome, key is not None)


def test_force_sends_no_copy_if_only_originals_are_wanted():
    deciding = judge(force=True, originals_only=True)

    assert (Outcome.ONLY_COPY, None) == deciding.decide(ORIGINAL, letter(b"b", 25), None)


@pytest.mark.parametrize(("ends", "expected"), [({0: 1, 1: 0}, True), ({0: 0, 1: 1}, False), ({1: 1}, False)])
def test_a_letter_is_taken_only_if_the_preview_has_seen_it_in_its_partition(ends, expected):
    assert expected == Choice(ends=ends).takes(Letter(entry(b"a", 20), *ORIGINAL, 1, "", "workers"))
