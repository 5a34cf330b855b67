"""`NamedCluster`: the identity of the cluster that the user has named, against which each connection is checked.

A client connects to the addresses that brokers advertise. If `advertised.listeners` is wrong, or a port is forwarded,
another cluster may listen there, and would get the user's requests. So the first Metadata response from a bootstrap
server fixes the cluster's id, and every later connection must report that id before it carries another request.
Metadata works with every Kafka. It needs a login, so an advertised address is first checked with ApiVersions
(KIP-1242), which kbroker answers before a login. Kafka 4.4 does not.

The id at a bootstrap server changes if the cluster is restored from a backup or recreated, but also if the address
now leads elsewhere. `Successor` says which of these a client follows. No client does while the old cluster responds.

Invariants:
- Only an address that the user has named can set or change the id.
- All clients of one process that mean the same cluster share one `NamedCluster`, so a reconnection forgets nothing.

Clusters with the same id, such as containers without CLUSTER_ID, cannot be told apart.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import Enum, auto

from kbroker.client.connection import Address
from kbroker.client.errors import OtherCluster


class Successor(Enum):
    """Specifies which clusters a client accepts if the cluster id at its bootstrap servers changes."""

    # Accept no other cluster; for commands, whose prompts and offsets referred to the original cluster.
    NONE = auto()
    # Accept only a cluster restored from the original; for services that write automatically.
    RESTORED = auto()
    ANY = auto()  # accept any cluster; for services that act only on a user's request


class NamedCluster:
    """The bootstrap servers that the user specified, and the cluster id and broker addresses that they reported."""

    def __init__(self, addresses: Sequence[Address], successor: Successor = Successor.NONE) -> None:
        self.addresses = tuple(addresses)
        self.successor = successor
        # None until the first response, and empty if the broker reports no cluster id.
        self.id: str | None = None
        self.advertised: dict[
            Address, list[int]
        ] = {}  # the broker ids at each address, from the last Metadata response
        self.members: dict[Address, None] = {}  # the addresses that passed the id check, oldest first
        self.are_addresses_compared = False  # whether all bootstrap servers were asked for their id

    def has_id(self, cluster_id: str | None) -> bool:
        """Return whether `cluster_id` is the id of this cluster."""
        if self.id is None or cluster_id is None or self.id == cluster_id:
            return cluster_id is not None and self.id == cluster_id
        from kbroker.model import same_cluster_id  # imported lazily, because most commands do not need it

        return same_cluster_id(self.id, cluster_id)

    def note_brokers(self, brokers: Iterable[tuple[int, Address]]) -> None:
        """Record the brokers' addresses from a Metadata response that has passed the cluster id check."""
        self.advertised = {}
        for node, address in brokers:
            self.advertised.setdefault(address, []).append(node)

    def expected_at(self, address: Address) -> tuple[str, int] | None:
        """Return the cluster id and node id to verify before logging in at an address, or None to skip that check."""
        nodes = self.advertised.get(address, [])
        is_trusted = address in self.addresses or address in self.members
        return (self.id, nodes[0]) if self.id and len(nodes) == 1 and not is_trusted else None

    def may_be_replaced_at(self, address: Address) -> bool:
        """Return whether a different cluster id at this address may belong to an acceptable replacement cluster."""
        return self.successor is not Successor.NONE and address in self.addresses and address in self.members

    def refusal(self, address: Address, found: str) -> OtherCluster:
        """Return the error for an address that reported the cluster id `found` instead of this cluster's id."""
        if address not in self.addresses:
            nodes = ", ".join(map(str, self.advertised.get(address, [])))
            broker = f"broker {nodes}" if nodes else "a broker"
            return OtherCluster(
                f"{broker} of cluster {self.id} advertises {address}, where another cluster ({found}) is "
                "listening. Set its advertised.listeners to an address that clients can reach, or forward that "
                "exact port",
                detail=found,
            )
        if address in self.members:
            return OtherCluster(
                f"{address} belonged to cluster {self.id}, but now belongs to another cluster ({found}). Check "
                "forwarded ports and advertised.listeners. If the cluster was replaced on purpose, restart the "
                "command, registry or mirror that reports this error",
                detail=found,
            )
        return OtherCluster(
            f"the bootstrap servers belong to two clusters: {next(iter(self.members))} is in {self.id}, and "
            f"{address} is in {found}. Specify the addresses of only one cluster, as listed in its "
            "advertised.listeners",
            detail=found,
        )
