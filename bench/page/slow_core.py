"""Compares a core of the benchmark's machine with a slow cloud core, for which the manual makes its recommendations.

One cloud processor can be two or three times as fast per core as another. A recommendation that came directly
from a fast machine would give a user on a slow one too little CPU, and users often cannot choose their processor.

The comparison uses Apache Kafka's CPU usage, because that does not change when kbroker gets faster or slower. The
figures below are Kafka 4.4.0's medians in a complete run on the slow processor. Measure them again if a workload
changes, or if a new Kafka version needs a different amount of CPU for it.
"""

from __future__ import annotations

import statistics

from bench.page.plan import KAFKA
from bench.page.result import Result

PROCESSOR = "2.0 GHz Intel Xeon"
KAFKA_CPU = {
    "produce_cpu": 4.70,
    "fetch_cpu": 0.533,
    "keyed1_full_gb_cpu": 7.18,
    "keyed1_10k_cpu": 93.8,
    "deployed1_full_gb_cpu": 11.6,
}


def factor(result: Result) -> float:
    """Return how many times more CPU the slow core needs. This is 1 if the run was no faster, or cannot be compared."""
    ratios = [
        slow / cpu
        for key, slow in KAFKA_CPU.items()
        if isinstance(cpu := result.median(KAFKA, key), float) and cpu > 0
    ]
    # Rounding here lets a reader reproduce the manual's recommendations from its measurements.
    return max(1.0, round(statistics.median(ratios), 1)) if ratios else 1.0
