"""Run simulated clusters under random faults: `python -m tests.sim`. tests/sim/README.md says what is checked."""

from __future__ import annotations

import argparse
import gc
import os
import shlex
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.sim.faults.damage import FILE_WEIGHTS, MOMENTS
from tests.sim.faults.kinds import ALL, BUCKET, GROUPS, KINDS, NEED_FSYNC, STAYING, kinds_named
from tests.sim.runs import backup, histories, idle, mistakes, overload, resets, retention, tiering, trash
from tests.sim.runs.run import (
    FAULT_SECONDS,
    IDLE_SHARE,
    RESETS_SHARE,
    STAYING_SHARE,
    UNSYNCED_SHARE,
    UNSYNCED_WORK,
    WORK,
    Outcome,
    run_seed,
)

# Fewer seeds may miss a kind of fault or work by chance.
COVERING_SEEDS_MIN = 150
# The same for each kind of damaged file, and each kind of fault that stays.
DETAILED_SEEDS_MIN = 1500
PROGRESS_SEEDS = 50


def main() -> int:
    given = _arguments()
    began = time.monotonic()
    kinds, staying = (backup.with_bucket(given.faults), 0) if given.backup else (given.faults, given.staying)
    seconds = given.seconds or (backup.FAULT_SECONDS if given.backup else FAULT_SECONDS)
    run = partial(
        run_seed,
        kinds=kinds,
        fault_seconds=seconds,
        staying_share=staying,
        with_backup=given.backup,
        unsynced_share=given.unsynced,
        idle_share=given.idle,
        resets_share=given.resets,
    )
    if given.histories:
        run, kinds = histories.run_seed, ()
    if given.overload:
        run, kinds = overload.run_seed, ()
    if given.retention:
        run, kinds = retention.run_seed, ()
    if given.trash:
        run, staying = partial(trash.run_seed, fault_seconds=given.seconds or trash.FAULT_SECONDS), 0
        # This fault slows the disks, but these runs write too little to saturate them.
        kinds = tuple(kind for kind in trash.KINDS if kind != "saturated disks")
    tiered = mistakes if given.mistakes else tiering if given.tiering else None
    if tiered is not None:
        run, kinds = partial(tiered.run_seed, fault_seconds=given.seconds or tiered.FAULT_SECONDS), ()
    outcomes = []
    if given.seed is not None:
        outcomes.append(run(given.seed, show_log=True))
        print(f"digest of all traffic: {outcomes[0].digest}")
        if outcomes[0].failure:
            print(f"seed {given.seed}: {outcomes[0].failure}")
    else:
        with ProcessPoolExecutor(given.jobs, initializer=gc.freeze) as pool:
            for outcome in pool.map(
                partial(_run_and_collect, run), range(given.first, given.first + given.seeds)
            ):
                outcomes.append(outcome)
                if outcome.failure:
                    print(f"seed {outcome.seed}: {outcome.failure}", flush=True)
                if not len(outcomes) % PROGRESS_SEEDS:
                    print(f"{len(outcomes):,} of {given.seeds:,} seeds run", flush=True)
    more = (
        histories.WORK * given.histories + retention.WORK * given.retention + (tiered.WORK if tiered else [])
    )
    more += trash.WORK * given.trash
    if kinds == ALL:
        more += UNSYNCED_WORK * (given.unsynced > 0) + idle.WORK * (given.idle > 0)
        more += resets.WORK * (given.resets > 0)
    if given.unsynced >= 1 and not given.backup:
        kinds = tuple(kind for kind in kinds if kind not in NEED_FSYNC)
    passed = report(
        outcomes, tuple(dict.fromkeys(kinds)), staying=staying > 0, more=more, replayed=given.seed is not None
    )
    print(f"{'passed' if passed else 'FAILED'} in {time.monotonic() - began:.0f} s")
    return 0 if passed else 1


