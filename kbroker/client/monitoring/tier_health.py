"""Evaluates the tiered storage in a `Survey`: sizes, stalls, lost objects and objects under former prefixes."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from kbroker.client.admin.survey import Survey
from kbroker.protocol.messages.own import DescribeBackupResponse

_BACKLOG = "a backlog of segments is being tiered. If it does not shrink, see the logs of the leader and the controller"


class TierHealth(NamedTuple):
    """Tiered storage totals, summed over the partitions whose leaders respond."""

    partition_count: int
    local_bytes: int
    remote_bytes: int
    unsealed_bytes: int
    lost_objects: int | None  # None if the controller did not respond
    problem: str | None  # a message about lost objects or a broker without a bucket


class Stall(NamedTuple):
    """A partition whose closed segments are not being moved to tiered storage."""

    topic: str
    partition: int
    unsealed_bytes: int
    unsealed_seconds: int
    reason: str


class HeldPartition(NamedTuple):
    """A partition whose leader keeps records on local disks although they are already tiered."""

    topic: str
    partition: int
    broker: int
    reason: str


class Borrowing(NamedTuple):
    """The former bucket prefixes from which the cluster still reads tiered records (rule T11)."""

    urls: list[str]
    # The bytes still to copy to the current prefix, or None if the controller did not respond.
    bytes_left: int | None
    reason: str


def tier_health(survey: Survey) -> TierHealth | None:
    """Return the tiered storage totals, or None for a cluster without tiered records."""
    parts, controller = survey.tiers.values(), _controller(survey)
    lost = None if controller is None else controller.lost_objects
    if not (parts or lost or survey.lacking_bucket):
        return None
    problem = (
        f"broker {survey.quorum.leader} reports that tiered records are lost from the bucket. `kbroker backup "
        "verify URL` lists the affected objects and offsets. If the command finds none, check the mount or "
        "endpoint through which that broker accesses the bucket"
    )
    return TierHealth(
        len(parts),
        sum(each.local_bytes for each in parts),
        sum(each.remote_bytes for each in parts),
        sum(each.unsealed_bytes for each in parts),
        lost,
        problem if lost else missing_bucket(survey),
    )


def missing_bucket(survey: Survey) -> str | None:
    """Return a message about the brokers that need a bucket and have none, or None if there are no such brokers."""
    if not survey.lacking_bucket:
        return None
    brokers = " and ".join(f"broker {each}" for each in survey.lacking_bucket)
    return (
        f"topics are tiered, but no segments are uploaded by {brokers}, where kbroker.bucket.url is not set"
    )


def differing_urls(survey: Survey) -> str | None:
    """Return a message about the brokers whose bucket URL differs from the cluster's, or None if all URLs are equal."""
    if len(set(urls := survey.bucket_urls.values())) < 2:
        return None
    found = _controller(survey) or survey.backups[0]
    prefix = found.cluster_url or Counter(urls).most_common(1)[0][0]
    odd = (f"broker {id} has {url}" for id, url in sorted(survey.bucket_urls.items()) if url != prefix)
    return (
        f"the cluster's bucket prefix is {prefix}, but {' and '.join(odd)}. "
        "Set the same kbroker.bucket.url on all brokers"
    )


def stalls(survey: Survey) -> list[Stall]:
    """Return the stalled partitions, the longest wait first."""
    controller = _controller(survey)
    general = (
        "no controller is creating restore points" if controller is None else controller.problem or _BACKLOG
    )
    found = [
        Stall(*tp, each.unsealed_bytes, each.unsealed_ms // 1000, each.reason or general)
        for tp, each in sorted(survey.tiers.items())
        if each.is_stalled
    ]
    return sorted(found, key=lambda each: -each.unsealed_seconds)


def holds(survey: Survey) -> list[HeldPartition]:
    """Return the partitions that may not delete their local copies of tiered records."""
    return [
        HeldPartition(*tp, each.holder_id, each.hold)
        for tp, each in sorted(survey.tiers.items())
        if each.hold
    ]


def borrowing(survey: Survey) -> Borrowing | None:
    """Return the progress of copying from former bucket prefixes, or None if the current prefix has all objects."""
    found = _controller(survey) or next(iter(survey.backups), None)
    if found is None or not found.former_urls:
        return None
    reason = (
        "do not delete anything under a previous prefix until its tiered records are copied to the "
        "current bucket prefix"
    )
    if found.borrow_problem:
        reason += f". The copy fails: {found.borrow_problem}"
    return Borrowing(found.former_urls, found.borrowed_bytes if found.is_controller else None, reason)


def _controller(survey: Survey) -> DescribeBackupResponse | None:
    return next((each for each in survey.backups if each.is_controller), None)
