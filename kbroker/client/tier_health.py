"""Judge the tiered storage in a `Survey`: its sizes, stalls, lost objects and borrowed ones. Pure."""

from __future__ import annotations

from typing import NamedTuple

from kbroker.client.survey import Survey
from kbroker.protocol.messages.own import DescribeBackupResponse

_BACKLOG = "a backlog is being sealed; if it does not shrink, see the logs of the leader and the controller"


class TierHealth(NamedTuple):
    """The tiered partitions whose leaders respond."""

    partition_count: int
    local_bytes: int
    remote_bytes: int
    unsealed_bytes: int
    lost_objects: int | None  # None without the controller's response
    problem: str | None  # names a lost object


class Stall(NamedTuple):
    """A partition whose closed segments do not reach the archive."""

    topic: str
    partition: int
    unsealed_bytes: int
    unsealed_seconds: int
    reason: str


class Borrowing(NamedTuple):
    """The former prefixes that the cluster still reads from (rule T11)."""

    urls: list[str]
    bytes_left: int | None  # None without the controller's response
    reason: str


def tier_health(survey: Survey) -> TierHealth | None:
    """Return the totals; None for a cluster without tiered records."""
    parts, controller = survey.tiers.values(), _controller(survey)
    lost = None if controller is None else controller.lost_objects
    if not parts and not lost:
        return None
    return TierHealth(
        len(parts),
        sum(each.local_bytes for each in parts),
        sum(each.remote_bytes for each in parts),
        sum(each.unsealed_bytes for each in parts),
        lost,
        "tiered records cannot be read: kbroker backup verify lists their objects and offsets"
        if lost
        else None,
    )


def stalls(survey: Survey) -> list[Stall]:
    """Return the stalled partitions, the longest wait first."""
    controller = _controller(survey)
    general = "no controller makes restore points" if controller is None else controller.problem or _BACKLOG
    found = [
        Stall(*place, each.unsealed_bytes, each.unsealed_ms // 1000, each.reason or general)
        for place, each in sorted(survey.tiers.items())
        if each.is_stalled
    ]
    return sorted(found, key=lambda each: -each.unsealed_seconds)


def borrowing(survey: Survey) -> Borrowing | None:
    """Return the state of the copy from former prefixes; None if the own prefix has all objects."""
    found = _controller(survey) or next(iter(survey.backups), None)
    if found is None or not found.former_urls:
        return None
    reason = "delete nothing there until its tiered records are copied"
    if found.borrow_problem:
        reason += f". The copy fails: {found.borrow_problem}"
    return Borrowing(found.former_urls, found.borrowed_bytes if found.is_controller else None, reason)


def _controller(survey: Survey) -> DescribeBackupResponse | None:
    return next((each for each in survey.backups if each.is_controller), None)
