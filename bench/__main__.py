"""Run the benchmarks on Apache Kafka and kbroker in turn, print the results, and save them as JSON and Markdown.

With --before REVISION, kbroker is compared with an earlier revision of itself. The two builds alternate in short rounds,
and the table shows their median ratio with a confidence interval. An interval that includes 1.0 shows no difference.

With --page, the benchmarks for docs/reference/performance.md are run. Use `python -m bench.page` to update the manual
from the result.

Run the benchmarks on an otherwise idle machine. All brokers listen on the loopback interface. Their data is stored in
.cache/bench by default, and is deleted afterwards.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import product
from pathlib import Path
from typing import TypeVar

from bench import (
    cloud_disk,
    common,
    comparison,
    delayed_network,
    keyed,
    keyed_rows,
    loaded,
    machine,
    report,
    services,
)
from bench.brokers import COMPILED, ROOT, make_certificate
from bench.builds import build_of
from bench.cases import (
    COMPARED_ONCE,
    FRESH,
    FRESH_BY_ROUNDS,
    KBROKER_ONLY,
    KEYED,
    LOADED,
    ON_REQUEST,
    SIDE_BY_SIDE,
)
from bench.common import Bench, StallsChoice
from bench.metrics import BEFORE, CLOUD, DISKS, LOCAL
from bench.page import plan
from bench.page import rounds as page_rounds
from bench.page import run as page_run
from bench.page.result import Result
from bench.profiles.table import CLIENTS, PROFILES, Client, Profile, ProfilesChoice
from bench.racks import CLUSTER_SIZES
from bench.service_rows import SERVICE_ROWS, ServiceRow
from bench.stalls.case import SCENES
from bench.stalls.stage import Scene
from tools import kafka

FULL = {"seconds": 3.0, "rounds": 3, "warm_kafka": 25.0, "warm_kbroker": 3.0}
QUICK = {"seconds": 1.0, "rounds": 1, "warm_kafka": 8.0, "warm_kbroker": 1.0}
# Two builds of one broker differ by little: many short pairs show it.
COMPARED = {"seconds": 1.5, "rounds": 12, "warm_kafka": 0.0, "warm_kbroker": 3.0}
KEYED_PAIRS = 6  # the fewest that give a confidence interval
COMPARED_CASES = ("produce", "sync", "fetch")
FSYNC_CASES = ", ".join(("start", "memory", *LOADED))
PAGE_RESULT = "page.json"

Named = TypeVar("Named", keyed_rows.Row, keyed_rows.Setup, ServiceRow, Scene, Profile, Client)


def options(argv: list[str]) -> argparse.Namespace:
    names = [*FRESH, *SIDE_BY_SIDE, *LOADED]
    page_s = sum(step.seconds(FULL["rounds"]) for step in plan.STEPS)
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument(
        "--only", metavar="CASES", help=f"run only these cases, separated by commas: {', '.join(names)}"
    )
    parser.add_argument(
        "--before",
        metavar="REVISION",
        help=f"compare with this git revision of kbroker instead of Kafka (default cases: {', '.join(COMPARED_CASES)})",
    )
    parser.add_argument(
        "--page",
        action="store_true",
        help=f"run the benchmarks for the manual, which takes about {page_s / 60:.0f} minutes. "
        "Use --only, --rows, --setups and --service-rows to select a subset",
    )
    parser.add_argument(
        "--minutes",
        type=float,
        help="with --page, finish within this time by skipping the steps that do not fit",
    )
    parser.add_argument(
        "--fsync",
        action="store_true",
        help=f"run kbroker with fsync, as --page does, in these cases: {FSYNC_CASES}",
    )
    parser.add_argument(
        "--option",
        type=_option,
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="set a kbroker option in all cases. It does not apply to the --before build. May be repeated",
    )
    parser.add_argument(
        "--peer",
        choices=("both", "kbroker", "kafka"),
        default="both",
        help="the broker to measure (default: both)",
    )
    parser.add_argument(
        "--quick", action="store_true", help="run one short round of each case, to check that it works"
    )
    parser.add_argument(
        "--seconds",
        type=float,
        help="duration of a round (default: 62 for latency and for keyed rows at a fixed rate, "
        "6 for other keyed rows, 8 for services, otherwise 3)",
    )
    parser.add_argument(
        "--rounds",
        type=int,
        help="number of rounds, whose median is reported (default: 3, or 12 with --before). "
        "Without --page, keyed, deployed and services default to 1, or 6 with --before",
    )
    for flag, cases, known in (
        ("--rows", "keyed and deployed", keyed_rows.ROWS),
        ("--setups", "keyed and deployed", keyed_rows.SETUPS),
        ("--service-rows", "services", SERVICE_ROWS),
        ("--profiles", "profiles", PROFILES),
        ("--clients", "profiles", CLIENTS),
    ):
        parser.add_argument(
            flag,
            type=partial(_chosen, known),
            default=known,
            help=f"run only these {flag.rpartition('-')[2]} in {cases}: {', '.join(each.name for each in known)}",
        )
    parser.add_argument(
        "--scenes",
        type=partial(_chosen, SCENES),
        default=(),
        help=f"run only these scenes in stalls: {', '.join(each.name for each in SCENES)}",
    )
    parser.add_argument(
        "--size",
        type=int,
        default=StallsChoice().size,
        help="number of partitions, groups or records in the stalls and wide cases (default: %(default)s)",
    )
    parser.add_argument(
        "--brokers",
        type=_cluster_sizes,
        default=CLUSTER_SIZES,
        help=f"run only these cluster sizes in many-brokers: {', '.join(map(str, CLUSTER_SIZES))}",
    )
    parser.add_argument(
        "--profile",
        action="store_true",
        help="in the stalls case, print where each long event loop iteration spent its time. Works best with --source",
    )
    parser.add_argument(
        "--kbroker-python",
        default=sys.executable,
        metavar="PATH",
        help="the Python interpreter that runs kbroker",
    )
    parser.add_argument(
        "--source",
        action="store_true",
        help="run kbroker from source instead of the build from `make compiled`",
    )
    parser.add_argument(
        "--no-touch", action="store_true", help="do not write to all free memory before the run"
    )
    parser.add_argument(
        "--data", type=Path, default=ROOT / ".cache" / "bench", help="directory for the brokers' data"
    )
    parser.add_argument(
        "--disk",
        choices=DISKS,
        default=LOCAL,
        help=f"'{LOCAL}' uses the disk of --data. '{CLOUD}' uses {cloud_disk.TITLE}, "
        "which is kept in memory and requires root",
    )
    parser.add_argument(
        "--disk-gb", type=int, default=5, help="size of the cloud disk in GiB (default: %(default)s)"
    )
    parser.add_argument("--out", type=Path, help="directory for the results (default: the --data directory)")
    asked = parser.parse_args(argv)
    seconds = asked.seconds or (QUICK["seconds"] if asked.quick else None)
    rounds = asked.rounds or (KEYED_PAIRS if asked.before and not asked.quick else 1)
    asked.keyed = keyed_rows.Choice(asked.rows, asked.setups, rounds, seconds)
    for name, value in (QUICK if asked.quick else COMPARED if asked.before else FULL).items():
        if getattr(asked, name, None) is None:
            setattr(asked, name, value)
    asked.warm_s = {"kafka": asked.warm_kafka, "kbroker": asked.warm_kbroker}
    if asked.page and (asked.fsync or asked.option):
        parser.error("--page sets the brokers' options itself. Remove --fsync and --option.")
    if asked.page and asked.before:
        parser.error("--page always compares with Kafka. Remove --before.")
    if asked.page and asked.disk == CLOUD:
        parser.error("--page measures the machine's own disk. Remove --disk.")
    if asked.disk == CLOUD and not cloud_disk.is_possible():
        parser.error("--disk cloud requires root, /dev/fuse and loop devices.")
    if asked.minutes is not None and not asked.page:
        parser.error("--minutes requires --page.")
    if asked.page:
        asked.only = asked.only.split(",") if asked.only else list(plan.CASES)
        if others := set(asked.only) - set(plan.CASES):
            parser.error(
                f"--page does not include {', '.join(sorted(others))}. Choose from {', '.join(plan.CASES)}."
            )
    elif asked.only is None:
        asked.only = list(
            COMPARED_CASES if asked.before else (name for name in names if name not in ON_REQUEST)
        )
    else:
        asked.only = asked.only.split(",")
    comparable = FRESH_BY_ROUNDS | KEYED | COMPARED_ONCE | {*SIDE_BY_SIDE, *LOADED}
    if asked.before and (single := set(asked.only) - comparable):
        parser.error(f"--before does not support these cases: {', '.join(sorted(single))}.")
    if unknown := set(asked.only) - set(names):
        parser.error(f"Unknown case {', '.join(sorted(unknown))}. Choose from {', '.join(names)}.")
    if set(asked.only) <= KBROKER_ONLY:
        asked.peer = "kbroker"
    return asked


def _option(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not (name and equals):
        raise argparse.ArgumentTypeError(f"Invalid option {text!r}. Expected NAME=VALUE.")
    return name, value


def _cluster_sizes(text: str) -> tuple[int, ...]:
    known = [str(size) for size in CLUSTER_SIZES]
    if unknown := [size for size in text.split(",") if size not in known]:
        raise argparse.ArgumentTypeError(
            f"Unsupported cluster size {', '.join(unknown)}. Choose from {', '.join(known)}."
        )
    return tuple(size for size in CLUSTER_SIZES if str(size) in text.split(","))


def _chosen(known: Sequence[Named], text: str) -> tuple[Named, ...]:
    by_name = {each.name: each for each in known}
    if unknown := [name for name in text.split(",") if name not in by_name]:
        raise argparse.ArgumentTypeError(
            f"Unknown name {', '.join(unknown)}. Choose from {', '.join(by_name)}."
        )
    return tuple(by_name[name] for name in text.split(","))


def main(argv: list[str]) -> int:
    asked = options(argv)
    if sys.platform != "linux":
        print("The benchmarks run only on Linux, because they read /proc.", file=sys.stderr)
        return 1
    code = ROOT if asked.source else COMPILED
    if not code.exists():
        print(
            "kbroker is not compiled. Run `make compiled`, or pass --source to run it uncompiled.",
            file=sys.stderr,
        )
        return 1
    builds = {"kbroker": code, plan.UNSYNCED: code, plan.UNCOMPILED: ROOT}
    if asked.before:
        try:
            builds[BEFORE] = build_of(asked.before, root=ROOT, compiled=not asked.source)
        except ValueError as error:
            print(error, file=sys.stderr)
            return 1
        names = [BEFORE, "kbroker"]
    else:
        names = ["kafka", "kbroker"] if asked.peer == "both" else [asked.peer]
    began = time.monotonic()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("Stopped by SIGTERM."))  # through every `finally`

    def say(line: str) -> None:
        print(f"{time.monotonic() - began:6.0f} s  {line}", flush=True)

    asked.data.mkdir(parents=True, exist_ok=True)
    machine.allow_many_files(2 * common.CONNECTIONS + 1_000)
    if "kafka" in names:
        kafka.install()
    facts = machine.facts()
    facts["kbroker's Python"] = machine.python_facts(asked.kbroker_python)
    facts["kbroker"] = "uncompiled" if asked.source else "compiled"
    facts["rounds"] = f"{asked.rounds} of {asked.seconds:g} s, medians"
    facts[f"kbroker in {FSYNC_CASES}"] = "with fsync" if asked.fsync else "without fsync"
    if asked.option:
        facts["options of the current build"] = " ".join(map("=".join, asked.option))
    if KEYED & set(asked.only):
        length = (
            f"{asked.keyed.seconds:g} s"
            if asked.keyed.seconds
            else f"at least {keyed.ROW_BYTES_MIN >> 20} MiB, and {common.LATENCY_S_MIN:g} s at a fixed rate"
        )
        facts["rounds of keyed"] = f"{asked.keyed.rounds} of {length}"
    if not asked.no_touch and asked.only != ["stalls"]:
        say("touching all free memory")
        facts["memory touched first"] = f"{machine.touch_memory() / 1e9:.1f} GB"
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=asked.data))
    with contextlib.ExitStack() as undo:
        undo.callback(machine.remove, folder)
        if asked.disk == CLOUD:
            facts["disk"] = cloud_disk.TITLE
            folder = undo.enter_context(cloud_disk.mounted(folder, asked.disk_gb << 30))
        bench = Bench(
            seconds=asked.seconds,
            rounds=asked.rounds,
            folder=folder,
            kbroker_python=asked.kbroker_python,
            builds=builds,
            certificate=make_certificate(folder),
            say=say,
            synced=plan.SYNCED if asked.page else (BEFORE, "kbroker") if asked.fsync else (),
            options=dict(asked.option),
            keyed=asked.keyed,
            service_rows=asked.service_rows,
            stalls=StallsChoice(tuple(each.name for each in asked.scenes), asked.size, asked.profile),
            profiles=ProfilesChoice(asked.profiles, asked.clients),
            cluster_sizes=asked.brokers,
        )
        if "services" in asked.only:
            facts["rounds of services"] = (
                f"{asked.keyed.rounds} of {services.round_s(bench):g} s, kbroker with fsync"
            )
        if "distance" in asked.only and (reason := delayed_network.missing()):
            asked.only.remove("distance")
            bench.notes.append(f"Skipped the distance case: {reason}")
        if asked.page:
            run_page(bench, names, asked, facts, began)
        else:
            try:
                run(bench, names, asked)
            finally:  # a run that is interrupted keeps its figures
                bench.notes += [f"not measured: {problem}" for problem in bench.failed]
                write(bench, facts, asked.out or asked.data, asked.disk)
    return 1 if bench.failed else 0


def run(bench: Bench, names: list[str], asked: argparse.Namespace) -> list[str]:
    """All cases, each on one broker and right after it on the other, loads round by round: a machine that is slower for a
    while is so for both. One that fails is reported and does not stop the others."""
    for case, fresh in FRESH.items():
        if case not in asked.only:
            continue
        brokers = [name for name in names if name != "kafka" or case not in KBROKER_ONLY]
        turns, parts = 1, [bench]
        if BEFORE in names and case in KEYED:
            turns, parts = bench.keyed.rounds, [replace(bench, keyed=one) for one in bench.keyed.singles()]
        elif BEFORE in names and case in FRESH_BY_ROUNDS:
            turns, parts = bench.rounds, [replace(bench, rounds=1)]
        for part, turn in product(parts, range(turns)):
            for name in reversed(brokers) if turn % 2 else brokers:
                bench.attempt(name, case, partial(fresh, part, name))
    for case, measure in SIDE_BY_SIDE.items():
        if case in asked.only:
            bench.attempt(" and ".join(names), case, partial(measure, bench, names))
    wanted = [case for case in LOADED if case in asked.only]
    if wanted:
        bench.attempt(" and ".join(names), "loads", partial(run_loaded, bench, names, wanted, asked))
    return bench.failed


def run_page(
    bench: Bench, names: list[str], asked: argparse.Namespace, facts: dict[str, str], began: float
) -> None:
    """Run the steps behind the manual's figures, and save their result."""
    if (KEYED | {"wide", "distance"}) & set(asked.only):
        common.franz_program("keyed")  # its first build must not count against a step's limit
    if "services" in asked.only:
        common.franz_program(services.PROGRAM)
    short = (
        any(getattr(asked, name) < least for name, least in FULL.items())
        or asked.keyed.seconds is not None
        or asked.size != StallsChoice().size
        or asked.brokers != CLUSTER_SIZES
    )
    method = page_run.method_of(bench, facts, asked.warm_s, touched=not asked.no_touch, short=short)
    if method.trial:
        bench.say(f"This is a trial run, so do not publish its results: {'; '.join(method.trial)}")
    folder = asked.out or asked.data
    folder.mkdir(parents=True, exist_ok=True)
    page_run.measure(
        bench,
        plan.steps(names, asked.only, asked.keyed, asked.service_rows),
        Result(method),
        folder / PAGE_RESULT,
        started=partial(page_rounds.started, bench, asked.warm_s),
        length=asked.seconds / FULL["seconds"],
        deadline=began + 60 * (math.inf if asked.minutes is None else asked.minutes),
    )
    for line in (*bench.notes, *(f"not measured: {problem}" for problem in bench.failed)):
        bench.say(line)
    bench.say(f"To update the manual, run `python -m bench.page {folder / PAGE_RESULT}`.")


