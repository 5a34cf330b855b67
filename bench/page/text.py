"""The generated blocks of the pages. A block stands between `<!--bench:NAME-->` and `<!--/bench-->`. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from bench.page import lines
from bench.page.lines import Line
from bench.page.plan import KAFKA, KBROKER
from bench.page.result import Result

_BLOCK = re.compile(r"(?s)<!--bench:([\w-]+)-->\n.*?<!--/bench-->")
NOT_MEASURED = "The run did not measure this."
# The share of a broker's full speed that the sizing plans for.
PLANNED_SHARE = 0.5


def filled(page: str, result: Result) -> str:
    """Return the page with each of its blocks written anew."""
    found = blocks(result)

    def block(match: re.Match[str]) -> str:
        if match[1] not in found:
            raise ValueError(f"there is no block {match[1]}: choose of {', '.join(found)}")
        return f"<!--bench:{match[1]}-->\n\n{found[match[1]]}\n\n<!--/bench-->"

    return _BLOCK.sub(block, page)


def block_names(page: str) -> list[str]:
    return _BLOCK.findall(page)


def blocks(result: Result) -> dict[str, str]:
    """Return the text of each block, by its name."""
    return {
        **{name: _compared(rows, result) for name, (_, rows) in lines.COMPARED.items()},
        **{name: _alone(rows, result) for name, rows in lines.ALONE.items()},
        "readme": _warning(result) + _compared(lines.README, result),
        "summary": _warning(result) + _summary(result),
        "capacities": _capacities(result),
        "costs": _costs(result),
        "disk": _alone(lines.DISK, result, "the bare disk"),
        "method": _method(result),
    }


def _compared(rows: Sequence[Line], result: Result) -> str:
    """Return a table beside Kafka. A row or a column that the run has not attempted is left out."""
    kafka = "Apache Kafka " + result.method.kafka.rpartition(".")[0]
    table = []
    for line in rows:
        theirs, *ours = line.cells(result)
        if any(each is not None for each in ours):
            cells = [_number(line, each) + _verdict(line.advantage(each, theirs)) for each in ours]
            table.append([line.name, line.metric.unit, _number(line, theirs), *cells])
    return _table(["", "unit", kafka, "kbroker", "kbroker without fsync"], table, words=2)


def _alone(rows: Sequence[Line], result: Result, heading: str = "kbroker") -> str:
    found = [(line, result.median(KBROKER, line.key)) for line in rows]
    table = [[line.name, line.metric.unit, _number(line, ours)] for line, ours in found if ours is not None]
    return _table(["", "unit", heading], table, words=2)


def _summary(result: Result) -> str:
    """Count the verdicts of kbroker's defaults."""
    rows = [(line, line.cells(result)) for _, some in lines.COMPARED.values() for line in some]
    found = [line.advantage(cells.synced, cells.kafka) for line, cells in rows]
    verdicts = [_verdict(each) for each in found if each is not None]
    better, worse, level = (sum(word in each for each in verdicts) for word in ("better", "worse", "level"))
    return (
        f"Of the {len(verdicts)} rows that have figures of both defaults, kbroker is better in {better}, worse in "
        f"{worse}, and level (within {100 * (lines.LEVEL - 1):.0f} %) in {level}."
    )


def _capacities(result: Result) -> str:
    table = []
    for line in lines.CAPACITIES:
        if isinstance(ours := result.median(KBROKER, line.key), float):
            planned = float(f"{ours * PLANNED_SHARE:.2g}")
            table.append([line.name, f"{planned:,g} {line.metric.unit}"])
    return _table(["load", f"plan for at most ({100 * PLANNED_SHARE:.0f} % of full speed)"], table, words=1)


def _costs(result: Result) -> str:
    table = []
    for name, key in lines.COSTS.items():
        costs = [Line(name, f"{key}_{figure}") for figure in ("cpu", "writes")]
        if any(cells := [_number(line, result.median(KBROKER, line.key)) for line in costs]):
            table.append([name, *cells])
    return _table(["records with keys", "CPU, % of a core", "disk writes a second"], table, words=1)


def _method(result: Result) -> str:
    m = result.method
    keyed_bytes = f" and {m.keyed_bytes_min >> 20} MiB" if m.keyed_bytes_min else ""
    facts = {
        "Run": f"{m.date}: kbroker {m.version} at revision {m.revision} on {m.python}; "
        f"Apache Kafka {m.kafka} on {m.java}.",
        "Machine": f"{m.cpu}, {m.memory}, {m.system}, {m.file_system}."
        + " All free memory was touched first." * m.memory_touched
        + (
            f" Other processes and the kernel took {100 * m.others_share:.0f} % of it during produce, fetch and "
            "small requests."
            if m.others_share is not None
            else ""
        ),
        "Lengths": f"A figure is the median of {_rounds(m.rounds)} of at most {m.seconds:g} s, or {m.latency_s:g} s "
        f"end to end. A row with keys is {_rounds(m.keyed_rounds)} of at least {m.keyed_s_min:g} s{keyed_bytes}. "
        f"There are {m.kills} kills and {m.silences} silences. Memory and 10,000 partitions are measured once.",
        "Warming": f"Kafka gets {m.kafka_warm_s:g} s of load first, and {m.kafka_keyed_warm_s:g} s before rows with "
        f"keys. It may still gain after that. kbroker gets at most {m.kbroker_warm_s:g} s.",
    }
    if spreads := sorted(_spreads(result)):
        facts["Spread"] = (
            f"The highest round of a figure is typically {spreads[len(spreads) // 2]:.2f} times the lowest, "
            f"and at most {spreads[-1]:.1f} times."
        )
    return "\n".join(f"- **{name}.** {text}" for name, text in facts.items())


def _spreads(result: Result) -> Iterable[float]:
    keys = {line.key for _, rows in lines.COMPARED.values() for line in rows}
    for key in keys | {key.replace("fsync_", "") for key in keys}:
        for broker in (KAFKA, KBROKER):
            if len(rounds := result.figures.get(broker, {}).get(key, ())) > 1 and min(rounds) > 0:
                yield max(rounds) / min(rounds)


def _rounds(count: int) -> str:
    return "one round" if count == 1 else f"{count} rounds"


def _warning(result: Result) -> str:
    reasons = result.method.trial
    return f"**A trial, not a measurement: {'; '.join(reasons)}.**\n\n" if reasons else ""


def _number(line: Line, value: float | str | None) -> str:
    return f"{value:,.{line.metric.digits}f}" if isinstance(value, float) else value or ""


def _verdict(advantage: float | None) -> str:
    if advantage is None:
        return ""
    apart = lines.factor(advantage)
    return " (level)" if apart == "level" else f" ({apart} {'better' if advantage > 1 else 'worse'})"


def _table(headings: Sequence[str], rows: Sequence[Sequence[str]], *, words: int) -> str:
    """Return a table without its empty columns. The first `words` columns hold words, and the others figures."""
    if not rows:
        return NOT_MEASURED
    kept = [at for at in range(len(headings)) if any(row[at] for row in rows)]
    head, *body = (
        "|" + "".join(f" {row[at]} |" if row[at] else " |" for at in kept) for row in (headings, *rows)
    )
    return "\n".join([head, "|" + "".join("---|" if at < words else "--:|" for at in kept), *body])
