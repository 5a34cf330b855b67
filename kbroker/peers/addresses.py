"""`AddressBook`: where the other brokers listen. Resolves no names."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address

from kbroker.model import BrokerId, Endpoint
from kbroker.peers.messages import Hello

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
        self._seen: dict[int, Address] = {}

    def learn(self, broker: int, endpoints: Sequence[Endpoint]) -> None:
        """Note the endpoints that a peer has told."""
        self._told[broker] = endpoints

    def behind(self, hello: Hello, remote: Address) -> Address | None:
        """Return the IP address and the port at which the broker listens whose link comes from `remote`.

        None if a proxy, a tunnel or NAT stands between the brokers: no connection may go around that.
        """
        port = next((at.port for at in hello.endpoints if at.listener == self._listener), None)
        if hello.socket != remote or port is None:
            return None
        return hello.listener_host if _is_ip(hello.listener_host) else remote[0], port

    def see(self, broker: int, address: Address | None) -> bool:
        """Note where a link has shown a broker to be, or forget that with None. Return whether the address is new."""
        before = self._seen.pop(broker, None)
        if address is None or not (_is_ip(address[0]) and 0 < address[1] < 65536):
            return False
        self._seen[broker] = address
        return address != before

    def seen_at(self, broker: int) -> Address | None:
        """Return where a link, also another broker's, has shown a broker to be. DNS and the list of voters may lag."""
        return self._seen.get(broker)

    def is_configured(self, broker: int) -> bool:
        """Return whether kbroker.cluster.voters has the broker's address."""
        return self._configured.get(broker) is not None

    def configured(self) -> dict[int, Address]:
        """Return the addresses in kbroker.cluster.voters."""
        return {broker: address for broker, address in self._configured.items() if address is not None}

    def of(self, broker: BrokerId) -> list[Address]:
        """Return the addresses at which a broker may be, the likeliest first."""
        known = (*self._told.get(broker, ()), *self._registered(broker))
        found = ((at.host, at.port) for at in known if at.listener == self._listener and 0 < at.port < 65536)
        return list(dict.fromkeys(filter(None, (self._configured.get(broker), *found))))


def _is_ip(host: str) -> bool:
    """Tell whether a host is one IP address, and neither a name nor a wildcard."""
    try:
        return not ip_address(host).is_unspecified
    except ValueError:
        return False
