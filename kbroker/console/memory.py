"""`Memory` holds everything that the console has learned about one cluster, and keeps between requests.

The console follows its bootstrap servers to a new cluster, because `kbroker dev` gets a new id each time it starts. In
that cluster, the same schema id, group id or offset means something else. `Clusters` therefore replaces the whole
`Memory` when the cluster id changes. A page that caches anything about the cluster must keep it here.
"""

from __future__ import annotations

from weakref import WeakKeyDictionary

from kbroker.client.progress.reset_outcomes import Started
from kbroker.client.schemas.settings import RegistrySettings
from kbroker.console.attention import Attention
from kbroker.console.catalogs import Catalogs
from kbroker.console.trends import TopicRates, TotalRate, Trend
from kbroker.console.visitors import Visitor

# The maximum number of lag charts per visitor. Above this limit, the least recently used is dropped.
TRENDS_MAX = 20
# The maximum number of resets of running groups whose results a visitor can open. Above this limit, the oldest is dropped.
RESETS_MAX = 20


class Observations:
    """The rates, lags and group statuses that one visitor's pages have sampled. Permissions differ, so none are shared."""

    def __init__(self) -> None:
        self.rate, self.topic_rates, self.attention = TotalRate(), TopicRates(), Attention()
        self.lacks_sizes = False  # whether the brokers reported no sizes for the last list of topics
        self._lag_trends: dict[str, Trend] = {}
        self.resets: dict[str, Started] = {}  # by id, the resets of running groups that the visitor started

    def keep_reset(self, started: Started) -> None:
        """Remember a reset, and forget the oldest one above the limit."""
        self.resets[started.id] = started
        if len(self.resets) > RESETS_MAX:
            del self.resets[next(iter(self.resets))]

    def lag_trend_of(self, group: str) -> Trend:
        """Return a group's lag history, creating it if needed and evicting the least recently used one above the limit."""
        trend = self._lag_trends[group] = self._lag_trends.pop(group, Trend())
        if len(self._lag_trends) > TRENDS_MAX:
            del self._lag_trends[next(iter(self._lag_trends))]
        return trend


class Memory:
    """The cached schemas of one cluster, and each visitor's observations of that cluster."""

    def __init__(self, cluster_id: str | None, registry: RegistrySettings | None) -> None:
        self.cluster_id = cluster_id
        self.catalogs = Catalogs(registry)
        self._observations: WeakKeyDictionary[Visitor, Observations] = WeakKeyDictionary()

    def observed_by(self, visitor: Visitor) -> Observations:
        """Return a visitor's observations, which are dropped together with the visitor's session."""
        return self._observations.setdefault(visitor, Observations())

    def note_change(self) -> None:
        """Expire every visitor's summary of the groups, because a form has changed the cluster."""
        for each in self._observations.values():
            each.attention.expire_summary()
