"""Generates the /metrics response from the broker's state at the time of the scrape.

The generators yield chunks of the response, and work counts that let the scheduler pause a long scrape.
"""

from __future__ import annotations

import resource
from collections import Counter

from prometheus_client import PROCESS_COLLECTOR, generate_latest

from kbroker import __version__, is_compiled
from kbroker.admin.cluster_metrics import cluster_metrics
from kbroker.admin.group_metrics import GroupMetrics
from kbroker.admin.http import Parts
from kbroker.admin.partition_metrics import PartitionMetrics
from kbroker.admin.sources import Sources
from kbroker.cooperative import Scheduler
from kbroker.errors import ErrorCode, KafkaError
from kbroker.observe import metrics as m
from kbroker.observe import stderr
from kbroker.observe.exposition import render, render_histograms, render_labelled
from kbroker.observe.health import Health
from kbroker.observe.meters import Durations
from kbroker.protocol.messages import APIS
from kbroker.retention.early_records import lost_by_config
from kbroker.seams import Disk
from kbroker.server.request_meters import RequestMeters
from kbroker.storage.health import DirectoryHealth
from kbroker.storage.job_failures import JobKind
from kbroker.transactions.coordinator import TransactionCoordinator
from kbroker.transactions.machine import Status

# Error counters that an alert watches. They are exported as 0 from the start, because Prometheus does not count a series'
# first sample as an increase and would miss the first error.
WATCHED_ERRORS = [
    (api, code.name)
    for api in ("Produce", "Fetch")
    for code in (ErrorCode.UNKNOWN_SERVER_ERROR, ErrorCode.KAFKA_STORAGE_ERROR)
]
# An fsync that runs longer than this is reported as hanging. Clients time out by then, and a merely busy disk is faster.
HANG_SECONDS = 30.0
# The most topics that are reported for records that had expired when they arrived.
HELD_TOPICS_MAX = 20


def process_metrics(health: Health, loop_delay: Durations, scheduler: Scheduler, disk: Disk) -> Parts:
    """Yield the process-level metrics, which are available even while the broker is starting."""
    yield render_labelled(m.BUILD_INFO, {(__version__, str(is_compiled()).lower()): 1})
    yield render(m.READY, health.why_not_ready is None)
    yield render(m.DROPPED_LINES, stderr.dropped_lines())
    yield render(m.LOOP_DELAY, loop_delay)
    yield render_labelled(
        m.LOOP_SECONDS, dict(sorted((each.name, each.seconds) for each in scheduler.queues))
    )
    yield generate_latest(PROCESS_COLLECTOR)
    try:
        _, resident, of_files, *_ = disk.read("/proc/self/statm").split()
    except OSError:  # the system is not Linux, or the process is out of file descriptors
        return
    yield render(m.OWN_MEMORY, (int(resident) - int(of_files)) * resource.getpagesize())


def broker_metrics(sources: Sources) -> Parts:
    """Yield the metrics that are available only after the broker has started."""
    yield from _requests(sources.requests)
    yield from _clients(sources)
    yield from _logins(sources)
    yield from _authorization(sources)
    yield from _storage(sources)
    yield from _backup(sources)
    yield from _tiering(sources)
    yield from cluster_metrics(sources.services)
    partitions, groups = PartitionMetrics(sources.services), GroupMetrics(sources.services)
    yield from partitions.render()
    yield from groups.render()
    yield from _transactions(sources.services.transactions)
    yield render_labelled(m.TRUNCATED, partitions.truncated | groups.truncated)


def _requests(requests: RequestMeters) -> Parts:
    meters = {APIS[key][1]: meter for key, meter in sorted(requests.by_api_key.items())}
    yield render_labelled(m.REQUESTS, {api: sum(meter.durations.counts) for api, meter in meters.items()})
    errors: dict[tuple[str, ...], int] = dict.fromkeys(WATCHED_ERRORS, 0)
    for api, meter in meters.items():
        for code, count in meter.errors.items():
            errors[api, ErrorCode(code).name] = count
    yield render_labelled(m.REQUEST_ERRORS, errors)
    yield from render_histograms(m.REQUEST_DURATION, {api: meter.durations for api, meter in meters.items()})


def _transactions(coordinator: TransactionCoordinator) -> Parts:
    counts = dict.fromkeys(Status, 0)
    for hosted in coordinator.ids():
        if hosted.state is not None:
            counts[hosted.state.status] += 1
        yield 1
    yield render_labelled(m.TRANSACTIONS, coordinator.outcomes)
    yield render_labelled(m.TRANSACTIONAL_IDS, {status.text: count for status, count in counts.items()})
    yield render(m.OLDEST_TRANSACTION, coordinator.left_open.oldest_seconds())


