"""Asks Linux whether mapped pages are in the page cache (mincore, which Python does not wrap). Knows no files."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from mmap import PAGESIZE

# Size of C's Py_buffer, which is a part of the stable ABI. Its first word is the address.
_BUFFER_WORDS = 11


def is_resident(mapped: memoryview) -> bool | None:
    """Tell whether a part of a memory map can be read without the disk. None: the system does not say."""
    ask = _mincore() if sys.platform == "linux" else None
    return None if ask is None else ask(mapped)


@cache
def _mincore() -> Callable[[memoryview], bool | None] | None:
    try:
        import ctypes

        process = ctypes.PyDLL(None)
        get, release, mincore = process.PyObject_GetBuffer, process.PyBuffer_Release, process.mincore
    except (ImportError, OSError, AttributeError):
        return None
    get.argtypes = [ctypes.py_object, ctypes.c_void_p, ctypes.c_int]
    release.argtypes, release.restype = [ctypes.c_void_p], None
    mincore.argtypes = [ctypes.c_size_t, ctypes.c_size_t, ctypes.c_void_p]
    new_buffer = ctypes.c_size_t * _BUFFER_WORDS

    def ask(mapped: memoryview) -> bool | None:
        buffer = new_buffer()
        get(mapped, buffer, 0)  # ctypes itself tells the address of writable memory only
        try:
            before = buffer[0] % PAGESIZE
            size = before + len(mapped)
            pages = bytearray(-(-size // PAGESIZE))
            failed = mincore(buffer[0] - before, size, ctypes.byref(ctypes.c_char.from_buffer(pages)))
        finally:
            release(buffer)
        return None if failed else 0 not in pages

    return ask
