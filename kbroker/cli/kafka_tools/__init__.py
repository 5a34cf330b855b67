"""Replacements for Kafka's command-line tools, with the same names and flags.

Run a tool with `python -m kbroker.cli.kafka_tools TOOL ARGS...`. Each tool's module translates its flags into calls to
`kbroker.client`, and prints in Kafka's format. Only the requested tool's module is imported, because health checks run
these tools every second.

- A tool's module is named after the tool: `topics` is kafka-topics, and `api_versions` is kafka-broker-api-versions. In
  this module, `TOOLS` lists them, and `REPLACEMENTS` has the advice for the tools that kbroker does not provide.
- `flags` parses flags as Kafka's tools do. `connecting` defines the connection flags, and waits for the cluster.
- `group_offsets` implements --reset-offsets and --delete-offsets for kafka-consumer-groups.
- `formatter` prints the records of kafka-console-consumer, and `tables` prints tables.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.terminal.error_layout import for_stderr
from kbroker.cli.terminal.output import did_you_mean, printable
from kbroker.client.errors import ClientError

# Maps each tool's name to the module in this package that implements the tool as `main(args)`.
TOOLS = {
    "kafka-topics": "topics",
    "kafka-broker-api-versions": "api_versions",
    "kafka-cluster": "cluster",
    "kafka-configs": "configs",
    "kafka-console-producer": "console_producer",
    "kafka-console-consumer": "console_consumer",
    "kafka-consumer-groups": "consumer_groups",
    "kafka-groups": "groups",
    "kafka-share-groups": "share_groups",
    "kafka-transactions": "transactions",
    "kafka-storage": "storage",
    "cub": "cub",
}

_FROM_KAFKA = "run it from Apache Kafka's image or download, with this broker's address"
_NO_ZOOKEEPER = "use kafka-topics or kafka-configs, because kbroker stores nothing in ZooKeeper"

# Maps each Kafka tool that kbroker does not provide to advice on what to use instead.
REPLACEMENTS = {
    "connect-distributed": _FROM_KAFKA,
    "connect-mirror-maker": _FROM_KAFKA,
    "connect-plugin-path": "run it where Kafka Connect is installed",
    "connect-standalone": _FROM_KAFKA,
    "kafka-acls": "manage ACLs with the allow, deny, list and remove subcommands of `kbroker acl`",
    "kafka-client-metrics": _FROM_KAFKA,
    "kafka-console-share-consumer": _FROM_KAFKA,
    "kafka-consumer-perf-test": _FROM_KAFKA,
    "kafka-delegation-tokens": "use TLS with client certificates, because delegation tokens are not supported",
    "kafka-delete-records": "use `kbroker topic delete-records TOPIC --before OFFSET`",
    "kafka-dump-log": "use `kbroker dump-log FILE`",
    "kafka-e2e-latency": _FROM_KAFKA,
    "kafka-features": _FROM_KAFKA,
    "kafka-get-offsets": "use `kbroker topic describe TOPIC`",
    "kafka-jmx": "use the Prometheus metrics, because JMX is not supported",
    "kafka-leader-election": f"use `kbroker cluster elect-leaders`, or {_FROM_KAFKA}",
    "kafka-log-dirs": "use `kbroker topic size` and `kbroker cluster status`",
    "kafka-metadata-quorum": "use `kbroker cluster status`, and kafka-broker-api-versions for a health check",
    "kafka-metadata-shell": "use `kafka-topics --describe` and `kafka-configs --describe`",
    "kafka-mirror-maker": _FROM_KAFKA,
    "kafka-producer-perf-test": _FROM_KAFKA,
    "kafka-reassign-partitions": (
        f"use `kbroker cluster balance`, `cluster remove` or `topic alter --replication-factor`, or {_FROM_KAFKA}"
    ),
    "kafka-replica-verification": _FROM_KAFKA,
    "kafka-run-class": _FROM_KAFKA,
    "kafka-server-start": "use `kbroker start --config FILE`",
    "kafka-server-stop": "send SIGTERM to the broker, as `docker stop` does",
    "kafka-share-consumer-perf-test": _FROM_KAFKA,
    "kafka-streams-application-reset": _FROM_KAFKA,
    "kafka-streams-groups": f"use the subcommands of `kbroker group`, or {_FROM_KAFKA}",
    "kafka-verifiable-consumer": _FROM_KAFKA,
    "kafka-verifiable-producer": _FROM_KAFKA,
    "kafka-verifiable-share-consumer": _FROM_KAFKA,
    "trogdor": _FROM_KAFKA,
    "zookeeper-security-migration": _NO_ZOOKEEPER,
    "zookeeper-shell": _NO_ZOOKEEPER,
}

# All tool names that `main` recognizes, without ".sh". The container image has a launcher for each name.
NAMES = (*TOOLS, *REPLACEMENTS)


def main(argv: Sequence[str]) -> int:
    """Run the tool named by `argv[0]`, and return its exit status. A failure is printed on stderr and returns 1."""
    if not argv or argv[0].startswith("-"):
        return _fail("kbroker", f"the first argument must be a tool name: {', '.join(TOOLS)}")
    name = argv[0].removesuffix(".sh")
    if name in REPLACEMENTS:
        return _fail(name, f"not part of kbroker. Instead, {REPLACEMENTS[name]}")
    if name not in TOOLS:
        return _fail(name, f"there is no such tool{did_you_mean(name, TOOLS, otherwise=', '.join(TOOLS))}")
    try:
        importlib.import_module(f"{__name__}.{TOOLS[name]}").main(argv[1:])
    except click.exceptions.Exit as ended:
        return ended.exit_code
    except (click.ClickException, ClientError) as error:
        return _fail(name, say(error))
    return 0


def _fail(name: str, message: str) -> int:
    print(for_stderr(printable(f"{name}: {message}")), file=sys.stderr)
    return 1