def run_loaded(bench: Bench, names: list[str], wanted: list[str], asked: argparse.Namespace) -> None:
    """Let the brokers take turns at each case. A broker that fails a round leaves that case."""
    with loaded.taking_turns(bench, names, asked.warm_s) as one_round:
        for case in wanted:
            working = list(names)
            for turn in range(bench.rounds):
                # The order alternates, because the second broker finds the machine as the first one left it.
                for name in working[::-1] if turn % 2 else working[:]:
                    if not bench.attempt(name, case, partial(one_round, LOADED[case], name)):
                        working.remove(name)


def write(bench: Bench, facts: dict[str, str], folder: Path, disk: str) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    stem = time.strftime("bench-%Y%m%d-%H%M%S", time.gmtime())
    as_json, as_markdown = folder / f"{stem}.json", folder / f"{stem}.md"
    as_json.write_text(report.as_json(bench.values, bench.client_busy, facts))
    tables = [(report.HEADINGS, list(report.rows(bench.values, bench.client_busy)))]
    if BEFORE in bench.builds:
        # Only keyed and deployed have targets for two builds.
        judged = {key: of for key, of in bench.values.items() if key.startswith(tuple(KEYED))}
        tables = [(comparison.HEADINGS, list(comparison.rows(bench.values)))]
        tables += [(report.HEADINGS, list(report.rows(judged, {}, disk)))] if judged else []
    tables = [table for table in (*tables, *bench.tables) if table[1]]
    as_markdown.write_text(report.markdown(tables, facts, bench.notes))
    for table in tables:
        print()
        print(report.plain(*table))
    for note in bench.notes:
        print(note)
    print(f"\n{as_markdown}\n{as_json}")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
