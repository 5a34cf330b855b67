"""A restore tries a bucket again, for a limited time, and reads only a little ahead."""

import gc
import weakref
from contextlib import aclosing

import pytest

from kbroker.bucket.restore import reads, source
from kbroker.bucket.store import BucketRefused, BucketUnavailable
from tests.support.at_once import AtOnce
from tests.support.memory_bucket import MemoryBucket
from tests.support.points import HandMade, batch_at


def failing_until(world, seconds, kind=BucketUnavailable):
    def work(bucket):
        if world.now < seconds:
            raise kind("down")
        return "answered"

    return work


async def test_a_bucket_that_has_answered_once_gets_five_minutes_and_a_refusal_no_second_try():
    world = AtOnce()
    bucket = source.Source(MemoryBucket(), clock=world, threads=world)

    with pytest.raises(BucketUnavailable):
        await bucket.call(failing_until(world, 6))
    assert "answered" == await bucket.call(failing_until(world, 7))
    assert "answered" == await bucket.call(failing_until(world, 300))
    with pytest.raises(BucketUnavailable):
        await bucket.call(failing_until(world, 601))
    with pytest.raises(BucketRefused):
        await bucket.call(failing_until(world, 601, BucketRefused))


async def test_a_result_is_freed_without_the_garbage_collector():
    world = AtOnce()
    gc.disable()
    try:
        result = weakref.ref(
            await source.Source(MemoryBucket(), clock=world, threads=world).call(lambda _: set())
        )
        assert result() is None
    finally:
        gc.enable()


async def test_reads_run_ahead_by_a_limited_size(monkeypatch):
    backup, world = HandMade(bucket=MemoryBucket()), AtOnce()
    monkeypatch.setattr(source, "AHEAD_BYTES_MAX", 3 * len(batch_at(0)))
    planned = reads.plan(backup.bucket, [(backup.entry(*map(batch_at, range(6))), 0)]).reads
    backup.bucket.requests.clear()

    async with aclosing(source.Source(backup.bucket, clock=world, threads=world).fetched(planned)) as fetched:
        seen = [(data, len(backup.bucket.requests)) async for _, [data], _ in fetched]

    assert list(zip(map(batch_at, range(6)), [3, 4, 5, 6, 6, 6], strict=True)) == seen
