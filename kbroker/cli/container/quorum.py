"""Translates the options of a node in a KRaft cluster into kbroker's cluster options.

In a compose file, `controller.quorum.voters` is the only option with the addresses of the other nodes. These
addresses belong to the controller listener, so that listener becomes the inter-broker listener.
"""

from __future__ import annotations

from collections.abc import Mapping

from kbroker.config.environment import bitnami_options
from kbroker.config.kafka_cluster import BOOTSTRAP, VOTERS, items, node_id, other_nodes
from kbroker.config.listeners import parse_protocol_map
from kbroker.errors import StartError

_CURE = (
    "set KAFKA_KBROKER_CLUSTER_VOTERS=1@kafka-1:19092,2@kafka-2:19092,3@kafka-3:19092 on every broker, "
    "with the ids and inter-broker listener addresses of three brokers"
)


def debezium_options(options: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the options of a KRaft node that Debezium's image supplies, and that its compose files therefore omit.

    Options that already form a cluster in kbroker's own way are left alone, because they may use the CONTROLLER listener
    between the brokers. NODE_ID is read only in a quorum of several nodes: a single node's stored data has the default id.
    """
    is_own_cluster = options.get("kbroker.cluster.voters") or options.get("kbroker.cluster.seed")
    if is_own_cluster or not (items(options, VOTERS) or items(options, BOOTSTRAP)):
        return {}
    supplied = {}
    if "CONTROLLER" in _by_name(items(options, "listeners")) and "controller.listener.names" not in options:
        supplied["controller.listener.names"] = "CONTROLLER"
    if items(options, VOTERS)[1:] and not node_id(options) and (own := debezium_node_id(environment)):
        supplied["node.id"] = own
    return supplied


def debezium_node_id(environment: Mapping[str, str]) -> str:
    """Return the node id that Debezium's image would use, or an empty string for its default."""
    return (environment.get("NODE_ID") or environment.get("BROKER_ID", "")).strip()


def cluster_overrides(options: Mapping[str, str]) -> dict[str, str]:
    """Return the overrides that join several KRaft nodes into one kbroker cluster.

    The result is empty for a single node, or if kbroker's own voters or seed option is set. Raises StartError if
    the overrides cannot be derived, because the containers would then run as separate clusters.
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
        # The controller listener will also carry replication and accept clients. If that listener or the configured
        # inter-broker listener is secured, this traffic would get different security settings than the user configured
        # for it.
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


def why_alone(options: Mapping[str, str], environment: Mapping[str, str], *, has_data: bool) -> str | None:
    """Return a warning if this node runs as a single broker although its options suggest a larger cluster.

    Raises StartError instead if the options certainly describe a larger cluster, and the node has no data yet. Bitnami's
    variables and Debezium's node id count as evidence, even if they configure nothing. `options` must include the
    `cluster_overrides`.
    """
    ignored = bitnami_options(environment)
    if not node_id({**ignored, **options}):
        ignored["node.id"] = debezium_node_id(environment)
    others = other_nodes({**ignored, **options})
    if others is None:
        return None
    if others.option not in options:
        why = f"{others.why}. This image ignores KAFKA_CFG_* variables, so rename them to KAFKA_*"
    elif others.is_certain:
        why = f"{others.why}. For a single broker, remove that option"
    else:
        why = others.why
    why += f". For several brokers, {_CURE}"
    if others.prevents_start(has_data=has_data):
        raise StartError(why)
    return why


def _by_name(listeners: list[str]) -> dict[str, str]:
    return {each.partition(":")[0].upper(): each for each in listeners}
