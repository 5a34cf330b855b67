"""The generated blocks of the pages. A block stands between `<!--bench:NAME-->` and `<!--/bench-->`. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from bench import warm_up
from bench.keyed_rows import Setup
from bench.metrics import CPU_LOAD_MAX
from bench.page import lines, request_costs, sizing, slow_core
from bench.page.lines import Line
from bench.page.plan import DEFAULTS, KAFKA, KAFKA_SYNCED, KBROKER, UNCOMPILED, UNSYNCED, VARIANTS
from bench.page.result import NO_RESULT, Result
from bench.racks import CLUSTER_SIZES
from bench.service_rows import (
    CLUSTER_ATTEMPTS,
    REQUESTS,
    SECURED_CLUSTER,
    SERVICE_ROWS,
    THREE,
    THREE_SECURED,
)

_BLOCK = re.compile(r"(?s)<!--bench:([\w-]+)-->\n.*?<!--/bench-->")
NOT_MEASURED = "The run did not measure this."
_NO_COSTS = (
    f"There is {NO_RESULT} for the request costs, because their rows are missing, overloaded or inconsistent."
)
_TIMES = "\N{MULTIPLICATION SIGN}"
# A figure whose rounds differ by more shows the lowest and the highest.
SHOWN_SPREAD = 1.25
COLUMNS = {KBROKER: "kbroker", UNCOMPILED: "uncompiled", UNSYNCED: "without fsync"}
SYNCED_HEADING = "Kafka with fsync"
_BRACKETS = (
    "\nThat column is filled in only for rows that fsync affects. The notes in parentheses in that column compare "
    "kbroker with this configuration. All other notes compare it with Kafka's default configuration."
)
# The Kafka and the kbroker that give the same durability guarantee.
_PAIRS = {"without fsync": (KAFKA, UNSYNCED), "with fsync": (KAFKA_SYNCED, KBROKER)}


def filled(page: str, result: Result) -> str:
    """Return the page with its blocks regenerated."""
    found = blocks(result)

    def block(match: re.Match[str]) -> str:
        if match[1] not in found:
            raise ValueError(f"there is no block {match[1]}. Choose from {', '.join(found)}")
        content = f"\n{found[match[1]]}\n\n" if found[match[1]] else ""
        return f"<!--bench:{match[1]}-->\n{content}<!--/bench-->"

    return _BLOCK.sub(block, page)


def block_names(page: str) -> list[str]:
    return _BLOCK.findall(page)


def blocks(result: Result) -> dict[str, str]:
    """Return the text of each block, by its name."""
    return {
        **{name: _compared(rows, result) for name, (_, rows) in lines.COMPARED.items()},
        **{name: _alone(rows, result) for name, rows in lines.ALONE.items()},
        "readme": _paragraphs(_warning(result), _readme(result), _same_durability(result)),
        "summary": _paragraphs(_warning(result), _synced(result, _BRACKETS), _summary(result)),
        "distance": _distance(result),
        "many-brokers": _many_brokers(result),
        "slow-core": _slow_core(result),
        "capacities": _capacities(result),
        "costs": _costs(result),
        "gke": _gke(result),
        "control": _control(result),
        "disk": _alone(lines.DISK, result, "the bare disk"),
        "method": _method(result),
        **service_blocks(result),
    }


def service_blocks(result: Result) -> dict[str, str]:
    """Return the blocks about many small clients."""
    return {
        "services": _compared(lines.SERVICES, result),
        "service-clusters": _service_clusters(result),
        "service-details": _service_details(result),
        "request-method": _request_method(result),
        "request-costs": _request_costs(result),
        "request-example": _request_example(result),
        "request-estimates": _table(
            ["CPU cores", "estimated", "measured"], sizing.estimates(result), words=1
        ),
        "gke-clients": _gke_clients(result),
    }


def monitoring(result: Result) -> str:
    """Return the table of monitoring and the facts of its run, which may not be the run of the other tables."""
    m = result.method
    return _paragraphs(
        _warning(result),
        _compared(lines.MONITORING, result),
        f"Each figure is the median of {_rounds(m.rounds)}. Measured on {m.date} with kbroker {m.version} at revision "
        f"{m.revision} on {m.python}, and Apache Kafka {m.kafka} on {m.java}. The machine had {m.cpu}, {m.system}.",
    )


def _compared(rows: Sequence[Line], result: Result) -> str:
    """Return a table beside Kafka. A row or a column that the run has not attempted is left out."""
    table = []
    for line in rows:
        cells = [_figure(line, result, each) + _verdict(line.verdict(result, each)) for each in COLUMNS]
        synced = _figure(line, result, KAFKA_SYNCED)
        synced += _verdict(line.verdict(result, KBROKER, KAFKA_SYNCED), subject="kbroker ")
        if any(cells):
            table.append([line.name, line.metric.unit, _figure(line, result, KAFKA), *cells, synced])
    return _table(["", "unit", _kafka(result), *COLUMNS.values(), SYNCED_HEADING], table, words=2)


def _readme(result: Result) -> str:
    """Return a table of the brokers' defaults that fits a narrow page, with medians only."""
    table = [
        [f"{line.name} ({line.metric.unit})", *_pair(line, result, KAFKA, KBROKER)]
        for line in lines.of_readme(result)
        if _median(line, result, KBROKER)
    ]
    return _table(["with default settings", _kafka(result), COLUMNS[KBROKER]], table, words=1)