def _clients(sources: Sources) -> Parts:
    counts, quotas = sources.connections.counts, sources.services.quotas
    listeners = [endpoint.listener for endpoint in sources.listeners.bound]
    yield render_labelled(m.CONNECTIONS, {name: counts.open[name] for name in listeners})
    yield render_labelled(m.CONNECTIONS_ACCEPTED, {name: counts.accepted[name] for name in listeners})
    yield render_labelled(m.CONNECTIONS_REFUSED, counts.refused)
    yield render_labelled(m.CONNECTIONS_FAILED, counts.failed)
    yield render(m.THROTTLED, len(quotas.throttled))
    yield render_labelled(m.THROTTLE_TIME, quotas.throttle_seconds)
    yield render_labelled(m.CERTIFICATE_EXPIRY, sources.listeners.certificate_expiries())


def _logins(sources: Sources) -> Parts:
    found = sources.services.authenticator
    yield render_labelled(m.LOGINS, found.reports.logins if found else {})
    yield render_labelled(m.REAUTHENTICATIONS, found.reports.renewals if found else {})
    yield render_labelled(m.LOGIN_FAILURES, found.reports.failures if found else {})
    yield render(m.UNAUTHENTICATED, len(found.pending) if found else 0)


def _authorization(sources: Sources) -> Parts:
    found = sources.services.authorizer
    yield render_labelled(m.DENIALS, found.denials if found else {})
    yield render(m.ACLS, len(sources.services.cluster.state.acls))


def _storage(sources: Sources) -> Parts:
    directory = sources.services.directory
    yield render(m.FSYNC_DURATION, sources.flushes.durations)
    yield render(m.FSYNC_HANGING, directory.flusher.hangs(HANG_SECONDS))
    admission = directory.admission
    yield render(m.UNSYNCED, admission.backlog_bytes) + render(m.UNSYNCED_LIMIT, admission.limit_bytes)
    yield render(m.DISK_WAIT, admission.waited_seconds)
    yield render(m.JOURNAL_SYNCS, directory.journal.syncs)
    yield render(m.JOURNAL_ASYNC_SYNCS, directory.journal.writer.async_writes)
    yield render(m.JOURNAL_LIVE, directory.journal.live_bytes)
    yield render(m.WRITE_BUFFER_BYTES, directory.write_buffers.size)
    yield render(m.PARTITION_SYNCS, directory.flusher.own_syncs)
    yield render(m.WRITABLE, _is_writable(directory.health))
    yield render(m.DAMAGED, len(directory.health.damaged))
    yield render(m.UNCLEANABLE, sources.cleaner.uncleanable)
    failing = directory.health.job_failures.failing
    yield render_labelled(
        m.JOB_FAILING,
        {kind.value: int(bool(failing(kind))) for kind in JobKind if kind is not JobKind.COMPACTION},
    )
    replicator = sources.services.partitions.replicator
    yield render(m.TOMBSTONES_HELD, 0 if replicator is None else replicator.tombstones.held)
    yield render(m.SCRUBBED, sources.scrubber.bytes) + render(m.SCRUB_PASSES, sources.scrubber.passes)
    yield render(m.DELETED_FOR_SPACE, sources.services.disk_retention.deleted_records)
    lost = yield from lost_by_config(sources.services.partitions, sources.services.cluster.state)
    yield render(m.TRASH_CONFIG_TOPICS, len(lost))
    held = Counter(tp.topic for tp, log in directory.logs.items() if log.is_held)
    yield render_labelled(m.EXPIRED_ON_ARRIVAL, dict(sorted(held.items())[:HELD_TOPICS_MAX]))
    yield render(m.CLOCK_GAP, directory.expiry_delay.gap_ms() / 1000)
    try:
        free_inodes, inodes = directory.disk.inodes(directory.path)
        free, size = directory.usable_bytes(), directory.disk.total_bytes(directory.path)
    except OSError:  # the data directory is gone, and the broker is about to exit
        return
    yield (
        render(m.DISK_FREE, free)
        + render(m.DISK_SIZE, size)
        + render(m.TRASH_BYTES, directory.trash.size_bytes)
    )
    yield render(m.INODES_FREE, free_inodes) + render(m.INODES, inodes)


def _backup(sources: Sources) -> Parts:
    backup, interval_ms = sources.services.backup, sources.services.settings.kbroker_bucket_interval_ms
    if backup is None:
        yield b"".join(
            render_labelled(each, {}) for each in (m.BACKUP_UNSAVED, m.BACKUP_INTERVAL, m.BACKUP_SWEEP_FAILED)
        )
        return
    status = backup.status
    yield render(m.BACKUP_UNSAVED, status.unsaved_seconds) + render(m.BACKUP_INTERVAL, interval_ms / 1000)
    yield render(m.BACKUP_SWEEP_FAILED, bool(status.sweep_problem))


def _tiering(sources: Sources) -> Parts:
    services = sources.services
    if services.partitions.tiering is None and not services.cluster.state.archives:
        yield b"".join(render_labelled(each, {}) for each in m.TIERING.metrics)
        return
    from kbroker.admin.tier_metrics import tier_metrics

    yield from tier_metrics(services)


def _is_writable(health: DirectoryHealth) -> bool:
    """Return whether the data directory accepts writes.

    This runs the same check as a write, so that the metric notices freed disk space even if no producer is writing.
    """
    try:
        health.check_writable()
    except (KafkaError, OSError):
        return False
    return True
