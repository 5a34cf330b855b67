"""A log whose writes or syncs hang delays no answer about another log. Real sockets and threads, a disk in memory."""

from __future__ import annotations

import asyncio
import random

import pytest

from kbroker.errors import ErrorCode
from kbroker.storage.flushing import write_threads
from kbroker.storage.log_writer import QUEUED_BYTES_MAX
from kbroker.storage.pacing import admission
from tests.node.slow_disk import LARGE, MEDIUM, SLOW, SMALL, serve, until
from tests.support.long import long_except

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", long_except(range(8), 0, 1))
@pytest.mark.parametrize("operation", ["append", "sync"])
def test_a_hanging_write_or_sync_of_one_log_delays_no_answer_about_the_others(operation, seed, monkeypatch):
    chance = random.Random(seed)
    sizes = [LARGE if operation == "append" else chance.choice([SMALL, LARGE])]
    sizes += chance.choices([SMALL, MEDIUM, LARGE], k=12)
    # All producers wait while the disk's backlog is at its limit, which depends on the measured speed of this machine.
    monkeypatch.setattr(admission, "LIMIT_BYTES_MIN", sum(sizes) + LARGE)

    async def story(node, disk, clients):
        disk.slow = operation
        slow, others = clients[SLOW], clients[1:]
        for size in sizes:
            slow.send(size)
            some = chance.sample(others, chance.randint(1, len(others)))
            await asyncio.gather(
                *(each.write_and_read(*chance.choices([SMALL, MEDIUM, LARGE], [10, 3, 1])) for each in some)
            )
            await until(disk.hangs.is_set)
        assert (0, 0) == (disk.slow_on_the_loop, node.partitions.get("orders", SLOW).high_watermark)

        disk.release()

        assert list(range(len(sizes))) == [await slow.acknowledged_offset() for _ in sizes]
        for offset in range(len(sizes)):
            await slow.check_record_at(offset)

    serve(story, seed=seed, segment_bytes=chance.choice([1 << 20, 1 << 30]))


def test_small_writes_leave_the_loop_after_one_was_slow():
    async def story(node, disk, clients):
        disk.slow = "append"
        clients[SLOW].send(SMALL)
        await clients[SLOW].acknowledged_offset()

        clients[SLOW].send(SMALL)
        await until(disk.hangs.is_set)
        await clients[1].write_and_read(SMALL)

        assert 1 == disk.slow_on_the_loop

    serve(story)


@pytest.mark.parametrize("acks", [0, -1])
def test_a_producer_is_not_read_from_while_its_log_is_behind(acks):
    async def story(node, disk, clients):
        disk.slow = "append"
        partition = node.partitions.get("orders", SLOW)
        for _ in range(30):
            clients[SLOW].send(LARGE, acks)
        await until(lambda: partition.is_congested(LARGE))
        for _ in range(50):
            await clients[1].write_and_read(SMALL)

        assert partition.log.size < QUEUED_BYTES_MAX + 3 * LARGE
        disk.release()
        await until(lambda: partition.high_watermark == 30)

    serve(story)


def test_large_batches_of_all_logs_wait_while_the_backlog_is_full(monkeypatch):
    monkeypatch.setattr(write_threads, "BACKLOG_BYTES_MAX", LARGE)

    async def story(node, disk, clients):
        disk.slow = "append"
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        clients[1].send(LARGE)
        for _ in range(50):
            await clients[2].write_and_read(SMALL)

        assert 0 == node.partitions.get("orders", 1).log.end
        disk.release()
        assert 0 == await clients[1].acknowledged_offset()

    serve(story)


def test_a_batch_that_waits_beyond_its_time_out_is_refused_and_not_appended(monkeypatch):
    monkeypatch.setattr(write_threads, "BACKLOG_BYTES_MAX", LARGE)

    async def story(node, disk, clients):
        disk.slow = "append"
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        clients[1].send(LARGE, timeout_ms=1)

        assert -1 == await clients[1].acknowledged_offset(ErrorCode.REQUEST_TIMED_OUT)
        disk.release()
        clients[1].send(SMALL)
        assert 0 == await clients[1].acknowledged_offset()

    serve(story)


def test_the_batch_behind_one_that_timed_out_at_a_congested_log_is_to_be_retried(monkeypatch):
    monkeypatch.setattr(write_threads, "BACKLOG_BYTES_MAX", LARGE)

    async def story(node, disk, clients):
        async def send(sequence, size, error=ErrorCode.NONE, **how):
            clients[1].send(size, producer_id=7, producer_epoch=0, base_sequence=sequence, **how)
            return await clients[1].acknowledged_offset(error)

        await send(0, SMALL)
        disk.slow = "append"
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        await send(1, LARGE, ErrorCode.REQUEST_TIMED_OUT, timeout_ms=1)
        disk.release()

        await send(2, SMALL, ErrorCode.NOT_ENOUGH_REPLICAS)
        assert [1, 2] == [await send(1, LARGE), await send(2, SMALL)]

    serve(story)


def test_small_batches_do_not_overtake_one_that_waits_for_a_roll():
    async def story(node, disk, clients):
        disk.slow = "append"
        partition = node.partitions.get("orders", SLOW)
        clients[SLOW].send(LARGE)
        await until(disk.hangs.is_set)
        assert not partition.is_congested(SMALL)

        clients[SLOW].send(LARGE)
        await until(lambda: partition.is_congested(SMALL))
        disk.release()

        assert [0, 1] == [await clients[SLOW].acknowledged_offset() for _ in range(2)]
        assert not partition.is_congested(SMALL)

    serve(story, segment_bytes=1 << 20)


def test_a_stop_in_the_middle_of_large_requests_is_clean():
    async def story(node, disk, clients):
        for client in clients * 4:
            client.send(LARGE)
        await clients[0].acknowledged_offset()

    serve(story)
