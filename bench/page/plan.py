"""The steps of the run behind the manual's figures, and the figures that each gives. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from bench.brokers import KAFKA, KAFKA_SYNCED, KAFKAS
from bench.keyed_rows import CODECS, ROWS, SETUPS, Choice, Row, Setup
from bench.metrics import monitoring_key
from bench.service_rows import (
    CLUSTER_ROWS,
    HEADLINE,
    ONE,
    SECURED,
    SERVICE_ROWS,
    THREE,
    ServiceRow,
    grouped_by_brokers,
)

# The brokers that take turns. KBROKER is compiled and has its defaults; the other two differ from it in one respect.
KBROKER, UNSYNCED, UNCOMPILED = "kbroker", "unsynced", "uncompiled"
DEFAULTS = (KAFKA, KBROKER)
VARIANTS = (*DEFAULTS, UNSYNCED, UNCOMPILED)
# KAFKA_SYNCED takes only loads in which syncing matters.
ALL = (*VARIANTS, KAFKA_SYNCED)
ALONE = (KBROKER,)
SYNCED = (KBROKER, UNCOMPILED)

# Patterns of the keys of each case's figures.
_FIGURES = {
    "start": ("start",),
    "memory": ("idle", "connection_kb"),
    "produce": ("produce", "produce_cpu"),
    "sync": ("sync1*",),
    "fetch": ("fetch", "fetch_cpu"),
    "latency": ("e2e*",),
    "disk": ("bare_produce",),
    "distance": ("distance*",),
    "failover": ("failover", "failover_worst"),
    "silence": ("failover_silent*",),
    "wide": ("wide_*", "failover_many"),
    "partitions": ("partition_*",),
    "many-brokers": ("brokers*",),
}
# A round of latency that need not include a checkpoint: the light load on three brokers gives no 99th percentile, and
# KAFKA_SYNCED leaves nothing to write later.
LIGHT_S = 20
# A round of compressed batches. They are full at any speed, so it is as long as one of `produce`.
CODEC_S = 3
# Starting and warming up three kbrokers and three Kafka nodes.
KAFKA_CLUSTER_START_S = 540
_ROWS = {row.name: row for row in ROWS}


@dataclass(frozen=True, slots=True)
class Load:
    """A case, or a row of `keyed`, `deployed` or `services`, at which brokers take turns."""

    case: str
    brokers: tuple[str, ...]
    usual_s: int  # of one round, on two quiet cores with the default lengths
    row: Row | None = None
    replicas: int = 1
    once: bool = False  # one call is enough: it makes many trials itself, or its figure hardly varies
    seconds: float | None = None  # of a row's round, in place of the usual length
    service_row: ServiceRow | None = None
    size: str | None = None  # of the case `monitoring`

    @property
    def title(self) -> str:
        if self.service_row is not None:
            return self.service_row.key
        if self.size is not None:
            return monitoring_key(self.size)
        return self.case if self.row is None else self.setup(UNSYNCED).key(self.row)

    @property
    def figures(self) -> tuple[str, ...]:
        """Patterns of the keys that the load measures."""
        if self.service_row is not None or self.size is not None:
            return (f"{self.title}_*",)
        return _FIGURES[self.case] if self.row is None else (f"{self.title}*",)

    def setup(self, broker: str) -> Setup:
        """Return the set-up in which a broker takes this row."""
        (plain,) = (
            each for each in SETUPS if (each.brokers, each.fsync) == (self.replicas, broker in SYNCED)
        )
        return replace(plain, secure=self.case == "deployed")

    def turns(self, rounds: int) -> list[str]:
        """Return the brokers in the order of their rounds. Each round has another one first."""
        count = len(self.brokers)
        firsts = range(1 if self.once else rounds)
        return [self.brokers[(first + at) % count] for first in firsts for at in range(count)]


@dataclass(frozen=True, slots=True)
class Step:
    """Loads that share their running brokers, unless each round starts its own."""

    loads: tuple[Load, ...]
    start_s: int = 0  # for starting and warming the brokers

    @property
    def title(self) -> str:
        return ", ".join(load.title for load in self.loads)

    @property
    def brokers(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(broker for load in self.loads for broker in load.brokers))

    def seconds(self, rounds: int) -> int:
        """Return the usual length."""
        return self.start_s + sum(load.usual_s * len(load.turns(rounds)) for load in self.loads)


def _replicated(case: str, row: str, usual_s: int, seconds: float | None = None) -> Load:
    return Load(case, ALONE, usual_s, _ROWS[row], replicas=3, seconds=seconds)


def _services(rows: list[ServiceRow]) -> Step:
    def brokers(row: ServiceRow) -> tuple[str, ...]:
        if row == HEADLINE:
            return (*DEFAULTS, UNCOMPILED)
        return DEFAULTS if row.runs_on_kafka else ALONE

    if rows[0] in CLUSTER_ROWS:
        start_s, round_s = KAFKA_CLUSTER_START_S, 15
    else:
        start_s, round_s = {ONE: 190, SECURED: 205, THREE: 30}[rows[0].setup], 11
    # The heaviest rows come first, because they warm Kafka up further.
    return Step(
        tuple(Load("services", brokers(row), round_s, service_row=row) for row in rows[::-1]), start_s
    )


# The most important come first: a run that is short of time leaves out the last ones. Within a step, a long load comes
# first, since it warms Kafka further.
STEPS = (
    Step((Load("start", (*DEFAULTS, UNCOMPILED), 2), Load("memory", (*DEFAULTS, UNCOMPILED), 7))),
    Step(
        (
            Load("latency", (*DEFAULTS, KAFKA_SYNCED), 64),
            Load("sync", ALL, 8),
            Load("fetch", (*DEFAULTS, UNCOMPILED), 8),
            Load("produce", ALL, 6),
        ),
        85,
    ),
    Step((Load("disk", ALONE, 4),)),
    Step(
        (
            Load("keyed", DEFAULTS, 67, _ROWS["10k"]),
            Load("keyed", (KAFKA_SYNCED,), LIGHT_S + 5, _ROWS["10k"], seconds=LIGHT_S),
            Load("keyed", ALL, 12, _ROWS["full"]),
            *(Load("keyed", DEFAULTS, CODEC_S + 6, _ROWS[codec], seconds=CODEC_S) for codec in CODECS),
            Load("keyed", DEFAULTS, 70, _ROWS["minute"]),
            # The last, because a broker that does not carry it stays busy afterwards.
            Load("keyed", DEFAULTS, 75, _ROWS["wide"]),
        ),
        200,
    ),
    Step((Load("deployed", DEFAULTS, 67, _ROWS["10k"]), Load("deployed", VARIANTS, 12, _ROWS["full"])), 90),
    Step(
        (
            _replicated("keyed", "10k", 70),
            # After a heavier load, which has written all of the journals' space once.
            _replicated("keyed", "2k", LIGHT_S + 7, LIGHT_S),
            _replicated("keyed", "full", 12),
        ),
        5,
    ),
    Step((_replicated("deployed", "10k", 70), _replicated("deployed", "full", 12)), 5),
    *map(_services, grouped_by_brokers(SERVICE_ROWS)),
    Step(
        (Load("monitoring", DEFAULTS, 9, size="small"), Load("monitoring", DEFAULTS, 20, size="large")), 300
    ),
    Step((Load("distance", DEFAULTS, 35, once=True),), 88),
    Step((Load("failover", ALONE, 35, once=True),)),
    Step((Load("silence", ALONE, 50, once=True),)),
    Step((Load("wide", ALONE, 40),)),
    Step((Load("partitions", ALONE, 38, once=True),)),
    Step((Load("many-brokers", ALONE, 200, once=True),)),
)
CASES = tuple(dict.fromkeys(load.case for step in STEPS for load in step.loads))


def steps(
    peers: Collection[str],
    cases: Collection[str],
    keyed: Choice,
    service_rows: Collection[ServiceRow] = SERVICE_ROWS,
) -> Iterator[Step]:
    """Yield the steps, narrowed to what the command line has chosen. `peers` has KAFKA, KBROKER or both."""

    def is_chosen(load: Load, broker: str) -> bool:
        if load.case not in cases or (KAFKA if broker in KAFKAS else KBROKER) not in peers:
            return False
        if load.service_row is not None:
            return load.service_row in service_rows
        return load.row is None or (
            load.row in keyed.rows and replace(load.setup(broker), secure=False) in keyed.setups
        )

    for step in STEPS:
        loads = (
            replace(load, brokers=tuple(each for each in load.brokers if is_chosen(load, each)))
            for load in step.loads
        )
        if chosen := tuple(load for load in loads if load.brokers):
            yield replace(step, loads=chosen)
