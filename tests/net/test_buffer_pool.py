"""Memory for large frames: what is reused, how much is kept, and when it goes back to the system."""

from __future__ import annotations

import ctypes
import subprocess
import sys
import weakref

import pytest

from kbroker.net.buffer_pool import BUFFER_SIZE_MAX, BUFFER_SIZE_MIN, KEPT_BYTES_MAX, BufferPool
from tests.support.storage import ManualThreads

MIB = 1 << 20
NEW = bytes(4)


def released(pool, size, name=b"used"):
    """Allocate a buffer, write a name into it and release it. New buffers hold zeros."""
    buffer = pool.allocate(size)
    buffer[:4] = name
    pool.release(buffer)


@pytest.mark.parametrize("size, next_size", [(1, BUFFER_SIZE_MIN), (7 * MIB, 5 * MIB), (9 * MIB, 16 * MIB)])
def test_a_released_buffer_takes_the_next_frame_of_a_like_size(size, next_size):
    pool = BufferPool()
    released(pool, size)

    assert b"used" == pool.allocate(next_size)[:4]
    assert NEW == pool.allocate(next_size)[:4]


def test_a_small_frame_does_not_take_a_large_buffer():
    pool = BufferPool()
    released(pool, 16 * MIB)

    assert NEW == pool.allocate(1 * MIB)[:4]


@pytest.mark.parametrize(
    "view_of",
    [
        memoryview,
        lambda buffer: memoryview(buffer)[:100][2:10],
        lambda buffer: memoryview(memoryview(buffer).toreadonly()),
        lambda buffer: (ctypes.c_char * 4).from_buffer(buffer),
    ],
    ids=["whole", "slice of a slice", "view of a view", "held by C code"],
)
def test_a_buffer_is_never_reused_while_a_view_of_it_exists(view_of):
    pool = BufferPool()
    buffer = pool.allocate(MIB)
    buffer[:4] = b"used"
    views = [view_of(buffer), view_of(buffer)]
    pool.release(buffer)
    del buffer

    while views:
        # Often enough for the interpreter to specialise the code that counts references.
        assert {NEW} == {pool.allocate(MIB)[:4] for _ in range(100)}
        views.pop()
    assert b"used" == pool.allocate(MIB)[:4]


def test_buffers_are_reused_where_a_memory_map_cannot_be_resized():
    """Python 3.15 has no `mmap.resize` on macOS."""
    code = """if True:
        import mmap
        class WithoutResize(mmap.mmap):
            resize = None
        mmap.mmap = WithoutResize
        from kbroker.net.buffer_pool import BufferPool
        pool = BufferPool()
        view = memoryview(pool.allocate(1))
        view[0] = 7
        pool.release(view.obj)
        print(pool.allocate(1)[0])
        view.release()
        print(pool.allocate(1)[0])
    """
    done = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, timeout=60, check=False)

    assert [b"0", b"7"] == done.stdout.split(), done.stderr


def test_a_buffer_that_was_used_last_is_reused_first():
    pool = BufferPool()
    first = pool.allocate(MIB)
    released(pool, MIB)
    first[:4] = b"last"
    pool.release(first)
    del first

    assert b"last" == pool.allocate(MIB)[:4]


def test_buffers_beyond_a_limit_go_back_to_the_system_at_once():
    pool = BufferPool()
    buffers = [pool.allocate(BUFFER_SIZE_MAX) for _ in range(KEPT_BYTES_MAX // BUFFER_SIZE_MAX + 2)]
    for buffer in buffers:
        pool.release(buffer)

    assert KEPT_BYTES_MAX == pool.kept_bytes
    assert [False] * 4 + [True] * 2 == [buffer.closed for buffer in buffers]


def test_a_buffer_larger_than_those_that_are_kept_goes_back_in_a_thread():
    threads = ManualThreads()
    pool = BufferPool(threads)
    buffer = pool.allocate(BUFFER_SIZE_MAX + 1)
    pool.release(buffer)

    assert (0, False) == (pool.kept_bytes, buffer.closed)
    threads.step()
    assert buffer.closed


def test_only_buffers_that_were_free_all_the_time_go_back():
    pool = BufferPool()
    buffers = [pool.allocate(MIB) for _ in range(3)]
    watched = [weakref.ref(buffer) for buffer in buffers]
    while buffers:
        pool.release(buffers.pop(0))

    assert pool.trim()  # all three were in use since the call before
    assert 3 * MIB == pool.kept_bytes

    pool.release(pool.allocate(MIB))
    assert pool.trim()
    assert [True, True, False] == [buffer() is None for buffer in watched]

    assert not pool.trim()
    assert [True, True, True] == [buffer() is None for buffer in watched]


def test_a_view_of_a_buffer_that_went_back_stays_valid():
    pool = BufferPool()
    buffer = pool.allocate(MIB)
    buffer[:4] = b"kept"
    view = memoryview(buffer)[:4]
    pool.release(buffer)
    pool.trim()

    assert not pool.trim()
    assert b"kept" == bytes(view)
