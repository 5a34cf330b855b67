"""Run the random simulations and the fuzzers with new seeds for a given time: `make soak MINUTES=30`.

CI always uses the same few seeds, so that it cannot fail by chance, and most bugs were found with other seeds. This
search takes turns between all kinds of runs. Each turn is one short make command with a random seed, so a failure is
repeated by pasting that command. The search continues after a failure, and finishes its current turn when time is up.
"""

# ruff: noqa: T201, TID251 -- a command line

from __future__ import annotations

import argparse
import itertools
import os
import random
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SEED_MAX = 10**9
# The options of each kind of simulation, and its seeds per core in one turn. A turn takes about a minute.
SIMULATIONS = {
    "": 12,
    "--tiering": 4,
    "--backup": 4,
    "--mistakes": 4,
    "--trash": 4,
    "--histories": 6,
    "--overload": 2,
    "--retention": 2,
}
# `make fuzz-patterns` is omitted. It measures real time, so on a busy machine it reports failures that do not repeat.
FUZZERS = "fuzz ROUNDS=2000"


def turns(chance: random.Random, cores: int) -> Iterator[str]:
    """Yield commands without end. The order is random, so that short searches do not all try the same kinds."""
    kinds = [*SIMULATIONS, FUZZERS]
    chance.shuffle(kinds)
    for kind in itertools.cycle(kinds):
        seed = chance.randrange(SEED_MAX)
        if kind == FUZZERS:
            yield f"make {kind} SEED={seed}"
        else:
            options = shlex.quote(f"--first {seed} {kind}".strip())
            yield f"make seeds SEEDS={SIMULATIONS[kind] * cores} SEED_OPTIONS={options}"


def soak(commands: Iterable[str], seconds: float, now: Callable[[], float]) -> bool:
    """Run commands until the time is up or Ctrl-C is pressed. Return whether some ran and all of them passed."""
    deadline, passed, failed = now() + seconds, 0, []
    with suppress(KeyboardInterrupt):
        for command in commands:
            print(command, flush=True)
            done = subprocess.run(
                shlex.split(command), cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
            )
            if done.returncode:
                failed.append(command)
                print(done.stdout.decode(errors="replace"), flush=True)
            else:
                passed += 1
            if now() >= deadline:
                break
    print(f"\n{passed} passed, {len(failed)} failed")
    if failed:
        print("To repeat the failures, run these commands on the same code:", *failed, sep="\n  ")
    return passed > 0 and not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, required=True)
    minutes = parser.parse_args().minutes
    return 0 if soak(turns(random.Random(), os.cpu_count() or 1), minutes * 60, time.monotonic) else 1


if __name__ == "__main__":
    sys.exit(main())
