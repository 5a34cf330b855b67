"""`kbroker completion SHELL`, and the completion of verbs and names. A shell waits: what is slow gives nothing."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import get_completion_class

from kbroker.cli.common import CONNECTION_OPTIONS, reach_of, stdout_written

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.client.settings import ClientSettings

VARIABLE = "_KBROKER_COMPLETE"
# Somebody has pressed Tab and waits.
ANSWER_SECONDS_MAX = 1.0

INSTALL = {
    "bash": 'eval "$(kbroker completion bash)"    # in ~/.bashrc',
    "zsh": 'eval "$(kbroker completion zsh)"     # in ~/.zshrc',
    "fish": "kbroker completion fish > ~/.config/fish/completions/kbroker.fish",
}
# Lines of click's scripts for bash and zsh, which put a space after the NAME= of a config. Fish puts none.
_NO_SPACE_AFTER_EQUALS = {
    "COMPREPLY+=($value)": "COMPREPLY+=($value); [[ $value == *= ]] && compopt -o nospace 2>/dev/null",
    "compadd -U -V unsorted -a completions": "compadd -U -V unsorted -- ${completions:#*=}; "
    "compadd -U -V unsorted -S '' -- ${(M)completions:#*=}",
}


@click.command(
    epilog="\b\nTo enable completion in every new shell:\n"
    + "\n".join(f"  {line}" for line in INSTALL.values()),
)
@click.argument("shell", type=click.Choice(list(INSTALL)))
def completion(shell: str) -> None:
    """Print the Tab completion script for a shell.

    It completes subcommands, options, and the names of topics, groups, subjects, profiles, configs and ACL
    operations.

    \b
    Examples:
      kbroker completion bash
    """
    from kbroker.cli import main

    kind = get_completion_class(shell)
    assert kind is not None
    script = kind(main, {}, "kbroker", VARIABLE).source()
    for line, replacement in _NO_SPACE_AFTER_EQUALS.items():
        script = script.replace(line, replacement)
    with stdout_written():
        click.echo(script)


def configs_of(kind: str | None, incomplete: str) -> list[str]:
    """Names of the configs of a "topic", "broker" or "group" that begin so. No cluster is asked."""
    from kbroker.config.broker import BROKER_OPTIONS
    from kbroker.config.groups import GROUP_OPTIONS
    from kbroker.config.topics import TOPIC_OPTIONS

    options = {"topic": TOPIC_OPTIONS, "broker": BROKER_OPTIONS, "group": GROUP_OPTIONS}.get(kind or "", {})
    return sorted(name for name, each in options.items() if name.startswith(incomplete) and not each.internal)


def topics_of(params: Mapping[str, Any], incomplete: str) -> list[str]:
    """Topics that begin so; none when the cluster does not answer at once."""
    return _names(params, incomplete, partial(_ask_cluster, ask=_topics))


def groups_of(params: Mapping[str, Any], incomplete: str) -> list[str]:
    """Groups that begin so; none when the cluster does not answer at once."""
    return _names(params, incomplete, partial(_ask_cluster, ask=_groups))


def subjects_of(params: Mapping[str, Any], incomplete: str) -> list[str]:
    """Subjects that begin so; none when the schema registry does not answer at once."""
    from kbroker.cli.registry_option import required_registry

    async def ask(reach: ClientSettings) -> list[str]:
        with closing(required_registry(reach, params.get("schema_registry"))) as registry:
            async with asyncio.timeout(ANSWER_SECONDS_MAX):
                # A shell's script reads one name from each line.
                return [name for name in await registry.subjects() if name.isprintable()]

    return _names(params, incomplete, ask)


def _names(params: Mapping[str, Any], incomplete: str, ask: Any) -> list[str]:
    from kbroker.client.errors import ClientError
    from kbroker.errors import KafkaError

    connection = {name: params.get(name) for name in CONNECTION_OPTIONS}
    connection["by_variable"] = connection["bootstrap"] == os.environ.get("KBROKER_BOOTSTRAP", "")
    try:
        names = asyncio.run(ask(reach_of(connection)))
    except (ClientError, KafkaError, TimeoutError, click.UsageError, KeyboardInterrupt):
        return []  # a half-typed line is no place for a sentence
    return sorted(name for name in names if name.startswith(incomplete))


async def _ask_cluster(reach: ClientSettings, ask: Any) -> list[str]:
    from kbroker.client.cluster import Cluster

    async with (
        asyncio.timeout(ANSWER_SECONDS_MAX),
        Cluster(reach.bootstrap, reach.context(), sasl=reach.sasl, retry_seconds=0) as cluster,
    ):
        names: list[str] = await ask(cluster)
        return names


async def _topics(cluster: Cluster) -> list[str]:
    answer = await cluster.metadata(None)
    return [topic.name or "" for topic in answer.topics if not topic.is_internal]


async def _groups(cluster: Cluster) -> list[str]:
    from kbroker.client.groups import list_groups

    return [group.group_id for group in await list_groups(cluster)]
