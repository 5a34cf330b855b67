"""The memory of direct writes."""

import mmap

import pytest

from kbroker.storage.files.aligned_buffers import HUGE_PAGE_BYTES, LARGE_BYTES, SMALL_BYTES, AlignedBuffers


@pytest.mark.skipif(not hasattr(mmap, "MADV_HUGEPAGE"), reason="needs Linux")
def test_the_buffer_of_a_large_write_begins_at_a_huge_page():
    buffer = AlignedBuffers().take(SMALL_BYTES + 1)

    assert (0, LARGE_BYTES) == (buffer.address() % HUGE_PAGE_BYTES, len(buffer.view))


def test_a_buffer_is_used_again_only_after_it_was_given_back():
    buffers = AlignedBuffers()
    first, second = buffers.take(1), buffers.take(1)

    buffers.give_back(first)

    assert first is not second
    assert first is buffers.take(SMALL_BYTES)


def test_a_large_buffer_is_dropped_after_a_period_with_small_writes_only():
    buffers = AlignedBuffers()
    buffers.give_back(large := buffers.take(LARGE_BYTES))
    assert [] == buffers.take_idle()

    buffers.give_back(buffers.take(1))

    assert [[large], []] == [buffers.take_idle(), buffers.take_idle()]
