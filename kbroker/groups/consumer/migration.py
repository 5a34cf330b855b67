"""Turn a running classic group into a consumer group, and back, as `group.consumer.migration.policy` allows."""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cooperative import run_now
from kbroker.coordination.record_building import size_of
from kbroker.errors import ErrorCode, KafkaError, ProtocolError
from kbroker.groups.classic import kind as classic_kind
from kbroker.groups.classic import members
from kbroker.groups.classic.group import CONSUMER_PROTOCOL_TYPE, ClassicGroup
from kbroker.groups.classic.group import GroupState as ClassicState
from kbroker.groups.consumer import classic_formats
from kbroker.groups.consumer.member import ClassicProfile, Current, Member, Profile
from kbroker.groups.consumer.records import StoredGroup
from kbroker.groups.consumer.state import GroupState
from kbroker.groups.context import GroupEnvironment
from kbroker.groups.events import (
    Become,
    Effect,
    GroupRecord,
    Join,
    Leave,
    LeavingMember,
    Log,
    MemberRecord,
    Now,
    Protocol,
    Save,
)
from kbroker.groups.held import held_from
from kbroker.groups.records import group_record
from kbroker.groups.target import Assignment
from kbroker.groups.target_records import FIRST_EPOCH
from kbroker.groups.topic_catalog import TopicCatalog

UPGRADES = ("upgrade", "bidirectional")
DOWNGRADES = ("downgrade", "bidirectional")

# The member id of a placeholder in a downgraded group's record. It stands for the member whose departure caused the
# downgrade. A coordinator that loads the record lets the placeholder's session expire and rebalances, so that the
# departed member's partitions are reassigned.
DEPARTED = "departed-member"


def upgrade(classic: ClassicGroup, env: GroupEnvironment, now: Now) -> tuple[GroupState, list[Effect]]:
    """Convert a classic group into a consumer group's state, and return that state and the effects to perform.

    Raises KafkaError if the group cannot be upgraded.
    """
    settings = env.settings
    if settings.group_consumer_migration_policy.lower() not in UPGRADES:
        raise _refusal(classic, "group.consumer.migration.policy does not allow an online upgrade")
    if classic.protocol_type != CONSUMER_PROTOCOL_TYPE:
        raise _refusal(classic, "the group does not use the consumer embedded protocol")
    if classic.members >= settings.group_consumer_max_size:
        raise _refusal(classic, "the group size exceeds the consumer group maximum size")
    try:
        stored = _stored(classic, env)
    except ProtocolError as error:
        raise _refusal(classic, str(error)) from None
    state = GroupState(classic.group_id, stored, env)
    for member in stored.members.values():
        state.restore(member, now)
    records = classic.tombstones() + state.all_records()
    if size_of(records) > env.batch_bytes():
        raise _refusal(
            classic,
            "its member metadata is too large to store in one record batch. Raise max.message.bytes of "
            "__consumer_offsets",
        )
    return state, [
        Save(records),
        Log("group upgraded to the consumer protocol", {"members": classic.members}),
    ]


def _refusal(classic: ClassicGroup, why: str) -> KafkaError:
    return KafkaError(
        ErrorCode.GROUP_ID_NOT_FOUND,
        f"Cannot upgrade classic group {classic.group_id} to consumer group: {why}.",
    )


def _stored(classic: ClassicGroup, env: GroupEnvironment) -> StoredGroup:
    """Convert a classic group's members and assignments into the stored form of a consumer group.

    Members that have not been in a generation yet are omitted, because they hold no partitions and can join again.
    """
    epoch = max(classic.generation, FIRST_EPOCH)
    found: dict[str, Member] = {}
    targets: dict[str, Assignment] = {}
    old = [each for each in classic.each_member() if not each.is_new]
    assigned = {each.member_id: classic_formats.read_assignment(each.assignment, env.topics) for each in old}
    taken = _partitions_of(assigned.values())
    for each in old:
        # A classic member of a consumer group uses its first protocol. This member has been told the one that the classic
        # group selected, and names it in a SyncGroup that may still be on its way (KAFKA-21719).
        protocols = tuple(sorted(each.protocols, key=lambda offered: offered.name != classic.protocol_name))
        subscription = classic_formats.read_subscription(protocols[0].metadata, env.topics)
        # A cooperative member may still be revoking partitions that are no longer in its assignment, so it holds them
        # too.
        held = dict(assigned[each.member_id])
        for topic_id, partition in _partitions_of([subscription.owned]) - taken:
            held[topic_id] = held.get(topic_id, frozenset()) | {partition}
        current = Current(epoch, epoch, assigned=held_from(held, epoch))
        found[each.member_id] = Member(each.member_id, _profile(each, subscription, protocols), current)
        targets[each.member_id] = held
    is_stable = classic.state is ClassicState.STABLE
    stored = StoredGroup(epoch, _hash_if_assigned(found.values(), targets, env.topics) if is_stable else 0)
    stored.members.update(found)
    stored.target.assignments.update(targets)
    return stored


