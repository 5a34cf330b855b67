"""Detects Kafka options that describe a cluster of several nodes.

Does no I/O.

Kafka's nodes find each other through a controller quorum or ZooKeeper, but kbroker uses `kbroker.cluster.*`. Brokers
started with a Kafka cluster's config files would therefore each run standalone, and clients would spread a topic's
records over unrelated logs. `other_nodes` recognizes such options, and `OtherNodes.prevents_start` decides between
an error and a warning. The container image forms the cluster instead where it can (`cli/container/quorum.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kbroker.model import Endpoint, host_port

VOTERS, BOOTSTRAP = "controller.quorum.voters", "controller.quorum.bootstrap.servers"
ZOOKEEPER = "zookeeper.connect"


class OtherNodes(NamedTuple):
    """Evidence in a Kafka option that the cluster has other nodes."""

    option: str
    why: str  # a sentence that names the option
    is_certain: bool  # False if a single Kafka broker could have the same options
    names_several: bool = False

    def prevents_start(self, *, has_data: bool) -> bool:
        """Return whether the broker must not run alone. A broker that has data may, so that its data stays accessible."""
        return self.is_certain and not has_data


def other_nodes(options: Mapping[str, str]) -> OtherNodes | None:
    """Return evidence that the Kafka options describe several nodes, or None if there is none.

    Also return None if kbroker's own voters or seed option is set.
    """
    if options.get("kbroker.cluster.voters") or options.get("kbroker.cluster.seed"):
        return None
    voters, bootstrap = items(options, VOTERS), items(options, BOOTSTRAP)
    if len(voters) > 1:
        return OtherNodes(VOTERS, f"{VOTERS} lists {len(voters)} nodes", is_certain=True, names_several=True)
    if len(bootstrap) > 1 and not _names_only_this_node(bootstrap, options):
        why = f"{BOOTSTRAP} lists {len(bootstrap)} nodes without their ids"
        return OtherNodes(BOOTSTRAP, why, is_certain=True, names_several=True)
    voter, own = voters[0].partition("@")[0].strip() if voters else "", node_id(options)
    if (voter and own and voter != own) or (bootstrap and not voters and not _is_controller(options)):
        option = VOTERS if voters else BOOTSTRAP
        why = f"{option} specifies another node as the controller, but this broker would not connect to it"
        return OtherNodes(option, why, is_certain=True)
    if bootstrap and not voters and _host(bootstrap[0]) not in _own_hosts(options):
        why = f"{BOOTSTRAP} may refer to another node, and kbroker does not connect to it"
        return OtherNodes(BOOTSTRAP, why, is_certain=False)
    if items(options, ZOOKEEPER):
        return OtherNodes(
            ZOOKEEPER, f"kbroker does not use {ZOOKEEPER} to find other brokers", is_certain=False
        )
    return None


def proposed_voters(options: Mapping[str, str], inter_broker: Endpoint) -> str:
    """Return a suggested value for --voters, with the placeholders ID, HOST and PORT for the unknown parts.

    The quorum's hosts are assumed to be brokers only if this node is also a controller. The quorum's ports belong to
    controller listeners, which kbroker does not open. A node with the same controller port as this node is therefore
    assumed to have the same inter-broker port too.
    """
    own_id, own_port = node_id(options) or "ID", str(inter_broker.port or "PORT")
    listening = {_port(each) for each in items(options, "listeners")}
    voters = [each.rpartition("@") for each in items(options, VOTERS)]
    ids = {address.strip(): node.strip() or "ID" for node, _, address in voters} or {
        address: own_id if _host(address) in _own_hosts(options) and _port(address) in listening else "ID"
        for address in items(options, BOOTSTRAP)
    }
    if len(ids) < 2 or not _is_controller(options) or (voters and own_id not in ids.values()):
        own_host = _host(host_port(inter_broker.host, inter_broker.port))
        return f"{own_id}@{own_host}:{own_port},ID@HOST:PORT,ID@HOST:PORT"
    return ",".join(
        f"{node}@{_host(address) or 'HOST'}:{own_port if _port(address) in listening else 'PORT'}"
        for address, node in ids.items()
    )


def node_id(options: Mapping[str, str]) -> str:
    """Return the node's id as it is written; an empty string if there is none."""
    return options.get("node.id", options.get("broker.id", "")).strip()


def items(options: Mapping[str, str], name: str) -> list[str]:
    """Return the entries of an option that is a list."""
    return [item.strip() for item in options.get(name, "").split(",") if item.strip()]


def _is_controller(options: Mapping[str, str]) -> bool:
    return "controller" in options.get("process.roles", "controller")


def _names_only_this_node(addresses: list[str], options: Mapping[str, str]) -> bool:
    """Return whether the addresses are one port of this host under several names, such as localhost and 127.0.0.1."""
    return len(set(map(_port, addresses))) == 1 and set(map(_host, addresses)) <= _own_hosts(options)


def _own_hosts(options: Mapping[str, str]) -> set[str]:
    listeners = items(options, "listeners") + items(options, "advertised.listeners")
    return {"localhost", "127.0.0.1", "[::1]", *map(_host, listeners)}


def _host(address: str) -> str:
    return address.rpartition("://")[2].rpartition(":")[0]


def _port(address: str) -> str:
    return address.rpartition(":")[2]
