"""A model of leases and fencing among brokers whose versions or sessions differ. Rule 24 relies on it.

One broker holds a lease, and may be silent at any time. Two others take turns as the controller, and restart with another
version or option. Time passes in steps of 3 s. `violation` visits every state.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import product
from typing import NamedTuple

RULES = {
    "F1": "A lease lasts for the session that its holder has registered, whatever the controller's own is.",
    "F2": "A controller waits at least for that session. An older version's is the former default, unless one is set.",
    "F3": "A new controller outwaits the leases that an older version may have granted, also after a heartbeat.",
    "F4": "A broker that starts assumes that an older version has run until then.",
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


def violation(processes: Sequence[Process], without: Collection[str] = ()) -> State | None:
    """Return a state in which the controller may fence a broker whose lease runs."""
    queue = [State(*each) for each in product(processes, repeat=3)]
    seen = set(queue)
    for state in queue:
        if state.lease and not state.wait:
            return state
        found = set(_steps(state, processes, without)) - seen
        seen |= found
        queue += found
    return None


def _steps(state: State, processes: Sequence[Process], without: Collection[str]) -> Iterator[State]:
    holder, controller, standby, lease, wait, doubts = state
    if holder.is_old or controller.is_old or standby.is_old:
        doubts = controller.former_session, standby.former_session

    def session_by(one: Process, rule: str) -> int:
        if one.is_old or rule in without:
            return one.session
        return one.former_session if holder.is_old else holder.session

    # time passes
    later = [max(each - 1, 0) for each in (lease, wait, *doubts)]
    yield State(holder, controller, standby, later[0], later[1], (later[2], later[3]))
    # a heartbeat is answered
    yield state._replace(
        lease=max(lease, session_by(controller, "F1")), wait=max(wait, session_by(controller, "F2"))
    )
    # the standby is elected
    grace = 0 if standby.is_old or "F3" in without else doubts[1]
    yield State(holder, standby, controller, lease, max(grace, session_by(standby, "F2")), doubts[::-1])
    # the standby restarts
    for each in processes:
        yield state._replace(standby=each, doubts=(doubts[0], 0 if "F4" in without else each.former_session))