def _hash_if_assigned(found: Iterable[Member], targets: dict[str, Assignment], topics: TopicCatalog) -> int:
    """Return the metadata hash of the subscribed topics if all their partitions are assigned, or else 0.

    A matching hash keeps the group epoch, and 0 forces a new target assignment. Partitions can be unassigned because the
    classic group's leader has not seen new partitions yet.
    """
    names = frozenset[str]().union(*{each.profile.topics for each in found})
    counts = {shape.id: shape.partitions for shape in map(topics.get, names) if shape is not None}
    held = _partitions_of(targets.values())
    is_whole = len(held) == sum(counts.values()) and all(0 <= at < counts.get(id, 0) for id, at in held)
    return topics.hash_of(names) if is_whole else 0


def _partitions_of(assignments: Iterable[Assignment]) -> set[tuple[bytes, int]]:
    return {(topic_id, at) for each in assignments for topic_id, some in each.items() for at in some}


def _profile(
    member: members.Member, subscription: classic_formats.Subscription, protocols: tuple[Protocol, ...]
) -> Profile:
    return Profile(
        instance_id=member.instance_id,
        rack_id=subscription.rack_id,
        client_id=member.client_id,
        client_host=member.client_host,
        topics=subscription.topics,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        classic=ClassicProfile(member.session_timeout_ms, protocols),
    )


def downgrade(state: GroupState, successor: Join | None, now: Now) -> list[Effect] | None:
    """Return the effects that downgrade a group with only classic members, or None if it must stay a consumer group.

    The classic group rebalances, unless `successor` is given. `successor` is the JoinGroup of a client that replaces a
    static member in a stable group. The classic group handles it like the JoinGroup of a restarted leader.
    """
    env, group_id = state.env, state.group_id
    allowed = env.settings.group_consumer_migration_policy.lower() in DOWNGRADES
    record = _classic_record(state, successor, now) if allowed else None
    if record is None or len(state.members.by_id) > env.limits.size_max:
        return None
    records = [*state.tombstones(), run_now(group_record(group_id, record))]
    if size_of(records) > env.batch_bytes():
        return None
    classic = classic_kind.from_record(group_id, record, env, now)
    effects = classic.handle(successor or Leave(_ignore, (LeavingMember(DEPARTED, None),)), now)
    line = Log("group downgraded to the classic protocol", {"members": classic.members})
    return [Save(records), Become(classic), line, *effects]


def _classic_record(state: GroupState, successor: Join | None, now: Now) -> GroupRecord | None:
    written: list[MemberRecord] = []
    protocol = None
    for member_id, profile, current in state.members.by_id.values():
        assert profile.classic is not None
        offered = dict(profile.classic.protocols)
        protocol = protocol or state.roster.common_protocol(offered)
        if protocol is None:
            return None
        written.append(
            MemberRecord(
                member_id,
                profile.instance_id,
                profile.client_id,
                profile.client_host,
                profile.rebalance_timeout_ms,
                profile.classic.session_timeout_ms,
                offered[protocol],
                classic_formats.assignment_bytes(current.assigned, offered[protocol], state.env.topics),
            )
        )
    heir = None if successor is None else state.members.holder_of(successor.instance_id)
    if heir is None:
        written.append(written[0]._replace(member_id=DEPARTED, instance_id=None, assignment=b""))
    leader = written[0].member_id if heir is None else heir.id
    return GroupRecord(
        CONSUMER_PROTOCOL_TYPE, state.target.epoch, protocol, leader, now.wall_ms, tuple(written)
    )


def _ignore(response: object) -> None:
    """Drop an answer that no client waits for."""
