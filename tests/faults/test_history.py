"""The check of histories finds each kind of violation that is planted in one."""

import pytest

from tests.faults.history import Event, violations

LOG = ["a:0", "b:0", "a:1"]


def reads(log, *offsets):
    return [Event("read", 0, offset, log[offset]) for offset in offsets or range(len(log))]


def kinds(events, log):
    stored = {(0, offset): value for offset, value in enumerate(log) if value}
    return [line.partition(":")[0] for line in violations(events, stored)]


def test_a_consumer_may_read_again_what_it_had_not_committed_before_a_rebalance():
    events = [Event("acked", 0, 2, "a:1"), *reads(LOG), Event("committed", 0, 1), Event("assigned", 0)]

    assert [] == kinds([*events, *reads(LOG, 1, 2)], LOG)


@pytest.mark.parametrize(
    ("kind", "events"),
    [
        ("lost", [Event("acked", 0, 3, "a:2"), *reads(LOG)]),
        ("moved", [Event("acked", 0, 1, "a:1"), *reads(LOG)]),
        ("vanished", reads([*LOG, "b:1"])),
        ("re-read", reads(LOG, 0, 1, 1, 2)),
        ("re-read", [*reads(LOG), Event("committed", 0, 2), Event("assigned", 0), *reads(LOG, 1, 2)]),
        ("skipped", reads(LOG, 0, 2)),
        ("skipped", reads(LOG, 0, 1)),
        ("skipped", []),
        ("error", [Event("error", value="timed out"), *reads(LOG)]),
    ],
)
def test_a_wrong_answer_is_found(kind, events):
    assert [kind] == kinds(events, LOG)


@pytest.mark.parametrize(
    ("kind", "log"), [("doubled", [*LOG, "a:1"]), ("reordered", LOG[::-1]), ("gap", ["a:0", None, "a:1"])]
)
def test_a_wrong_log_is_found(kind, log):
    assert [kind] == kinds(reads(log), log)
