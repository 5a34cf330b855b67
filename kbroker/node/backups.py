"""Builds a broker's backup and its tiered storage. A broker that has neither imports nothing of `kbroker.bucket`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from kbroker.cluster.lineage import is_drill
from kbroker.cluster.log import ReplicatedLog
from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.config.tiering import ENCRYPTION_FIX, encryption_option, ignored_encryption_text
from kbroker.coordination.calls import BACKUP_METHODS, NO_BUCKET, Calls, Method
from kbroker.errors import StartError
from kbroker.observe.health import Health
from kbroker.observe.logs import get_logger
from kbroker.replication.replicas import Replicas
from kbroker.seams import Buffer, Clock, Random, Threads

if TYPE_CHECKING:
    from kbroker.bucket.archive.store import ArchiveStore
    from kbroker.bucket.backup import Backup
    from kbroker.bucket.layout import Key
    from kbroker.bucket.store import Bucket, Listed
    from kbroker.config.bucket_url import BucketUrl
    from kbroker.storage.directory import LogDirectory
    from kbroker.tiering.tiering import Tiering

    OpenBucket = Callable[[BucketUrl], Bucket]


class OwnBucket:
    """The `Bucket` that a broker backs up to. It is opened before the cluster state is known, which may redirect it."""

    def __init__(self, url: BucketUrl, open_bucket: OpenBucket) -> None:
        self._open_bucket = open_bucket
        self._bucket = open_bucket(url)
        self.url = self._bucket.url

    def leave_restore_source(self, state: ClusterState) -> None:
        """Switch to the cluster's own prefix if `kbroker.bucket.url` still names the source of the cluster's restore.

        A restore usually gets its new prefix from a flag, so a later restart without that flag would end all backups.
        Call this before the backup starts.
        """
        own = state.backup.url
        if state.restored is None or self.url != state.restored.url or own in ("", self.url):
            return
        from kbroker.bucket.store import BucketError
        from kbroker.config.bucket_url import parse_bucket_url

        try:
            self._bucket = self._open_bucket(parse_bucket_url(own))
        except BucketError as error:
            raise StartError(f"the cluster's backup cannot be opened: {error}") from None
        get_logger("backup").warning(
            "kbroker.bucket.url is ignored, because the cluster was restored from that prefix",
            ignored=self.url,
            url=own,
            cure=f"set kbroker.bucket.url={own}",
        )
        self.url = own

    def put(self, name: str, data: Buffer) -> None:
        self._bucket.put(name, data)

    def create(self, name: str, data: Buffer) -> bool:
        return self._bucket.create(name, data)

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        return self._bucket.get(name, at, size)

    def get_view(self, name: str, at: int, size: int) -> Buffer:
        return self._bucket.get_view(name, at, size)

    def list(self, folder: str = "", after: str = "") -> Iterator[Listed]:
        return self._bucket.list(folder, after)

    def delete(self, names: Sequence[str]) -> None:
        self._bucket.delete(names)


def bucket_of(settings: Settings, open_bucket: OpenBucket | None) -> OwnBucket | None:
    """Return the bucket for `kbroker.bucket.url` without contacting it, or None if the option is not set.

    Raises StartError if the URL is invalid, the bucket cannot be opened, or systemd would delete its folder.
    """
    if not settings.kbroker_bucket_url:
        return None
    from kbroker.bucket import opening, private_tmp
    from kbroker.bucket.store import BucketError
    from kbroker.config.bucket_url import parse_bucket_url

    try:
        url = parse_bucket_url(settings.kbroker_bucket_url)
        if url.scheme == "file" and open_bucket is None:
            private_tmp.check_outlives_service(f"/{url.prefix}")
        return OwnBucket(url, open_bucket or opening.open_bucket)
    except (ValueError, BucketError) as error:
        raise StartError(f"kbroker.bucket.url: {error}") from None


def warn_of_encryption(settings: Settings) -> None:
    """Warn if an option requests bucket encryption, which kbroker does not provide.

    `check_encryption` decides later whether startup fails, because that depends on the cluster state.
    """
    if settings.kbroker_bucket_url and (option := encryption_option(settings.static)):
        get_logger("backup").warning(
            "the bucket's objects are not encrypted by kbroker",
            why=ignored_encryption_text(option),
            cure=ENCRYPTION_FIX,
        )


def check_encryption(settings: Settings, state: ClusterState) -> None:
    """Raise StartError if an option requests bucket encryption, unless the cluster's records are already in a bucket."""
    is_first = settings.kbroker_bucket_url and not (state.backup.url or settings.kbroker_restore_url)
    if is_first and (option := encryption_option(settings.static)):
        raise StartError(f"{ignored_encryption_text(option)}: {ENCRYPTION_FIX}")


