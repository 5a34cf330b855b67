"""DescribeSavedOffsets, PurgeDeletedGroups: the offsets of deleted topics and of deleted groups in the trash."""

from __future__ import annotations

from typing import Any
from uuid import UUID

from kbroker.cluster import features
from kbroker.cluster.changes.entries import Entry, encode
from kbroker.cluster.commands import DeleteTopics, GroupPurge, TrashedTopic
from kbroker.cluster.names import GROUPS_TOPIC
from kbroker.cluster.parts.group_purges import digest_of
from kbroker.cluster.state import Topic
from kbroker.cooperative import Steps, Work, wait
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.changes import Action, Subject
from kbroker.protocol.messages.trash_offsets import (
    DeletedTopicStatus,
    DescribeSavedOffsetsRequest,
    DescribeSavedOffsetsResponse,
    PurgeDeletedGroupsRequest,
    PurgeDeletedGroupsResponse,
    PurgedGroupResult,
    SavedGroupOffsets,
    SavedPartitionOffset,
    SavedTopicOffsets,
)
from kbroker.protocol.wire import ZERO_UUID
from kbroker.security.acls import Resource
from kbroker.server.call import Call
from kbroker.server.handlers.proposals import catch_up_if_allowed, outcome_of, proposed_in_slices
from kbroker.server.services import Services
from kbroker.storage.trash.offsets import size_of
from kbroker.storage.trash.offsets_file import Saved, content_decoder

PAGE_BYTES = 1 << 20  # a response ends with the entry that reaches this size
_NUMBER_BITS = (
    32  # the bits of a cursor that hold an entry's number. The others identify this run of the broker.
)


def handle_describe_saved_offsets(
    services: Services, call: Call, request: DescribeSavedOffsetsRequest
) -> Steps[DescribeSavedOffsetsResponse]:
    """DescribeSavedOffsets: v0.

    Needs DESCRIBE on each topic and group. The response says where it has omitted something for that reason, because a
    restore must not take it for complete. A cursor from before a restart starts again at the first page.
    """
    resources = () if request.cursor else (Resource.GROUP, Resource.TOPIC)
    if error := (yield from catch_up_if_allowed(services, call, *resources)):
        return DescribeSavedOffsetsResponse(error_code=error.code)
    trash = services.groups.trash
    if trash.kept.has_file:
        yield wait(lambda done: trash.kept.flush(lambda: done(None)))
    # Vouch for the shards before reading the entries, so that the entries include everything that is vouched for.
    topics = yield from _statuses(services, call, [each.topic_id for each in request.topics])
    response = DescribeSavedOffsetsResponse(group_keep_ms=trash.group_keep_ms, topics=list(topics.values()))
    run, after = divmod(request.cursor, 1 << _NUMBER_BITS)
    groups, size = set(request.groups), 0
    for number, entry in trash.kept.after(after if run == trash.run else 0):
        yield 1
        status = topics.get(entry.topic_id)
        is_wanted = status is not None if entry.topic_id else request.all_groups or entry.group in groups
        if entry.group is None or not is_wanted or trash.is_purged(entry):
            continue
        if call.shows(Resource.GROUP, entry.group):
            response.entries.append((yield from _described(call, entry)))
            size += size_of(entry)
            if size >= PAGE_BYTES:
                response.next_cursor = trash.run << _NUMBER_BITS | number
                break
        elif status is not None:
            status.hides_groups = True
    return response


def _statuses(services: Services, call: Call, ids: list[bytes]) -> Work[dict[bytes, DeletedTopicStatus]]:
    trashed, found = services.cluster.state.trashed, {}
    # A topic that is deleted after this line is omitted, because `being_saved` does not cover it.
    being_saved, listed = services.groups.topics_being_saved(), dict(trashed) if ids else {}
    current = services.cluster.state.topics.get(GROUPS_TOPIC)
    for topic_id in ids:
        topic = listed.get(UUID(bytes=topic_id))
        if topic is not None and topic_id not in found and call.shows(Resource.TOPIC, topic.name):
            found[topic_id] = _status(services, topic, being_saved, current)
            yield len(being_saved) // 10
        yield 1
    return found


