"""The rules of tiered storage keep its promises in every order of steps, and each of them is needed."""

import pytest

from tests.sim.spec.promise import Broken
from tests.sim.spec.tiering import SAFETY_RULES
from tests.sim.spec.tiering_model import Model, explore
from tests.sim.spec.tiering_state import Budget

QUICK = {
    "a loss": Budget(writes=1, rounds=2, losses=1),
    "a transaction": Budget(transactions=1, rounds=1),
    "an election": Budget(writes=2, rounds=1, lag=1, unclean=1),
    "a trim and an election": Budget(writes=2, trims=1, lag=1, unclean=1),
    "a trim": Budget(writes=2, rounds=1, trims=1),
    "a switch": Budget(writes=1, rounds=1, trims=1, switches=2),
    "a recovery": Budget(writes=1, rounds=1, recoveries=1, moves=1),
    "a restore": Budget(writes=1, rounds=2, restores=1),
    "a twin": Budget(writes=1, rounds=1, twins=1),
}
LONG = {
    "failures": Budget(writes=2, rounds=2, clean=1, crashes=1, losses=1),
    "late points": Budget(writes=1, rounds=4, crashes=1),
    "transactions": Budget(writes=1, transactions=1, rounds=2, restores=1),
    "elections": Budget(writes=2, rounds=2, lag=1, unclean=2),
    "deletions": Budget(writes=2, rounds=2, trims=1, lag=1, unclean=1),
    "swept trims": Budget(writes=2, rounds=3, trims=1),
    "trims and a recovery": Budget(writes=2, rounds=2, trims=1, recoveries=1),
    "switches": Budget(writes=2, rounds=2, trims=1, switches=2),
    "recoveries": Budget(writes=2, rounds=2, recoveries=1, moves=1),
    "two disasters": Budget(writes=2, rounds=1, lag=1, unclean=1, crashes=1, recoveries=1),
    "restores": Budget(writes=2, rounds=3, restores=1),
    "rehearsals": Budget(writes=2, rounds=3, rehearsals=1),
    "twins": Budget(writes=1, rounds=3, twins=1),
}
SCENARIOS = QUICK | LONG
# Each part of a rule, and a scenario that needs it.
PARTS = {
    "T1": "a loss",  # local records go once their seal is uploaded
    "T2": "a loss",  # no read-back
    "T3a": "a transaction",  # a seal reaches the high watermark
    "T3b": "a transaction",  # the last stable offset is read after the watermark
    "T4a": "an election",  # a deposed leader's seal counts
    "T4b": "a trim and an election",  # its trim counts
    "T5a": "an election",  # a leader's log may end below the archive's end
    "T5b": "elections",  # it may differ from the archive
    "T6a": "a trim",  # a deletion beyond the archive moves only the local start
    "T6b": "a trim",  # a seal brings its own start
    "T7": "a switch",  # a switch keeps the leader epoch
    "T8a": "a loss",  # the sweep ignores a point's committed archives
    "T8b": "a loss",  # it ignores a point's seals
    "T8c": "swept trims",  # it takes the present start for that of a point's archive
    "T9": "twins",  # a point is adopted without a second listing
    "T10a": "a recovery",  # a recovery keeps its own archives
    "T10b": "a recovery",  # it ignores the newest point's seals
    "T10c": "a recovery",  # it looks only under the prefix that its state names
    "T11a": "rehearsals",  # the sweep deletes under a former prefix
    "T11b": "a restore",  # the borrowing ends with the first new point
    "T11c": "restores",  # the objects of older kept points are not copied
}


def case(value, scenario):
    return pytest.param(value, marks=[pytest.mark.long, pytest.mark.timeout(600)] * (scenario in LONG))


@pytest.mark.parametrize("scenario", [case(each, each) for each in SCENARIOS])
def test_all_promises_hold_and_some_records_leave_the_disk(scenario):
    assert any(world.clusters[0].log.start for world in explore(Model(), SCENARIOS[scenario]))


@pytest.mark.parametrize("part", [case(*each) for each in PARTS.items()])
def test_without_a_part_of_a_rule_some_order_breaks_a_promise(part):
    with pytest.raises(Broken):
        explore(Model(without=part), SCENARIOS[PARTS[part]])


def test_each_rule_of_safety_is_taken_out():
    assert set(SAFETY_RULES) == {part.rstrip("abc") for part in PARTS}
