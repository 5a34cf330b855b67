"""Warming up Kafka until its CPU usage has stopped falling.

Kafka's CPU usage falls for minutes after startup, while the JIT compilers work. With three JVMs on a small machine, that
time varies too much for a fixed warm-up. So the same load is repeated until several rounds in a row bring no improvement.

A saturated machine hides the improvement, because the brokers use all the CPU that they can get. A round on a saturated
machine therefore never counts as a sign that the warm-up is complete.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from bench.metrics import CPU_LOAD_MAX

ROUND_S = 30.0
# No further round starts after this time.
SECONDS_MAX = 520.0
# A round is an improvement if it uses this much less CPU than the previous improvement did.
IMPROVEMENT_MIN = 0.05
STEADY_ROUNDS = 4


class Round(NamedTuple):
    """The CPU usage during one round of the warm-up."""

    cores: float  # of all brokers together, or another measure of CPU usage in any unit
    load: float  # as `machine.watching_load` reports it


def until_steady(
    one_round: Callable[[], Round], clock: Callable[[], float], seconds_max: float = SECONDS_MAX
) -> float | None:
    """Run rounds until the CPU usage has stopped falling. Return the seconds that this took, or None if time ran out."""
    began, lowest, steady = clock(), math.inf, 0
    while clock() - began < seconds_max:
        cores, load = one_round()
        if load > CPU_LOAD_MAX:
            steady = 0
        elif cores < lowest * (1 - IMPROVEMENT_MIN):
            lowest, steady = cores, 0
        elif (steady := steady + 1) == STEADY_ROUNDS:
            return clock() - began
    return None
