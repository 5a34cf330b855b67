"""The argument that names a run's result file, for the commands that write figures into the manual."""

from __future__ import annotations

import argparse
from pathlib import Path

from bench.page.result import Result


def add_result_argument(parser: argparse.ArgumentParser, root: Path, stored: str) -> None:
    """Add the optional argument `result`, whose default is the file `stored` below `root`."""
    parser.add_argument(
        "result",
        nargs="?",
        type=Path,
        default=root / stored,
        help=f"the run's result file (default: {stored})",
    )


def read_result(parser: argparse.ArgumentParser, path: Path) -> Result:
    """Return the result of a run for the manual, or exit with a usage error."""
    try:
        return Result.from_json(path.read_text(encoding="utf-8"))
    except (OSError, ValueError, KeyError, TypeError) as error:
        parser.error(f"{path} is not a result of `make bench ARGS=--page`: {error!r}")
