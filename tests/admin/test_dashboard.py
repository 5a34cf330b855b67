"""The queries of the Grafana dashboard, asked of a real Prometheus."""

from __future__ import annotations

import json
import re
import sys
from datetime import UTC, datetime
from string import Template

import pytest

from tests.admin.conftest import OPTIONS, connect, fetch, produce, tls_options
from tests.support import raw_groups
from tests.support.inside import Broker
from tests.support.peers import Endpoint
from tests.support.prometheus import FILES, scraping
from tests.support.raw_share import Queue
from tests.support.tiered_broker import tiering_options

pytestmark = pytest.mark.slow

DASHBOARD = json.loads((FILES / "dashboard.json").read_text())
VARIABLES = {"instance": "127.0.0.1:.*", "topic": "orders", "__rate_interval": "5m"}


def queries():
    """Yield each query of a variable or a panel, with the labels that the dashboard takes from its result."""
    for variable in DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            query, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            yield query, {label}
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", ()):
            yield target["expr"], set(re.findall(r"{{(\w+)}}", target.get("legendFormat", "")))


@pytest.mark.skipif(sys.platform != "linux", reason="the metrics of the process come from /proc")
def test_each_query_returns_data_with_the_labels_of_its_legend(tmp_path):
    options = OPTIONS | tls_options(tmp_path, datetime(2099, 1, 1, tzinfo=UTC))
    options |= tiering_options(tmp_path / "bucket")
    with (
        scraping(1, tmp_path) as [prometheus],
        Broker(options | {"kbroker.admin.port": prometheus.admin_port}) as broker,
        connect(broker) as client,
        Queue(Endpoint(broker.bootstrap_servers), "jobs") as queue,
    ):
        client.create("orders", remote_storage_enable="true")
        produce(client, "orders")
        raw_groups.commit(client, "billing", {("orders", 0): 1}, raw_groups.join(client, "billing"))
        queue.produce(1)
        queue.worker().take()
        prometheus.wait_for_scrapes()
        produce(client, "orders")
        fetch(client, "orders")

        for query, labels in queries():
            found = prometheus.wait_for(Template(query).substitute(VARIABLES))
            assert labels <= found[0]["metric"].keys(), query
