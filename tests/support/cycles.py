"""Finds what only the garbage collector would free."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


def collect_all() -> None:
    """Free the garbage of earlier tests. A generator's `finally` can keep its broker alive for one more collection."""
    before, count = None, 0
    for _ in range(10):
        gc.collect()
        before, count = count, len(gc.get_objects())
        if count == before:
            return


@contextmanager
def cyclic_garbage() -> Iterator[set[str]]:
    """Run a block with the collector off. The set then has the type names of what the block left in reference cycles."""
    names: set[str] = set()
    was_enabled = gc.isenabled()
    collect_all()
    gc.disable()
    try:
        yield names
        gc.set_debug(gc.DEBUG_SAVEALL)
        gc.collect()
        names.update(type(each).__name__ for each in gc.garbage)
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        if was_enabled:
            gc.enable()
