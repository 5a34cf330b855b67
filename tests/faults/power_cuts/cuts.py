"""Power cuts on ext4 and xfs, with one broker and three: nothing that was acknowledged is lost, moved or doubled.

`make power-cuts` runs this file. Its name does not begin with `test_`, so that other targets do not collect it.
KBROKER_POWER_CUTS says how many cuts (8), KBROKER_FAULT_SEED at which moments and with which options.
A quarter as many again come in the middle of a paced retirement.
KBROKER_TIERED_POWER_CUTS says how many further cuts meet tiered topics (an eighth as many). The bucket keeps its power.
"""

from __future__ import annotations

import os
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.faults.power_cuts.held_retirements import HeldRetirements
from tests.faults.power_cuts.sequences import (
    CUT,
    FAILED_WRITE,
    FSYNC_OFF,
    FULL,
    KILL,
    KILL_IN_FOLDERS,
    OFFLOADING,
    PACED,
    RESTORE,
    STOP,
    Sequences,
)

CUTS = int(os.environ.get("KBROKER_POWER_CUTS", "8"))
TIERED_CUTS = int(os.environ.get("KBROKER_TIERED_POWER_CUTS", max(1, CUTS // 8)))
SEED = int(os.environ.get("KBROKER_FAULT_SEED", "1"))
# Every second ending is a kill.
ENDINGS = [KILL_IN_FOLDERS, RESTORE, KILL, FSYNC_OFF, KILL_IN_FOLDERS, CUT, KILL, STOP]
ENDINGS += [KILL, FULL, KILL, FAILED_WRITE]
SET_UPS = [("ext4", 1), ("xfs", 1), ("ext4", 3), ("xfs", 3)]
# A check reads all that its history has written, so histories are short.
CUTS_PER_HISTORY_MAX = 4

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]


def histories(cuts):
    """Share the cuts out among histories. ENDINGS shift in each turn of SET_UPS, so each meets all."""
    assert cuts > 0, f"CUTS={cuts}: give a number from 1 on"
    length = max(1, min(CUTS_PER_HISTORY_MAX, cuts // len(SET_UPS)))
    for number, first in enumerate(range(0, cuts, length)):
        turn, set_up = divmod(number, len(SET_UPS))
        start = first + turn * CUTS_PER_HISTORY_MAX
        endings = [ENDINGS[(start + n) % len(ENDINGS)] for n in range(min(length, cuts - first))]
        file_system, brokers = SET_UPS[set_up]
        seed = SEED + number
        yield pytest.param(file_system, brokers, endings, seed, id=f"{file_system}-{brokers}-seed{seed}")


def record(record_property, history, file_system, brokers):
    record_property("set-up", f"{file_system}, {brokers} broker{'s' * (brokers > 1)}")
    record_property("cuts", dict(history.cuts))
    record_property("with tails", history.with_buffers)
    record_property("acknowledged", history.load.acknowledged())


def tracebacks_of(history):
    return [log[log.index("Traceback") :][:3000] for log in history.machines.logs() if "Traceback" in log]


def summary_of(found):
    return f"{dict(Counter(line.partition(':')[0] for line in found))}: {found[:10]}"


@pytest.mark.parametrize(("file_system", "brokers", "endings", "seed"), list(histories(CUTS)))
def test_power_cuts_lose_nothing_that_was_acknowledged(
    tmp_path, record_property, file_system, brokers, endings, seed
):
    with ExitStack() as stack:
        history = Sequences(stack, tmp_path, file_system, brokers, seed)
        try:
            for ending in endings:
                found = history.play(ending)
                assert not found, f"the cut after {ending}: {summary_of(found)}"
            history.load.flush()  # the producer repeats what the last cut left without an answer
            found = history.load.violations()
            assert not found, summary_of(found)
        finally:
            record(record_property, history, file_system, brokers)
        assert [] == tracebacks_of(history)


@pytest.mark.parametrize(("file_system", "brokers", "cuts", "seed"), list(histories(max(1, CUTS // 4))))
def test_power_cuts_in_paced_retirements_lose_nothing(
    tmp_path, record_property, file_system, brokers, cuts, seed
):
    retirements = HeldRetirements(tmp_path, seed)
    with retirements.installed(), ExitStack() as stack:
        history = Sequences(stack, tmp_path, file_system, brokers, seed, PACED)
        stack.callback(record, record_property, history, file_system, brokers)
        for _ in cuts:
            found = history.play_in_retirement(retirements)
            assert not found, summary_of(found)


@pytest.mark.parametrize(("file_system", "brokers", "endings", "seed"), list(histories(TIERED_CUTS)))
def test_power_cuts_lose_nothing_of_tiered_topics(
    tmp_path, record_property, file_system, brokers, endings, seed
):
    (bucket := tmp_path / "bucket").mkdir()
    config = OFFLOADING | {"kbroker.bucket.url": bucket.as_uri()}
    with ExitStack() as stack:
        history = Sequences(stack, tmp_path, file_system, brokers, seed, config)
        stack.callback(lambda: record_property("tiered cuts", history.cuts.total()))
        for ending in endings:
            found = history.play_while_offloading(ending)
            assert not found, f"the cut after {ending}: {summary_of(found)}"
        history.load.flush()
        found = history.load.violations()
        assert not found, summary_of(found)
        assert [] == tracebacks_of(history)


@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_a_power_cut_loses_records_that_were_acknowledged_with_fsync_off(tmp_path, file_system):
    with ExitStack() as stack:
        history = Sequences(stack, tmp_path, file_system, 1, SEED)
        history.machines.stop()
        history.machines.cluster.config.pop("log.flush.offset.checkpoint.interval.ms")
        history.start(fsync=False)
        history.load.write()

        history.machines.cut_power()
        history.start()

        found = history.load.violations()
        assert any(line.startswith("lost: producer:") for line in found), summary_of(found)
