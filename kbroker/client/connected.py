"""The clients that are connected to a cluster, their load, and the quota that would halve it."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Any, NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.client.survey import fenced_brokers
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.own import ConnectedClient, DescribeClientsRequest, DescribeClientsResponse

BYTE_RATES = ("producer_byte_rate", "consumer_byte_rate")
REQUEST_TIME = "request_percentage"
# A client that moves records gets a limit of request time too only if it takes so many percent of a broker's loop.
BUSY_PERCENT = 10
# Below both of these, half of what a client used in some seconds is no limit that it could work with.
LIGHT_BYTES_PER_SECOND, LIGHT_PERCENT = 10 << 10, 1
# A quota lets a client send in bursts. From this share of pauses on, a measurement may see only the time between two.
HELD_BACK_SHARE = 0.5
IDLE_LIMITS = [f"{key}=1MiB" for key in BYTE_RATES]


class Listing(NamedTuple):
    """The clients, the busiest first, and a sentence for each broker whose clients are not all among them."""

    rows: list[dict[str, Any]]
    gaps: list[str]


class Quota(NamedTuple):
    """The proposed quota of one client."""

    names: dict[str, str | None]  # by kind of entity, as `quota set` spells it; None: the default
    limits: list[str]


async def list_clients(cluster: Cluster, seconds: int) -> Listing:
    """Let all brokers measure for the same seconds."""

    async def ask(node: int) -> DescribeClientsResponse | None:
        if not (await cluster.broker(node)).offers(DescribeClientsRequest):
            return None
        async with cluster.unshared(node) as connection:
            response: DescribeClientsResponse = await connection.ask(
                DescribeClientsRequest(interval_ms=1000 * seconds),
                within=seconds + cluster.short_wait_seconds,
            )
        if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            response.error_message = "listing clients needs DESCRIBE on the cluster"
            raise_error(response)
        return response

    await cluster.metadata([])
    missing = dict.fromkeys(await fenced_brokers(cluster), "it is down or fenced")
    responses = await cluster.ask_each(list(cluster.brokers), ask)
    missing |= {node: f"it is silent ({error})" for node, error in cluster.silent.items()}
    gaps, found = [], {}
    for node, response in responses.items():
        if response is None:
            missing[node] = "it is too old (before kbroker 0.20), or no kbroker"
        elif response.error_code:
            missing[node] = response.error_message or f"error {response.error_code}"
        else:
            missing.pop(node, None)
            found[node] = response.clients
            if response.left_out:
                gaps.append(
                    f"broker {node} lists only its {len(response.clients):,} busiest clients, "
                    f"and leaves out {response.left_out:,}"
                )
    gaps += [f"the clients of broker {node} are missing: {why}" for node, why in sorted(missing.items())]
    return Listing(rows_of(found), gaps)


def rows_of(by_broker: Mapping[int, Iterable[ConnectedClient]]) -> list[dict[str, Any]]:
    """Add up each client over the brokers. `quota` is the proposed `Quota`, or None."""
    parts: dict[tuple[Any, ...], dict[int, ConnectedClient]] = defaultdict(dict)
    # A quota counts all addresses of a user and client id together, and each broker by itself.
    usage: dict[tuple[Any, ...], dict[int, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    pauses: dict[tuple[Any, ...], float] = defaultdict(float)
    for node, clients in by_broker.items():
        for each in clients:
            parts[*_entity(each), each.software, each.version, each.address][node] = each
            usage[_entity(each)][node].update(
                {key: getattr(each, key) for key in (*BYTE_RATES, REQUEST_TIME)}
            )
            pauses[_entity(each)] = max(pauses[_entity(each)], each.throttled_share)
    rows = []
    for some in parts.values():
        clients = list(some.values())
        first, throttled = clients[0], max(each.throttled_share for each in clients)
        quota, note = _proposal(first, usage[_entity(first)].values(), pauses[_entity(first)])
        rows.append(
            {
                "user": first.user and first.user + "…" * first.is_user_shortened,
                "client_id": first.client_id + "…" * first.is_client_id_shortened,
                "software": first.software or None,
                "version": first.version or None,
                "address": first.address,
                "connections": sum(each.connections for each in clients),
                "bytes_in_per_second": round(sum(each.received_bytes for each in clients)),
                "bytes_out_per_second": round(sum(each.sent_bytes for each in clients)),
                "requests_per_second": round(sum(each.requests for each in clients), 1),
                "throttled_percent": round(100 * throttled),
                "brokers": sorted(some),
                "is_shortened": first.is_user_shortened or first.is_client_id_shortened,
                "quota": quota,
                "quota_note": note,
            }
        )
    return sorted(rows, key=_rank)


def _entity(client: ConnectedClient) -> tuple[Any, ...]:
    return client.user, client.client_id, client.is_user_shortened, client.is_client_id_shortened


def _rank(row: Mapping[str, Any]) -> tuple[Any, ...]:
    load = row["bytes_in_per_second"] + row["bytes_out_per_second"]
    return -load, -row["throttled_percent"], -row["connections"], row["client_id"], row["address"]


def _half_of(usages: Collection[Mapping[str, float]]) -> list[str]:
    """Return the limits that halve a client's usage on the broker where it uses most."""
    limits = []
    for key in BYTE_RATES:
        if most := max(each[key] for each in usages):
            half = max(int(most / 2), 1)
            limits.append(f"{key}={half >> 10}KiB" if half >= 10 << 10 else f"{key}={half}")
    percent = max(each[REQUEST_TIME] for each in usages)
    if percent >= BUSY_PERCENT or (percent and not limits):
        limits.append(f"{REQUEST_TIME}={percent / 2:.2g}")
    return limits


def _is_light(usage: Mapping[str, float]) -> bool:
    has_few_records = all(usage[key] < LIGHT_BYTES_PER_SECOND for key in BYTE_RATES)
    return has_few_records and usage[REQUEST_TIME] < LIGHT_PERCENT


def _proposal(
    client: ConnectedClient, usages: Collection[Mapping[str, float]], throttled_share: float
) -> tuple[Quota | None, str | None]:
    """Return a quota, and a warning. A quota of both names outranks all others."""
    if client.user is None:
        return None, "no quota applies to a client before its login"
    limits = _half_of(usages)
    if throttled_share >= HELD_BACK_SHARE or (throttled_share and not limits):
        return None, "a quota already holds this client back: find it with `kbroker quota list`, and lower it"
    if client.has_byte_limit and not limits:
        return None, "this client is idle and already has a quota, which `kbroker quota list` shows"
    names: dict[str, str | None] = {}
    notes = []
    if limits and all(map(_is_light, usages)):
        notes.append("this client causes almost no load now, so raise the limit to what it needs when busy")
    for kind, name, is_unusable in (
        ("user", client.user, client.is_user_shortened or client.user.startswith("User:")),
        ("client-id", client.client_id, client.is_client_id_shortened),
    ):
        if is_unusable or name in ("", "*", "<default>") or "\0" in name:
            noun = kind.replace("-", " ")
            names[kind] = None
            notes.append(
                f"the command cannot name this {noun}, so it limits each {noun} without its own quota"
            )
        else:
            names[kind] = name
    return Quota(names, limits or IDLE_LIMITS), "; ".join(notes) or None
