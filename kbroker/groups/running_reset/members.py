"""Lists the members of a classic or consumer group with their partitions, in the same form for both protocols."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from kbroker.errors import ProtocolError
from kbroker.groups.classic.group import ClassicGroup
from kbroker.groups.classic.members import Member
from kbroker.groups.classic.withholding import assigned
from kbroker.groups.consumer.group import ConsumerGroup
from kbroker.groups.consumer.member import Profile
from kbroker.groups.group import Group
from kbroker.groups.topic_catalog import TopicCatalog
from kbroker.model import PartitionKey
from kbroker.protocol.messages.own import ResetMember


class Holding(NamedTuple):
    """A member, and the partitions that it is assigned or is still revoking."""

    member: ResetMember
    partitions: list[PartitionKey] | None  # None if the assignment cannot be decoded


def holdings(group: Group, topics: TopicCatalog) -> list[Holding]:
    """Return the members of a group. A group of another kind has none that matter to a reset."""
    if isinstance(group, ClassicGroup):
        return [
            Holding(_named(each.member_id, each), _decoded(each.assignment)) for each in group.each_member()
        ]
    found = []
    for member, _ in group.description().members if isinstance(group, ConsumerGroup) else ():
        held = [(topics.name_of(topic_id), some) for topic_id, some in member.current.held().items()]
        partitions = [(name, at) for name, some in held if name is not None for at in some]
        found.append(Holding(_named(member.id, member.profile), partitions))
    return found


def holders(members: Iterable[Holding]) -> dict[PartitionKey, ResetMember]:
    """Return the member that holds each assigned partition."""
    return {tp: member for member, partitions in members for tp in partitions or ()}


def _named(member_id: str, client: Member | Profile) -> ResetMember:
    return ResetMember(
        member_id=member_id,
        instance_id=client.instance_id,
        client_id=client.client_id,
        client_host=client.client_host,
    )


def _decoded(assignment: bytes) -> list[PartitionKey] | None:
    try:
        return assigned(assignment)
    except ProtocolError:
        return None
