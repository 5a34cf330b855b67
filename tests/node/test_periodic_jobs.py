"""The periodic jobs of a whole broker: they outlast a failed round, and end with the broker."""

from __future__ import annotations

import asyncio
from uuid import UUID

import pytest

from kbroker.cluster.commands import CreateTopics, DeleteTopics, NewTopic
from kbroker.groups.coordinator import GroupCoordinator
from kbroker.node import waiting
from kbroker.replication.append_waiters import COMMITTED
from kbroker.replication.cleaner import Cleaner
from kbroker.replication.log_maintenance import PARTITIONS_PER_SLICE, LogMaintenance
from kbroker.server.tls_listener import TlsListener
from kbroker.storage.checks.scrubber import Scrubber
from kbroker.storage.directory import LogDirectory
from kbroker.transactions.coordinator import TransactionCoordinator
from kbroker.transactions.left_open import LeftOpen
from tests.support.lives import Life
from tests.support.memory_disk import MemoryDisk
from tests.support.peers import Certificates
from tests.support.storage import ManualClock, batch

HOUR_MS = 3_600_000  # the longest interval
# For each job, a method that its rounds call.
ROUNDS = {
    "retention": (LogMaintenance, "_retain_all"),
    "checkpoint": (LogMaintenance, "_checkpoint"),
    "files": (LogDirectory, "look_for_files"),
    "space": (LogDirectory, "keep_reserve"),
    "cleaner": (Cleaner, "_check_logs"),
    "cleaner's choice": (Cleaner, "_start_dirtiest"),
    "scrubber": (Scrubber, "_check_all"),
    "offsets": (GroupCoordinator, "_expire_all"),
    "transactional ids": (TransactionCoordinator, "_expire_all"),
    "open transactions": (LeftOpen, "look"),
    "certificates": (TlsListener, "_check"),
}


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    keystore = Certificates.make(tmp_path_factory.mktemp("tls")).keystore
    return {
        "listeners": "SSL://127.0.0.1:0",
        "ssl_keystore_type": "PEM",
        "ssl_keystore_location": str(keystore),
    }


async def finish(clock, coroutine):
    """Let a millisecond pass in each iteration of the loop, until the coroutine has ended."""
    task = asyncio.ensure_future(coroutine)
    while not task.done():
        clock.advance(1)
        await asyncio.sleep(0)
    return task.result()


@pytest.mark.parametrize("job", ROUNDS)
async def test_a_failed_round_is_logged_and_the_next_one_runs(job, tls, monkeypatch, caplog):
    def fail(owner):
        raise RuntimeError(job)

    monkeypatch.setattr(*ROUNDS[job], fail)
    life = Life(MemoryDisk(), clock := ManualClock(), **tls)
    await finish(clock, life.start())
    logged = []
    for _ in range(3):
        caplog.clear()
        clock.advance(HOUR_MS)
        logged.append([str(each.exc_info[1]) for each in caplog.records if "job broke" in each.getMessage()])
    life.node.abandon()

    assert [[job]] * 3 == logged


@pytest.mark.parametrize("ms", [0, HOUR_MS], ids=["between rounds", "in the middle of rounds"])
async def test_a_stop_leaves_no_timer(tls, ms):
    life = Life(MemoryDisk(), clock := ManualClock(), **tls)
    node = await finish(clock, life.start())
    await node.propose(CreateTopics([NewTopic("t", UUID(int=7), [(1,)] * PARTITIONS_PER_SLICE)]))
    for index in range(PARTITIONS_PER_SLICE):
        node.partitions.get("t", index).append(batch(b"a").view, COMMITTED)
    await node.propose(CreateTopics([NewTopic("deleted", UUID(int=8), [(1,)])]))
    node.partitions.get("deleted", 0).append(batch(b"a").view, COMMITTED)
    await finish(clock, waiting.flushed(node.directory))
    await node.propose(DeleteTopics([UUID(int=8)]))
    clock.advance(ms)
    assert clock.timers

    await finish(clock, life.stop())

    assert [] == clock.timers
