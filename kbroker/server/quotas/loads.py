"""`RequestMeter`: counts one request's loads from the bucket towards its client's `consumer_byte_rate` (rule T15).

A load is charged when it is asked for, so that many connections cannot begin one each. Its bytes are then *prepaid*: the
client gets them without a second charge, and without a wait, during which the block might be evicted.

A block may be worth minutes of a small quota, and a `Rate` forgets after some seconds. So a client that reads an archive
is counted by a token bucket, which keeps a debt. A client in debt begins no load, and gets only what it has prepaid.
A client without debt may begin a load of any size, so every quota allows progress.

Only a request that reaches an archive has a meter.
"""

from __future__ import annotations

from collections.abc import Sequence

from kbroker.server.quotas.limits import FETCH, CountedCall, Quotas
from kbroker.storage.segments.region import Region

# The longest throttling while a block is loading for the client. It must be back before the block's hold ends.
LOADING_SECONDS_MAX = 0.5


class RequestMeter:
    """The `replication.tier.LoadMeter` of a client's request. `is_search`: after its first load, none is refused."""

    __slots__ = (
        "_connection",
        "_has_loaded",
        "_is_search",
        "_limit",
        "_quotas",
        "_was_refused",
        "payer",
        "user",
    )

    def __init__(self, quotas: Quotas, call: CountedCall, *, is_search: bool = False) -> None:
        self._quotas, self._connection, self._is_search = quotas, call.connection, is_search
        self._limit = quotas.limit_for(FETCH, call) if quotas.active else None
        self._has_loaded = self._was_refused = False
        self.user = call.principal
        self.payer = None if self._limit is None else self._limit.whose

    def wait_seconds(self) -> float:
        """Return the time until the request may begin a load; 0: now."""
        seconds = 0.0 if self._is_search and self._has_loaded else self._take(0)
        self._was_refused |= seconds > 0.0
        return seconds

    def charge(self, size: int) -> None:
        """Count the bytes of a load."""
        self._has_loaded = True
        self._take(size)

    def fetched(self, archived: Sequence[Region], size: int, *, is_loading: bool) -> bool:
        """Count a response with `size` bytes of records. False: the client is throttled, and gets only `archived`.

        The request's own loads do not keep it from its local records, which it could otherwise never get.
        """
        self._quotas.measure(self._connection, FETCH, size)
        if self._limit is None or (is_loading and not size):
            return True
        is_within = (self._has_loaded and size > 0) or self._take(0) <= 0.0
        prepaid = sum(each.archived.take_prepaid(each.size) for each in archived if each.archived is not None)
        seconds = self._take((size if is_within else sum(each.size for each in archived)) - prepaid)
        if not prepaid:  # else more may be waiting in memory
            self._throttle(min(seconds, LOADING_SECONDS_MAX) if is_loading else seconds)
        return is_within

    def searched(self) -> None:
        """Throttle a client in debt whose searches have needed the bucket."""
        if self._has_loaded or self._was_refused:
            self._throttle(self._take(0))

    def _take(self, size: int) -> float:
        return 0.0 if self._limit is None else self._quotas.take_tiered(self._limit, size)

    def _throttle(self, seconds: float) -> None:
        if self._limit is not None:
            self._quotas.throttle_for_debt(self._limit, self._connection, seconds)
