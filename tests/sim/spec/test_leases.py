"""No controller of the model fences a broker whose lease runs, and each rule is needed for that."""

import pytest

from tests.sim.spec.leases import RULES, Process, overcounted_silence, violation

MIXED_OPTIONS = [Process(False, option) for option in (None, 2, 4)]
MIXED_VERSIONS = [[Process(True, option), Process(False, option)] for option in (None, 1, 4)]
CLUSTERS = [MIXED_OPTIONS, *MIXED_VERSIONS]


@pytest.mark.parametrize("processes", CLUSTERS)
def test_a_lease_ends_before_its_broker_is_fenced(processes):
    assert violation(processes, later=MIXED_OPTIONS) is None


@pytest.mark.parametrize("rule", sorted(RULES.keys() - {"F6"}))
def test_without_a_rule_a_broker_is_fenced_during_its_lease(rule):
    assert any(violation(processes, without=[rule], later=MIXED_OPTIONS) for processes in CLUSTERS)


@pytest.mark.parametrize("other_is_old", [True, False])
def test_an_older_version_needs_the_same_option_on_all_brokers(other_is_old):
    """It grants and fences by its own session, and tells that to no peer."""
    assert violation([Process(True, 2), Process(other_is_old, 4)]) is not None


@pytest.mark.parametrize("voters", [3, 4, 5])
def test_a_successor_needs_the_silence_of_all_its_voters(voters):
    assert overcounted_silence(voters) is None
    assert overcounted_silence(voters, without=["F6"]) is not None
