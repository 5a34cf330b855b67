"""Logs the start and the end of each rebalance of a classic group."""

from __future__ import annotations

from typing import Any

from kbroker.groups.classic.group import ClassicGroup, GroupState
from kbroker.groups.events import Event, Join, Leave, Sync, Tick, Withhold, Written
from kbroker.groups.group import Group
from kbroker.groups.limits import REASON_LENGTH_MAX
from kbroker.observe import logs

logger = logs.get_logger("groups")


def log_state_change(group: Group, event: Any) -> None:
    """Log that `event` has changed the state of a classic group. Other group types log through `Log` effects instead."""
    if not isinstance(group, ClassicGroup):
        return
    state = group.state
    if state == GroupState.PREPARING:
        logger.info("group rebalances", group=group.group_id, generation=group.generation, why=_why(event))
    elif state in (GroupState.STABLE, GroupState.EMPTY):
        logger.info(
            f"group {state.lower()}",
            group=group.group_id,
            generation=group.generation,
            members=group.members,
        )


def _why(event: Event) -> str:
    match event:
        case Join():
            who = event.instance_id or event.member_id or event.client_id
            return _said(f"{who} joins", event.reason)
        case Leave() if event.members:
            first = event.members[0]
            others = len(event.members) - 1
            who = f"{first.instance_id or first.member_id}{f' and {others} more' if others else ''}"
            return _said(f"{who} leaves", first.reason)
        case Tick():
            return "a member timed out"
        case Withhold():
            return "offsets are reset"
        case Written():
            return "the generation could not be persisted"
        case Sync():
            return f"{event.instance_id or event.member_id} has a different assignment"
    return type(event).__name__


def _said(what: str, reason: str) -> str:
    text = f"{what}: {reason}" if reason else what
    return text if len(text) <= REASON_LENGTH_MAX else text[: REASON_LENGTH_MAX - 1] + "…"
