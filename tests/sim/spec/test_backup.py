"""The rules of the backup keep its promise, and each of them is needed."""

from collections import Counter

import pytest

from tests.sim.spec import backup_log, backup_offsets
from tests.sim.spec.backup import LOG_RULES, POINT_RULES, SNAPSHOT_RULES
from tests.sim.spec.backup_points import Walk
from tests.sim.spec.promise import Broken


@pytest.mark.parametrize("version", [1, 2])
def test_every_whole_snapshot_has_whole_transactions_and_no_group_ahead_of_its_log(version):
    assert {frozenset(), frozenset({"first"}), frozenset({"first", "copy"})} == backup_offsets.explore(
        version
    )


@pytest.mark.parametrize("version", [1, pytest.param(2, marks=pytest.mark.long)])
@pytest.mark.parametrize("rule", SNAPSHOT_RULES)
def test_without_a_rule_of_the_snapshot_some_order_does_harm(rule, version):
    with pytest.raises(Broken):
        backup_offsets.explore(version, without=[rule])


def test_every_entry_is_the_log_at_its_snapshot_and_some_are_compacted():
    assert any(len(state.entry.records) < state.entry.end for state in backup_log.explore())


@pytest.mark.parametrize("rule", LOG_RULES)
def test_without_a_rule_of_the_entries_some_order_does_harm(rule):
    with pytest.raises(Broken):
        backup_log.explore(without=[rule])


@pytest.mark.timeout(600)
@pytest.mark.parametrize("walks", [50, pytest.param(5000, marks=pytest.mark.long)])
def test_no_kept_point_loses_an_object(walks):
    counts = sum((Walk(seed).run() for seed in range(walks)), Counter())

    assert {
        "points",
        "points of a predecessor adopted",
        "points stored after their sweep",
        "objects deleted",
        "deletions refused",
        "twins stopped",
    } == counts.keys()


@pytest.mark.parametrize("rule", POINT_RULES)
def test_without_a_rule_of_the_points_some_walk_does_harm(rule):
    first = 985 if rule == "B8d" else 0  # its harm takes a thousand walks to find
    with pytest.raises(Broken):
        all(Walk(seed, without=[rule]).run() is not None for seed in range(first, first + 2000))
