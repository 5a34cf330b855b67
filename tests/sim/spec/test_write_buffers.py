"""The rules for a segment's tail lose no batch, and each of them is needed."""

import pytest

from tests.sim.spec.promise import Broken
from tests.sim.spec.write_buffers import HARMS, explore


def test_no_order_of_steps_loses_a_batch_and_some_flush_one_that_no_segment_has():
    assert any(state.flushed > state.in_file and state.full for state in explore())


@pytest.mark.parametrize("rule", HARMS)
def test_without_a_rule_some_order_does_its_harm(rule):
    with pytest.raises(Broken, match=HARMS[rule]):
        explore(without=[rule])