def _same_durability(result: Result) -> str:
    """Return the table of README's rows that the run has attempted with and without fsync on both brokers, if any."""
    table = [
        [f"{line.name} ({line.metric.unit})", *cells]
        for line in lines.of_readme(result)
        if all(cells := [cell for pair in _PAIRS.values() for cell in _pair(line, result, *pair)])
    ]
    headings = [f"{broker} {words}" for words in _PAIRS for broker in ("Kafka", "kbroker")]
    return _paragraphs(
        _table(["with the same durability", *headings], table, words=1),
        _synced(result, " The other rows were not measured in all four configurations."),
    ) * bool(table)


def _pair(line: Line, result: Result, kafka: str, ours: str) -> tuple[str, str]:
    """Return a Kafka's median, and a kbroker's median with the comparison."""
    return _median(line, result, kafka), _median(line, result, ours) + _verdict(
        line.verdict(result, ours, kafka)
    )


def _kafka(result: Result) -> str:
    return "Apache Kafka " + result.method.kafka.rpartition(".")[0]


def _synced(result: Result, more: str) -> str:
    """Explain the column of the Kafka that syncs, if the run has it."""
    return (
        f'"{SYNCED_HEADING}" sets `log.flush.interval.messages=1`, which gives the same durability '
        f"guarantee as kbroker. This setting is uncommon, because Kafka relies on replication instead.{more}"
    ) * (KAFKA_SYNCED in result.gaps)


def _distance(result: Result) -> str:
    """Return the rows in which both brokers had CPU to spare, and name the others. One round gives no verdict."""
    left_out = [line for line in lines.DISTANCE if lines.lacks_cpu(line.key, result)]
    table = [
        [line.name, line.metric.unit, *cells]
        for line in lines.DISTANCE
        if line not in left_out and all(cells := [_median(line, result, each) for each in DEFAULTS])
    ]
    return _paragraphs(
        _table(["", "unit", _kafka(result), COLUMNS[KBROKER]], table, words=2) * bool(table),
        f"Omitted because the machine ran out of CPU: {', '.join(line.name for line in left_out)}."
        * bool(left_out),
    )


def _many_brokers(result: Result) -> str:
    """Return the table of cluster sizes with its method, or nothing if the run has not attempted it."""
    table = []
    for name, figure in lines.MANY_BROKERS.items():
        row = [Line(name, f"brokers{size}_{figure}") for size in CLUSTER_SIZES]
        if any(cells := [_median(line, result, KBROKER) for line in row]):
            table.append([name, row[0].metric.unit, *cells])
    return _paragraphs(
        "These clusters ran on [one small machine](reference/performance.md#method), "
        "in three racks and with 100 replicas on "
        "each broker. Memory is the resident set size.",
        _table(["", "unit", *(f"{size} brokers" for size in CLUSTER_SIZES)], table, words=2),
        "The lost rack contains the controller and does not close its connections, as in a power cut. The "
        "pause is therefore mostly [the session timeout](reference/performance.md#a-silent-leader). The "
        "session timeouts of the rack's other brokers restart when a new controller is elected, so a "
        "three-broker cluster has the shortest pause.",
    ) * bool(table)


def _alone(rows: Sequence[Line], result: Result, heading: str = "kbroker") -> str:
    table = [[line.name, line.metric.unit, ours] for line in rows if (ours := _figure(line, result, KBROKER))]
    return _table(["", "unit", heading], table, words=2)


def _control(result: Result) -> str:
    table = [
        [line.name, ours, _figure(line, result, KBROKER, line.key.replace("_p99", "_control_p99"))]
        for line in lines.CONTROLLED
        if (ours := _figure(line, result, KBROKER))
    ]
    return _table(["99th percentile, ms", "kbroker", "control"], table, words=1)


