"""Turns the options of a node in a KRaft cluster into those of a kbroker cluster. Pure.

`controller.quorum.voters` holds the only addresses of the other nodes that a compose file gives a container. They are those
of the controller listener, so that listener becomes the one between brokers.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.config.kafka_cluster import VOTERS, items, node_id, other_nodes
from kbroker.config.listeners import parse_protocol_map
from kbroker.errors import StartError

_CURE = (
    "set KAFKA_KBROKER_CLUSTER_VOTERS=1@kafka-1:19092,2@kafka-2:19092,3@kafka-3:19092 on every broker, "
    "with the ids and inter-broker listener addresses of three brokers"
)


def cluster_overrides(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options that make a cluster of several KRaft nodes; none for one node, or beside `kbroker.cluster.*`.

    StartError where they cannot be derived: each container would serve topics of its own under the same cluster id.
    """
    others = other_nodes(options)
    if others is None or not others.names_several:
        return {}
    if others.option != VOTERS:
        raise StartError(f"{others.why}. To form a cluster, {_CURE}")
    voters = items(options, VOTERS)
    addresses = {node.strip(): address for node, _, address in (each.partition("@") for each in voters)}
    own = addresses.get(node_id(options))
    listeners = _by_name(items(options, "listeners"))
    controller, *further = [name.upper() for name in items(options, "controller.listener.names")] or [""]
    if not own or controller not in listeners or "broker" not in options.get("process.roles", "broker"):
        raise StartError(
            f"{others.why}, but this node is not a combined broker and controller in that list. "
            f"Remove the separate controllers, and {_CURE}"
        )
    protocols = {name: name for name in listeners} | {controller: "PLAINTEXT"}
    protocols |= parse_protocol_map(options.get("listener.security.protocol.map", ""))
    between = options.get(
        "inter.broker.listener.name", options.get("security.inter.broker.protocol", "PLAINTEXT")
    )
    if {protocols[controller], protocols.get(between.strip().upper())} != {"PLAINTEXT"}:
        # Records would travel, and clients be admitted, under other rules than the file has chosen for them.
        raise StartError(
            f"{others.why}, but that option forms a cluster only if the controller listener and the "
            f"inter-broker listener are both PLAINTEXT. Instead, {_CURE}"
        )
    advertised = _by_name(items(options, "advertised.listeners")) | {controller: f"{controller}://{own}"}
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
    others = other_nodes(options)
    if others is None or others.names_several:
        return None
    if not others.is_certain:
        return f"{others.why}. For several brokers, {_CURE}"
    why = f"{others.why}. For a single broker, remove that option. For several brokers, {_CURE}"
    if has_data:
        return why
    raise StartError(why)


def _by_name(listeners: list[str]) -> dict[str, str]:
    return {each.partition(":")[0].upper(): each for each in listeners}
