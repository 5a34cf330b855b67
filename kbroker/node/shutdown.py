"""`Shutdown`: the steps of a broker's clean stop, in order.

1. Report that the broker is not ready.
2. If the backup needs this broker, wait for a last restore point (`last_point.py`).
3. Otherwise move the leaders, and keep serving as a follower until consumers have found them (`stop_notice.py`).
4. Stop reading requests, respond to the appended records, and leave the cluster.
5. Disconnect the clients, flush the logs, and mark the stop as clean.

The backup is asked first, so the wait for consumers never delays a restore point, and the backup never counts on a
broker that is only waiting for consumers. After a disk failure, nothing more is written or marked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

from kbroker.config import Settings
from kbroker.errors import DiskFailed
from kbroker.node import waiting
from kbroker.node.standalone import Standalone
from kbroker.node.stop_notice import StopNotice
from kbroker.observe.health import Health
from kbroker.server.connections import Connections
from kbroker.server.listeners import Listeners
from kbroker.server.services import Services

if TYPE_CHECKING:
    from kbroker.node.membership import Membership

# The default of kbroker.stop.timeout.ms is STOP_SECONDS, or the backup's stop timeout plus STOP_SECONDS_AFTER_BACKUP if
# that is longer. With default options, it fits into the Helm chart's grace period of 60 s.
STOP_SECONDS = 50.0
STOP_SECONDS_AFTER_BACKUP = 30.0
# The fraction of kbroker.stop.timeout.ms that may be spent waiting for consumers to find the new leaders. The rest is
# reserved for the disk.
NOTICE_FRACTION_MAX = 0.25
# How long appended records may take to be flushed and acknowledged. A hanging disk must not prevent the stop.
FLUSH_SECONDS, FAILED_DISK_FLUSH_SECONDS = 10.0, 0.2


def timeout_seconds(settings: Settings) -> float:
    """Return `kbroker.stop.timeout.ms` or its default, in seconds."""
    if settings.kbroker_stop_timeout_ms is not None:
        return settings.kbroker_stop_timeout_ms / 1000
    return max(STOP_SECONDS, settings.kbroker_bucket_stop_timeout_ms / 1000 + STOP_SECONDS_AFTER_BACKUP)


class Shutdown:
    """One clean stop of a broker that is serving."""

    def __init__(
        self,
        services: Services,
        membership: Membership | Standalone,
        listeners: Listeners,
        connections: Connections,
        health: Health,
        *,
        before_flush: ExitStack,  # stops the components that create new work
        after_flush: ExitStack,  # stops the components that the last responses need
        turn_clients_away: Callable[[], None],
        failure: Callable[[], DiskFailed | None],
        is_hurried: Callable[[], bool],
    ) -> None:
        self._services = services
        self._membership = membership
        self._listeners = listeners
        self._connections = connections
        self._health = health
        self._before_flush = before_flush
        self._after_flush = after_flush
        self._turn_clients_away = turn_clients_away
        self._failure = failure
        self._is_hurried = is_hurried

    async def run(self) -> None:
        """Run all shutdown steps. Afterwards the log directory can be closed."""
        services = self._services
        began = services.clock.monotonic()
        self._health.stop()
        was_needed_by_backup = await self._await_last_point()
        if not was_needed_by_backup:
            await self._give_notice(began)
        # Stop throttling background writes only now. While the broker waits for its consumers it is still a follower, so
        # producers still depend on its fsyncs.
        services.directory.pacer.stop()
        self._before_flush.close()
        has_handed_over = await self._leave()
        # After a leadership handover, disconnect the clients before flushing, so that they find the new leaders sooner.
        # Without a handover, flush first, because responses are waiting for the disk.
        if not has_handed_over:
            await self._flush()
        self._after_flush.close()
        services.turn.run()
        self._connections.close_all()
        services.driver.cancel_all()
        if has_handed_over:
            await self._flush()
        services.partitions.stop()
        await self._save()

    async def _await_last_point(self) -> bool:
        """Wait for a last restore point if the backup needs this broker. Return whether the backup needed it."""
        backup = self._services.backup
        if backup is None or self._failure() is not None:
            return False
        from kbroker.node.last_point import await_last_point

        def obstacle() -> str:
            if (failure := self._failure()) is not None:
                return str(failure)
            return "" if self._membership.has_majority() else "the remaining voters are not a majority"

        return await await_last_point(
            backup.shutdown_reporter,
            self._services,
            self._connections,
            turn_clients_away=self._turn_clients_away,
            obstacle=obstacle,
        )

    async def _give_notice(self, began: float) -> None:
        """Move the leaders, and give consumers time to find them. The time limit counts from `began`."""
        settings = self._services.settings
        seconds = min(settings.kbroker_stop_notice_ms / 1000, timeout_seconds(settings) * NOTICE_FRACTION_MAX)
        if seconds and not isinstance(self._membership, Standalone):
            await StopNotice(
                self._services,
                self._membership,
                self._listeners,
                self._connections,
                deadline=began + seconds,
                has_failed=lambda: self._failure() is not None,
                is_hurried=self._is_hurried,
            ).give()

    async def _leave(self) -> bool:
        """Take no more requests, and leave the cluster. Return whether other brokers have taken all partitions.

        A producer without a response sends its records again, and a producer that gets an error considers them lost
        even if they are in the log. So appended records are acknowledged first, as far as time allows.
        """
        if len(self._connections):
            await waiting.handlers_finished(self._services)
        self._connections.pause_all()
        await waiting.handlers_finished(self._services)
        self._services.transactions.save()
        self._services.notes.stop()
        # Leave before the last flush, because a follower's logs keep growing until the broker has left.
        return await self._membership.leave(self._services)

    async def _flush(self) -> None:
        seconds = FLUSH_SECONDS if self._failure() is None else FAILED_DISK_FLUSH_SECONDS
        await waiting.flushed(self._services.directory, seconds)

    async def _save(self) -> None:
        """Save the logs' states and checkpoints for a clean shutdown, unless the disk has failed."""
        directory = self._services.directory
        if self._failure() is not None:
            return
        # Wait for any checkpoint in progress, but not for a flush that has still not finished.
        await waiting.until(self._services.clock, lambda: directory.idle or not directory.all_flushed)
        saved = asyncio.Event()
        directory.save(saved.set)
        await saved.wait()
