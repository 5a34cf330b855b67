"""`Decision`: what a pure part of the controller returns, and `Proposer`, which carries it out."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from kbroker.cluster.commands import Command
from kbroker.cluster.log import ReplicatedLog
from kbroker.observe import logs

logger = logs.get_logger("cluster")


class Decision(NamedTuple):
    """A command to propose, with the words of its log line."""

    command: Command | None  # None: only the line
    event: str
    facts: dict[str, object]
    warning: bool = False

    def tell(self) -> None:
        """Write the log line."""
        (logger.warning if self.warning else logger.info)(self.event, **self.facts)


class Proposer:
    """Proposes one decision at a time, so that each is made on the result of the one before."""

    def __init__(self, log: ReplicatedLog) -> None:
        self._log = log
        self.is_busy = False

    def carry_out(self, decision: Decision, done: Callable[[bool], None]) -> None:
        """Propose the command and log its line. `done(False)`: the command may or may not be applied."""

        def ended(result: Any, error: BaseException | None) -> None:
            self.is_busy = False
            if error is None and result is not False:
                decision.tell()
            done(error is None)

        if decision.command is None:
            ended(None, None)
        else:
            self.is_busy = True
            self._log.propose_as_leader(decision.command, ended)
