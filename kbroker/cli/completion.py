"""`kbroker completion SHELL`, and the lookups for Tab completion. A lookup that times out returns no names."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

import click
from click.shell_completion import get_completion_class

from kbroker.cli.common import CONNECTION_OPTIONS, client_settings_of, stdout_written

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.client.settings import ClientSettings

VARIABLE = "_KBROKER_COMPLETE"
# The timeout of a lookup. It is short because the user's shell is blocked meanwhile.
RESPONSE_SECONDS_MAX = 1.0

INSTALL = {
    "bash": 'eval "$(kbroker completion bash)"    # in ~/.bashrc',
    "zsh": 'eval "$(kbroker completion zsh)"     # in ~/.zshrc',
    "fish": "kbroker completion fish > ~/.config/fish/completions/kbroker.fish",
}
# Replacements for lines in click's bash and zsh scripts, so that no space is added after completing `NAME=`. Fish needs
# no such fix.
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
    """Return the "topic", "broker" or "group" config names that start with `incomplete`, without asking a cluster."""
    from kbroker.config.broker import BROKER_OPTIONS
    from kbroker.config.groups import GROUP_OPTIONS
    from kbroker.config.topics import TOPIC_OPTIONS

    options = {"topic": TOPIC_OPTIONS, "broker": BROKER_OPTIONS, "group": GROUP_OPTIONS}.get(kind or "", {})
    return sorted(name for name, each in options.items() if name.startswith(incomplete) and not each.internal)


def topics_of(params: Mapping[str, Any], incomplete: str) -> list[str]:
    """Return the topics that start with `incomplete`, or an empty list if the cluster does not respond quickly."""
    return _names(params, incomplete, partial(_ask_cluster, ask=_topics))


def groups_of(params: Mapping[str, Any], incomplete: str) -> list[str]:
    """Return the groups that start with `incomplete`, or an empty list if the cluster does not respond quickly."""
    return _names(params, incomplete, partial(_ask_cluster, ask=_groups))


def trashed_topics_of(params: Mapping[str, Any], incomplete: str) -> list[str]:
    """Return the names in the trash that start with `incomplete`, or an empty list without a quick response."""
    return _names(params, incomplete, partial(_ask_cluster, ask=_trashed_topics))


def subjects_of(params: Mapping[str, Any], incomplete: str) -> list[str]:
    """Return the subjects that start with `incomplete`, or an empty list if the registry does not respond quickly."""
    from kbroker.cli.connecting.registry_option import required_registry

    async def ask(settings: ClientSettings) -> list[str]:
        with closing(required_registry(settings, params.get("schema_registry"))) as registry:
            async with asyncio.timeout(RESPONSE_SECONDS_MAX):
                # Skip names with control characters, because the completion script reads one name per line.
                return [name for name in await registry.subjects() if name.isprintable()]

    return _names(params, incomplete, ask)


def _names(params: Mapping[str, Any], incomplete: str, ask: Any) -> list[str]:
    from kbroker.client.errors import ClientError
    from kbroker.errors import KafkaError

    connection = {name: params.get(name) for name in CONNECTION_OPTIONS}
    connection["by_variable"] = connection["bootstrap"] == os.environ.get("KBROKER_BOOTSTRAP", "")
    try:
        names = asyncio.run(ask(client_settings_of(connection)))
    except (ClientError, KafkaError, TimeoutError, click.UsageError, KeyboardInterrupt):
        return []  # an error message would garble the command line that the user is typing
    return sorted(name for name in names if name.startswith(incomplete))


async def _ask_cluster(settings: ClientSettings, ask: Any) -> list[str]:
    from kbroker.client.cluster import Cluster

    async with (
        asyncio.timeout(RESPONSE_SECONDS_MAX),
        Cluster(settings.bootstrap, settings.context(), sasl=settings.sasl, retry_seconds=0) as cluster,
    ):
        names: list[str] = await ask(cluster)
        return names


async def _topics(cluster: Cluster) -> list[str]:
    response = await cluster.metadata(None)
    return [topic.name or "" for topic in response.topics if not topic.is_internal]


async def _trashed_topics(cluster: Cluster) -> list[str]:
    from kbroker.client.trash.entries import restorable

    return list({each.name for each in await restorable(cluster)})


async def _groups(cluster: Cluster) -> list[str]:
    from kbroker.client.admin.groups import list_groups

    return [group.group_id for group in await list_groups(cluster)]
