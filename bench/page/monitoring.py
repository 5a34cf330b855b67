"""Write the monitoring table in docs/reference/performance.md from a run of `make bench ARGS="--page --only monitoring"`.

The table has its own stored result, docs/reference/performance-monitoring.json, so that a run of a few minutes can renew
it without a change to the other figures. `python -m bench.page` renews it too, if its run includes the case.
"""

from __future__ import annotations

import argparse
import re
import sys
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from bench.brokers import ROOT
from bench.page import lines, text
from bench.page.arguments import add_result_argument, read_result
from bench.page.commands import PAGE
from bench.page.result import Result

STORED = "docs/reference/performance-monitoring.json"
BLOCK = re.compile(r"(?s)(?<=<!--bench-monitoring-->\n).*?(?=<!--/bench-monitoring-->)")

T = TypeVar("T")


def files(result: Result, page: str) -> dict[str, str]:
    """Return the page with this result's table, and the result to store. Raises ValueError if either is unusable."""
    if lines.of_monitoring(result) != lines.MONITORING:
        raise ValueError("The run is missing figures of the case monitoring. See its output for the reasons.")
    page, found = BLOCK.subn(lambda _: f"\n{text.monitoring(result)}\n\n", page)
    if not found:
        raise ValueError(
            f"{PAGE} has no place for the table. Add <!--bench-monitoring--> and <!--/bench-monitoring-->."
        )
    stored = replace(result, figures=_of_the_case(result.figures), gaps=_of_the_case(result.gaps))
    return {PAGE: page, STORED: stored.as_json()}


def _of_the_case(by_broker: dict[str, dict[str, T]]) -> dict[str, dict[str, T]]:
    return {
        broker: kept
        for broker, by_key in by_broker.items()
        if (kept := {key: value for key, value in by_key.items() if key.startswith("monitoring_")})
    }


def main(argv: list[str], root: Path = ROOT) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.page.monitoring", description=__doc__)
    add_result_argument(parser, root, STORED)
    path = parser.parse_args(argv).result
    result = read_result(parser, path)
    if result.method.trial:
        parser.error(f"This run cannot be published: {'; '.join(result.method.trial)}.")
    try:
        written = files(result, (root / PAGE).read_text(encoding="utf-8"))
    except ValueError as error:
        parser.error(str(error))
    for name, content in written.items():
        (root / name).write_text(content, encoding="utf-8")
        print(name)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
