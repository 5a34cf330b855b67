"""The command line of `python -m bench`: its options, their defaults, and the combinations that it rejects."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

from bench import cloud_disk, keyed_rows, monitoring
from bench.brokers import ROOT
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
from bench.common import StallsChoice, ToolsChoice
from bench.metrics import CLOUD, DISKS, LOCAL
from bench.page import plan
from bench.profiles.table import CLIENTS, PROFILES, Client, Profile
from bench.racks import CLUSTER_SIZES
from bench.service_rows import SERVICE_ROWS, ServiceRow
from bench.stalls.case import SCENES
from bench.stalls.stage import Scene

DESCRIPTION = """\
Run the benchmarks on Apache Kafka and kbroker in turn, print the results, and save them as JSON and Markdown.

With --before REVISION, kbroker is compared with an earlier revision of itself. The two builds alternate in short rounds,
and the table shows their median ratio with a confidence interval. An interval that includes 1.0 shows no difference.

With --page, the benchmarks for docs/reference/performance.md are run. Use `python -m bench.page` to update the manual
from the result.

Run the benchmarks on an otherwise idle machine. All brokers listen on the loopback interface. Their data is stored in
.cache/bench by default, and is deleted afterwards.
"""

FULL = {"seconds": 3.0, "rounds": 3, "warm_kafka": 25.0, "warm_kbroker": 3.0}
QUICK = {"seconds": 1.0, "rounds": 1, "warm_kafka": 8.0, "warm_kbroker": 1.0}
# Two builds of one broker differ by little: many short pairs show it.
COMPARED = {"seconds": 1.5, "rounds": 12, "warm_kafka": 0.0, "warm_kbroker": 3.0}
KEYED_PAIRS = 6  # the fewest that give a confidence interval
CASES = (*FRESH, *SIDE_BY_SIDE, *LOADED)
COMPARED_CASES = ("produce", "sync", "fetch")
FSYNC_CASES = ", ".join(("start", "memory", *LOADED))

Named = TypeVar("Named", keyed_rows.Row, keyed_rows.Setup, ServiceRow, Scene, Profile, Client)


def options(argv: list[str]) -> argparse.Namespace:
    """Parse the command line, and fill in the defaults that depend on the kind of run."""
    parser = argparse.ArgumentParser(prog="python -m bench", description=DESCRIPTION)
    _add_run_options(parser)
    _add_case_options(parser)
    _add_machine_options(parser)
    asked = parser.parse_args(argv)
    _fill_in_lengths(asked)
    _reject_conflicts(parser, asked)
    _select_cases(parser, asked)
    return asked


def _add_run_options(parser: argparse.ArgumentParser) -> None:
    page_s = sum(step.seconds(FULL["rounds"]) for step in plan.STEPS)
    parser.add_argument(
        "--only", metavar="CASES", help=f"run only these cases, separated by commas: {', '.join(CASES)}"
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
        "Without --page, keyed, deployed and services default to 1, or 6 with --before. "
        f"tools always defaults to 3, and monitoring has at most {monitoring.ROUNDS_MAX} without --page",
    )


def _add_case_options(parser: argparse.ArgumentParser) -> None:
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
        help="number of partitions, groups or records in the stalls and wide cases (default: %(default)s). "
        "The monitoring case has a twentieth and half as many partitions",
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


def _add_machine_options(parser: argparse.ArgumentParser) -> None:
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


def _fill_in_lengths(asked: argparse.Namespace) -> None:
    seconds = asked.seconds or (QUICK["seconds"] if asked.quick else None)
    rounds = asked.rounds or (KEYED_PAIRS if asked.before and not asked.quick else 1)
    asked.keyed = keyed_rows.Choice(asked.rows, asked.setups, rounds, seconds)
    asked.tools = ToolsChoice(asked.rounds or (1 if asked.quick else ToolsChoice().rounds), asked.quick)
    for name, value in (QUICK if asked.quick else COMPARED if asked.before else FULL).items():
        if getattr(asked, name, None) is None:
            setattr(asked, name, value)
    asked.warm_s = {"kafka": asked.warm_kafka, "kbroker": asked.warm_kbroker}


def _reject_conflicts(parser: argparse.ArgumentParser, asked: argparse.Namespace) -> None:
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


def _select_cases(parser: argparse.ArgumentParser, asked: argparse.Namespace) -> None:
    if asked.page:
        asked.only = asked.only.split(",") if asked.only else list(plan.CASES)
        if others := set(asked.only) - set(plan.CASES):
            parser.error(
                f"--page does not include {', '.join(sorted(others))}. Choose from {', '.join(plan.CASES)}."
            )
    elif asked.only is None:
        asked.only = list(
            COMPARED_CASES if asked.before else (name for name in CASES if name not in ON_REQUEST)
        )
    else:
        asked.only = asked.only.split(",")
    comparable = FRESH_BY_ROUNDS | KEYED | COMPARED_ONCE | {*SIDE_BY_SIDE, *LOADED}
    if asked.before and (single := set(asked.only) - comparable):
        parser.error(f"--before does not support these cases: {', '.join(sorted(single))}.")
    if unknown := set(asked.only) - set(CASES):
        parser.error(f"Unknown case {', '.join(sorted(unknown))}. Choose from {', '.join(CASES)}.")
    if set(asked.only) <= KBROKER_ONLY | {"tools"}:
        asked.peer = "kbroker"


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
