"""The log of a simulation: the lines of all brokers and the faults, each with the virtual time and who speaks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from kbroker.observe import logs
from tests.sim.world.scheduler import Scheduler, Violation


class Line(NamedTuple):
    time: float
    speaker: str
    component: str
    level: int
    text: str

    def __str__(self) -> str:
        head = f"{self.time:9.4f} {self.speaker:<9}"
        return logs.text_line(head, self.component, self.level, self.text, {}, None).rstrip()


class SimLog:
    """A `logs.Outlet`. A line with a traceback reports a bug in the broker, and fails the run."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.lines: list[Line] = []
        self._scheduler = scheduler

    def __call__(
        self, component: str, level: int, event: str, fields: Mapping[str, Any], error: BaseException | None
    ) -> None:
        process = self._scheduler.current
        if process is not None and not process.alive:
            return
        speaker = "-" if process is None else process.name
        self.lines.append(Line(self._scheduler.now, speaker, component, level, logs.sentence(event, fields)))
        error = error or fields.get("exc_info")
        if error is not None:
            violation = Violation(f"bug logged: {speaker}: {event}: {error!r}")
            violation.__cause__ = error
            self._scheduler.fail(violation)

    def __str__(self) -> str:
        return "\n".join(map(str, self.lines))

    def note(self, speaker: str, text: str) -> None:
        """Add a line of the simulation itself."""
        self.lines.append(Line(self._scheduler.now, speaker, "SIM", logs.INFO, text))

    def level(self, component: str) -> int:
        return logs.DEBUG

    def set_level(self, component: str, level: int | None) -> None:
        """Do nothing: a simulation keeps all lines."""