def _summary(result: Result) -> str:
    """Count the verdicts of kbroker's defaults."""
    found = (line.verdict(result, KBROKER) for _, some in lines.compared(result) for line in some)
    words = [each.word for each in found if each is not None]
    return (
        f"Of the {len(words)} rows that compare the brokers' defaults, kbroker is better in "
        f"{words.count('better')}, worse in {words.count('worse')}, and within noise in "
        f"{words.count('level')}."
    )


def _slow_core(result: Result) -> str:
    """Say how the benchmark's machine compares with the slow core."""
    return (
        f"A *slow core* in this manual is one virtual CPU of a {slow_core.PROCESSOR}. For the same load, plan for a "
        f"slow core to need **{slow_core.factor(result):g} times** as much CPU as was measured on "
        f"[the benchmark's machine](reference/performance.md#method), which has {result.method.cpu}."
    )


def _capacities(result: Result) -> str:
    small_disk = f"maximum on a {sizing.SMALL_DISK_MIB_S} MiB/s disk"
    headings = ["MB/s", "maximum on a slow core", "disk throughput to provision", small_disk]
    return _table(headings, sizing.capacities(result), words=1)


def _costs(result: Result) -> str:
    table = []
    for name, key in sizing.COSTS.items():
        costs = [Line(name, f"{key}_{figure}") for figure in ("cpu", "writes", "disk_bytes")]
        if any(cells := [_median(line, result, KBROKER) for line in costs]):
            table.append([name, *cells])
    headings = [
        "records with keys",
        "CPU, % of a core",
        "disk writes per second",
        "bytes written per byte produced",
    ]
    return _table(headings, table, words=1)


def _service_clusters(result: Result) -> str:
    """Return the comparison with three Kafka nodes and its method, or nothing if the run has not attempted it."""
    shown = lines.of_clusters(result)
    omitted = [lines.workload_of(row) for row in lines.saturated_rows(result)]
    if not shown and not omitted:
        return ""

    def warmed(setup: Setup) -> str:
        if seconds := result.method.kafka_cluster_warm_s.get(setup.name):
            return f"took {seconds:.0f} s"
        return (
            f"had not ended within its limit of {warm_up.SECONDS_MAX:g} s, so Kafka's figures may be too high"
        )

    warm_ups = "".join(
        f" {words} {warmed(setup)}."
        for setup, words in ((THREE, "The warm-up without TLS"), (THREE_SECURED, "The secured warm-up"))
        if any(row.setup == setup for row in lines.cluster_rows(result))
    )
    notes = (
        "**CPU and memory** are the totals of the three brokers, and disk writes are per broker. Memory is the "
        "proportional set size at the end of a round. Each Kafka node has a 1 GiB heap, and its memory keeps "
        "growing until it has used the whole heap.",
        f"**The rates are low** because a row is published only if the CPU load is at most {CPU_LOAD_MAX:g} % for "
        "both kbroker and Kafka, as in [the benchmark of zones and regions](#replicas-in-different-zones-or-regions). "
        f"A round above that limit is repeated, with at most {CLUSTER_ATTEMPTS} attempts.",
        f"**Kafka is warmed up** at {SECURED_CLUSTER.rate} records/s with commits, until its CPU usage has not "
        f"fallen by {100 * warm_up.IMPROVEMENT_MIN:g} % for {warm_up.STEADY_ROUNDS} rounds of "
        f"{warm_up.ROUND_S:g} s.{warm_ups}",
        "**Both clusters keep running** while the other is measured, but without clients. Most rounds are too short "
        "to include kbroker's checkpoint or the kernel's writing of Kafka's pages.",
    )
    return _paragraphs(
        "The next table compares three kbrokers with three Kafka nodes in combined mode (broker and controller). "
        "All topics, including the offsets topic, have three replicas, with `min.insync.replicas=2` and `acks=all`. "
        "In the secured workload, clients use TLS, SCRAM and ACLs, and the brokers use TLS with each other. kbroker "
        "uses fsync, and Kafka does not.",
        _compared(shown, result) * bool(shown),
        f"Omitted because the CPU load was too high: {'; '.join(omitted)}." * bool(omitted),
        "\n".join(f"- {note}" for note in notes),
    )


