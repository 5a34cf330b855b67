"""Logs that share a journal, with the power cut before every single change to the disk, those of the replay too."""

from __future__ import annotations

import copy
import random
from collections.abc import Callable
from unittest.mock import patch

import pytest

from kbroker.storage.journal import segment_syncs
from kbroker.storage.pacing import pace
from tests.support.journalled import JOURNAL_FILES, LARGE, Logs
from tests.support.long import long_except
from tests.support.memory_disk import Crashed, MemoryDisk

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("both_journal_writers")]


def writing(logs: Logs) -> None:
    """Small and large writes, which go on while the journal is made, retired and full; a checkpoint; a clean stop."""
    logs.open()
    for round in range(14):
        for number in range(3):
            logs.append(number, LARGE if (round, number) == (5, 1) else 20 + 700 * (round % 3))
        if round == 9:
            logs.directory.checkpoint()
        for _ in range(6 if round < 3 else 2):
            logs.step()
    logs.settle()
    logs.write()
    logs.directory.save(lambda: None)
    logs.settle()
    logs.directory.close()
    logs.start()
    logs.write()


def removing(logs: Logs) -> None:
    """Truncations, replicas that begin anew, and retention, each of records that only the journal has synced."""
    logs.start()
    for remove in (
        lambda: logs.truncate(0, 2),
        lambda: logs.truncate(1, 3, as_follower=True),
        lambda: logs.renew(2),
        lambda: logs.renew(0, damaged=True),
        lambda: (logs.logs[1].roll(), logs.logs[1].delete_before(logs.logs[1].flushed, lambda _: None)),
    ):
        logs.write(size=100)
        logs.write(size=100)
        remove()
        logs.write(size=30)


def pacing(logs: Logs) -> None:
    """Writes between the steps of two checkpoints, of which a truncation overtakes the second."""
    with patch.object(pace, "STEP_BYTES", 40 << 10), patch.object(segment_syncs, "BACKLOG_BYTES_MAX", 500):
        logs.start(journal_bytes=256 << 10)
        for round in range(10):
            logs.write()
            if round in (0, 8):
                logs.directory.checkpoint()
            logs.broker.clock.advance(7)
        assert not logs.journal.idle
        logs.truncate(0, 5)
        logs.write()


def cut_before(operation: int, scenario: Callable[[Logs], None], order: int | None) -> Logs | None:
    """Play a scenario until the power goes. None: the scenario has fewer operations."""
    logs = Logs(MemoryDisk(seed=operation), segment_bytes=50_000)
    logs.order = None if order is None else random.Random(order)
    logs.disk.crash_at = operation
    try:
        scenario(logs)
    except Crashed:
        return logs
    return None


def with_power(dead: Logs, keep: str, seed: int) -> Logs:
    logs = copy.copy(dead)
    logs.disk, logs.order = dead.disk.copied(seed), None
    logs.disk.crash(keep)
    return logs


@pytest.mark.parametrize("order", long_except([None, 1], 1), ids=["threads in order", "threads shuffled"])
@pytest.mark.parametrize("scenario", [writing, removing, pacing])
def test_no_acknowledged_record_is_lost_and_no_removed_one_returns_whenever_the_power_goes(
    scenario: Callable[[Logs], None], order: int | None, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    operation = 1
    while (dead := cut_before(operation, scenario, order)) is not None:
        for keep in ("none", "torn", "all"):
            logs = with_power(dead, keep, operation)
            logs.reopen()
            try:
                logs.check()
                assert "journal damaged" not in caplog.text
            except AssertionError as error:
                raise AssertionError(
                    f"before {dead.disk.log[-1]}, number {operation}, keep={keep}"
                ) from error
        operation += 1
    assert "journal replayed" in caplog.text


@pytest.mark.parametrize("first", long_except(["none", "torn", "all"], "torn"))
@pytest.mark.parametrize("scenario", [writing, removing])
def test_a_replay_may_be_interrupted_at_any_point(
    scenario: Callable[[Logs], None], first: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The first crash comes at a write or a sync of the journal; the second at each operation of the start that follows."""
    whole = Logs(segment_bytes=50_000)
    scenario(whole)
    of_journal = [number for number, (_, path) in enumerate(whole.disk.log, 1) if path in JOURNAL_FILES]
    for operation in of_journal[::7]:
        dead = cut_before(operation, scenario, None)
        for more in range(1, 200):
            logs = with_power(dead, first, operation)
            logs.disk.rng.seed(more)
            logs.disk.crash_at = logs.disk.operations + more
            try:
                logs.reopen()
                break
            except Crashed:
                logs.power_cut("torn")
            logs.check()
            assert "journal damaged" not in caplog.text
