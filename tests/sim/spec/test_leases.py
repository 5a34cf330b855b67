"""No controller of the model fences a broker whose lease runs, and each rule is needed for that."""

import pytest

from tests.sim.spec.leases import RULES, Process, overcounted_silence, violation

MIXED_OPTIONS = [Process(False, option) for option in (None, 2, 4)]
# Pairs of the lease's possible holders and the controllers.
LEFT_RUNNING = [([Process(True, option)], [Process(False, option)]) for option in (None, 1, 4)]
CLUSTERS = [(MIXED_OPTIONS, MIXED_OPTIONS), *LEFT_RUNNING]


@pytest.mark.parametrize(("holders", "controllers"), CLUSTERS)
def test_a_lease_ends_before_its_broker_is_fenced(holders, controllers):
    assert violation(holders, controllers) is None


@pytest.mark.parametrize("rule", sorted(RULES.keys() - {"F6"}))
def test_without_a_rule_a_broker_is_fenced_during_its_lease(rule):
    assert any(violation(*cluster, without=[rule]) for cluster in CLUSTERS)


def test_an_old_broker_that_was_left_running_needs_the_former_default_or_the_same_option():
    assert violation(*LEFT_RUNNING[0], without=["F2"]) is not None
    assert violation([Process(True, 4)], [Process(False, 2)]) is not None


@pytest.mark.parametrize("voters", [3, 4, 5])
def test_a_successor_needs_the_silence_of_all_its_voters(voters):
    assert overcounted_silence(voters) is None
    assert overcounted_silence(voters, without=["F6"]) is not None
