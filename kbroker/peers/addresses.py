"""`AddressBook`: where the other brokers listen. Resolves no names."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from kbroker.model import BrokerId, Endpoint

Address = tuple[str, int]


class AddressBook:
    """The addresses of the inter-broker listeners: configured, told by peers, or registered in the cluster's state."""

    def __init__(
        self,
        listener: str,
        configured: Mapping[int, Address | None],
        registered: Callable[[BrokerId], Sequence[Endpoint]],
    ) -> None:
        self._listener = listener
        self._configured = configured
        self._registered = registered
        self._told: dict[int, Sequence[Endpoint]] = {}

    def learn(self, broker: int, endpoints: Sequence[Endpoint]) -> None:
        """Note the endpoints that a peer has told."""
        self._told[broker] = endpoints

    def is_configured(self, broker: int) -> bool:
        """Return whether kbroker.cluster.voters has the broker's address."""
        return self._configured.get(broker) is not None

    def of(self, broker: BrokerId) -> list[Address]:
        """Return the addresses at which a broker may be, the likeliest first."""
        if (configured := self._configured.get(broker)) is not None:
            return [configured]
        known = (*self._told.get(broker, ()), *self._registered(broker))
        found = ((at.host, at.port) for at in known if at.listener == self._listener and 0 < at.port < 65536)
        return list(dict.fromkeys(found))
