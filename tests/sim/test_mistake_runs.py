"""The random runs with an operator's mistakes find the guards that are taken out."""

import re

import pytest

from tests.sim.defects import planted
from tests.sim.runs.mistakes import run_seed


@pytest.mark.slow
def test_a_seed_passes():
    assert run_seed(0).failure is None


@pytest.mark.slow
def test_a_prefix_is_deleted_while_a_restore_point_is_being_written():
    assert run_seed(63697783).failure is None


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "rule, harm",
    [("T27", "kept: one broker's URL"), ("T31", "kept: .* offloads up to .* without the bucket")],
)
def test_a_guard_that_is_taken_out_is_found_within_40_seeds(rule, harm):
    with planted(rule):
        assert any(re.search(harm, run_seed(seed).failure or "") for seed in range(40))
