"""A model of leases and fencing among brokers whose versions or sessions differ. Rule 24 relies on it.

One broker holds a lease, and may be silent at any time. Two others take turns as the controller, and restart with another
version or option. Time passes in steps of 3 s. `violation` visits every state.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import combinations, product
from typing import NamedTuple

RULES = {
    "F1": "A lease lasts for the session timeout that its broker has registered, not for the controller's.",
    "F2": (
        "A controller fences a silent broker only after that timeout. For an old version it assumes its own "
        "configured value, or else the former default of 9 s."
    ),
    "F3": (
        "A controller fences no silent broker while a lease granted by an old version may still run, even after a "
        "shorter renewal."
    ),
    "F4": "A starting broker assumes that an old version has just granted leases, and applies F3 if elected.",
    "F5": (
        "Snapshots of old versions lose the timeouts. So once the last old broker is gone, each broker's "
        "timeout is recorded again before its next lease."
    ),
    "F6": (
        "To fence its predecessor, a new controller counts the timeout from the predecessor's last Raft Append to "
        "reach any of the electing voters."
    ),
}
DEFAULT, FORMER_DEFAULT = 1, 3


class Process(NamedTuple):
    is_old: bool
    option: int | None = None

    @property
    def former_session(self) -> int:
        return self.option or FORMER_DEFAULT

    @property
    def session(self) -> int:
        return self.former_session if self.is_old else self.option or DEFAULT


class State(NamedTuple):
    """All numbers are the steps that are left."""

    holder: Process
    controller: Process
    standby: Process
    lease: int = 0
    wait: int = 0  # until the controller may fence
    doubts: tuple[int, int] = (0, 0)  # until an older version's leases are over, as each of the two knows
    dropped: tuple[bool, bool] = (False, False)  # whether the state of each lacks the holder's session
    upgrade: int = 0  # until the last older version has been gone for a session


def violation(
    processes: Sequence[Process], without: Collection[str] = (), later: Sequence[Process] = ()
) -> State | None:
    """Return a state in which the controller may fence a broker whose lease runs. `later` start after an upgrade."""
    queue = [State(*each) for each in product(processes, repeat=3)]
    seen = set(queue)
    for state in queue:
        if state.lease and not state.wait:
            return state
        found = set(_steps(state, processes, without, later)) - seen
        seen |= found
        queue += found
    return None


def overcounted_silence(voters: int, without: Collection[str] = ()) -> tuple[int, ...] | None:
    """Return the ages of the followers' last Appends with which the first counts more silence than a lease has lost."""
    for ages in product(range(3), repeat=voters - 1):
        lease_age = sorted([0, *ages])[voters // 2]  # the old controller confirms itself
        for votes in combinations([0, *ages[1:]], voters // 2):
            if (ages[0] if "F6" in without else min(ages[0], *votes)) > lease_age:
                return ages
    return None


def _steps(
    state: State, processes: Sequence[Process], without: Collection[str], later: Sequence[Process]
) -> Iterator[State]:
    holder, controller, standby, lease, wait, doubts, dropped, upgrade = state
    if holder.is_old or controller.is_old or standby.is_old:
        doubts = controller.former_session, standby.former_session
        upgrade = holder.former_session

    def session_by(one: Process, rule: str) -> int:
        if one.is_old or rule in without:
            return one.session
        return one.former_session if holder.is_old else holder.session

    # time passes
    left = [max(each - 1, 0) for each in (lease, wait, *doubts, upgrade)]
    yield State(holder, controller, standby, left[0], left[1], (left[2], left[3]), dropped, left[4])
    # a heartbeat is answered; its link has told the session
    is_recorded = dropped[0] and not controller.is_old and "F5" not in without
    yield state._replace(
        lease=max(lease, session_by(controller, "F1")),
        wait=max(wait, session_by(controller, "F2")),
        dropped=(False, False) if is_recorded else dropped,
    )
    # the standby is elected, and may have had no link to the holder
    grace = 0 if standby.is_old or "F3" in without else doubts[1]
    session = standby.former_session if dropped[1] else session_by(standby, "F2")
    yield State(holder, standby, controller, lease, max(grace, session), doubts[::-1], dropped[::-1], upgrade)
    # the standby restarts
    if standby.is_old:
        dropped = dropped[0] or "F5" not in without, True
    for each in (*(processes if controller in processes else ()), *(() if upgrade else later)):
        doubt = 0 if "F4" in without else each.former_session
        yield state._replace(standby=each, doubts=(doubts[0], doubt), dropped=dropped, upgrade=upgrade)
