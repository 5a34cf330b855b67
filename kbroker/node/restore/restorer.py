"""`Restorer`: a broker's part in the restore of a cluster from a bucket. It runs before the broker opens its partitions.

The cluster's log decides on one point and one placement (`BeginRestore`). Each broker then fills all its replicas from
the bucket, and says so (`ReportRestored`). No broker is unfenced before all have. Each step can be repeated after a crash.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import aclosing
from functools import partial
from uuid import UUID

from msgspec.structs import replace

from kbroker.bucket import opening
from kbroker.bucket.layout import Extent, Point, Row
from kbroker.bucket.points import read_point
from kbroker.bucket.restore import points, reads
from kbroker.bucket.restore.filling import Filling
from kbroker.bucket.restore.source import Source
from kbroker.bucket.store import Bucket, BucketError, BucketUnavailable, ObjectDamaged, ObjectMissing
from kbroker.cluster import commands as c
from kbroker.cluster import features, lineage, restored_state, snapshot
from kbroker.cluster.entities import Broker
from kbroker.config import ResourceType, Settings
from kbroker.config.bucket_url import BucketUrl, parse_bucket_url
from kbroker.cooperative import Steps, Work, sleep
from kbroker.errors import KafkaError, StartError
from kbroker.model import TopicPartition
from kbroker.node import startup, waiting
from kbroker.node.restore import own_bucket
from kbroker.observe import logs
from kbroker.seams import Clock, Threads
from kbroker.server.services import Services
from kbroker.sizes import size_text
from kbroker.storage.directory import Opened
from kbroker.times import parse_time

logger = logs.get_logger("backup")

LINE_SECONDS = 5.0  # between two log lines of progress
POLL_SECONDS = 0.05  # while other brokers are waited for
# Longest wait for as many brokers as the lost cluster had, where no option says how many the new one has.
FORMER_BROKERS_SECONDS = 30
# The state is one command of the cluster's log, which takes none of 15 MiB.
STATE_BYTES_MAX = 14 << 20
NAMES_LOGGED_MAX = 10
_ON_EMPTY = "start all brokers on empty data directories"


class Restorer:
    """Begins the restore that the options ask for, or goes on with the one that the cluster has begun."""

    def __init__(
        self,
        settings: Settings,
        *,
        clock: Clock,
        threads: Threads,
        open_bucket: Callable[[BucketUrl], Bucket] | None,
    ) -> None:
        """Raise StartError for wrong options, before any file is made."""
        self._settings = settings
        self._clock = clock
        self._threads = threads
        self._open_bucket = open_bucket or opening.open_bucket
        self._url = _source_of(settings)
        self._at_ms = _time_of(settings, clock)
        self._line_at = 0.0

    def check(self, services: Services, opened: Opened) -> None:
        """Raise StartError if the options ask for a restore, and the cluster has other data."""
        state, path = services.cluster.state, self._settings.log_dir
        if self._url is None:
            return
        if (restore := state.restored) is not None:
            asked = self._settings.kbroker_restore_at or restore.asked_time
            if (str(self._url), asked) != (restore.url, restore.asked_time):
                raise StartError(
                    f"the cluster of {path} holds point {restore.point} of {restore.url}, of "
                    f"{points.time_text(restore.time_ms)}: leave --restore out to go on with it, or {_ON_EMPTY}"
                )
        elif opened.partitions or state.is_used:
            raise StartError(
                f"the cluster of {path} is in use, and --restore replaces no data: leave --restore out, or {_ON_EMPTY}, "
                "each with --restore"
            )

    async def run(
        self,
        services: Services,
        opened: Opened,
        propose: Callable[[c.Command], Awaitable[object]],
        founders: int,
    ) -> Opened:
        """Return the directory's content once all brokers have filled their logs."""
        state = services.cluster.state
        await self._check_own_bucket(services)
        try:
            url = self._url if state.restored is None else parse_bucket_url(state.restored.url)
            assert url is not None
            source = Source(self._open_bucket(url), clock=self._clock, threads=self._threads)
            if state.restored is None:
                await self._begin(services, source, propose, founders)
                self.check(services, opened)  # another broker's proposal may have come first
            fillings = await self._fill(services, source) if state.is_restoring else []
        except (ObjectMissing, ObjectDamaged) as error:
            raise StartError(
                f"the backup cannot be restored: {error}. Put the object back, or {_ON_EMPTY} with another point (--at): "
                "`kbroker backup verify` checks one"
            ) from None
        except BucketError as error:
            goes_on = state.is_restoring and isinstance(error, BucketUnavailable)
            raise StartError(
                f"{error}{'. The next start goes on with the restore' if goes_on else ''}"
            ) from None
        await self._finish(services, propose)
        folders = {each.log.tp: each.log.topic_id for each in fillings}
        return opened._replace(partitions=opened.partitions | folders)

    # -- the choice of a point

    async def _check_own_bucket(self, services: Services) -> None:
        """Raise StartError if this start would begin a restore, and the cluster's own prefix holds points."""
        state, text = services.cluster.state, self._settings.kbroker_bucket_url
        if not text or self._url is None or state.restored is not None:
            return
        own = parse_bucket_url(text)
        try:
            bucket = Source(self._open_bucket(own), clock=self._clock, threads=self._threads)
            why = await bucket.call(partial(own_bucket.objection, own=own, source=self._url))
        except BucketError as error:
            why = f"nothing is restored until kbroker.bucket.url is known to hold no later points: {error}"
        if (
            why is not None and services.cluster.state.restored is None
        ):  # else another broker has begun meanwhile
            raise StartError(why)

    async def _begin(
        self,
        services: Services,
        source: Source,
        propose: Callable[[c.Command], Awaitable[object]],
        founders: int,
    ) -> None:
        state, settings = services.cluster.state, self._settings
        allow_partial = settings.kbroker_restore_partial_enable
        choice = await source.call(partial(points.choose, at_ms=self._at_ms, allow_partial=allow_partial))
        point = await source.call(partial(read_point, number=choice.summary.number))
        saved = points.state_of(point)
        brokers = await self._brokers(services, founders, point.summary.brokers)
        if state.restored is not None:
            return
        settings.apply_dynamic("", restored_state.configs_of(saved, ResourceType.BROKER, ""))
        former = restored_state.other_defaults(saved, restored_state.topic_defaults(settings))
        fitted = restored_state.fit(restored_state.with_topic_configs(saved, former), brokers)
        summary = point.summary
        restore = c.Restore(
            url=str(self._url),
            asked_time=settings.kbroker_restore_at or "",
            point=summary.number,
            token=summary.token,
            time_ms=summary.time_ms,
            first_producer_id=fitted.state.next_producer_id,
            awaited=dict.fromkeys(brokers, c.NOT_RESTORED),
        )
        fork = lineage.Fork(
            lineage.RESTORE, lineage.new_id(services.random), saved.cluster_id, 0, self._clock.wall_ms()
        )
        forked = replace(fitted.state, lineage=lineage.extended(saved.lineage, fork))
        command = c.BeginRestore(restore, snapshot.encode(forked))
        if settings.cluster is not None and len(command.state) > STATE_BYTES_MAX:
            raise StartError(
                f"the topics, users and ACLs of point {summary.number} take more than {STATE_BYTES_MAX >> 20} MiB: "
                "restore it on a broker that runs alone, and let the others join that one"
            )
        try:
            features.check(command, state.brokers.values())
            await propose(command)
        except KafkaError as error:
            if startup.is_of_disk(error):
                raise
            raise StartError(f"the restore cannot begin: {error.message}") from None
        if state.restored is not None and state.restored.point == summary.number:
            _warn_of(choice, fitted)
            _warn_of_retention(saved, former)

    async def _brokers(self, services: Services, founders: int, former: int) -> dict[int, Broker]:
        """Return the brokers that get the replicas, once they have registered. The lost cluster had `former` ones."""
        state, settings = services.cluster.state, self._settings
        if settings.cluster is None:
            return {settings.node_id: Broker(settings.node_id, 0, UUID(int=0), UUID(int=0), ())}

        def have_started(count: int) -> bool:
            return len(state.brokers) >= count or state.is_used or state.restored is not None

        least = max(founders, settings.kbroker_cluster_founding_brokers)
        await self._until(
            lambda: have_started(least), lambda: f"{len(state.brokers)} of {least} have started"
        )
        if not (settings.kbroker_cluster_founding_brokers or have_started(former)):
            logger.warning(
                "the lost cluster had more brokers: those that start in time get the replicas",
                brokers=former,
                seconds=FORMER_BROKERS_SECONDS,
                cure="set kbroker.cluster.founding.brokers to the number of the new ones",
            )
            await waiting.until(
                self._clock, lambda: have_started(former), FORMER_BROKERS_SECONDS, poll_seconds=POLL_SECONDS
            )
        return dict(state.brokers)

    # -- this broker's logs

    async def _fill(self, services: Services, source: Source) -> list[Filling]:
        restore, directory = services.cluster.state.restored, services.directory
        assert restore is not None
        point = await source.call(partial(read_point, number=restore.point))
        if point.summary.token != restore.token:
            raise ObjectDamaged(f"point {restore.point} was replaced by that of another cluster")
        fillings = await self._open_logs(services, point)
        wanted = [(each.row, each.log.end) for each in fillings.values()]
        planned = await source.call(partial(reads.plan, wanted=wanted, indexes={}))
        total = sum(part.extent.size for read in planned for part in read.parts)
        if total > (free := directory.disk.free_bytes(directory.path)):
            raise StartError(
                f"the restore needs {size_text(total)} in {directory.path}, where {size_text(free)} are free: "
                "give it a larger volume, and the next start goes on"
            )
        time = points.time_text(restore.time_ms)
        logger.info(
            "restore begins",
            url=restore.url,
            point=restore.point,
            time=time,
            logs=len(fillings),
            mib=total >> 20,
        )
        done = 0
        self._line_at = self._clock.monotonic() + LINE_SECONDS
        async with aclosing(source.fetched(planned)) as fetched:
            async for read, views in fetched:
                for (row, extent), view in zip(read.parts, views, strict=True):
                    filling = fillings[row.topic_id, row.partition]
                    await waiting.finished(self._append(filling, extent, view), directory.queue)
                    done += extent.size
                await waiting.pause(self._clock, 0)
                if self._is_line_due():
                    logger.info("restoring", mib=done >> 20, of=total >> 20)
                    directory.checkpoint()  # a start after a crash reads less
        await self._make_durable(services, list(fillings.values()))
        return list(fillings.values())

    async def _open_logs(self, services: Services, point: Point) -> dict[tuple[UUID, int], Filling]:
        state, directory, settings = services.cluster.state, services.directory, self._settings
        settings.apply_dynamic("", state.config(ResourceType.BROKER, ""))  # the defaults of topics
        fillings: dict[tuple[UUID, int], Filling] = {}

        def open_log(row: Row) -> Work[None]:
            if (topic := state.topics_by_id.get(row.topic_id)) is not None and _is_hosted(services, row):
                tp = TopicPartition(topic.name, row.partition)
                config = settings.topic_config(state.topic_config(topic.name))
                expected = directory.expected(tp, topic.id, config, replaceable=True)
                log = yield from directory.opening(tp, topic.id, config, expected=expected)
                fillings[row.key] = Filling(log, row)
                fillings[row.key].begin()

        await startup.open_each(directory, map(open_log, point.rows), len(point.rows))
        await self._until_starts_saved(fillings.values())
        return fillings

    async def _until_starts_saved(self, fillings: Collection[Filling]) -> None:
        await waiting.until(self._clock, lambda: all(each.is_start_saved for each in fillings))
        for each in fillings:
            each.check()

    def _append(self, filling: Filling, extent: Extent, view: memoryview) -> Steps[None]:
        log = filling.log
        for batch in filling.missing(extent, view):
            while log.is_congested(batch.size):
                log.context.turn.run()  # hands the appended batches to a thread
                yield sleep(self._clock, waiting.POLL_SECONDS)
            filling.append(batch)
            yield 1

    async def _make_durable(self, services: Services, fillings: list[Filling]) -> None:
        def reach_ends() -> Work[None]:
            for each in fillings:
                each.reach_end()
                yield 50

        directory = services.directory
        await waiting.finished(reach_ends(), directory.queue)
        await waiting.flushed(directory)
        directory.health.check_writable()
        for each in fillings:
            each.check()
            if each.log.flushed != each.row.end:
                raise StartError(
                    f"{each.log.tp} was not written to its end: the next start goes on with the restore"
                )
            each.save_start()
        await self._until_starts_saved(fillings)
        # Every replica will have these records before any is read.
        directory.checkpoint({each.log.tp: each.row.end for each in fillings})

    # -- the other brokers

    async def _finish(self, services: Services, propose: Callable[[c.Command], Awaitable[object]]) -> None:
        state, own = services.cluster.state, self._settings.node_id
        await propose(c.ReportRestored(own, state.brokers[own].epoch if own in state.brokers else 0))
        await self._until(
            lambda: not state.is_restoring,
            lambda: f"broker {', '.join(map(str, state.restore_awaits()))} has not restored its replicas yet",
        )
        assert state.restored is not None
        time = points.time_text(state.restored.time_ms)
        logger.info("restore complete", point=state.restored.point, time=time, topics=len(state.topics))

    async def _until(self, there: Callable[[], bool], why: Callable[[], str]) -> None:
        """Wait for other brokers for as long as it takes, as a start waits for a majority."""
        while not there():
            await waiting.until(self._clock, there, LINE_SECONDS, poll_seconds=POLL_SECONDS)
            if not there():
                logger.warning("the restore waits for other brokers", why=why())

    def _is_line_due(self) -> bool:
        now = self._clock.monotonic()
        if is_due := now >= self._line_at:
            self._line_at = now + LINE_SECONDS
        return is_due


