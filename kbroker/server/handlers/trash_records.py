"""The parts of DescribeTrash and ReadTrash for records that were deleted early.

A copy of an existing topic begins in the trash and continues in the log, up to the high watermark.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING
from uuid import UUID

from kbroker.cooperative import Steps, Work, in_thread, sleep
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import TopicPartition
from kbroker.net.regions import read_threads
from kbroker.protocol.messages.trash import (
    DescribeTrashResponse,
    ReadTrashRequest,
    ReadTrashResponse,
    TrashEntry,
    TrashPartition,
)
from kbroker.retention.early_records import early_deletions, lost_by_config
from kbroker.security.acls import Resource
from kbroker.storage.files.failures import OF_DAMAGE
from kbroker.storage.segments import scan
from kbroker.storage.trash import reading

if TYPE_CHECKING:
    from kbroker.cluster.state import Topic
    from kbroker.replication.partition import Partition
    from kbroker.server.call import Call
    from kbroker.server.services import Services
    from kbroker.storage.segments.region import Region
    from kbroker.storage.trash.records import Key, Restorable
    from kbroker.storage.trash.topics import KeptReplica

# A read checks this often whether the segments that have just arrived in the trash are written.
SYNC_POLL_SECONDS = 0.02


def topics_with_records(services: Services) -> Work[dict[Topic, None]]:
    """Return the existing topics whose replicas on this broker have deleted records early."""
    topics: dict[Topic, None] = {}
    for topic, _ in early_deletions(services.partitions, services.cluster.state):
        topics[topic] = None
        yield 1
    return topics


def describe_lost_by_config(services: Services, call: Call) -> Work[DescribeTrashResponse]:
    """List the existing topics that have lost records through a config, without their partitions."""
    lost = yield from lost_by_config(services.partitions, services.cluster.state)
    response = DescribeTrashResponse(keep_ms=services.settings.kbroker_trash_keep_ms)
    for topic, since_ms in lost.items():
        if call.shows(Resource.TOPIC, topic.name):
            entry = TrashEntry(
                topic=topic.name, topic_id=topic.id.bytes, deleted_ms=since_ms, is_by_config=True
            )
            entry.until_ms = since_ms + services.directory.trash.folder.keep_ms_of(topic.name)
            response.entries.append(entry)
        yield 1
    return response


def describe_existing(services: Services, topic: Topic, response: DescribeTrashResponse) -> TrashEntry:
    """Describe this broker's replicas of an existing topic."""
    trash, failed = services.directory.trash, services.partitions.failed_to_open
    entry = TrashEntry(topic=topic.name, topic_id=topic.id.bytes)
    for index, view in enumerate(topic.partitions):
        part = TrashPartition(leader=view.leader, replicas=list(view.replicas), in_sync=list(view.isr))
        entry.partitions.append(part)
        part.has_copy = services.node_id in view.replicas and TopicPartition(topic.name, index) not in failed
        if (partition := services.partitions.if_open(topic.name, index)) is None:
            continue
        log, found = partition.log, trash.early.of_log(partition.log)
        response.is_busy |= trash.early.is_recording(log) and found.start >= log.start
        part.start, part.first, part.deleted_end = found.start, found.first, log.start
        part.end = max(partition.high_watermark, log.start, found.start)
        part.size_bytes, part.is_unsure = found.size_bytes, found.is_unsure
        entry.is_by_config |= found.is_by_config
        if found.start < log.start:
            entry.deleted_ms = min(entry.deleted_ms or found.since_ms, found.since_ms)
            entry.until_ms = entry.deleted_ms + log.config.kbroker_trash_keep_ms
    return entry


def before_deletion(services: Services, key: Key, replica: KeptReplica) -> Steps[Restorable]:
    """Return where a deleted topic's replica begins, including the records that it had deleted early."""
    directory, folder = services.directory, None
    early, files = directory.trash.early, []
    while (
        early.has(key) and folder != replica.folder
    ):  # repeat if the folder has just been moved into the trash
        folder = replica.folder
        with suppress(OSError):
            files = yield in_thread(directory.threads, reading.segments_in, directory.disk, folder)
    extent = replica.extent
    found = early.restorable(key, first_base=files[0][0] if files else extent.start, log_start=extent.start)
    first = max(found.first, extent.first) if extent.first > extent.start else found.first
    return found._replace(start=min(found.start, extent.end), first=min(first, extent.end))