def _service_details(result: Result) -> str:
    columns = {"p50": "median, ms", "p99": "p99, ms", "writes": "disk writes/s per broker"}
    columns |= {requests: f"{api}/s" for requests, api in REQUESTS.items()}
    table = []
    for row in SERVICE_ROWS:
        keys = [row.total_cpu_key, *(f"{row.key}_{figure}" for figure in columns)]
        cells = [
            _median(Line(row.title, key), result, KBROKER)
            * (row.consumers or not key.endswith(("_p50", "_p99")))
            for key in keys
        ]
        if any(cells):
            table.append([row.title, *cells])
    overloaded = [f'"{row.title}"' for row in SERVICE_ROWS if request_costs.is_overloaded(result, row.key)]
    return _paragraphs(
        _table(["kbroker", "total CPU, % of a core", *columns.values()], table, words=1),
        f"The benchmark's machine was overloaded in {' and in '.join(overloaded)}. Under overload, the CPU usage "
        "is only a lower bound, and the latency is mostly queueing time." * bool(overloaded),
    )


def _request_method(result: Result) -> str:
    m = result.method
    return _paragraphs(
        _warning(result),
        f"These workloads were measured on {m.date} with the compiled build of kbroker {m.version} "
        f"(revision {m.revision}) and its default fsync. All brokers and clients shared {m.cpu}. Each "
        f"measurement is the median of {_rounds(m.rounds)}.",
    )


def _request_costs(result: Result) -> str:
    headings = ["CPU per request, µs", "one broker", "three brokers with three replicas, in total"]
    rows = sizing.per_request(result)
    return _table(headings, rows, words=1) if rows else _NO_COSTS


def _request_example(result: Result) -> str:
    if (costs := request_costs.costs_of(result, THREE)) is None:
        return _NO_COSTS
    rate, groups, consumers = sizing.EXAMPLE_RATE, sizing.EXAMPLE_GROUPS, sizing.EXAMPLE_CONSUMERS
    idle, brokers = sizing.IDLE_FETCHES_PER_S, THREE.brokers
    rates = request_costs.Requests(rate, rate * groups + consumers * brokers * idle, rate * groups)
    formulas = (
        "",
        f"{rate} {_TIMES} {groups} + {consumers} {_TIMES} {brokers} {_TIMES} {idle} = ",
        f"{rate} {_TIMES} {groups} = ",
    )
    table = [
        [api, f"{formula}{count:,}", f"{cost * 1e6:,.0f}", f"{count * cost:.2f}"]
        for api, formula, count, cost in zip(REQUESTS.values(), formulas, rates, costs, strict=True)
    ]
    cores = request_costs.cores_for(rates, costs)
    with_auto_commit = request_costs.cores_for(rates._replace(commit=consumers / sizing.AUTO_COMMIT_S), costs)
    factor = slow_core.factor(result)
    reserved = cores / brokers * factor / sizing.PLANNED_SHARE
    # A run of only the `services` case has no factor, so its example applies to the machine that ran it.
    scaling, unit = "", "cores"
    if factor > 1:
        scaling, unit = f"For [slow cores](#processor-speed), multiply that by {factor:g}. ", "slow cores"
    return _paragraphs(
        f"For example, your services write {rate} records per second to {brokers} brokers, one record per request. "
        f"Each topic is read by {groups} groups. There are {consumers} consumers in total, which commit after each poll.",
        _table(["request", "requests per second", "µs per request", "cores"], table, words=1),
        f"On the benchmark's machine, the cluster uses about {cores:.2f} cores, or {cores / brokers:.2f} per broker. "
        f"{scaling}To leave {100 * (1 - sizing.PLANNED_SHARE):.0f} % of the CPU as headroom, "
        f"reserve at least {reserved:.1f} {unit} for each broker. "
        f"If the consumers commit every {sizing.AUTO_COMMIT_S} seconds instead, "
        f"the total falls from {cores:.2f} to about {with_auto_commit:.2f} cores.",
    )


def _gke(result: Result) -> str:
    headings = [
        "1 KiB records with keys, per broker",
        "CPUs and memory",
        "disk limits",
        "smallest `standard-rwo` with these limits",
        "disk space per day",
    ]
    return _table(headings, sizing.on_gke(result), words=3)


def _gke_clients(result: Result) -> str:
    headings = [
        "load on three brokers",
        f"a limit of {sizing.AUTOPILOT_MILLICORES}m",
        "estimated CPU of the busiest broker",
        "CPU to request",
    ]
    overloaded = any(request_costs.is_overloaded(result, line.key) for line in sizing.GKE_LIGHT_LOADS)
    return _paragraphs(
        _table(headings, sizing.on_autopilot(result), words=2),
        'A figure with "at least" is only a lower bound, because that load used up the CPU of the '
        "benchmark's machine." * overloaded,
    )