def report(
    outcomes: Sequence[Outcome],
    kinds: Sequence[str],
    *,
    staying: bool = True,
    more: Sequence[str] = (),
    replayed: bool = False,
) -> bool:
    """Print the sums of all runs. Return whether none has failed, and no kind of fault or work is missing.

    `replayed` means that the run has already printed its log, so the command that repeats a failure is omitted.
    """
    counts = sum((each.counts for each in outcomes), Counter())
    stayed = [f"staying {kind}" for kind in kinds if staying and kind in STAYING]
    damaged = [
        f"damaged {each}" for each in (*MOMENTS, *FILE_WEIGHTS) if GROUPS["damage"].keys() <= set(kinds)
    ]
    missing = []
    for title, names, seeds_min in (
        ("Faults that took effect while requests were under way", kinds, COVERING_SEEDS_MIN),
        ("Faults that stayed while liveness was checked", stayed, DETAILED_SEEDS_MIN),
        ("Damage, by the broker's state and by file", damaged, DETAILED_SEEDS_MIN),
        ("Work done", WORK if tuple(kinds) == ALL else (), COVERING_SEEDS_MIN),
        ("Work of the backup", backup.WORK if BUCKET.keys() <= set(kinds) else (), COVERING_SEEDS_MIN),
        ("Work of this kind of run", more, COVERING_SEEDS_MIN),
    ):
        missing += [name for name in names if not counts[name] and len(outcomes) >= seeds_min]
        _print_counts(title, {name: counts.pop(name, 0) for name in names})
    _print_counts("Also counted", dict(sorted(counts.items())))
    hours, steps = sum(each.seconds for each in outcomes) / 3600, sum(each.steps for each in outcomes)
    failed = [each.seed for each in outcomes if each.failure]
    print(f"seeds: {len(outcomes):,}, failed: {len(failed)}, simulated hours: {hours:.2f}, events: {steps:,}")
    if failed and not replayed:
        command = shlex.join([sys.executable, "-m", "tests.sim", *sys.argv[1:], "--seed", str(failed[0])])
        print(f"To repeat the first failure with its log, run: {command}")
    if missing:
        print(f"never happened: {', '.join(missing)}")
    return not failed and not missing


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=int, default=200, help="number of runs (default: 200)")
    add("--first", type=int, default=0, help="the first seed (default: 0)")
    add("--seed", type=int, help="run only this seed, and print its log")
    add("--seconds", type=float, help="simulated time of faults in each run")
    add(
        "--faults",
        type=_kinds,
        default=ALL,
        help=f"kinds of faults, with commas, or groups: {', '.join(GROUPS)}",
    )
    add(
        "--staying",
        type=float,
        default=STAYING_SHARE,
        help="share of the runs of three brokers that check liveness (default: %(default)s)",
    )
    add(
        "--unsynced",
        type=float,
        default=UNSYNCED_SHARE,
        help="share of the runs that have fsync turned off (default: %(default)s)",
    )
    add(
        "--idle",
        type=float,
        default=IDLE_SHARE,
        help="share of the runs that end with an idle period (default: %(default)s)",
    )
    add(
        "--resets",
        type=float,
        default=RESETS_SHARE,
        help="share of the runs that reset running groups (default: %(default)s)",
    )
    add("--backup", action="store_true", help="add a faulty bucket, and end each run with a restore")
    add(
        "--histories",
        action="store_true",
        help="recover or restore the cluster, and bring the old disks back",
    )
    add("--overload", action="store_true", help="no faults, but more records than the disks can write")
    add("--retention", action="store_true", help="small disks at their share, beside moves and a rebuild")
    add(
        "--tiering",
        action="store_true",
        help="tiered topics under faults, then a restore or a second cluster",
    )
    add(
        "--mistakes",
        action="store_true",
        help="tiered topics, and an operator who makes mistakes and undoes them",
    )
    add("--trash", action="store_true", help="delete topics and records, and restore or purge them")
    add("--jobs", type=int, default=os.cpu_count() or 1, help="processes (default: one per core)")
    given = parser.parse_args()
    if min(given.seeds, given.jobs) < 1:
        parser.error("--seeds and --jobs must be at least 1")
    return given


def _kinds(text: str) -> tuple[str, ...]:
    try:
        return kinds_named(name.strip() for name in text.split(","))
    except KeyError as error:
        raise argparse.ArgumentTypeError(f"{error} is none of: {', '.join([*GROUPS, *KINDS])}") from None


def _print_counts(title: str, counts: dict[str, int]) -> None:
    if counts:
        print(f"{title}:", *(f"{count:9,} {name}" for name, count in counts.items()), sep="\n")


def _run_and_collect(run: Callable[[int], Outcome], seed: int) -> Outcome:
    """Run a seed, and collect garbage only afterwards: nearly all objects live as long as their run."""
    gc.disable()
    outcome = run(seed)
    gc.collect()
    return outcome


if __name__ == "__main__":
    sys.exit(main())
