"""The figures as tables and JSON. Knows metrics, nothing of brokers or loads."""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from bench.metrics import BEFORE, BY_KEY, LOCAL, METRICS, Metric

Values = Mapping[str, Mapping[str, Sequence[float]]]

# A client as busy as this may have measured itself.
BUSY = 0.9

HEADINGS = ("", "unit", "Apache Kafka", "kbroker", "ratio", "to reach", "")


def medians(values: Values) -> dict[str, dict[str, float]]:
    return {key: {peer: statistics.median(v) for peer, v in of.items()} for key, of in values.items()}


def as_json(values: Values, client_busy: Mapping[str, Mapping[str, float]], facts: Mapping[str, Any]) -> str:
    """Everything, the single rounds too."""
    metrics = {
        key: {
            "title": BY_KEY[key].title if key in BY_KEY else key,
            "unit": BY_KEY[key].unit if key in BY_KEY else "",
            "median": {peer: statistics.median(v) for peer, v in of.items()},
            "rounds": {peer: list(v) for peer, v in of.items()},
            "client_busy": dict(client_busy.get(key, {})),
        }
        for key, of in values.items()
    }
    return json.dumps({"facts": dict(facts), "metrics": metrics}, indent=1) + "\n"


def rows(
    values: Values, client_busy: Mapping[str, Mapping[str, float]], disk: str = LOCAL
) -> Iterator[tuple[str, ...]]:
    """(what, unit, Kafka, kbroker, ratio, target, verdict) per metric that was measured."""
    found = medians(values)
    for metric in METRICS:
        if (figures := found.get(metric.repeats or metric.key)) is None or metric.disk not in (None, disk):
            continue
        ours, theirs = figures.get("kbroker"), figures.get("kafka")
        reference = theirs
        if metric.against is not None:
            other = found.get(metric.against, {})
            reference = other.get(metric.peer) if metric.peer else other.get("kafka", other.get("kbroker"))
        if metric.repeats and (ours is None or reference is None):
            continue
        ratio = ours / reference if ours is not None and reference else None
        if ratio is not None and metric.peer == BEFORE and metric.repeats:
            pairs = zip(values[metric.repeats][BEFORE], values[metric.repeats]["kbroker"], strict=False)
            ratio = statistics.median(new / old for old, new in pairs)
        busy = max(client_busy.get(metric.key, {}).values(), default=0.0)
        yield (
            metric.title,
            metric.unit,
            _number(metric, theirs),
            _number(metric, ours),
            "" if ratio is None else f"{ratio:.2f}x",
            _target(metric),
            _verdict(metric, ratio, ours, reference) + (" (client busy)" if busy > BUSY else ""),
        )


def markdown(
    tables: Sequence[tuple[Sequence[str], Sequence[Sequence[str]]]],
    facts: Mapping[str, Any],
    notes: Sequence[str],
) -> str:
    """Return a page: where the figures come from, then each table of headings and rows."""
    lines = [f"- {name}: {value}" for name, value in facts.items()]
    lines += [f"- {note}" for note in notes]
    for headings, found in tables:
        lines += ["", f"| {' | '.join(headings)} |", "|---|---|--:|--:|--:|--:|---|"]
        lines += [f"| {' | '.join(row)} |" for row in found]
    return "\n".join(lines) + "\n"


def plain(headings: Sequence[str], found: Sequence[Sequence[str]]) -> str:
    """Lay the table out for a terminal."""
    table = [headings, *found]
    widths = [max(len(row[i]) for row in table) for i in range(len(table[0]))]
    left = {0, 1, 6}
    return "\n".join(
        "  ".join(
            cell.ljust(w) if i in left else cell.rjust(w)
            for i, (cell, w) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in table
    )


def _number(metric: Metric, value: float | None) -> str:
    return "" if value is None else f"{value:,.{metric.digits}f}"


def _target(metric: Metric) -> str:
    parts = []
    sign = ">=" if metric.more_is_better else "<="
    if metric.ratio is not None and metric.margin is not None:
        return f"<= {metric.ratio:g}x + {metric.margin:g} {metric.unit}"
    if metric.ratio is not None:
        parts.append(f"{sign} {metric.ratio:g}x")
    if metric.limit is not None:
        parts.append(f"{sign} {metric.limit:g} {metric.unit}")
    if metric.margin is not None:
        parts.append(f"<= +{metric.margin:g} {metric.unit}")
    return ", ".join(parts)


def _verdict(metric: Metric, ratio: float | None, ours: float | None, reference: float | None) -> str:
    checks = []
    if metric.ratio is not None and ratio is not None and metric.margin is None:
        checks.append(ratio >= metric.ratio if metric.more_is_better else ratio <= metric.ratio)
    if metric.limit is not None and ours is not None:
        checks.append(ours >= metric.limit if metric.more_is_better else ours <= metric.limit)
    if metric.margin is not None and ours is not None and reference is not None:
        checks.append(ours <= reference * (metric.ratio or 1) + metric.margin)
    if not checks:
        return ""
    return "reached" if all(checks) else "missed"
