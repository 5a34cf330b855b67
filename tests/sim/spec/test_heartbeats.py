"""Heartbeats and grants that overtake unsynced entries lose nothing in the model, and each rule is needed for that."""

import pytest

from tests.sim.spec.heartbeats import is_leased_beside_unsynced_entries, violation


def test_committed_entries_are_synced_and_no_deposed_leader_gets_a_lease():
    assert violation() is None


def test_a_grant_waits_for_no_entry_that_concerns_no_leader():
    assert is_leased_beside_unsynced_entries()


@pytest.mark.parametrize(
    ("rule", "harm"),
    [
        ("H1", "a power cut loses a committed entry"),
        ("H2", "a power cut loses a committed entry"),
        ("H3", "a deposed leader gets a lease"),
    ],
)
def test_each_rule_prevents_a_harm(rule, harm):
    assert harm == violation(without=[rule])
