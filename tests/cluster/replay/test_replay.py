"""This version derives the same metadata from a log as earlier releases did.

During a rolling upgrade, brokers of two releases apply the same metadata log. If they derive different states, they can
disagree about a leader or an ACL without any error. `data/0.21.0.json.xz` was recorded with commit f79f9e67, and
`data/0.24.1.json.xz` with d93a7c54. Each later recording was made just before the release of its version.
"""

from fnmatch import fnmatchcase
from typing import get_args

import pytest

from kbroker.cluster import commands as c
from tests.cluster.replay.recording import Entry, load_all, replay

LOGS = load_all()
# Differences that need no feature level, as {log: {pattern of facts: reason}}. The reason must explain why it is safe
# for the brokers of one cluster to disagree about these facts.
INTENDED: dict[str, dict[str, str]] = {}


def check(log, intended):
    differences = list(replay(log))
    unexpected = [each for each in differences if not any(fnmatchcase(each.fact, it) for it in intended)]
    if unexpected:
        first = unexpected[0].entry
        lines = [
            f"The metadata differs after entry {first}, {c.decode(log[first].command)}:",
            *(
                f"  {each.fact}: recorded {each.recorded!r}, now {each.derived!r}"
                for each in unexpected
                if each.entry == first
            ),
            "Put the change behind a new feature level, or add it to INTENDED with the reason why it is safe.",
        ]
        raise AssertionError("\n".join(lines))
    for pattern, reason in intended.items():
        assert reason, f"State the reason why {pattern} may differ."
        assert any(fnmatchcase(each.fact, pattern) for each in differences), f"{pattern} no longer differs."


@pytest.mark.parametrize("name", LOGS)
def test_each_entry_gives_the_recorded_state_and_result(name):
    check(LOGS[name], INTENDED.get(name, {}))


def test_every_command_changes_the_state_in_some_recorded_log():
    """For a new command, extend `recorder.py` and record the new version. Keep the older recordings."""
    effective = {
        type(c.decode(entry.command))
        for log in LOGS.values()
        for entry in log
        if any(not fact.startswith("result") for fact in entry.changed)
    }

    assert set(get_args(c.Command)) == effective


def test_a_difference_is_reported_with_its_entry_and_values_unless_it_has_a_reason():
    formed = LOGS["0.21.0/clients"][0]
    log = [formed, Entry(c.encode(c.AllocateProducerIds(0, 10)), {"result": 0, "next_producer_id": 11})]

    with pytest.raises(AssertionError, match=r"entry 1, Allocate.*\n  next_producer_id: recorded 11, now 10"):
        check(log, {})
    check(log, {"next_producer_*": "A reason."})
    with pytest.raises(AssertionError, match="no longer differs"):
        check([formed], {"next_producer_*": "A reason."})


def test_a_field_that_the_release_did_not_have_must_keep_its_default():
    formed = LOGS["0.21.0/clients"][0]
    older = {fact: value for fact, value in formed.changed.items() if fact != "intents.voter_count"}
    log = [
        Entry(formed.command, older),
        Entry(c.encode(c.KeepVoters(3)), {"result": None, "level_in_use": 11, "version": 2}),
    ]

    assert [(1, "intents.voter_count", "<absent>", 3)] == list(replay(log))
