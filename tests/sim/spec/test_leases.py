"""No controller of the model fences a broker whose lease runs, and each rule is needed for that."""

import pytest

from tests.sim.spec.leases import RULES, Process, violation

MIXED_OPTIONS = [Process(False, option) for option in (None, 2, 4)]
MIXED_VERSIONS = [[Process(True, option), Process(False, option)] for option in (None, 1, 4)]
CLUSTERS = [MIXED_OPTIONS, *MIXED_VERSIONS]


@pytest.mark.parametrize("processes", CLUSTERS)
def test_a_lease_ends_before_its_broker_is_fenced(processes):
    assert violation(processes) is None


@pytest.mark.parametrize("rule", RULES)
def test_without_a_rule_a_broker_is_fenced_during_its_lease(rule):
    assert any(violation(processes, without=[rule]) for processes in CLUSTERS)
