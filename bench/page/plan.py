"""The steps of the run behind the manual's figures, and the figures that each gives. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from bench.keyed_rows import ROWS, SETUPS, Choice, Row, Setup

KAFKA, KBROKER = "kafka", "kbroker"

# Patterns of the keys of each case's figures.
_BY_ROUNDS = {
    "start": ("start",),
    "fsync-start": ("fsync_start",),
    "produce": ("produce", "produce_cpu"),
    "sync": ("sync1*",),
    "fetch": ("fetch", "fetch_cpu"),
    "latency": ("e2e_*",),
    "fsync": ("fsync_produce*", "fsync_sync16*", "bare_*"),
    "fsync-latency": ("fsync_sync1", "fsync_e2e_*"),
}
_ONCE = {
    "memory": ("idle", "connection_kb"),
    "fsync-memory": ("fsync_idle", "fsync_connection_kb"),
    "failover": ("failover", "failover_worst"),
    "silence": ("failover_silent*",),
    "wide": ("wide_*", "failover_many"),
    "partitions": ("partition_*",),
}


@dataclass(frozen=True, slots=True)
class Step:
    """Cases that run together. With a set-up, the only case is `keyed` or `deployed`."""

    brokers: tuple[str, ...]
    cases: tuple[str, ...]
    seconds: int  # about, on two quiet cores with the default lengths
    setup: Setup | None = None
    rows: tuple[Row, ...] = ()

    @property
    def title(self) -> str:
        rows = f" {self.setup.name} ({', '.join(row.name for row in self.rows)})" if self.setup else ""
        return f"{', '.join(self.cases)}{rows}"

    def figures(self, rounds: int, keyed_rounds: int) -> dict[str, int]:
        """Return the patterns of the keys that the step measures, each with its number of rounds."""
        if self.setup is not None:
            return {f"{self.setup.key(row)}*": keyed_rounds for row in self.rows}
        return {
            pattern: rounds if case in _BY_ROUNDS else 1
            for case in self.cases
            for pattern in (_BY_ROUNDS | _ONCE)[case]
        }


def _keyed(broker: str, case: str, setup: str, rows: str, seconds: int) -> Step:
    (plain,) = (each for each in SETUPS if each.name == setup)
    by_name = {row.name: row for row in ROWS}
    chosen = tuple(by_name[name] for name in rows.split())
    return Step((broker,), (case,), seconds, replace(plain, secure=case == "deployed"), chosen)


# The most important come first: a run that is short of time leaves out the last ones.
STEPS = (
    Step((KAFKA,), ("start", "memory"), 31),
    Step((KBROKER,), ("fsync-start", "fsync-memory"), 6),
    Step((KAFKA, KBROKER), ("produce", "sync", "fetch", "latency"), 210),
    Step((KBROKER,), ("fsync", "fsync-latency"), 90),
    # The row of 1,000 partitions is the last, because a broker that does not carry it stays busy afterwards.
    _keyed(KAFKA, "keyed", "one", "10k full lz4 minute wide", 330),
    _keyed(KBROKER, "keyed", "one-fsync", "10k full lz4 minute wide", 231),
    _keyed(KBROKER, "keyed", "one", "10k full lz4 minute", 162),
    _keyed(KAFKA, "deployed", "one", "10k full", 161),
    _keyed(KBROKER, "deployed", "one-fsync", "10k full", 80),
    _keyed(KBROKER, "deployed", "one", "full", 12),
    _keyed(KBROKER, "keyed", "three-fsync", "10k full", 82),
    _keyed(KBROKER, "deployed", "three-fsync", "10k full", 82),
    Step((KBROKER,), ("failover",), 35),
    Step((KBROKER,), ("silence",), 75),
    Step((KBROKER,), ("wide",), 40),
    Step((KBROKER,), ("partitions",), 38),
)
CASES = tuple(dict.fromkeys(case for step in STEPS for case in step.cases))


def steps(brokers: Collection[str], cases: Collection[str], keyed: Choice) -> Iterator[Step]:
    """Yield the steps, narrowed to what the command line has chosen."""
    for step in STEPS:
        narrowed = replace(
            step,
            brokers=tuple(each for each in step.brokers if each in brokers),
            cases=tuple(each for each in step.cases if each in cases),
            rows=tuple(each for each in step.rows if each in keyed.rows),
        )
        has_rows = step.setup is None or (narrowed.rows and replace(step.setup, secure=False) in keyed.setups)
        if narrowed.brokers and narrowed.cases and has_rows:
            yield narrowed
