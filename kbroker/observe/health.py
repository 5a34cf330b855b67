"""Whether the broker is ready for clients, and why not. Imports nothing of ours."""

from __future__ import annotations

from collections.abc import Callable


class Health:
    """Whether the broker is ready, as load balancers and orchestrators ask for it."""

    __slots__ = ("_cluster", "_draining", "_serving", "_stopping")

    def __init__(self) -> None:
        self._cluster: Callable[[], str | None] = lambda: None
        self._serving = False
        self._draining = False
        self._stopping = False

    @property
    def why_not_ready(self) -> str | None:
        """The reason why no new clients should come; None: the broker is registered and serves."""
        if self._stopping:
            return "the broker is stopping"
        if self._draining:
            return "the broker is draining"
        if why := self._cluster():
            return why
        return None if self._serving else "the broker is starting: its logs are not recovered yet"

    @property
    def is_draining(self) -> bool:
        """Whether `drain` has announced a stop."""
        return self._draining

    def depend_on(self, why_not_ready: Callable[[], str | None]) -> None:
        """Be ready only while the cluster gives no reason against it."""
        self._cluster = why_not_ready

    def serve(self) -> None:
        """Take note that clients are served."""
        self._serving = True

    def drain(self) -> bool:
        """Want no new clients until the broker stops; those that are connected are served. False: it was so already."""
        before, self._draining = self._draining, True
        return not before

    def stop(self) -> None:
        """Take note that the broker stops."""
        self._stopping = True
