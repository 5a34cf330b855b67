"""The rows and set-ups of the case `keyed`, and the choice among them. The case and its metrics share them."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Row:
    """A load of records with keys."""

    name: str
    partitions: int
    rate: int  # records per second; 0 is full speed


@dataclass(frozen=True, slots=True)
class Setup:
    """Brokers that each hold a replica of every partition."""

    name: str
    brokers: int
    fsync: bool

    def key(self, row: Row) -> str:
        """Return the beginning of the keys of a row's metrics."""
        return f"keyed{self.brokers}_{'fsync_' if self.fsync else ''}{row.name}"


ROWS = (Row("2k", 100, 2_000), Row("10k", 100, 10_000), Row("wide", 1_000, 5_000), Row("full", 100, 0))
SETUPS = (
    Setup("one", 1, fsync=False),
    Setup("one-fsync", 1, fsync=True),
    Setup("three", 3, fsync=False),
    Setup("three-fsync", 3, fsync=True),
)


@dataclass(frozen=True, slots=True)
class Choice:
    """The part of the case that a run measures."""

    rows: tuple[Row, ...] = ROWS
    setups: tuple[Setup, ...] = SETUPS
    rounds: int = 1
    seconds: float | None = None  # of each row, in place of the time that its bytes take
