"""The connected clients and their load."""

from __future__ import annotations

from operator import itemgetter

from starlette.responses import Response

from kbroker.client.connected import list_clients
from kbroker.console.page import Page
from kbroker.console.tables import Keys, Order
from kbroker.quota_options import quota_arguments

INTERVAL_SECONDS = 2
NAMES = ("user", "client_id", "software", "address")
NUMBERS = (
    "connections",
    "bytes_in_per_second",
    "bytes_out_per_second",
    "requests_per_second",
    "throttled_percent",
)
# Rows come sorted by load.
KEYS: Keys = {"load": lambda _: 0} | {key: itemgetter(key) for key in NAMES + NUMBERS}


async def list_all(page: Page) -> Response:
    """Measure and list the clients of all brokers."""
    order, wanted = Order.of(page, KEYS), page.text("q").lower()
    found, gaps = await list_clients(page.cluster, INTERVAL_SECONDS)
    chosen = [row for row in found if any(wanted in (row[key] or "").lower() for key in NAMES)]
    rows = page.rows(order.sorted(chosen))
    return page.render(
        "clients.html", rows=rows, order=order, gaps=gaps, seconds=INTERVAL_SECONDS, arguments=quota_arguments
    )
