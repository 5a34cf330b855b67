"""The clients that are connected to a cluster, with their load, topics and groups."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from kbroker.client.admin.survey import fenced_brokers
from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.client.monitoring.health import some
from kbroker.client.monitoring.quota_proposals import BYTE_RATES, QuotaProposals
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.own import ConnectedClient, DescribeClientsRequest, DescribeClientsResponse
from kbroker.text.sizes import size_text


class Listing(NamedTuple):
    """The connected clients, the busiest first, and messages that explain why the list may be incomplete."""

    rows: list[dict[str, Any]]
    # A message for each broker whose clients are not all listed.
    gaps: list[str]
    # Messages that explain why the clients' topics or groups may be incomplete.
    topic_gaps: list[str]
    # How long a client's topic or group stays listed after the client last used it, or None if no broker tracks this.
    window_seconds: int | None


async def list_clients(cluster: Cluster, seconds: int, topic: str | None = None) -> Listing:
    """List the clients with their load, which all brokers measure concurrently for `seconds`.

    With `topic`, list only the clients that write or read that topic.
    """

    async def ask(node: int) -> DescribeClientsResponse | None:
        if not (await cluster.broker(node)).offers(DescribeClientsRequest):
            return None
        async with cluster.unshared(node) as connection:
            response: DescribeClientsResponse = await connection.ask(
                DescribeClientsRequest(interval_ms=1000 * seconds),
                within=seconds + cluster.short_wait_seconds,
            )
        if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            response.error_message = "listing clients requires DESCRIBE on the cluster"
            raise_error(response)
        return response

    # Raise an error for a mistyped or unauthorized topic, which would otherwise look like an unused topic.
    await (cluster.metadata([]) if topic is None else cluster.topic(topic))
    missing = dict.fromkeys(await fenced_brokers(cluster), "it is down or fenced")
    responses = await cluster.ask_each(list(cluster.brokers), ask)
    missing |= {node: f"it is not responding ({error})" for node, error in cluster.silent.items()}
    gaps, found, windows = [], {}, {}
    for node, response in responses.items():
        if response is None:
            missing[node] = "it is too old (before kbroker 0.20), or is not kbroker"
        elif response.error_code:
            missing[node] = response.error_message or f"error {response.error_code}"
        else:
            missing.pop(node, None)
            found[node], windows[node] = response.clients, response.window_ms // 1000
            if response.left_out:
                gaps.append(
                    f"broker {node} lists only its {len(response.clients):,} busiest clients, and omits "
                    f"{response.left_out:,}"
                )
    gaps += [
        f"the clients of broker {node} could not be listed: {why}" for node, why in sorted(missing.items())
    ]
    rows = rows_of(found)
    chosen = rows if topic is None else _using(topic, rows)
    return Listing(
        chosen, gaps, _topic_gaps(rows, windows), min(filter(None, windows.values()), default=None)
    )


def rows_of(by_broker: Mapping[int, Iterable[ConnectedClient]]) -> list[dict[str, Any]]:
    """Return one row per client, summed over all brokers. A row's `quota` is the proposed `Quota`, or None."""
    parts: dict[tuple[Any, ...], dict[int, ConnectedClient]] = defaultdict(dict)
    for node, clients in by_broker.items():
        for each in clients:
            parts[*_names(each), each.software, each.version, each.address][node] = each
    ranked = sorted(((_row(part), part) for part in parts.values()), key=lambda each: _rank(each[0]))
    proposals = QuotaProposals()
    for row, part in ranked:
        proposals.add(row, part)
    for row, part in ranked:
        row["quota"], row["quota_note"] = proposals.propose(row, part[min(part)])
    return [row for row, _ in ranked]


def limits_in_words(limits: Mapping[str, float]) -> str:
    """Return a client's present quota, such as "producer_byte_rate 1.0 MiB/s"."""
    return ", ".join(
        f"{key} {size_text(int(value))}/s" if key in BYTE_RATES else f"{key} {value:g}"
        for key, value in limits.items()
    )


def _using(topic: str, rows: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows of the clients that write or read `topic`.

    The topic is moved to the front of each row's lists, because tables show only the first names.
    """
    keys = ("written_topics", "read_topics")
    return [
        row | {key: sorted(row[key], key=lambda name: name != topic) for key in keys}
        for row in rows
        if any(topic in row[key] for key in keys)
    ]


def _topic_gaps(rows: Iterable[Mapping[str, Any]], windows: Mapping[int, int]) -> list[str]:
    gaps = [
        f"broker {node} does not report its clients' topics and groups: it is older than kbroker 0.21"
        for node, seconds in sorted(windows.items())
        if not seconds
    ]
    if truncated := [
        f"{row['client_id'] or 'a client'} at {row['address']}" for row in rows if row["has_unlisted_uses"]
    ]:
        gaps.append(
            f"a broker reached its tracking limit, so it lists only some of the topics and groups of {some(truncated)}"
        )
    return gaps


def _row(by_broker: Mapping[int, ConnectedClient]) -> dict[str, Any]:
    clients = list(by_broker.values())
    first = clients[0]
    user, client_id = _names(first)
    return {
        "user": user,
        "client_id": client_id,
        "software": first.software or None,
        "version": first.version or None,
        "address": first.address,
        "connections": sum(each.connections for each in clients),
        "bytes_in_per_second": round(sum(each.received_bytes for each in clients)),
        "bytes_out_per_second": round(sum(each.sent_bytes for each in clients)),
        "requests_per_second": round(sum(each.requests for each in clients), 1),
        "throttled_percent": round(100 * max(each.throttled_share for each in clients)),
        "brokers": sorted(by_broker),
        "is_shortened": first.is_user_shortened or first.is_client_id_shortened,
        "written_topics": sorted({name for each in clients for name in each.written_topics}),
        "read_topics": sorted({name for each in clients for name in each.read_topics}),
        "groups": sorted({name for each in clients for name in each.groups}),
        "has_unlisted_uses": any(each.has_unlisted_uses for each in clients),
        "limits": {limit.key: limit.value for each in clients for limit in each.limits},
    }


def _names(client: ConnectedClient) -> tuple[str | None, str]:
    """Return the user and the client id. A name that the broker has truncated ends with an ellipsis."""
    user = client.user and client.user + "…" * client.is_user_shortened
    return user, client.client_id + "…" * client.is_client_id_shortened


def _rank(row: Mapping[str, Any]) -> tuple[Any, ...]:
    load = row["bytes_in_per_second"] + row["bytes_out_per_second"]
    return -load, -row["throttled_percent"], -row["connections"], row["client_id"], row["address"]
