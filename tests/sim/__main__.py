"""Run simulated clusters under random faults: `python -m tests.sim`. tests/sim/README.md says what is checked."""

from __future__ import annotations

import argparse
import gc
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.sim.runs.faults import KINDS
from tests.sim.runs.run import FAULT_SECONDS, WORK, Outcome, run_seed

# Fewer seeds may miss a kind of fault by chance.
COVERING_SEEDS_MIN = 50
PROGRESS_SEEDS = 50


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="number of runs (default: 200)")
    parser.add_argument("--first", type=int, default=0, help="the first seed (default: 0)")
    parser.add_argument("--seed", type=int, help="run only this seed, and print its log")
    parser.add_argument(
        "--seconds", type=float, default=FAULT_SECONDS, help="simulated time of faults in each run"
    )
    parser.add_argument(
        "--jobs", type=int, default=os.cpu_count() or 1, help="processes (default: one per core)"
    )
    given = parser.parse_args()
    if min(given.seeds, given.jobs) < 1:
        parser.error("--seeds and --jobs must be at least 1")
    began, run = time.monotonic(), partial(_run_and_collect, fault_seconds=given.seconds)
    outcomes = []
    if given.seed is not None:
        outcomes.append(run_seed(given.seed, fault_seconds=given.seconds, show_log=True))
        print(f"digest of all traffic: {outcomes[0].digest}")
    else:
        with ProcessPoolExecutor(given.jobs, initializer=gc.freeze) as pool:
            for outcome in pool.map(run, range(given.first, given.first + given.seeds)):
                outcomes.append(outcome)
                if outcome.failure:
                    print(f"seed {outcome.seed}: {outcome.failure}", flush=True)
                if not len(outcomes) % PROGRESS_SEEDS:
                    print(f"{len(outcomes):,} of {given.seeds:,} seeds run", flush=True)
    passed = report(outcomes, given.seconds)
    print(f"{'passed' if passed else 'FAILED'} in {time.monotonic() - began:.0f} s")
    return 0 if passed else 1


def report(outcomes: Sequence[Outcome], fault_seconds: float) -> bool:
    """Print the sums of all runs. Return whether none has failed, and no kind of fault or work is missing."""
    counts = sum((each.counts for each in outcomes), Counter())
    for title, names in (
        ("Faults that took effect while requests were under way", KINDS),
        ("Work done", WORK),
    ):
        print(f"{title}:", *(f"{counts[name]:9,} {name}" for name in names), sep="\n")
    hours, steps = sum(each.seconds for each in outcomes) / 3600, sum(each.steps for each in outcomes)
    failed = [each.seed for each in outcomes if each.failure]
    print(f"seeds: {len(outcomes):,}, failed: {len(failed)}, simulated hours: {hours:.2f}, events: {steps:,}")
    if failed:
        print(f"to see a log: python -m tests.sim --seed {failed[0]} --seconds {fault_seconds:g}")
    missing = [name for name in (*KINDS, *WORK) if not counts[name] and len(outcomes) >= COVERING_SEEDS_MIN]
    if missing:
        print(f"never happened: {', '.join(missing)}")
    return not failed and not missing


def _run_and_collect(seed: int, fault_seconds: float) -> Outcome:
    """Run a seed, and collect garbage only afterwards: nearly all objects live as long as their run."""
    gc.disable()
    outcome = run_seed(seed, fault_seconds=fault_seconds)
    gc.collect()
    return outcome


if __name__ == "__main__":
    sys.exit(main())
