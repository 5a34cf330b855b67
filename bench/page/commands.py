"""Write the table of the commands in docs/reference/performance.md from a run of `make bench ARGS="--only tools"`.

That run is independent of the one behind the broker's figures. It has its own block on the page, and its result is kept
as docs/reference/performance-tools.json.
"""

from __future__ import annotations

import argparse
import json
import re
import statistics
import sys
from dataclasses import asdict, dataclass
from importlib.metadata import version
from pathlib import Path

from bench.brokers import ROOT
from bench.commands.case import OPERATIONS
from bench.commands.operation import CONFLUENT, KBROKER, KCAT, Operation, run
from bench.metrics import BEFORE
from bench.page import lines
from bench.page.arguments import add_result_argument
from bench.page.result import Method
from bench.page.text import SHOWN_SPREAD
from bench.report import Values

PAGE, STORED = "docs/reference/performance.md", "docs/reference/performance-tools.json"
BLOCK = re.compile(r"(?s)(?<=<!--bench-tools-->\n).*?(?=<!--/bench-tools-->)")
SIZED = {each.key(size): (each, size) for each in OPERATIONS for size in each.sizes}


@dataclass(slots=True)
class ToolsResult:
    """The rounds of each operation by tool, and where they were measured."""

    date: str
    versions: str
    machine: str
    trial: list[str]  # the reasons why the figures must not be published
    figures: dict[str, dict[str, list[float]]]

    def as_json(self) -> str:
        return json.dumps(asdict(self), indent=1) + "\n"


def result_of(values: Values, method: Method) -> ToolsResult:
    """Return the figures of a run that the page shows, which exclude those of an earlier build."""
    figures = {
        key: {tool: [round(each, 4) for each in rounds] for tool, rounds in of.items() if tool != BEFORE}
        for key, of in values.items()
        if key in SIZED
    }
    versions = f"kbroker {method.version} at revision {method.revision} on {method.python}"
    if any(KCAT in of for of in figures.values()):
        versions += ", kcat " + re.findall(r"Version (\S+)", run(["kcat", "-V"]).output.decode())[0]
    return ToolsResult(
        date=method.date,
        versions=f"{versions}, {CONFLUENT} {version(CONFLUENT)}",
        machine=f"{method.cpu}, {method.system}",
        trial=method.trial + ["some operations have no result"] * (len(figures) < len(SIZED)),
        figures=figures,
    )


def block(result: ToolsResult) -> str:
    """Return the table and the facts of its run."""
    table = [_row(operation, size, result.figures[key]) for key, (operation, size) in SIZED.items()]
    rounds = min(len(of[KBROKER]) for of in result.figures.values())
    return "\n".join(
        [
            "",
            f"| | unit | kbroker | {KCAT} | {CONFLUENT} | ratio |",
            "|---|---|--:|--:|--:|--:|",
            *("|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in table),
            "",
            f"Each figure is the median of {rounds} rounds, and the ratio is kbroker's figure divided by the other "
            f"tool's. Measured on {result.date} with {result.versions}. The machine had {result.machine}.",
            "\n",
        ]
    )


def _row(operation: Operation, size: int, figures: dict[str, list[float]]) -> list[str]:
    cells = [_figure(figures[tool]) if tool in figures else "" for tool in (KBROKER, KCAT, CONFLUENT)]
    ratio = ""
    if operation.peer:
        ratio = f"{statistics.median(figures[KBROKER]) / statistics.median(figures[operation.peer]):.2f}"
    return [operation.title.format(size), operation.unit, *cells, ratio]


def _figure(rounds: list[float]) -> str:
    wide = lines.spread(rounds) > SHOWN_SPREAD
    return f"{statistics.median(rounds):.2f}" + f" <sub>{min(rounds):.2f}-{max(rounds):.2f}</sub>" * wide


def main(argv: list[str], root: Path = ROOT) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.page.commands", description=__doc__)
    add_result_argument(parser, root, STORED)
    path = parser.parse_args(argv).result
    try:
        result = ToolsResult(**json.loads(path.read_text(encoding="utf-8")))
    except (OSError, ValueError, TypeError) as error:
        parser.error(f'{path} is not a result of `make bench ARGS="--only tools"`: {error!r}')
    if result.trial:
        parser.error(f"This run cannot be published: {'; '.join(result.trial)}.")
    page, found = BLOCK.subn(lambda _: block(result), (root / PAGE).read_text(encoding="utf-8"))
    if not found:
        parser.error(f"{PAGE} has no place for the table. Add <!--bench-tools--> and <!--/bench-tools-->.")
    for name, content in ((PAGE, page), (STORED, result.as_json())):
        (root / name).write_text(content, encoding="utf-8")
        print(name)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
