"""Proposes a quota that would halve a connected client's load, with warnings about its side effects.

A quota applies to a user and a client id, regardless of address, software or topic. It limits every client with these
names, and applications that set no client id share their library's default. So a proposal lists the other clients that
it would affect.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from itertools import product
from typing import Any, NamedTuple

from kbroker.client.monitoring.health import some
from kbroker.protocol.messages.own import ConnectedClient

BYTE_RATES = ("producer_byte_rate", "consumer_byte_rate")
REQUEST_TIME = "request_percentage"
# If a byte rate is proposed, request_percentage is proposed too only if the client uses at least this percentage of a
# broker's event loop.
BUSY_PERCENT = 10
# Usage below these values is not halved, because half of such a small load would stall the client.
LIGHT_BYTES_PER_SECOND, LIGHT_PERCENT = 10 << 10, 1
# No quota is proposed for a client that is throttled for at least this fraction of the time. It sends in bursts, and
# the measurement may fall between two bursts.
HELD_BACK_FRACTION = 0.5
IDLE_LIMITS = [f"{key}=1MiB" for key in BYTE_RATES]
# The number of other clients that a warning lists by name. The remaining clients are only counted.
NAMED_MAX = 3

_LIBRARY_DEFAULT_ID = re.compile(
    r"rdkafka|sarama|kgo|kafkajs|console-(producer|consumer)|(producer|(kafka-python|aiokafka)(-producer)?)-[0-9.]+"
)

Row = Mapping[str, Any]  # a row from `connected_clients.rows_of`
Entity = tuple[str | None, str]  # the user and the client id of a row


class Quota(NamedTuple):
    """The proposed quota of one client."""

    names: dict[str, str | None]  # names by entity type, as in `quota set`; None means the default entity
    limits: list[str]


class QuotaProposals:
    """Collects all rows of a client listing with `add`, the busiest first, and then proposes a quota for each row."""

    def __init__(self) -> None:
        # Usage is tracked as a quota counts it: summed over all addresses of a user and client id, but separately per
        # broker.
        self._usage: dict[Entity, dict[int, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
        self._throttled_share: dict[Entity, float] = defaultdict(float)
        # The rows by (user, client id). None in a key matches any user or client id.
        self._rows_by_names: dict[tuple[str | None, ...], list[Row]] = defaultdict(list)

    def add(self, row: Row, by_broker: Mapping[int, ConnectedClient]) -> None:
        """Add a client's row, and its usage on each broker."""
        if row["user"] is None:
            return
        entity = row["user"], row["client_id"]
        for node, each in by_broker.items():
            self._usage[entity][node].update({key: getattr(each, key) for key in (*BYTE_RATES, REQUEST_TIME)})
            self._throttled_share[entity] = max(self._throttled_share[entity], each.throttled_share)
        for names in product((row["user"], None), (row["client_id"], None)):
            self._rows_by_names[names].append(row)

    def propose(self, row: Row, client: ConnectedClient) -> tuple[Quota | None, str | None]:
        """Return a quota and its warning, or None and the reason why no quota is proposed.

        The quota specifies both the user and the client id, because such a quota takes precedence over all others. A name
        that cannot be written in a command is replaced with the default entity.
        """
        if client.user is None:
            return None, "quotas do not apply to a client that has not logged in yet"
        entity = row["user"], row["client_id"]
        usages, throttled_share = self._usage[entity].values(), self._throttled_share[entity]
        limits, is_idle = _half_of(usages), not any(any(each.values()) for each in usages)
        if throttled_share >= HELD_BACK_FRACTION or (throttled_share and is_idle):
            return None, "this client is already throttled by a quota"
        if client.has_byte_limit and is_idle:
            return None, "this client is idle and already has a quota"
        if not (limits or is_idle):
            return None, "this client is almost idle, so a quota of half its current load would stall it"
        names = {
            "user": None
            if client.is_user_shortened or client.user.startswith("User:")
            else _nameable(client.user),
            "client-id": None if client.is_client_id_shortened else _nameable(client.client_id),
        }
        return Quota(names, limits or IDLE_LIMITS), "; ".join(self._warnings(row, names)) or None

    def _warnings(self, row: Row, names: Mapping[str, str | None]) -> Iterable[str]:
        for noun in (kind.replace("-", " ") for kind, name in names.items() if name is None):
            yield (
                f"this {noun} cannot be written in a command, so the proposed command sets the default "
                f"quota, which limits each {noun} that has no quota of its own"
            )
        matched = self._rows_by_names[tuple(names.values())]
        if len(matched) > 1:
            others = [_client_in_words(each) for each in matched[: NAMED_MAX + 1] if each is not row][
                :NAMED_MAX
            ]
            more = len(matched) - 1 - len(others)
            yield f"the proposed quota also matches {', '.join(others)}" + (
                f" and {more:,} more" if more else ""
            )
        if _LIBRARY_DEFAULT_ID.fullmatch(row["client_id"]):
            yield (
                "this row may represent several applications, because its client id is a library's "
                "default. Give each application its own "
                "client.id, or the quota slows them all"
            )


def uses_in_words(row: Row) -> str:
    """Return a client's first topics and groups, such as "writes invoices; reads orders; group billing"."""
    labels = {"written_topics": "writes", "read_topics": "reads", "groups": "group"}
    return "; ".join(f"{label} {some(row[key])}" for key, label in labels.items() if row[key])


def _client_in_words(row: Row) -> str:
    """Describe a client by its id, its address, and its topics and groups."""
    detail = uses_in_words(row) or row["software"]
    return f"{row['client_id'] or 'a client'} at {row['address']}" + (f" ({detail})" if detail else "")


def _nameable(name: str) -> str | None:
    """Return the name if it can be passed to `quota set`, and otherwise None."""
    return None if name in ("", "*", "<default>") or "\0" in name else name


def _half_of(usages: Collection[Mapping[str, float]]) -> list[str]:
    """Return the quota settings that halve a client's usage on the broker where that usage is highest.

    No limit is returned for usage below LIGHT_BYTES_PER_SECOND or LIGHT_PERCENT.
    """
    limits = []
    for key in BYTE_RATES:
        if (most := max(each[key] for each in usages)) >= LIGHT_BYTES_PER_SECOND:
            half = int(most / 2)
            limits.append(f"{key}={half >> 10}KiB" if half >= 10 << 10 else f"{key}={half}")
    percent = max(each[REQUEST_TIME] for each in usages)
    if percent >= (BUSY_PERCENT if limits else LIGHT_PERCENT):
        limits.append(f"{REQUEST_TIME}={percent / 2:.2g}")
    return limits
