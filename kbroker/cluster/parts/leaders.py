"""`Leaders`: the handlers of commands that elect leaders, change in-sync sets and move replicas.

The rules are in `Leadership`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from kbroker.cluster import commands as c
from kbroker.cluster.entities import Change, StateView
from kbroker.cluster.leadership import Leadership
from kbroker.cluster.parts.part import Handlers
from kbroker.errors import KafkaError


class Leaders:
    """Command handlers without state of their own. `Topics` owns the partitions and writes them to snapshots."""

    def __init__(self, state: StateView) -> None:
        self._state = state
        self.handlers: Handlers = {
            c.AlterInSync: self._alter_in_sync,
            c.ElectLeaders: self._elect_leaders,
            c.ElectUncleanly: self._elect_uncleanly,
            c.MoveLeaders: self._move_leaders,
            c.HandOver: self._hand_over,
            c.ReportReplicas: self._report_replicas,
            c.Reassign: self._reassign,
            c.MoveReplicas: self._move_replicas,
            c.NoteCrowded: self._note_crowded,
        }

    def _alter_in_sync(self, command: c.AlterInSync, change: Change) -> list[KafkaError | None]:
        return _outcomes(
            partial(Leadership(self._state, change).alter_in_sync, command.leader), command.changes
        )

    def _elect_leaders(self, command: c.ElectLeaders, change: Change) -> list[KafkaError | None]:
        leadership = Leadership(self._state, change)
        elect = leadership.elect_unclean if command.unclean else leadership.elect_preferred
        return _outcomes(elect, command.partitions)

    def _elect_uncleanly(self, command: c.ElectUncleanly, change: Change) -> list[KafkaError | None]:
        elect = partial(Leadership(self._state, change).elect_behind_gap, automatic=command.automatic)
        return _outcomes(elect, command.partitions)

    def _move_leaders(self, command: c.MoveLeaders, change: Change) -> None:
        Leadership(self._state, change).move_leaders(command.brokers)
        change.brokers_drained = command.brokers

    def _hand_over(self, command: c.HandOver, change: Change) -> list[KafkaError | None]:
        return _outcomes(Leadership(self._state, change).hand_over, command.successors)

    def _report_replicas(self, command: c.ReportReplicas, change: Change) -> list[KafkaError | None]:
        return _outcomes(
            partial(Leadership(self._state, change).report, command.broker, command.epoch), command.reports
        )

    def _reassign(self, command: c.Reassign, change: Change) -> list[KafkaError | None]:
        outcomes = _outcomes(Leadership(self._state, change).reassign, command.moves)
        for move, refusal in zip(command.moves, outcomes, strict=True):
            if refusal is None:
                self._state.topics_by_id[move.topic_id].follows_cluster = False
        return outcomes

    def _move_replicas(self, command: c.MoveReplicas, change: Change) -> list[KafkaError | None]:
        return _outcomes(Leadership(self._state, change).move_by_plan, command.moves)

    def _note_crowded(self, command: c.NoteCrowded, change: Change) -> list[KafkaError | None]:
        return _outcomes(Leadership(self._state, change).note_crowded, command.partitions)


def _outcomes(apply: Callable[[Any], None], items: Iterable[Any]) -> list[KafkaError | None]:
    """Call `apply` on each item, and return for each either None or the KafkaError that it raised."""
    outcomes: list[KafkaError | None] = []
    for item in items:
        try:
            apply(item)
        except KafkaError as refusal:
            outcomes.append(refusal.with_traceback(None))
        else:
            outcomes.append(None)
    return outcomes