def check_new_broker_has_bucket(settings: Settings, state: ClusterState, *, controller: int) -> None:
    """Raise StartError if this broker has a new id and no bucket. Call this if the controller has a bucket.

    A registered broker may restart without a bucket, because that is how the backup is turned off. The cluster state
    keeps the URL even then, so only the controller's own option shows that the backup is still wanted.
    """
    if not settings.kbroker_bucket_url and settings.node_id not in state.brokers:
        raise StartError(
            "the cluster is backed up to a bucket, but this new broker has no bucket, so restore points would "
            f"be incomplete. Set kbroker.bucket.url to the same value as on broker {controller}"
        )


def warn_of_missing_url(settings: Settings, state: ClusterState) -> None:
    """Warn if the cluster has a backup, but `kbroker.bucket.url` is not set on this broker."""
    url = state.backup.url
    if url and not settings.kbroker_bucket_url and not is_drill(state.parts.ids.lineage):
        value = "NEW-PREFIX" if url in state.backup.closed else url
        get_logger("backup").warning(
            "the cluster has a backup, but this broker has no bucket",
            why="no restore point can be complete while this broker leads a partition or is the controller",
            cure=f"restart it with kbroker.bucket.url={value}, unless the backup was disabled on purpose",
        )


def new_backup(
    bucket: Bucket | None,
    open_bucket: OpenBucket | None,
    *,
    settings: Settings,
    cluster: ReplicatedLog,
    partitions: Replicas,
    calls: Calls,
    health: Health,
    clock: Clock,
    threads: Threads,
    random: Random,
) -> Backup | None:
    """Build the backup. If `bucket` is None, return None and reject the controller's backup calls with NO_BUCKET."""
    if bucket is None:
        for number in BACKUP_METHODS:
            calls.serve(Method(number, list[Any], list[str]), lambda _, respond: respond([NO_BUCKET]))
        return None
    from kbroker.bucket.backup import Backup
    from kbroker.bucket.context import BackupContext

    # One thread for a backup, and one for the sweep that deletes unused objects.
    pool = threads.pool("bucket-points", 2, low_priority=True)
    queue, archives = partitions.directory.queue, _archive_store(bucket, open_bucket, cluster)
    context = BackupContext(bucket, settings, cluster, calls, clock, pool, queue, random, archives)
    return Backup(context, partitions, health, threads)


def new_tiering(
    bucket: Bucket | None,
    open_bucket: OpenBucket | None,
    settings: Settings,
    cluster: ReplicatedLog,
    directory: LogDirectory,
    ask_for_backup: Callable[[list[Key]], None],
) -> Tiering:
    """Build the tiered storage.

    Without a `bucket`, as in a recovery drill, tiered records are read from the bucket URLs in the cluster state.
    """
    from kbroker.tiering.tiering import Tiering

    if bucket is None and not is_drill(cluster.state.parts.ids.lineage):
        hint = "set kbroker.bucket.url"
        get_logger("tiering").warning("topics are tiered, but this broker has no bucket", cure=hint)
    store = _archive_store(bucket, open_bucket, cluster)
    return Tiering(
        store,
        cluster,
        ask_for_backup=ask_for_backup,
        settings=settings,
        clock=directory.clock,
        threads=directory.threads,
        queue=directory.queue,
        expiry_delay=directory.expiry_delay,
    )


def _archive_store(
    bucket: Bucket | None, open_bucket: OpenBucket | None, cluster: ReplicatedLog
) -> ArchiveStore:
    from kbroker.bucket import opening
    from kbroker.bucket.archive.store import ArchiveStore

    state = cluster.state
    return ArchiveStore(
        bucket, lambda: (state.backup.url, *state.former_urls), open_bucket or opening.open_bucket
    )
