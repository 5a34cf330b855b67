"""Decides whether the reset of a running group may start. A preview and the start make the same checks.

No check yields to the event loop, so the group cannot change between the checks and the start.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

from kbroker.groups.classic.group import CONSUMER_PROTOCOL_TYPE, ClassicGroup, GroupState
from kbroker.groups.classic.subscriptions import topics_of
from kbroker.groups.committed_offsets import resume_offset
from kbroker.groups.events import Offset
from kbroker.groups.group import Group
from kbroker.groups.kinds import SHARE, STREAMS
from kbroker.groups.running_reset.members import Holding, holders, holdings
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import ResetPartition, ResetRunningGroupRequest, ResetState

if TYPE_CHECKING:
    from kbroker.groups.group_shard import HostedGroup

UNDECODABLE = "its members' subscriptions or assignments cannot be decoded"

# The classic assignors whose members tolerate an assignment from which the coordinator has removed partitions. Members of
# other assignors may crash: Faust compares its partitions with the user data, and Goka those of its topics with each other.
# KafkaJS calls round robin "RoundRobinAssigner". All other clients use the names of the Java client.
_TOLERANT_ASSIGNORS = frozenset({"range", "roundrobin", "RoundRobinAssigner", "sticky", "cooperative-sticky"})
_STREAMS_ASSIGNOR = "stream"  # Kafka Streams in a classic group
_KAFKA_STREAMS = "it is a Kafka Streams application"


class Verdict(NamedTuple):
    """The result of the checks. The reset may start if `state` is READY."""

    state: ResetState
    reason: str
    # The assigned partitions outside the reset that have no committed offset.
    uncommitted: list[PartitionKey]
    partitions: list[ResetPartition]
    forward_only: frozenset[PartitionKey] = frozenset()  # the partitions that the write must not rewind


def check(hosted: HostedGroup, request: ResetRunningGroupRequest) -> Verdict:
    """Check a request whose partitions exist."""
    members = holdings(hosted.group, hosted.shard.context.env.topics)
    if reason := why_unsupported(hosted.group, members):
        return Verdict(ResetState.UNSUPPORTED, reason, [], [])
    if hosted.reset is not None and hosted.reset.is_in_progress:
        return Verdict(ResetState.BUSY, "", [], [])
    holder_of = holders(members)
    tps = [(each.topic, each.partition) for each in request.offsets]
    others = sorted(_assigned(hosted, holder_of).difference(tps))
    uncommitted = [tp for tp, at in zip(others, _offsets(hosted, others, {}), strict=True) if at < 0]
    if not {(each.topic, each.partition) for each in request.never_written}.issuperset(uncommitted):
        return Verdict(ResetState.UNCOMMITTED, "", uncommitted, [])
    state, partitions = ResetState.READY, []
    for each, old in zip(request.offsets, latest_offsets(hosted, tps), strict=True):
        if each.previewed_offset <= each.offset < old and not request.keeps_progress:
            state = ResetState.PASSED
        partitions.append(
            ResetPartition(
                topic=each.topic,
                partition=each.partition,
                offset=each.offset,
                old_offset=old,
                former_holder=holder_of.get((each.topic, each.partition)),
            )
        )
    forward = [
        (each.topic, each.partition) for each in request.offsets if each.previewed_offset <= each.offset
    ]
    return Verdict(state, "", uncommitted, partitions, frozenset(forward if request.keeps_progress else ()))


def why_unsupported(group: Group, members: list[Holding]) -> str:
    """Return why partitions cannot be withheld from a group, or "" if they can."""
    if group.kind == SHARE:
        return "it is a share group"
    if group.kind == STREAMS:
        return _KAFKA_STREAMS
    if members and group.protocol_type == "connect":
        return "its members are Kafka Connect workers"
    if members and group.protocol_type != CONSUMER_PROTOCOL_TYPE:
        return "its members are not consumers"
    # Any assignor that a member offers may be selected in the reset's rebalances.
    for member in group.each_member() if isinstance(group, ClassicGroup) else ():
        for protocol in member.protocols:
            if reason := why_intolerant(protocol.name):
                return reason
    if any(each.partitions is None for each in members) or _subscribed(group) is None:
        return UNDECODABLE
    return ""


def why_intolerant(assignor: str) -> str:
    """Return why partitions cannot be removed from the assignments of a classic assignor, or "" if they can."""
    if assignor in _TOLERANT_ASSIGNORS:
        return ""
    if assignor == _STREAMS_ASSIGNOR:
        return _KAFKA_STREAMS
    return f"consumers with the assignor {assignor!r:.100} may crash when the reset changes their assignment"


def latest_offsets(hosted: HostedGroup, tps: list[PartitionKey]) -> list[int]:
    """Return the offset that a commit would now replace in each partition, or -1 for none."""
    return _offsets(hosted, tps, hosted.offsets.being_written())


def _offsets(
    hosted: HostedGroup, tps: list[PartitionKey], pending: Mapping[PartitionKey, Offset]
) -> list[int]:
    committed = hosted.offsets.committed
    ids = {topic: hosted.shard.context.id_of(topic) for topic in {topic for topic, _ in tps}}
    return [resume_offset(pending.get(tp) or committed.get(*tp), ids[tp[0]]) for tp in tps]


def _assigned(hosted: HostedGroup, held: Mapping[PartitionKey, object]) -> set[PartitionKey]:
    """Return the existing partitions that members hold, or are about to get in the current rebalance."""
    topics = hosted.shard.context.env.topics
    found = {(name, at) for name, at in held if (shape := topics.get(name)) and 0 <= at < shape.partitions}
    if hosted.group.state != GroupState.STABLE:
        for name in _subscribed(hosted.group) or ():
            if shape := topics.get(name):
                found.update((name, at) for at in range(shape.partitions))
    return found


def _subscribed(group: Group) -> frozenset[str] | None:
    """Return the members' topics. A classic group's own `subscribed` lacks the members that are just joining."""
    if isinstance(group, ClassicGroup):
        return topics_of(each.protocols[0].metadata for each in group.each_member())
    return group.subscribed()
