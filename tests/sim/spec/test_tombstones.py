"""The rules for tombstones let no replica miss one, and each of them is needed."""

import pytest

from tests.sim.spec.promise import Broken
from tests.sim.spec.rules import TOMBSTONE_RULES
from tests.sim.spec.tombstones import END, explore


def test_no_order_of_steps_lets_a_replica_miss_a_tombstone_and_some_drop_it():
    assert any(state.follower == {END - 1} for state in explore())


@pytest.mark.parametrize("rule", TOMBSTONE_RULES)
def test_without_a_rule_some_order_does_harm(rule):
    with pytest.raises(Broken, match="without need" if rule == "31b" else "missed a tombstone"):
        explore(without=[rule])