def _is_hosted(services: Services, row: Row) -> bool:
    partitions = services.cluster.state.topics_by_id[row.topic_id].partitions
    return (
        row.end > 0
        and row.partition < len(partitions)
        and services.node_id in partitions[row.partition].replicas
    )


def _source_of(settings: Settings) -> BucketUrl | None:
    if not settings.kbroker_restore_url:
        if settings.kbroker_restore_at:
            raise StartError(
                "--at (kbroker.restore.at) chooses a point of a backup: name that with --restore URL"
            )
        return None
    try:
        url = parse_bucket_url(settings.kbroker_restore_url)
    except ValueError as error:
        raise StartError(f"--restore (kbroker.restore.url) is no URL of a bucket: {error}") from None
    if settings.kbroker_bucket_url and url.overlaps(parse_bucket_url(settings.kbroker_bucket_url)):
        raise StartError(
            f"a restore never writes to its source, {url}: give kbroker.bucket.url another prefix, beside that one"
        )
    return url


def _time_of(settings: Settings, clock: Clock) -> int | None:
    if not (text := settings.kbroker_restore_at):
        return None
    try:
        return parse_time(text, clock.wall_ms())
    except ValueError as error:
        raise StartError(
            f"--at (kbroker.restore.at): {error}; `kbroker backup list` has each point's time"
        ) from None


def _warn_of(choice: points.Choice, fitted: restored_state.Fitted) -> None:
    if passed := choice.passed_over:
        logger.warning("newer points are not restored", count=len(passed), newest=passed[0])
    if not choice.summary.is_whole:
        logger.warning("the point is partial: transactions may be torn", why=choice.summary.flaw)
    for event, names in (
        ("topics get fewer replicas: the cluster has fewer brokers", fitted.fewer_replicas),
        ("min.insync.replicas is lowered to the number of brokers", fitted.lower_min_insync),
        ("dynamic configs of single brokers are not restored", fitted.brokers_with_configs),
    ):
        if names:
            listed = ",".join(name or "(default)" for name in names[:NAMES_LOGGED_MAX])
            logger.warning(event, count=len(names), of=listed)


def _warn_of_retention(saved: snapshot.Snapshot, former: dict[str, str]) -> None:
    if former:
        listed = ",".join(f"{name}={value}" for name, value in former.items())
        logger.warning("the lost cluster had other defaults: restored topics keep them", configs=listed)
    elif not saved.topic_defaults:
        logger.warning(
            "the point lacks the lost cluster's defaults of retention: this broker's apply",
            cure="give it the same log.retention.* and log.cleanup.policy, or --suspend-retention",
        )
