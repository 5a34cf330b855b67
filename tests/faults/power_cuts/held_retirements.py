"""Holds a broker's journal retirement between two paced steps, so that a power cut can come exactly there.

From outside, a paced retirement looks like one that is slow because the machine is busy. So `install` runs inside each
broker and wraps `SegmentSyncs.sync_paced`, which syncs segments only in paced steps. Once the test has asked for it, the
next retirement stops after a random share of its segments, and never continues. The broker still takes writes.

The test and the brokers communicate through files in one folder.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kbroker.children import spawning
from kbroker.cooperative import Awaited
from kbroker.storage.journal.segment_syncs import SegmentSyncs

WANTED = "hold-a-retirement"
HELD = "retirement-held-by"


class HeldRetirements:
    """The test's side. It applies to the brokers that start within `installed`."""

    def __init__(self, folder: Path, seed: int) -> None:
        self._folder = folder
        self._seed = seed

    @contextmanager
    def installed(self) -> Iterator[None]:
        original = spawning._CODE
        spawning._CODE = original.replace(
            "\n", f"\nimport {__name__} as hook; hook.install({str(self._folder)!r}, {self._seed})\n", 1
        )
        try:
            yield
        finally:
            spawning._CODE = original

    @contextmanager
    def wanted(self) -> Iterator[None]:
        """Ask the brokers to hold a retirement. The brokers that hold one must be killed within the block."""
        (self._folder / WANTED).touch()
        try:
            yield
        finally:
            for path in (self._folder / WANTED, *self._folder.glob(f"{HELD}-*")):
                path.unlink()

    @property
    def is_any_held(self) -> bool:
        return any(self._folder.glob(f"{HELD}-*"))


def install(folder: str, seed: int) -> None:
    """Wrap the paced syncs of this process. It holds a retirement only after an earlier one has taken paced steps."""
    sync_paced, chance = SegmentSyncs.sync_paced, random.Random(seed)
    was_paced_before = False

    def sync_and_hold(self, left, has_time, arising=0.0):
        nonlocal was_paced_before
        count = len(left)
        is_retirement = arising > 0  # the other caller syncs busy segments ahead of time
        may_hold = is_retirement and count > 1 and was_paced_before and Path(folder, WANTED).exists()
        kept = chance.randrange(1, count) if may_hold else 0
        yield from sync_paced(self, left, lambda: len(left) > kept and has_time(), arising)
        if may_hold and 0 < len(left) < count:
            Path(folder, f"{HELD}-{os.getpid()}").touch()
            yield from Awaited()
        was_paced_before |= is_retirement and len(left) < count

    SegmentSyncs.sync_paced = sync_and_hold
