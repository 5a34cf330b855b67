"""`Quotas`: finds the limit of a client, counts what the client uses, and throttles it beyond the limit.

A client beyond its limit is answered at once, with the time that it should wait, and its connection is not read from for
that long (KIP-219). Without any quota this costs one check of `active`.

Bytes of records are counted, when they arrive and when they are read for a response; Kafka counts headers too. A request's
time is that of its decoding and its handler. Writing, syncing and sending serve many requests at once and are not counted.
Loads from the bucket count as fetched bytes: see `loads`.

While DescribeClients measures, the usage of each connection is counted too, with or without a limit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple, Protocol

from kbroker.config.addresses import plain
from kbroker.errors import ErrorCode, KafkaError
from kbroker.seams import Clock
from kbroker.server.call import Pausable
from kbroker.server.quotas.rates import Bucket, Rate, wait_of
from kbroker.server.quotas.throttle import ThrottledConnections

PRODUCE = "producer_byte_rate"
FETCH = "consumer_byte_rate"
REQUEST = "request_percentage"
MUTATION = "controller_mutation_rate"
CONNECTION = "connection_creation_rate"
USER, CLIENT_ID, IP = "user", "client-id", "ip"

# Meters kept: one for each user, client or address that has a quota and used some of it within the windows. A client with
# another client id in each request would add one each time; beyond this the least recently used is dropped. A meter is
# 2 KiB at most.
METERS_MAX = 4096
# Clients whose limits are cached, since a limit may be set in eight ways. Beyond it the cache is emptied.
CLIENTS_MAX = 4096
# Longer client ids, which may have 32 KiB, are replaced by a digest in both tables.
NAME_CHARS_MAX = 256

Entity = tuple[tuple[str, str | None], ...]
# Key of the quota; user and client id, None where all of them share it.
Whose = tuple[str, str | None, str | None]


class CountedCall(Protocol):
    """The part of a `Call` that quotas use."""

    @property
    def principal(self) -> str: ...

    @property
    def client_id(self) -> str | None: ...

    @property
    def connection(self) -> Pausable | None: ...


class Limit(NamedTuple):
    """A limit, and the clients that share it."""

    whose: Whose
    value: float


class Windows(NamedTuple):
    """The time for which usage is remembered: `number` windows of `seconds` each."""

    number: int
    seconds: float

    @property
    def span(self) -> float:
        """Seconds of all windows."""
        return self.number * self.seconds


class Quotas:
    """The quotas of this broker's clients. `load` takes them from the cluster's state."""

    def __init__(self, clock: Clock, *, windows: Windows, mutation_windows: Windows) -> None:
        self.active = False  # there are quotas for users or clients, or a measurement runs
        self.timed = False  # one of them limits request time, or a measurement runs
        self.for_addresses = False  # there are quotas for addresses
        self.measurements = 0  # that are running
        self.usage: dict[Pausable, dict[str, float]] = {}  # by connection and key, while any of them runs
        self._keys: set[str] = set()  # of all limits
        self.now = clock.monotonic
        self._windows = windows
        self._mutation_windows = mutation_windows
        self._limits: dict[tuple[str, Entity], float] = {}
        self._clients: dict[tuple[str, str | None, str], Limit | None] = {}  # (key, user, client id) -> limit
        self._meters: dict[Whose, tuple[float, Rate | Bucket]] = {}  # with the time of use, latest last
        self.throttled = ThrottledConnections(clock)
        self.throttle_seconds = dict.fromkeys((PRODUCE, FETCH, REQUEST, MUTATION), 0.0)  # since the start

    def load(self, quotas: Mapping[Entity, Mapping[str, float]]) -> None:
        """Replace the quotas. Usage is kept while there is a quota at all."""
        self._limits = {
            (key, _normalized(entity)): value for entity, of in quotas.items() for key, value in of.items()
        }
        self._keys = {key for key, _ in self._limits}
        self._choose_counting()
        self._clients.clear()
        if not self._limits:
            self._meters.clear()

    def _choose_counting(self) -> None:
        self.active = self.measurements > 0 or bool(self._keys - {CONNECTION})
        self.timed = self.measurements > 0 or REQUEST in self._keys
        self.for_addresses = CONNECTION in self._keys

    def forget(self, connection: Pausable) -> None:
        """Drop a connection that has closed."""
        self.throttled.forget(connection)
        self.usage.pop(connection, None)

    # -- measurements

    @contextmanager
    def measuring(self) -> Iterator[None]:
        """Add what each connection uses to `usage` during a block."""
        self.measurements += 1
        self._choose_counting()
        try:
            yield
        finally:
            self.measurements -= 1
            self._choose_counting()
            if not self.measurements:
                self.usage.clear()

    def measure(self, connection: Pausable | None, key: str, amount: float) -> None:
        """Add to a connection's usage, if a measurement runs."""
        if self.measurements and connection is not None and connection.open:
            used = self.usage.setdefault(connection, {})
            used[key] = used.get(key, 0.0) + amount

    # -- limits

    def limit_for(self, key: str, call: CountedCall) -> Limit | None:
        """Return the limit that applies to the client of a request."""
        return self.limit_of(key, call.principal.partition(":")[2], call.client_id or "")

    def limit_of(self, key: str, user: str, client_id: str) -> Limit | None:
        """Return the limit that applies to a client; None if there is none."""
        short = client_id if len(client_id) <= NAME_CHARS_MAX else _digest(client_id)
        asked = (key, user, short)
        try:
            return self._clients[asked]
        except KeyError:
            if len(self._clients) >= CLIENTS_MAX:
                self._clients.clear()
            limit = self._clients[asked] = self._look_up(key, user, client_id, short)
            return limit

    def _look_up(self, key: str, user: str, client_id: str, short: str) -> Limit | None:
        # Kafka's order. A user's limit is shared by all its clients, that of a client id by all users with this client id.
        # A default applies to each user or client by itself.
        for entity, whose in (
            (((CLIENT_ID, client_id), (USER, user)), (key, user, short)),
            (((CLIENT_ID, None), (USER, user)), (key, user, short)),
            (((USER, user),), (key, user, None)),
            (((CLIENT_ID, client_id), (USER, None)), (key, user, short)),
            (((CLIENT_ID, None), (USER, None)), (key, user, short)),
            (((USER, None),), (key, user, None)),
            (((CLIENT_ID, client_id),), (key, None, short)),
            (((CLIENT_ID, None),), (key, None, short)),
        ):
            value = self._limits.get((key, entity))
            if value is not None:
                return Limit(whose, value)
        return None

    # -- usage

    def produced(self, call: CountedCall, size: int) -> None:
        """Count bytes of records that a client has sent."""
        self.measure(call.connection, PRODUCE, size)
        limit = self.limit_for(PRODUCE, call)
        if limit is not None:
            now = self.now()
            rate = self._rate(limit.whose, now)
            rate.record(size, now)
            self.throttle(limit, call.connection, wait_of(rate, limit.value, now), now)

    def fetch_bytes_max(self, call: CountedCall) -> int | None:
        """Return the most bytes for one response: the limit over all windows but one. None: no limit."""
        limit = self.limit_for(FETCH, call)
        if limit is None:
            return None
        return int(limit.value * (self._windows.number - 1) * self._windows.seconds)

    def fetched(self, call: CountedCall, size: int) -> bool:
        """Count bytes of records that a client would get. False: it is throttled, and must not get them now."""
        self.measure(call.connection, FETCH, size)
        limit = self.limit_for(FETCH, call)
        if limit is None or not size:
            return True
        now = self.now()
        rate = self._meter(limit.whose, now, lambda: Rate(*self._windows))
        if isinstance(rate, Bucket):  # the client has read an archive
            is_within = self.take_tiered(limit, 0) <= 0.0
            self.throttle_for_debt(limit, call.connection, self.take_tiered(limit, size if is_within else 0))
            return is_within
        before = rate.value(now)
        rate.record(size, now)
        wait = wait_of(rate, limit.value, now)
        if wait <= 0.0 or before <= 0.0:
            # a batch larger than the limit over all windows is sent if nothing else was: else it never could be
            self.throttle(limit, call.connection, wait, now)
            return True
        rate.record(-size, now)
        self.throttle(limit, call.connection, wait, now)
        return False

    def take_tiered(self, limit: Limit, size: int) -> float:
        """Count bytes of a client that reads an archive, and return the seconds until its debt is paid.

        A token bucket takes the place of the client's `Rate`, with the usage so far.
        """
        now, burst = self.now(), self._windows.span
        meter = self._meter(limit.whose, now, lambda: Bucket(limit.value, burst, now))
        if isinstance(meter, Rate):
            size += round(meter.value(now) * meter.elapsed(now))
            meter = Bucket(limit.value, burst, now)
            self._meters[limit.whose] = now, meter
        meter.change_rate(limit.value, burst, now)
        meter.take(size, now)
        return meter.wait(now)

    def throttle_for_debt(self, limit: Limit, connection: Pausable | None, seconds: float) -> None:
        """Let a client wait for all windows at most, so that its requests do not time out. The debt stays."""
        self.throttle(limit, connection, min(seconds, self._windows.span), self.now())

    def handled(self, call: CountedCall, seconds: float) -> None:
        """Count the time that the event loop has spent on a client's request."""
        self.measure(call.connection, REQUEST, seconds * 100)
        limit = self.limit_for(REQUEST, call)
        if limit is not None:
            now = self.now()
            rate = self._rate(limit.whose, now)
            rate.record(seconds * 100, now)  # per second of one processor, hence per cent
            # one window at most, as in Kafka
            wait = min(wait_of(rate, limit.value, now), self._windows.seconds)
            self.throttle(limit, call.connection, wait, now)

    def throttle(self, limit: Limit, connection: Pausable | None, seconds: float, now: float) -> None:
        """Let a client wait that is beyond `limit`."""
        if seconds > 0.0:
            self.throttle_seconds[limit.whose[0]] += seconds
            self.throttled.mute(connection, seconds, now)

    def mutations(self, call: CountedCall, *, strict: bool) -> Mutations:
        """Return the quota of a request that creates or deletes partitions."""
        limit = self.limit_for(MUTATION, call) if self.active else None
        return Mutations(self, call.connection, limit, strict=strict)

    def connected(self, ip: str) -> float:
        """Count a connection from an address. Return 0, or the seconds after which to close it, beyond the limit."""
        if not self.for_addresses:
            return 0.0
        value = self._limits.get((CONNECTION, ((IP, ip),)), self._limits.get((CONNECTION, ((IP, None),))))
        if value is None:
            return 0.0
        now = self.now()
        rate = self._rate((CONNECTION, ip, None), now)
        rate.record(1, now)
        wait = wait_of(rate, value, now)
        if wait > 0.0:
            rate.record(-1, now)
        return min(wait, self._windows.seconds)

    # -- meters

    def _rate(self, whose: Whose, now: float) -> Rate:
        meter = self._meter(whose, now, lambda: Rate(*self._windows))
        assert isinstance(meter, Rate)
        return meter

    def bucket(self, limit: Limit, now: float) -> Bucket:
        """Return the token bucket of a limit of partition changes."""
        burst = self._mutation_windows.span
        bucket = self._meter(limit.whose, now, lambda: Bucket(limit.value, burst, now))
        assert isinstance(bucket, Bucket)
        bucket.change_rate(limit.value, burst, now)
        return bucket

    def _meter(self, whose: Whose, now: float, make: Callable[[], Rate | Bucket]) -> Rate | Bucket:
        meters = self._meters
        found = meters.pop(whose, None)
        if found is None:
            self._drop_unused(now)
            found = (now, make())
        meters[whose] = (now, found[1])
        return found[1]

    def _drop_unused(self, now: float) -> None:
        """Drop meters without usage in the windows, and the least recently used one if there are METERS_MAX."""
        meters = self._meters
        span = max(self._windows.span, self._mutation_windows.span)
        while meters:
            oldest = next(iter(meters))
            used, meter = meters[oldest]
            idle = now - used > span and (isinstance(meter, Rate) or meter.is_full(now))
            if not idle and len(meters) < METERS_MAX:
                return
            del meters[oldest]