def read_existing(services: Services, topic_id: UUID, request: ReadTrashRequest) -> Steps[ReadTrashResponse]:
    """Read an existing topic's records. A response without records and progress means that the replica lags."""
    partition = services.partitions.hosted(request.topic_id, request.partition)
    log, offset = partition.log, request.offset
    found = services.directory.trash.early.of_log(log)
    if offset < found.first:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Offset {offset} is not in this broker's trash.")
    if found.files and offset < found.files_end:
        return (yield from read_kept(services, (topic_id, request.partition), found, request))
    if offset >= partition.high_watermark:
        return ReadTrashResponse(records=memoryview(b""), next_offset=offset)
    return (yield from _read_log(services, partition, offset))


def read_kept(
    services: Services, key: Key, found: Restorable, request: ReadTrashRequest
) -> Steps[ReadTrashResponse]:
    """Read from the segments that were deleted early."""
    directory, offset = services.directory, request.offset
    while directory.trash.early.is_syncing(key):
        yield sleep(services.clock, SYNC_POLL_SECONDS)
    # The last entry is never opened. It says where the previous segment ends.
    disk, files = directory.disk, [*found.files, (found.files_end, "")]

    def read() -> ReadTrashResponse:
        try:
            data, after, position = reading.read(
                disk, files, offset, max(request.position, 0), found.files_end
            )
        except (scan.Damaged, OSError) as error:
            if isinstance(error, OSError) and error.errno not in OF_DAMAGE:
                raise
            why = error.why if isinstance(error, scan.Damaged) else error.strerror
            after = reading.offset_after_damage(disk, files, offset)
            return ReadTrashResponse(
                error_code=ErrorCode.INVALID_RECORD, error_message=why, next_offset=after
            )
        if not data and not found.may_have_gaps:
            return _missing(offset, after)
        return ReadTrashResponse(records=memoryview(data), next_offset=after, next_position=position)

    try:
        response: ReadTrashResponse = yield in_thread(directory.threads, read)
    except FileNotFoundError:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, f"Offset {offset} is no longer in this broker's trash."
        ) from None
    return response


def _read_log(services: Services, partition: Partition, offset: int) -> Steps[ReadTrashResponse]:
    """Read committed batches from the log, also below its start offset. Raises Damaged or OSError."""
    log, threads = partition.log, read_threads(services.directory.threads)
    up_to = min(partition.high_watermark, log.readable)
    try:
        region = log.find(offset, up_to, reading.READ_BYTES, True, False)
    except scan.NotCached as missing:
        segment, truncations = log.segments[0], log.truncations
        with suppress(OSError):
            yield in_thread(threads, missing.with_traceback(None).load)
        if log.deleted or log.truncations != truncations or log.segments[0] is not segment:
            raise _changed() from None
        region = log.find(offset, up_to, reading.READ_BYTES, True, True)
    may_have_gaps = log.may_have_gaps
    data, first, after = (
        (b"", up_to, up_to) if region is None else (yield in_thread(threads, _read_region, region, up_to))
    )
    if region is not None and region.stale:
        raise _changed()
    if first > offset and not may_have_gaps:
        return _missing(offset, first)
    return ReadTrashResponse(records=memoryview(data), next_offset=after)


def _missing(first: int, end: int) -> ReadTrashResponse:
    why = f"the records from offset {first} to {end - 1} are missing"
    return ReadTrashResponse(error_code=ErrorCode.INVALID_RECORD, error_message=why, next_offset=end)


def _changed() -> KafkaError:
    return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, "The log has changed during the read.")


def _read_region(region: Region, up_to: int) -> tuple[bytearray, int, int]:
    """Return the intact batches at the beginning of a region, their first offset, and the offset after them."""
    batches = reading.intact_batches(region.file, region.at, up_to, None)
    position, size, _, last, *_ = batches[-1]
    data = bytearray(position + size - region.at)
    region.file.read_into(memoryview(data), region.at)
    return data, batches[0][2], last + 1
