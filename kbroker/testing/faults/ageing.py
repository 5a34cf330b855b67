"""Implements `FaultyBroker.advance`, which ages the stored data and then applies retention and expiry.

The broker's clock does not change. Clients set timestamps with their own clocks, so a broker clock that ran ahead would
treat every later record as old, and would expire sessions and tokens. Instead, an `Advance` records which data existed
at the time of the call, and by how much that data has aged.
"""

from __future__ import annotations

import asyncio

from kbroker.cooperative import Awaited
from kbroker.errors import KafkaError
from kbroker.groups.coordinator import MINUTE_MS
from kbroker.groups.group_shard import HostedGroup
from kbroker.replication import record_deletion
from kbroker.replication.partition import Partition
from kbroker.server.services import Services
from kbroker.storage.expiry import Cause
from kbroker.storage.segments.lookup import OffsetAtTime, find_now
from kbroker.testing.faults.script import Advance
from kbroker.transactions.hosted import HostedId
from kbroker.transactions.machine import Status

# The polling interval. It is longer than one millisecond, so that after one pause the clock is past the time that
# `advance` has recorded.
PAUSE_SECONDS = 0.002
DELETE_TIMEOUT_MS = 10_000


async def advance(services: Services, advances: list[Advance], age_ms: int) -> None:
    """Add `age_ms` to the age of all stored data, and return once the data that has expired as a result is deleted."""
    ends = {_key_of(partition): partition.high_watermark for partition in services.partitions}
    advances.append(Advance(services.clock.wall_ms(), age_ms, ends))
    await asyncio.sleep(PAUSE_SECONDS)
    settings, now_ms = services.settings, services.clock.wall_ms()
    for each in list(services.transactions.ids()):
        await _age_transaction(each, age_ms)
        each.expire(oldest_kept_ms(advances, now_ms, settings.transactional_id_expiration_ms) - 1)
        await _until_idle(each)
    for partition in services.partitions:
        partition.log.producers.expire(oldest_kept_ms(advances, now_ms, settings.producer_id_expiration_ms))
        await _delete_old_records(services, partition, advances, now_ms)
    for hosted in list(services.groups.hosted_groups()):
        await _expire_offsets(services, hosted, advances)


def oldest_kept_ms(advances: list[Advance], now_ms: int, retention_ms: int) -> int:
    """Return the oldest timestamp that is within `retention_ms`, counting the age added by all later `advance` calls."""
    oldest_ms = now_ms - retention_ms
    for each in reversed(advances):
        if oldest_ms > each.wall_ms:
            break
        oldest_ms = min(oldest_ms + each.age_ms, each.wall_ms + 1)
    return oldest_ms


async def _age_transaction(hosted: HostedId, age_ms: int) -> None:
    """Move the start of an open transaction back, so that its coordinator times it out that much sooner."""
    await _until_idle(hosted)
    if hosted.state is not None and hosted.state.status is Status.ONGOING:
        hosted.state = hosted.state._replace(started_ms=hosted.state.started_ms - age_ms)
        hosted.advance()
        await _until_idle(hosted)


async def _until_idle(hosted: HostedId) -> None:
    while hosted.is_busy:  # `BrokerThread.call` limits this wait
        await asyncio.sleep(PAUSE_SECONDS)


async def _delete_old_records(
    services: Services, partition: Partition, advances: list[Advance], now_ms: int
) -> None:
    """Advance the log start offset to the first record that is still within `retention.ms` after ageing."""
    config = partition.config
    if partition.internal or "delete" not in config.cleanup_policy or config.retention_ms < 0:
        return
    start, age_ms = partition.start, sum(each.age_ms for each in advances)
    # Use offsets to decide which `advance` calls apply to a record, because clients can set any timestamp.
    for each in advances:
        end, oldest_ms = each.ends.get(_key_of(partition), 0), max(now_ms + age_ms - config.retention_ms, 0)
        kept = await _first_since(services, partition, oldest_ms, end) if start < end else None
        start = max(start, end if kept is None else kept[0])
        await _delete_before(partition, start)
        if kept is not None:
            return
        age_ms -= each.age_ms


async def _first_since(
    services: Services, partition: Partition, since_ms: int, end: int
) -> OffsetAtTime | None:
    if partition.tier is None:
        return find_now(partition.log, since_ms, up_to=end)
    search: Awaited[OffsetAtTime | None] = Awaited()
    services.partitions.searches.find(partition, since_ms, end, search.resume)
    while not search.ended:
        await asyncio.sleep(PAUSE_SECONDS)
    return search.result()


async def _delete_before(partition: Partition, offset: int) -> None:
    deleted: asyncio.Future[KafkaError | None] = asyncio.get_running_loop().create_future()
    record_deletion.delete_records(
        partition, offset, lambda _, error: deleted.set_result(error), DELETE_TIMEOUT_MS, cause=Cause.FINAL
    )
    if error := await deleted:
        raise error


async def _expire_offsets(services: Services, hosted: HostedGroup, advances: list[Advance]) -> None:
    """Expire the group's old offsets. Retry until none is left, because commits or tombstone writes may be in progress."""
    while True:
        now_ms = services.clock.wall_ms()
        kept_ms = oldest_kept_ms(advances, now_ms, services.settings.offsets_retention_minutes * MINUTE_MS)
        retention_ms = now_ms - kept_ms + 1
        if hosted.gone or not hosted.offsets.expired(hosted.group, now_ms, retention_ms):
            return
        hosted.shard.expire(hosted, retention_ms)
        await asyncio.sleep(PAUSE_SECONDS)


def _key_of(partition: Partition) -> tuple[bytes, int]:
    return partition.log.topic_id.bytes, partition.tp.partition
