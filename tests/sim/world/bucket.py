"""`SimStore`: an object store that outlives the brokers, with delays and faults of its own."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf

from kbroker.bucket import audit, layout, prefix_copier
from kbroker.bucket.sender import REQUESTS_MAX
from kbroker.bucket.store import BucketUnavailable, ObjectProtected
from kbroker.config.bucket_url import BucketUrl
from kbroker.tiering import cache, tiering
from tests.sim.world.scheduler import Scheduler
from tests.sim.world.threads import SimThreads
from tests.support.memory_bucket import MemoryBucket

URL = "s3://simulated/backup"
REQUEST_SECONDS = 0.02
# The pools of threads that wait for the store, with their sizes.
POOLS = {
    "bucket-send": REQUESTS_MAX,
    "bucket-points": 2,
    "archive-copy": prefix_copier.COPIES_AT_ONCE,
    "archive-sweep": audit.ARCHIVES_AT_ONCE,
    "archive-expiry": tiering.RETENTION_THREADS,
    "archive-checks": tiering.RETENTION_THREADS,
    "archive-points": 1,
    "archive-blocks": cache.THREADS,
    "archive-manifests": cache.THREADS,
}
WRITES = ("put", "create")


class SimStore:
    """The objects by URL. A fault names the share of requests that it hits, and lasts until it is taken out."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self.places: dict[str, dict[str, bytes]] = {}
        self.request_seconds = REQUEST_SECONDS  # the longest time of a request
        self.faults: dict[
            str, float
        ] = {}  # down, full, stored but failed, stored later, short read, flipped bit
        self.lost: dict[str, bytes] = {}  # objects that a fault has deleted
        self.protected_seconds = 0.0  # a retention policy: younger objects are not deleted
        self.all_stored: dict[str, bytes] = {}  # also what was deleted; of each name the first
        self.stored_at: dict[str, float] = {}
        self.hits = 0  # requests that met a fault
        self.late_seconds = 10.0  # the longest time until a write that has failed is stored
        self.late = 0  # such writes that are still to come
        self.requests: list[tuple[str, str, str]] = []  # broker, operation, name
        self.on_request: list[Callable[[str, str, str], None]] = []  # before it takes effect
        self.on_stored: list[Callable[[str, str], None]] = []  # broker, name

    @property
    def objects(self) -> dict[str, bytes]:
        return self.places.setdefault(URL, {})

    def open(self, url: BucketUrl, *, broker: str, threads: SimThreads) -> SimBucket:
        """Return a broker's view of a bucket, and let its threads for the bucket take the store's time."""
        for name, size in POOLS.items():
            threads.pool(name, size).delay = lambda: self.scheduler.random.random() * self.request_seconds / 2
        return SimBucket(self, str(url), broker)

    def protects(self, name: str) -> bool:
        is_hit = self.scheduler.now < self.stored_at.get(name, -inf) + self.protected_seconds
        self.hits += is_hit
        return is_hit

    def strikes(self, fault: str) -> bool:
        is_hit = fault in self.faults and self.scheduler.random.random() < self.faults[fault]
        self.hits += is_hit
        return is_hit


class SimBucket(MemoryBucket):
    def __init__(self, store: SimStore, url: str, broker: str) -> None:
        super().__init__(url, store.places.setdefault(url, {}))
        self._store = store
        self._broker = broker
        self.before = self._before

    def put(self, name: str, data: bytes) -> None:
        self._write("put", name, bytes(data))

    def create(self, name: str, data: bytes) -> bool:
        self._write("create", name, bytes(data))
        return self.objects[name] == data

    def get(self, name: str, at: int = 0, size: int | None = None) -> bytes:
        data, random = super().get(name, at, size), self._store.scheduler.random
        if data and self._store.strikes("short read"):
            return data[: random.randrange(len(data))]
        if data and self._store.strikes("flipped bit"):
            at = random.randrange(len(data))
            return data[:at] + bytes([data[at] ^ 1 << random.randrange(8)]) + data[at + 1 :]
        return data

    def delete(self, names: Sequence[str]) -> None:
        super().delete(names)
        if self._store.strikes("stored but failed"):
            raise BucketUnavailable(f"{self.url} has not answered")

    def _before(self, operation: str, name: str) -> None:
        store = self._store
        store.requests.append((self._broker, operation, name))
        if operation == "delete" and name in self.objects and store.protects(name):
            raise ObjectProtected(f"{self.url}: a retention policy protects its objects")
        for call in store.on_request:
            call(self._broker, operation, name)
        if store.strikes("down") or (operation in WRITES and store.strikes("full")):
            raise BucketUnavailable(f"{self.url} is down or full")

    def _write(self, operation: str, name: str, data: bytes) -> None:
        store = self._store
        self._before(operation, name)
        if store.strikes("stored later"):
            store.late += 1
            store.scheduler.after(
                store.scheduler.random.uniform(0, store.late_seconds), partial(self._arrive, name, data)
            )
            raise BucketUnavailable(f"{self.url} has not answered")
        self._keep(name, data)
        if store.strikes("stored but failed"):
            raise BucketUnavailable(f"{self.url} has not answered")

    def _arrive(self, name: str, data: bytes) -> None:
        self._store.late -= 1
        self._keep(name, data)

    def _keep(self, name: str, data: bytes) -> None:
        if name in self.objects and layout.data_number(name):  # a damaged copy is replaced
            self.objects[name] = data
        elif name not in self.objects:  # points are written only if absent
            self.objects[name], self._store.stored_at[name] = data, self._store.scheduler.now
            self._store.all_stored.setdefault(name, data)
            for call in self._store.on_stored:
                call(self._broker, name)
