"""`--timeout 0` removes the time limits of markers too, because CI runs the simulation at low priority."""

import pytest

from tests.support.python_runs import run

pytestmark = pytest.mark.slow

STARVED = """
import time, pytest

@pytest.mark.timeout(0.01, func_only=True)
def test_starved():
    time.sleep(0.2)
"""


@pytest.mark.parametrize("options, status, shown", [((), 1, "Timeout"), (("--timeout", "0"), 0, "1 passed")])
def test_a_marker_limits_a_test_unless_limits_are_turned_off(tmp_path, options, status, shown):
    assert shown in run(tmp_path, STARVED, "-p", "tests.conftest", *options, status=status)