class Mutations:
    """The quota for the partitions that one request creates or deletes (KIP-599).

    Beyond the limit, strict versions of the request are refused; older ones are served, and their connection throttled.
    """

    __slots__ = ("_connection", "_limit", "_quotas", "_strict")

    def __init__(
        self, quotas: Quotas, connection: Pausable | None, limit: Limit | None, *, strict: bool
    ) -> None:
        self._quotas = quotas
        self._connection = connection
        self._limit = limit
        self._strict = strict

    def take(self, partitions: int) -> None:
        """Count changed partitions. KafkaError THROTTLING_QUOTA_EXCEEDED if the request must wait."""
        limit = self._limit
        if limit is None:
            return
        quotas = self._quotas
        now = quotas.now()
        bucket = quotas.bucket(limit, now)
        if self._strict:
            wait = bucket.wait(now)
            if wait > 0.0:
                quotas.throttle(limit, self._connection, wait, now)
                raise KafkaError(
                    ErrorCode.THROTTLING_QUOTA_EXCEEDED, "The throttling quota has been exceeded."
                )
            bucket.take(partitions, now)
        else:
            bucket.take(partitions, now)
            quotas.throttle(limit, self._connection, bucket.wait(now), now)


def _normalized(entity: Entity) -> Entity:
    """Return an entity in the form of the look-up: sorted by type, addresses in one spelling."""
    return tuple(
        sorted((type, _address(name) if type == IP and name is not None else name) for type, name in entity)
    )


def _digest(name: str) -> str:
    from hashlib import blake2b

    return blake2b(name.encode(), digest_size=16).hexdigest()


def _address(name: str) -> str:
    """Return an address in the spelling of connections."""
    try:
        return plain(name)
    except ValueError:  # not an address: no connection matches it
        return name
