"""The rows of the `services` case, which the case, its metrics and the manual's tables share."""

from __future__ import annotations

from dataclasses import dataclass

from bench.keyed_rows import Setup

ROUND_S = 8.0

# kbroker always uses fsync in this case, and Kafka never does, because those are their defaults.
ONE = Setup("one", 1, fsync=True)
SECURED = Setup("secured", 1, fsync=True, secure=True)
THREE = Setup("three", 3, fsync=True)


@dataclass(frozen=True, slots=True)
class ServiceRow:
    """A workload of many small clients, and the brokers that serve it."""

    setup: Setup
    rate: int  # records per second, from all producers together
    commits: bool = False  # after each poll, instead of about every 5 seconds
    sessions: bool = True
    consumers: bool = True

    @property
    def name(self) -> str:
        """The row's name on the command line."""
        words = [self.setup.name] * (self.setup != ONE) + [str(self.rate)]
        words += ["commit"] * self.commits + ["sessionless"] * (not self.sessions)
        return "-".join(words + ["producers"] * (not self.consumers))

    @property
    def title(self) -> str:
        words = ["three brokers"] * (self.setup == THREE) + ["secured"] * self.setup.secure
        words += [f"{self.rate:,} records/s"] + ["commit after each poll"] * self.commits
        words += ["no fetch sessions"] * (not self.sessions) + ["no consumers"] * (not self.consumers)
        return ", ".join(words)

    @property
    def key(self) -> str:
        """The prefix of the keys of the row's metrics."""
        return f"services_{self.name}"

    @property
    def total_cpu_key(self) -> str:
        """The key of the CPU usage of all brokers together."""
        return f"{self.key}_cpu_sum" if self.setup.brokers > 1 else f"{self.key}_cpu"

    @property
    def runs_on_kafka(self) -> bool:
        """Three JVMs overload a small machine, and rows without consumers are only needed for sizing kbroker."""
        return self.setup.brokers == 1 and self.consumers


# README shows this row.
HEADLINE = ServiceRow(ONE, 300, commits=True)
SERVICE_ROWS = (
    ServiceRow(ONE, 2),
    ServiceRow(ONE, 300, consumers=False),
    ServiceRow(ONE, 300),
    ServiceRow(ONE, 300, sessions=False),
    HEADLINE,
    ServiceRow(ONE, 1_000),
    ServiceRow(ONE, 1_000, sessions=False),
    ServiceRow(ONE, 1_000, commits=True),
    ServiceRow(SECURED, 300, commits=True),
    ServiceRow(THREE, 2),
    ServiceRow(THREE, 300, consumers=False),
    ServiceRow(THREE, 300),
    ServiceRow(THREE, 300, commits=True),
    ServiceRow(THREE, 1_000, commits=True),
)
# The requests that the load program counts, by the suffix of their metrics.
REQUESTS = {"produces": "Produce", "fetches": "Fetch", "commits": "OffsetCommit"}
