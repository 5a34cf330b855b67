"""kafka-cluster prints the cluster id, the brokers' endpoints, or the brokers' API versions."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence

from kbroker.cli.kafka_tools.api_versions import print_versions
from kbroker.cli.kafka_tools.connecting import client_parser, run
from kbroker.cli.kafka_tools.tables import print_table
from kbroker.cli.terminal.output import text_of
from kbroker.client.cluster import Cluster


def main(args: Sequence[str]) -> None:
    commands = {"cluster-id": _print_id, "list-endpoints": _print_endpoints, "api-versions": print_versions}
    parser = client_parser(
        "kafka-cluster", "Print the cluster's id, its brokers or their APIs.", config_flags=("--config", "-c")
    )
    parser.add_argument("command", choices=commands)
    parser.ignored("--include-fenced-brokers")
    flags = parser.read(args)
    # The api-versions command is used as a health check, so it fails immediately if no broker is reachable.
    if flags.command == "api-versions":
        run(flags, print_versions, wait_ms=0)
    else:
        run(flags, commands[flags.command])


async def _print_id(cluster: Cluster, flags: Namespace) -> None:
    print(f"Cluster ID: {text_of(cluster.cluster_id)}")


async def _print_endpoints(cluster: Cluster, flags: Namespace) -> None:
    columns = {"ID": 10, "HOST": 1, "PORT": 10, "RACK": 10, "STATE": 10, "ENDPOINT_TYPE": 15}
    rows = [
        (broker.node_id, broker.host, broker.port, broker.rack or "null", "unfenced", "broker")
        for broker in (await cluster.metadata([])).brokers
    ]
    print_table(columns, [dict(zip(columns, row, strict=True)) for row in rows])
