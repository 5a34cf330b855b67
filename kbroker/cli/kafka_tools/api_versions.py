"""kafka-broker-api-versions prints each broker's API versions. Health checks often run it only for its exit status."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence

from kbroker.cli.advice.fixes import say
from kbroker.cli.kafka_tools.connecting import client_parser, run
from kbroker.cli.terminal.output import printable
from kbroker.client.cluster import Cluster
from kbroker.client.errors import Unreachable
from kbroker.protocol.messages import APIS, OWN_KEYS_FROM


def main(args: Sequence[str]) -> None:
    """Run the tool. Like Kafka's tool, it fails immediately if no broker is reachable."""
    parser = client_parser("kafka-broker-api-versions", "Print the APIs and versions of each broker.")
    run(parser.read(args), print_versions, wait_ms=0)


async def print_versions(cluster: Cluster, flags: Namespace) -> None:
    """Print the APIs of each broker, with their versions."""
    for broker in (await cluster.metadata([])).brokers:
        node = printable(
            f"{broker.host}:{broker.port} (id: {broker.node_id} rack: {broker.rack or 'null'} isFenced: false)"
        )
        try:
            versions = (await cluster.broker(broker.node_id)).versions
        except Unreachable as error:
            # Report an unreachable broker without failing, so that health checks pass. A broker in a container often
            # advertises an address that is reachable only from the host.
            print(f"{node} -> ERROR: {printable(say(error))}")
            continue
        lines = ",\n".join(_api_line(key, *versions[key]) for key in sorted(versions) if key < OWN_KEYS_FROM)
        print(f"{node} -> (\n{lines}\n)")


def _api_line(key: int, oldest: int, newest: int) -> str:
    span = str(newest) if oldest == newest else f"{oldest} to {newest}"
    if key not in APIS:
        return f"\tUNKNOWN({key}): {span}"
    return f"\t{APIS[key][1]}({key}): {span} [usable: {newest}]"
