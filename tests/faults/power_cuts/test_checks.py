"""The checks of `make power-cuts` find what is planted in a history, and its cuts are shared out as it says."""

import pytest

from tests.faults.history import Event
from tests.faults.power_cuts import cuts
from tests.faults.power_cuts.load import offset_violations, transaction_violations
from tests.faults.power_cuts.sequences import KILL, KILL_IN_FOLDERS


def kinds(lines):
    return [line.partition(":")[0] for line in lines]


@pytest.mark.parametrize("told", ["committed", "found"])
@pytest.mark.parametrize(
    ("expected", "found"), [(["uncommitted"], -1), (["uncommitted"], 4), ([], 5), ([], 6)]
)
def test_an_offset_that_goes_back_is_found(told, expected, found):
    assert expected == kinds(offset_violations([Event(told, 0, 5), Event("found", 0, found)]))


@pytest.mark.parametrize(
    ("expected", "stored"),
    [
        ([], {(0, 0): "t:0", (1, 0): "t:0"}),
        (["split"], {(0, 0): "t:0"}),
        (["published"], {(0, 0): "t:1", (1, 0): "t:1"}),
    ],
)
def test_a_part_of_a_transaction_and_an_aborted_one_are_found(expected, stored):
    assert expected == kinds(transaction_violations([Event("aborting", value="t:1")], stored))


@pytest.mark.parametrize("count", [1, 7, 8, 30, 100])
def test_as_many_cuts_are_made_as_were_asked_for_and_half_of_them_follow_a_kill(count):
    endings = [ending for history in cuts.histories(count) for ending in history.values[2]]

    assert count == len(endings)
    assert (count + 1) // 2 == endings.count(KILL) + endings.count(KILL_IN_FOLDERS)


def test_a_hundred_cuts_play_each_ending_on_each_set_up():
    played = {(each.values[:2], ending) for each in cuts.histories(100) for ending in each.values[2]}

    assert {(set_up, ending) for set_up in cuts.SET_UPS for ending in cuts.ENDINGS} == played
