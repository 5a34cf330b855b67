"""A model of leases and fencing among brokers whose session timeouts differ. Rule 24 relies on it.

One broker holds a lease, and may be silent at any time. Two others take turns as the controller, and restart with another
option. Time passes in steps of 3 s. `violation` visits every state.

No controller runs an old version (before 0.12), because such a cluster is upgraded with all brokers stopped. A lease is
kept in its holder's memory, so it ends with that process. What outlives the stop is a cluster state without session
timeouts, and possibly an old holder that was out of reach and still runs. That holder gets no further lease.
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
    dropped: tuple[bool, bool] = (False, False)  # whether the state of each lacks the holder's session


def violation(
    holders: Sequence[Process], controllers: Sequence[Process], without: Collection[str] = ()
) -> State | None:
    """Return a state in which the controller may fence a broker whose lease runs."""
    queue = [
        state for each in product(holders, controllers, controllers) for state in _starts(*each, without)
    ]
    seen = set(queue)
    for state in queue:
        if state.lease and not state.wait:
            return state
        found = set(_steps(state, controllers, without)) - seen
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


def _starts(
    holder: Process, controller: Process, standby: Process, without: Collection[str]
) -> Iterator[State]:
    if holder.is_old:  # an old controller has granted a lease just before it stopped
        wait = _silence_max(controller, holder, without, is_dropped=True)
        yield State(holder, controller, standby, holder.session, wait, (True, True))
        return
    yield State(holder, controller, standby)
    # after an upgrade, the standby has loaded the snapshot of an old version
    yield State(holder, controller, standby, dropped=("F5" not in without, True))


def _silence_max(controller: Process, holder: Process, without: Collection[str], *, is_dropped: bool) -> int:
    if "F2" in without:
        return controller.session
    return controller.former_session if is_dropped else holder.session


def _steps(state: State, controllers: Sequence[Process], without: Collection[str]) -> Iterator[State]:
    holder, controller, standby, lease, wait, dropped = state
    # time passes
    yield state._replace(lease=max(lease - 1, 0), wait=max(wait - 1, 0))
    # a heartbeat is answered; its link has told the session
    if not holder.is_old:
        yield state._replace(
            lease=max(lease, (controller if "F1" in without else holder).session),
            wait=max(wait, _silence_max(controller, holder, without, is_dropped=False)),
            dropped=(False, False) if dropped[0] and "F5" not in without else dropped,
        )
    # the standby is elected, and may have had no link to the holder
    silence = _silence_max(standby, holder, without, is_dropped=dropped[1])
    yield State(holder, standby, controller, lease, silence, dropped[::-1])
    # the standby restarts
    for each in controllers:
        yield state._replace(standby=each)
