"""Events that a test triggers in groups and transactions. Each runs in the broker's thread, through a coordinator."""

from __future__ import annotations

from kbroker.cooperative import Awaited
from kbroker.errors import ErrorCode, KafkaError
from kbroker.groups.consumer.group import ConsumerGroup
from kbroker.groups.events import Join, Leave, LeavingMember, MemberView, Protocol, Recall
from kbroker.groups.group import Group
from kbroker.groups.group_shard import HostedGroup
from kbroker.groups.share.events import LEAVE_EPOCH, ShareHeartbeat
from kbroker.groups.share.group import ShareGroup
from kbroker.groups.streams.events import StreamsHeartbeat
from kbroker.groups.streams.group import StreamsGroup
from kbroker.net.loop import result_of
from kbroker.server.services import Services
from kbroker.testing.faults.rules import suggestion
from kbroker.transactions.machine import Init, TransactionResponse

# The client id and instance id of the temporary member that triggers a rebalance.
VISITOR = "kbroker.testing"


def rebalance(services: Services, group: str) -> None:
    """Trigger a rebalance. Raises ValueError if the group has no members or is a share group."""
    if not _hosted(services, group).group.members:
        raise _no_members(group)
    if isinstance(_hosted(services, group).group, ShareGroup):
        raise ValueError(
            f"group {group!r} is a share group, whose members give nothing up: use expire_member"
        )
    begin_rebalance(services, group)


def begin_rebalance(services: Services, group: str) -> None:
    """Trigger a rebalance of a stable classic group, by adding a temporary member and removing it immediately.

    A classic group in another state is not changed. In a consumer or streams group, the members revoke all their
    partitions or tasks, and then receive them again.
    """
    described = services.groups.describe(group)
    for hosted in services.groups.hosted_groups() if described.error else ():
        if hosted.group.group_id == group and isinstance(hosted.group, ConsumerGroup | StreamsGroup):
            return hosted.handle(Recall())
    if described.state != "Stable":
        return
    join = Join(
        _ignore,
        member_id="",
        instance_id=VISITOR,
        client_id=VISITOR,
        client_host="",
        session_timeout_ms=services.settings.group_min_session_timeout_ms,
        rebalance_timeout_ms=0,
        protocol_type=described.protocol_type,
        protocols=(Protocol(described.protocol_name, described.members[0].metadata),),
        needs_member_id=False,
        may_skip_assignment=False,
        reason="the test asks for a rebalance",
    )
    services.groups.handle(group, join)
    services.groups.handle(group, Leave(_ignore, (LeavingMember("", VISITOR),)))


def expire_member(services: Services, group: str, client_id: str | None) -> str:
    """Remove the oldest member of a group, or the oldest with this client id. Return its member id."""
    found = _hosted(services, group).group
    members = _members(found)
    if not members:
        raise _no_members(group)
    for member in members:
        if client_id in (None, member.client_id):
            if isinstance(found, ShareGroup | StreamsGroup):
                heartbeat = ShareHeartbeat if isinstance(found, ShareGroup) else StreamsHeartbeat
                services.groups.handle(group, heartbeat(_ignore, member.member_id, LEAVE_EPOCH), found.kind)
            else:
                leaving = LeavingMember(member.member_id, member.instance_id, "the test ends its session")
                services.groups.handle(group, Leave(_ignore, (leaving,)))
            return member.member_id
    near = suggestion(client_id, [member.client_id for member in members])
    raise KeyError(f"group {group!r} has no member with the client id {client_id!r}{near}")


async def lose_offsets(services: Services, group: str) -> None:
    """Delete all committed offsets of a group, even for subscribed topics. Raises ValueError if it has no offsets."""
    hosted = _hosted(services, group)
    if isinstance(hosted.group, ShareGroup):
        raise ValueError(f"group {group!r} is a share group: stop its consumers, and delete the group")
    offsets = hosted.offsets
    partitions = offsets.partitions(lambda _: True)
    if not partitions:
        raise ValueError(f"group {group!r} has no offsets: wait_for('OffsetCommit', group={group!r}) first")
    removed: Awaited[ErrorCode] = Awaited()
    offsets.remove(partitions, removed)
    await result_of(removed)
    if removed.value:
        raise KafkaError(removed.value)


async def fence_producer(services: Services, transactional_id: str) -> None:
    """Bump the transactional id's producer epoch, as a new producer does. Return once any open transaction is aborted."""
    states = {each.transactional_id: each.state for each in services.transactions.ids() if each.state}
    if transactional_id not in states:
        raise KeyError(
            f"no producer has the transactional id {transactional_id!r}{suggestion(transactional_id, states)}"
        )
    responded: Awaited[TransactionResponse] = Awaited()
    init = Init(states[transactional_id].timeout_ms, producer_id=-1, epoch=-1)
    services.transactions.handle(transactional_id, init, responded)
    await result_of(responded)
    if responded.value.error:
        raise KafkaError(responded.value.error)


def _no_members(group: str) -> ValueError:
    return ValueError(
        f"group {group!r} has no members: wait_for('SyncGroup', group={group!r}) first, or 'ConsumerGroupHeartbeat'"
    )


def _members(group: Group) -> list[MemberView]:
    if isinstance(group, ShareGroup):
        return [
            MemberView(each.id, None, each.profile.client_id, "", b"", b"")
            for each in group.description().members
        ]
    if not isinstance(group, ConsumerGroup | StreamsGroup):
        return list(group.described().members)
    return [
        MemberView(member.id, member.profile.instance_id, member.profile.client_id, "", b"", b"")
        for member, *_ in group.description().members
    ]


def _hosted(services: Services, group: str) -> HostedGroup:
    groups = {hosted.group.group_id: hosted for hosted in services.groups.hosted_groups()}
    if group not in groups:
        raise KeyError(f"there is no group {group!r}{suggestion(group, groups)}")
    return groups[group]


def _ignore(response: object) -> None:
    """Discard the response to a request that no client sent."""
