"""`Clusters` lends each request a `Cluster`: a set of broker connections that use the visitor's credentials."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import NamedTuple

from kbroker.client.changes import Changes
from kbroker.client.cluster import NEXT_ADDRESS_SECONDS, Cluster
from kbroker.client.errors import ClientError, LoginRefused, Unreachable
from kbroker.client.identity import NamedCluster, Successor
from kbroker.client.sasl import DEFAULT_MECHANISM, Credentials
from kbroker.client.schemas.settings import RegistrySettings
from kbroker.client.settings import ClientSettings
from kbroker.console.memory import Memory
from kbroker.console.visitors import Visitor

CLIENT_ID = "kbroker-console"
# The timeout for reaching a broker. `NEXT_ADDRESS_SECONDS` is added for each extra address, up to the maximum below.
CONNECT_SECONDS = 2.5
FURTHER_ADDRESSES_MAX = 2
RETRY_SECONDS, SHORT_WAIT_SECONDS = 2.0, 1.5
# Connections are reused for this long after they are opened, so a deleted user can read for no longer than this.
REUSE_SECONDS = 30.0
# /health tests the console's login at most once in this interval, and likewise the connection to the brokers.
OWN_LOGIN_SECONDS = 1.0


class _Opened(NamedTuple):
    cluster: Cluster
    until: float


class Clusters:
    """Opens broker connections. It keeps one idle `Cluster` per visitor, so that live pages do not log in repeatedly."""

    def __init__(self, settings: ClientSettings, registry: RegistrySettings | None = None) -> None:
        self.settings = settings
        self._tls = settings.context()
        # Accept a changed cluster id, because `kbroker dev` gets a new id each time it starts.
        self.named = NamedCluster(settings.bootstrap, Successor.ANY)
        self._memory = Memory(None, registry)
        self._idle: dict[Visitor, _Opened] = {}
        # The brokers' cached SASL mechanisms, and the monotonic time at which the cache expires.
        self._mechanisms: tuple[list[str], float] = ([], 0.0)
        self._is_own_login_refused, self._own_login_checked_until = False, 0.0
        self._is_reached, self._reach_checked_until = False, 0.0
        self._reaching = asyncio.Lock()

    @property
    def memory(self) -> Memory:
        """The console's knowledge of the current cluster, which starts empty when the cluster id changes."""
        if self._memory.cluster_id != self.named.id:
            self._memory.catalogs.tidy(set())
            self._memory = Memory(self.named.id, self._memory.catalogs.settings)
        return self._memory

    @asynccontextmanager
    async def of(self, visitor: Visitor) -> AsyncIterator[Cluster]:
        """Lend a `Cluster` that uses the visitor's credentials. If the block raises, the connections are closed."""
        opened = self._idle.pop(visitor, None) or _Opened(
            self._new(visitor.login or self.settings.sasl), time.monotonic() + REUSE_SECONDS
        )
        try:
            await opened.cluster.refresh()
            async with self._connecting(opened.cluster):
                await opened.cluster.metadata([])
            yield opened.cluster
        except BaseException:
            await opened.cluster.aclose()
            raise
        if time.monotonic() > opened.until or self._idle.setdefault(visitor, opened) is not opened:
            await opened.cluster.aclose()

    @asynccontextmanager
    async def for_change(self, visitor: Visitor, changes: Changes) -> AsyncIterator[Cluster]:
        """Lend a `Cluster` that records its requests in `changes`.

        Its connections are new, because brokers check a password only at login, and the user may have been deleted.
        """
        async with aclosing(self._new(visitor.login or self.settings.sasl, changes)) as cluster:
            async with self._connecting(cluster):
                await cluster.metadata([])
            yield cluster

    async def mechanisms(self) -> list[str]:
        """Return the SASL mechanisms that the brokers offer, or an empty list if they do not require authentication."""
        if time.monotonic() > self._mechanisms[1]:
            async with aclosing(self._without_login()) as cluster, self._connecting(cluster):
                offered = await (await cluster.contact()).sasl_handshake(DEFAULT_MECHANISM)
            self._mechanisms = (offered, time.monotonic() + REUSE_SECONDS)
        return self._mechanisms[0]

    async def check(self, login: Credentials) -> None:
        """Verify credentials by logging in to a broker. Raises LoginRefused if the broker rejects them."""
        async with aclosing(self._new(login)) as cluster, self._connecting(cluster):
            await cluster.any()

    async def is_own_login_refused(self) -> bool:
        """Return whether the brokers reject the console's own credentials. Cached, because /health is unauthenticated."""
        if self.settings.sasl is not None and time.monotonic() > self._own_login_checked_until:
            self._own_login_checked_until = time.monotonic() + OWN_LOGIN_SECONDS
            try:
                await self.check(self.settings.sasl)
            except ClientError as error:
                self._is_own_login_refused |= isinstance(error, LoginRefused)
            else:
                self._is_own_login_refused = False
        return self._is_own_login_refused

    async def is_reached(self) -> bool:
        """Return whether a broker responds, without logging in. Cached, because /health is unauthenticated."""
        async with self._reaching:
            if time.monotonic() > self._reach_checked_until:
                try:
                    async with aclosing(self._without_login()) as cluster, self._connecting(cluster):
                        await cluster.contact()
                except ClientError:
                    self._is_reached = False
                else:
                    self._is_reached = True
                self._reach_checked_until = time.monotonic() + OWN_LOGIN_SECONDS
            return self._is_reached

    async def close_idle(self, *, everything: bool = False) -> None:
        """Close the idle connections that have expired, or all idle connections with `everything`."""
        over = [
            visitor for visitor, each in self._idle.items() if everything or time.monotonic() > each.until
        ]
        await asyncio.gather(*[self._idle.pop(visitor).cluster.aclose() for visitor in over])

    def _without_login(self) -> Cluster:
        """Return an unauthenticated `Cluster`.

        It skips the cluster id check, since SASL listeners hide the id until login.
        """
        cluster = self._new(None)
        cluster.named = NamedCluster(cluster.bootstrap)
        return cluster

    def _new(self, sasl: Credentials | None, changes: Changes | None = None) -> Cluster:
        # Include the brokers' advertised addresses, so that pages keep working while the bootstrap server is down.
        addresses = list(dict.fromkeys([*self.settings.bootstrap, *self.named.advertised]))
        cluster = Cluster(
            addresses,
            self._tls,
            sasl=sasl,
            client_id=CLIENT_ID,
            retry_seconds=RETRY_SECONDS,
            impatient=True,
            changes=changes or self.settings.changes,
            named=self.named,
        )
        cluster.short_wait_seconds = SHORT_WAIT_SECONDS
        return cluster

    @asynccontextmanager
    async def _connecting(self, cluster: Cluster) -> AsyncIterator[None]:
        seconds = CONNECT_SECONDS + NEXT_ADDRESS_SECONDS * min(
            len(cluster.bootstrap) - 1, FURTHER_ADDRESSES_MAX
        )
        try:
            async with asyncio.timeout(seconds):
                yield
        except TimeoutError:
            servers = ", ".join(map(str, self.settings.bootstrap))
            raise Unreachable(
                f"{servers} did not respond within {seconds:g} s. Is the broker hung, or behind a firewall?"
            ) from None
