"""Turns the options of a node in a KRaft cluster into those of a kbroker cluster. Pure.

`controller.quorum.voters` holds the only addresses of the other nodes that a compose file gives a container. They are those
of the controller listener, so that listener becomes the one between brokers.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.config.listeners import parse_protocol_map
from kbroker.errors import StartError

VOTERS, BOOTSTRAP = "controller.quorum.voters", "controller.quorum.bootstrap.servers"
_CURE = (
    "set KAFKA_KBROKER_CLUSTER_VOTERS=1@kafka-1:19092,2@kafka-2:19092,3@kafka-3:19092 in every broker, "
    "with the ids and the inter-broker listeners of three of them"
)


def cluster_overrides(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options that make a cluster of several KRaft nodes; none for one node, or beside `kbroker.cluster.*`.

    StartError where they cannot be derived: each container would serve topics of its own under the same cluster id.
    """
    if _names_own_cluster(options):
        return {}
    voters = _items(options, VOTERS)
    if len(voters) <= 1:
        if (count := len(_items(options, BOOTSTRAP))) > 1:
            raise StartError(f"{BOOTSTRAP} names {count} nodes without their ids: {_CURE}")
        return {}
    addresses = {node.strip(): address for node, _, address in (each.partition("@") for each in voters)}
    own = addresses.get(_node_id(options))
    listeners = _by_name(_items(options, "listeners"))
    controller, *further = [name.upper() for name in _items(options, "controller.listener.names")] or [""]
    if not own or controller not in listeners or "broker" not in options.get("process.roles", "broker"):
        raise StartError(
            f"{VOTERS} names {len(voters)} nodes, and this one is not both a broker and one of them: "
            f"remove separate controllers, and {_CURE}"
        )
    protocols = {name: name for name in listeners} | {controller: "PLAINTEXT"}
    protocols |= parse_protocol_map(options.get("listener.security.protocol.map", ""))
    between = options.get(
        "inter.broker.listener.name", options.get("security.inter.broker.protocol", "PLAINTEXT")
    )
    if {protocols[controller], protocols.get(between.strip().upper())} != {"PLAINTEXT"}:
        # Records would travel, and clients be admitted, under other rules than the file has chosen for them.
        raise StartError(
            f"{VOTERS} names {len(voters)} nodes, which makes a cluster only where the controller listener and the "
            f"inter-broker listener are both PLAINTEXT: {_CURE}"
        )
    advertised = _by_name(_items(options, "advertised.listeners")) | {controller: f"{controller}://{own}"}
    return {
        "kbroker.cluster.voters": ",".join(voters),
        "controller.listener.names": ",".join(further),
        "inter.broker.listener.name": controller,
        "advertised.listeners": ",".join(advertised.values()),
        "listener.security.protocol.map": ",".join(f"{name}:{each}" for name, each in protocols.items()),
    }


def why_alone(options: Mapping[str, str], *, has_data: bool) -> str | None:
    """Return a warning for a node that runs alone although its options may describe a larger cluster; else None.

    StartError where they surely do, unless the node has run alone before: its data must stay within reach.
    """
    voters, bootstrap = _items(options, VOTERS), _items(options, BOOTSTRAP)
    if _names_own_cluster(options) or len(voters) > 1:
        return None
    cure = f"for several brokers, {_CURE}"
    voter, own = voters[0].partition("@")[0].strip() if voters else "", _node_id(options)
    is_no_controller = "controller" not in options.get("process.roles", "controller")
    if (voter and own and voter != own) or (bootstrap and not voters and is_no_controller):
        option = VOTERS if voters else BOOTSTRAP
        why = (
            f"{option} names another node as the controller, and this broker would know nothing of it: "
            f"for a single broker, remove that option; {cure}"
        )
        if has_data:
            return why
        raise StartError(why)
    if bootstrap and not voters and _host(bootstrap[0]) not in _own_hosts(options):
        return f"{BOOTSTRAP} may name another node, and kbroker does not connect to it: {cure}"
    if options.get("zookeeper.connect", "").strip():
        return f"brokers do not find each other through zookeeper.connect: {cure}"
    return None


def _names_own_cluster(options: Mapping[str, str]) -> bool:
    return bool(options.get("kbroker.cluster.voters") or options.get("kbroker.cluster.seed"))


def _node_id(options: Mapping[str, str]) -> str:
    return options.get("node.id", options.get("broker.id", "")).strip()


def _own_hosts(options: Mapping[str, str]) -> set[str]:
    listeners = _items(options, "listeners") + _items(options, "advertised.listeners")
    return {"localhost", "127.0.0.1", "[::1]", *map(_host, listeners)}


def _host(address: str) -> str:
    return address.rpartition("://")[2].rpartition(":")[0]


def _items(options: Mapping[str, str], name: str) -> list[str]:
    return [item.strip() for item in options.get(name, "").split(",") if item.strip()]


def _by_name(listeners: list[str]) -> dict[str, str]:
    return {each.partition(":")[0].upper(): each for each in listeners}
