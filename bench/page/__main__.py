"""Write the figures of README.md, docs/reference/performance.md and the sizing tables, and the chart, from one run.

`make bench ARGS=--page` makes that run. Its result is kept as docs/reference/performance.json.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from bench.page import chart, lines, monitoring, plan, text
from bench.page.arguments import add_result_argument, read_result
from bench.page.result import NO_RESULT, Result

ROOT = Path(__file__).resolve().parents[2]
STORED, CHART = "docs/reference/performance.json", "docs/reference/performance.svg"
PAGES = (
    "README.md",
    "docs/reference/performance.md",
    "docs/sizing.md",
    "docs/reference/gke.md",
    "helm/gke/README.md",
)


def files(result: Result, root: Path = ROOT) -> dict[str, str]:
    """Return the content that each generated file has with this result, apart from the table of monitoring."""
    pages = {name: (root / name).read_text(encoding="utf-8") for name in PAGES}
    placed = {block for page in pages.values() for block in text.block_names(page)}
    if missing := [name for name in text.blocks(result) if name not in placed]:
        raise ValueError(
            f"no page has the blocks {', '.join(missing)}. Add <!--bench:NAME--> and <!--/bench-->"
        )
    filled = {name: text.filled(page, result) for name, page in pages.items()}
    return {STORED: result.as_json(), CHART: chart.drawn(result), **filled}


def main(argv: list[str], root: Path = ROOT) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.page", description=__doc__)
    add_result_argument(parser, root, STORED)
    parser.add_argument(
        "--print-services",
        action="store_true",
        help="print the tables about many small clients, and do not change any file",
    )
    asked = parser.parse_args(argv)
    path = asked.result
    result = read_result(parser, path)
    if asked.print_services:
        print("\n\n".join(text.service_blocks(result).values()))
        return 0
    try:
        written = files(result, root)
        # The table of monitoring may come from a later run than the stored result.
        if path != root / STORED and lines.of_monitoring(result) == lines.MONITORING:
            written |= monitoring.files(result, written[monitoring.PAGE])
    except ValueError as error:
        parser.error(str(error))
    for name, content in written.items():
        (root / name).write_text(content, encoding="utf-8")
        print(name)
    if result.method.trial:
        print(f"do not publish this trial: {'; '.join(result.method.trial)}", file=sys.stderr)
    if any(NO_RESULT in written[name] for name in PAGES):
        print(f"some cells say '{NO_RESULT}'. See the run's output for the reasons", file=sys.stderr)
    loads = (load for step in plan.STEPS for load in step.loads)
    if missing := [load.title for load in loads if not result.has_attempted(load.brokers, load.figures)]:
        print(f"the run skipped all or part of: {', '.join(missing)}", file=sys.stderr)
    if busy := [row.name for row in lines.saturated_rows(result)]:
        print(f"omitted because the CPU load was too high: {', '.join(busy)}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