def _method(result: Result) -> str:
    m = result.method
    keyed_bytes = f" and {m.keyed_bytes_min >> 20} MiB" if m.keyed_bytes_min else ""
    kafka = "Each Kafka configuration" if KAFKA_SYNCED in result.gaps else "Kafka"
    shorter = "".join(f" A round {words} lasts {seconds:g} s." for words, seconds in m.shorter_s.items())
    once = " Memory per partition was measured in one round." * (
        len(result.rounds(KBROKER, "partition_used_kb")) == 1 < m.rounds
    )
    facts = {
        "Run": f"{m.date}: kbroker {m.version} at revision {m.revision} on {m.python}; "
        f"Apache Kafka {m.kafka} on {m.java}.",
        "Machine": f"{m.cpu}, {m.memory}, {m.system}, {m.file_system}."
        + " The benchmark touched all free memory beforehand, because the first access to memory is "
        "slow in a VM."
        * m.memory_touched
        + (
            f" Other processes and the kernel used {max(0, 100 * m.others_share):.0f} % of the CPU during "
            "the large-batch and small-request benchmarks."
            if m.others_share is not None
            else ""
        ),
        "Duration": f"Each figure is the median of {_rounds(m.rounds)}. A latency round lasts {m.latency_s:g} "
        f"s, a round with keyed records at least {m.keyed_s_min:g} s{keyed_bytes}, and the others "
        f"at most {m.seconds:g} s.{shorter} The failover benchmarks use {m.kills} kills and "
        f"{m.silences} SIGSTOPs.{once}",
        "Warm-up": f"{kafka} is warmed up with {m.kafka_warm_s:g} s of load, and with {m.kafka_keyed_warm_s:g} "
        "s before the benchmarks with keyed records. It may still get faster after that. kbroker "
        f"is warmed up for at most {m.kbroker_warm_s:g} s.",
    }
    if spreads := sorted(_spreads(result)):
        facts["Spread"] = (
            f"For each figure, the highest round is typically {spreads[len(spreads) // 2]:.2f} times the "
            f"lowest, and at most {spreads[-1]:.1f} times."
            + f' This excludes "{SYNCED_HEADING}", which is overloaded by some workloads.'
            * (KAFKA_SYNCED in result.gaps)
        )
    return "\n".join(f"- **{name}.** {text}" for name, text in facts.items())


def _spreads(result: Result) -> Iterable[float]:
    keys = {line.key for _, rows in lines.compared(result) for line in rows}
    found = (result.rounds(broker, key) for key in keys for broker in VARIANTS)
    return [lines.spread(rounds) for rounds in found if len(rounds) > 1 and min(rounds) > 0]


def _rounds(count: int) -> str:
    return "one round" if count == 1 else f"{count} rounds"


def _warning(result: Result) -> str:
    reasons = result.method.trial
    return f"**A trial, not a measurement: {'; '.join(reasons)}.**" if reasons else ""


def _paragraphs(*texts: str) -> str:
    return "\n\n".join(filter(None, texts))


def _figure(line: Line, result: Result, broker: str, key: str | None = None) -> str:
    """Return a median in the unit of its row, with the range of its rounds if that is wide."""
    key = key or line.key
    rounds, median = result.rounds(broker, key), _number(line, result.median(broker, key))
    if rounds and lines.spread(rounds) > SHOWN_SPREAD:
        return f"{median} <sub>{_number(line, min(rounds))}-{_number(line, max(rounds))}</sub>"
    return median


def _median(line: Line, result: Result, broker: str) -> str:
    return _number(line, result.median(broker, line.key))


def _number(line: Line, value: float | str | None) -> str:
    return f"{value:,.{line.metric.digits}f}" if isinstance(value, float) else value or ""


def _verdict(verdict: lines.Verdict | None, subject: str = "") -> str:
    if verdict is None:
        return ""
    return " (within noise)" if verdict.word == "level" else f" ({subject}{verdict.factor} {verdict.word})"


def _table(headings: Sequence[str], rows: Sequence[Sequence[str]], *, words: int) -> str:
    """Return a table without its empty columns. The first `words` columns hold words, and the others figures."""
    if not rows:
        return NOT_MEASURED
    kept = [at for at in range(len(headings)) if any(row[at] for row in rows)]
    head, *body = (
        "|" + "".join(f" {row[at]} |" if row[at] else " |" for at in kept) for row in (headings, *rows)
    )
    return "\n".join([head, "|" + "".join("---|" if at < words else "--:|" for at in kept), *body])