def _status(
    services: Services, topic: TrashedTopic, being_saved: dict[int, frozenset[str]], current: Topic | None
) -> DeletedTopicStatus:
    kept = services.groups.trash.kept
    offsets_topic, count = topic.offsets_topic or (None, 0)
    has_coordinators = current is not None and current.id == offsets_topic
    if has_coordinators:
        accounted = [index for index, names in being_saved.items() if topic.name not in names]
    else:
        accounted = sorted(kept.closed_partitions(topic.id.bytes))
    return DeletedTopicStatus(
        topic_id=topic.id.bytes,
        partition_count=count,
        accounted=accounted,
        has_coordinators=has_coordinators,
        entry_count=kept.count_of(topic.id.bytes),
        is_damaged=topic.deleted_ms <= kept.damaged_ms,
    )


def _described(call: Call, entry: Saved) -> Work[SavedGroupOffsets]:
    described = SavedGroupOffsets(
        group_id=entry.group or "",
        deleted_topic_id=entry.topic_id or ZERO_UUID,
        version=entry.version,
        deleted_ms=entry.deleted_ms,
    )
    for topic in content_decoder.decode(entry.content):
        if not call.shows(Resource.TOPIC, topic.name):
            described.hides_topics = True
            continue
        partitions = [
            SavedPartitionOffset(
                partition=index, offset=offset, metadata=metadata, undecided_offset=undecided
            )
            for index, offset, metadata, undecided in topic.partitions
        ]
        described.topics.append(SavedTopicOffsets(name=topic.name, topic_id=topic.id, partitions=partitions))
        yield len(partitions)
    return described


def handle_purge_deleted_groups(
    services: Services, call: Call, request: PurgeDeletedGroupsRequest
) -> Steps[PurgeDeletedGroupsResponse]:
    """PurgeDeletedGroups: v0.

    The purge goes through the metadata log, so a stopped broker obeys it when it returns. An existing group is not
    affected. A repeated group id gets one result.
    """
    errors: dict[str, ErrorCode] = {}
    until: dict[str, int] = {}
    for each in request.groups:
        if call.allows(Resource.GROUP, each.group_id):
            until[each.group_id] = each.until_ms
        else:
            errors[each.group_id] = ErrorCode.GROUP_AUTHORIZATION_FAILED
        yield 1
    if services.cluster.state.feature_level < features.TRASH:
        # Older brokers would ignore the purge, and could pass on a snapshot without it.
        errors |= dict.fromkeys(until, ErrorCode.UNSUPPORTED_VERSION)
    elif until:
        errors |= yield from _purge(services, call, until)
    results = [PurgedGroupResult(group_id=group, error_code=code) for group, code in errors.items()]
    return PurgeDeletedGroupsResponse(results=results)


def _purge(services: Services, call: Call, until: dict[str, int]) -> Steps[dict[str, ErrorCode]]:
    # A coordinator's clock may be ahead of this broker's. A client must not choose an even later time.
    latest = dict.fromkeys(until, services.directory.trash.folder.now_ms())
    for _, entry in services.groups.trash.kept.after(0):
        if not entry.topic_id and entry.group in latest:
            latest[entry.group] = max(latest[entry.group], entry.deleted_ms)
        yield 1

    names: dict[bytes, str] = {}

    def command(some: list[str]) -> DeleteTopics:
        purges = [
            GroupPurge(digest_of(each), min(until[each] or latest[each], latest[each])) for each in some
        ]
        names.update((purge.digest, name) for purge, name in zip(purges, some, strict=True))
        return DeleteTopics([], purged_groups=purges)

    def propose(services: Services, call: Call, command: Any, count: int) -> Steps[list[object]]:
        # The command has only digests, so the entries must carry the group ids.
        purged = (names[each.digest] for each in command.purged_groups)
        notes = [
            (services.clock.wall_ms(), encode(Entry(Subject.GROUP, each, Action.PURGE))) for each in purged
        ]
        return [(yield from outcome_of(services, call, command, notes))] * count

    errors = {}
    results = yield from proposed_in_slices(services, call, command, until, propose=propose)
    for group, result in zip(until, results, strict=True):
        errors[group] = result.code if isinstance(result, KafkaError) else ErrorCode.NONE
        call.changed("GROUP", group, errors[group], {"purged_from_trash": True})
    return errors
