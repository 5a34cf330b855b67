"""The page that lists connected clients with their load, topics and groups."""

from __future__ import annotations

from operator import itemgetter

from starlette.responses import Response

from kbroker.client.monitoring.connected_clients import limits_in_words, list_clients
from kbroker.console.page import Page
from kbroker.console.tables import Keys, Order
from kbroker.text.quota_options import quota_arguments

INTERVAL_SECONDS = 2
NAMES = ("user", "client_id", "software", "address")
NUMBERS = (
    "connections",
    "bytes_in_per_second",
    "bytes_out_per_second",
    "requests_per_second",
    "throttled_percent",
)
# `list_clients` already sorts by load, so the "load" key is a constant that keeps that order.
KEYS: Keys = {"load": lambda _: 0} | {key: itemgetter(key) for key in NAMES + NUMBERS}


async def list_all(page: Page) -> Response:
    """List the clients of all brokers with their measured load, optionally filtered by the `topic` parameter."""
    order, wanted, topic = Order.of(page, KEYS), page.text("q").lower(), page.text("topic") or None
    listing = await list_clients(page.cluster, INTERVAL_SECONDS, topic)
    chosen = [row for row in listing.rows if any(wanted in (row[key] or "").lower() for key in NAMES)]
    return page.render(
        "clients.html",
        rows=page.rows(order.sorted(chosen)),
        order=order,
        listing=listing,
        topic=topic,
        seconds=INTERVAL_SECONDS,
        arguments=quota_arguments,
        limits_in_words=limits_in_words,
    )
