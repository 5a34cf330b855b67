"""The checks of `make power-cuts` find what is planted in a history, and its cuts are shared out as it says."""

import pytest

from kbroker.storage.files.disk import RealDisk
from kbroker.storage.flushing.write_buffers import BUFFERED_SECONDS_MAX
from tests.faults.history import Event
from tests.faults.power_cuts import cuts, write_buffers
from tests.faults.power_cuts.load import offset_violations, transaction_violations
from tests.faults.power_cuts.sequences import KILL, KILL_IN_FOLDERS
from tests.support.in_memory_broker import InMemoryBroker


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


@pytest.mark.parametrize(
    ("expected", "count", "with_buffers"), [(True, 30, 7), (False, 32, 8), (False, 8, 0)]
)
def test_a_long_run_needs_unwritten_tails_in_a_quarter_of_its_cuts(expected, count, with_buffers):
    assert expected == write_buffers.are_too_rare(count, with_buffers)


def test_the_files_show_a_tail_until_it_is_written(tmp_path):
    broker = InMemoryBroker({"log.dirs": str(tmp_path)}, disk=RealDisk(), fsync=True)
    broker.create("t", 8)
    seen = [write_buffers.has_unwritten_buffer(tmp_path)]
    for _ in range(30):  # tails begin after 1 MiB, once their reserve has grown at its pace
        broker.clock.advance(50)
        for index in range(8):
            broker.send(broker.get("t", index), "x" * 8000)
        broker.settle()
    seen.append(write_buffers.has_unwritten_buffer(tmp_path))

    broker.clock.advance(round(BUFFERED_SECONDS_MAX * 1000))
    broker.settle()
    seen.append(write_buffers.has_unwritten_buffer(tmp_path))
    broker.directory.abandon()

    assert [False, True, False] == seen
