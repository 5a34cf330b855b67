"""Predicts which pods a change of the StatefulSet stops, and what that costs. Pure.

Kubernetes replaces outdated pods from the highest number down, and waits for each pod on its way to be ready.
It does not look at the pods below the one that it stops.
Since 1.37, it first replaces all outdated pods that are not ready, and stops a ready pod only when no other is down.
That costs no more than predicted here, as long as no further pod becomes unready.
"""

from itertools import combinations
from typing import Any, NamedTuple

PARTITIONS_NAMED_MAX = 3


class Pod(NamedTuple):
    """A broker's pod. One that does not exist is not ready."""

    is_ready: bool = False
    is_replaced: bool = False  # by this change


def stopped(pods: list[Pod]) -> list[int]:
    """Return the brokers that serve now and will be stopped, in that order."""
    return [id for id in reversed(range(len(pods))) if pods[id].is_ready and pods[id].is_replaced]


def cost(pods: list[Pod], founders: int, status: dict[str, Any] | None) -> str | None:
    """Return the first harm of the rollout, or None. `status` is that of `kbroker cluster status`, if it is known."""
    unready = {id for id, pod in enumerate(pods) if not pod.is_ready}
    brokers, suffering = (status["brokers"], status["partitions"]) if status else ([], [])
    absent = {each["id"] for each in brokers if each["state"] in ("down", "silent")}
    # Votes move. Without the status, the founders only word the refusal: any other pod that is down causes one.
    voters = set((status and status["voters"]) or range(founders))
    for id in stopped(pods):
        mended = {other for other in range(id + 1, len(pods)) if other in unready or pods[other].is_replaced}
        down = (unready | absent) - mended - {id}
        while_down = f" while broker {_listed(sorted(down))} is down" if down else ""
        if id in voters and len(voters) > 1 and 2 * len(voters - down - {id}) <= len(voters):
            return f"stopping broker {id}{while_down} would leave the voters without a majority"
        if status is None and down:
            return f"stopping broker {id}{while_down} may leave partitions without enough replicas"
        if names := [_name(each) for each in suffering if _needs(each, id, down, mended)]:
            more = len(names) - PARTITIONS_NAMED_MAX
            named = _listed(names[:PARTITIONS_NAMED_MAX]) + f" and {more} more" * (more > 0)
            return f"stopping broker {id}{while_down} would leave {named} without enough replicas in sync"
    return None


def is_stuck(before: dict[str, Any] | None, now: dict[str, Any] | None) -> bool:
    """Tell whether only partitions with an obstacle are left of an emptying. The plans are those of two statuses, if known.

    The bytes that are left of a stuck partition rise while it is written.
    """
    if not (before and now and before["obstacles"] and now["obstacles"]):
        return False
    has_moved = any(now[left] < before[left] for left in ("partitions_left", "bytes_left"))
    return (
        not has_moved and sum(each["partition_count"] for each in now["obstacles"]) >= now["partitions_left"]
    )


def lost_racks(status: dict[str, Any] | None, staying: int) -> str | None:
    """Return the harm if the first `staying` brokers stand in fewer than three racks, and in fewer than all do."""
    racks = _racks(status)
    left = {rack for id, rack in racks.items() if id < staying}
    if staying > 1 and 0 < len(left) < min(len(set(racks.values())), 3):
        return (
            f"the remaining brokers are all in {_listed(sorted(left))}, and would not survive the loss "
            "of a zone"
        )
    return None


def shared_rack(status: dict[str, Any] | None) -> str | None:
    """Return two of the first three brokers that share a rack, in words."""
    racks = _racks(status)
    for one, other in combinations(range(3), 2):
        if one in racks and racks[one] == racks.get(other):
            return f"brokers {one} and {other} are both in {racks[one]}"
    return None


def _racks(status: dict[str, Any] | None) -> dict[int, str]:
    return {each["id"]: each["rack"] for each in (status or {}).get("brokers", []) if each.get("rack")}


def _needs(partition: dict[str, Any], id: int, down: set[int], mended: set[int]) -> bool:
    """Tell whether a partition that could spare a replica in good health cannot spare this one."""
    replicas, least = set(partition["replicas"]), partition["min_in_sync"]
    others = (set(partition["in_sync"]) | replicas & mended) - down - {id}
    return id in partition["in_sync"] and len(others) < least < len(replicas)


def _name(partition: dict[str, Any]) -> str:
    return f"{partition['topic']}-{partition['partition']}"


def _listed(items: list[Any]) -> str:
    return ", ".join(map(str, items))
