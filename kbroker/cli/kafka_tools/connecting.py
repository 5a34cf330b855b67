"""Defines the connection flags that the tools share, and runs a tool once the cluster is reachable."""

from __future__ import annotations

import asyncio
import contextlib
import os
from argparse import Namespace
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

from kbroker.cli import common
from kbroker.cli.advice.fixes import say
from kbroker.cli.common import Failure, Session
from kbroker.cli.connecting.client_settings import load_properties
from kbroker.cli.connecting.indirect_options import resolved
from kbroker.cli.kafka_tools.flags import Parser, warn
from kbroker.client.cluster import Cluster
from kbroker.client.errors import Disconnected, TlsRefused, Unreachable

# Kafka's admin client waits this long for a broker. Docker Compose files rely on the wait, because they create
# topics while the broker is still starting.
TIMEOUT_OPTION, TIMEOUT_MS = "default.api.timeout.ms", 60_000
PAUSE_SECONDS = 0.1
# The client properties that the tools read directly, as opposed to the properties that configure the connection.
_OF_TOOLS = (
    TIMEOUT_OPTION,
    "group.id",
    "enable.auto.commit",
    "auto.offset.reset",
    "isolation.level",
    "allow.auto.create.topics",
    "acks",
    "compression.type",
)


def client_parser(tool: str, description: str, *, config_flags: Sequence[str] = ()) -> Parser:
    """Return a parser that has the connection flags. `config_flags` are aliases for --command-config."""
    parser = Parser(tool, description)
    parser.flag(
        "--bootstrap-server", "--broker-list", "-b", metavar="HOST:PORT", help="default: localhost:9092"
    )
    parser.flag("--command-config", *config_flags, type=Path, metavar="FILE", help="a client properties file")
    # Kafka's tools do not have --tls and the flags after it. They are accepted because the shared error messages in
    # cli/advice/fixes.py suggest them.
    parser.switch("--tls", help="connect with TLS")
    parser.flag("--ca", type=Path, metavar="FILE", help="the certificates to trust, in PEM format")
    parser.flag("--cert", type=Path, metavar="FILE", help="the client's certificate chain, in PEM format")
    parser.flag("--key", type=Path, metavar="FILE", help="the client's private key, in PEM format")
    parser.flag(
        "--sasl-user", metavar="NAME", help="log in as this user, with the password in $KBROKER_PASSWORD"
    )
    parser.flag("--sasl-mechanism", metavar="NAME", help="default: SCRAM-SHA-512")
    parser.unsupported(
        "--zookeeper",
        "--bootstrap-controller",
        cure="Specify the broker's address with --bootstrap-server HOST:PORT",
    )
    return parser


def client_properties(flags: Namespace) -> dict[str, str]:
    """Return the client properties from --command-config and --command-property.

    Config provider placeholders are resolved only in the properties that the tools read directly. Placeholders in
    connection properties are resolved later, by `run`.
    """
    properties = load_properties(flags.command_config) | dict(getattr(flags, "command_property", ()))
    return properties | resolved(properties, _OF_TOOLS, os.environ)


def run(
    flags: Namespace,
    action: Callable[[Cluster, Namespace], Awaitable[None]],
    *,
    properties: Mapping[str, str] | None = None,
    wait_ms: int | None = None,
    brokers: int = 1,
) -> None:
    """Wait until the cluster has at least `brokers` brokers, and then run `action`.

    `properties` defaults to `client_properties(flags)`, and `wait_ms` defaults to the `default.api.timeout.ms`
    property.
    """
    if properties is None:
        properties = client_properties(flags)
    seconds = (_timeout_ms(properties) if wait_ms is None else wait_ms) / 1000

    async def subcommand(session: Session) -> None:
        async with contextlib.aclosing(session.cluster()) as cluster:
            await _wait_for(cluster, brokers, seconds)
            await action(cluster, flags)

    connection = {
        name: getattr(flags, name)
        for name in common.CONNECTION_OPTIONS
        if name not in ("bootstrap", "profile")
    }
    connection |= {"bootstrap": flags.bootstrap_server, "properties": properties}
    common.run(subcommand, connection, "text", is_kafka_tool=True)


def _timeout_ms(properties: Mapping[str, str]) -> int:
    text = properties.get(TIMEOUT_OPTION, str(TIMEOUT_MS)).strip()
    if not text.isdecimal():
        raise Failure(f"{TIMEOUT_OPTION}={text} is invalid. Specify a number of milliseconds")
    return int(text)


async def _wait_for(cluster: Cluster, brokers: int, seconds: float) -> None:
    clock = asyncio.get_running_loop().time
    deadline = clock() + seconds
    reported = None
    while problem := await _why_not_ready(cluster, brokers):
        if clock() >= deadline:
            raise Failure(problem)
        if problem != reported:
            warn(f"Waiting up to {seconds:g} s: {problem}")
            reported = problem
        await asyncio.sleep(PAUSE_SECONDS)


async def _why_not_ready(cluster: Cluster, brokers: int) -> str | None:
    try:
        found = len((await cluster.metadata([])).brokers)
    except TlsRefused:
        raise
    except (Unreachable, Disconnected) as error:
        return say(error)
    return f"expected {brokers} brokers but found only {found}" if found < brokers else None
