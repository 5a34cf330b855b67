"""`kbroker config get|set`: show and change the configs of topics, brokers and groups."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

import click

from kbroker.cli.arguments import complete_groups, complete_topics
from kbroker.cli.common import Failure, Session, refuse_dashes, remote, yes_option
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    PIPE,
    PROSE,
    TERMINAL,
    Column,
    Format,
    Row,
    Table,
    did_you_mean,
    on_terminal,
    printable,
    printable_lines,
    prints,
)
from kbroker.client.admin.config_sources import SOURCES

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.protocol.messages.configs import DescribeConfigsResourceResult

DEFAULT = 5
# The prefix of per-listener configs. Brokers describe these only if they are set, so `must_be_known` cannot check them.
OF_A_LISTENER = "listener.name."
TYPES = ("unknown", "boolean", "string", "int", "short", "long", "double", "list", "class", "password")


def _with_amount(value: str, row: Row) -> str:
    from kbroker.config.units import with_amount

    return with_amount(row["config"], value)


CONFIG_VALUE = Format(folds=True, on_terminal=_with_amount)
CONFIGS = Table(
    "One row for each config. JSON has an object for each config's name, with `value`, `source`, `type`, `read_only`, "
    "`sensitive`, `synonyms` and `documentation`.",
    Column("config", "config", "The config's name.", forms=(TERMINAL, PIPE)),
    Column(
        "value",
        "value",
        "The config's value. Sensitive values are hidden. On a terminal, durations and sizes are also "
        "shown with units.",
        CONFIG_VALUE,
        (TERMINAL, PIPE),
    ),
    Column(
        "source",
        "source",
        "`topic`, `group`, `broker`, `all brokers`, `start` (a file or flag of `kbroker start`) or `default`.",
        forms=(TERMINAL, PIPE),
    ),
    Column("documentation", "meaning", "With --docs, the config's documentation.", PROSE, (TERMINAL, PIPE)),
)

KIND = click.Choice(["topic", "broker", "group"])


def _complete_names(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    complete = {"topic": complete_topics, "group": complete_groups}.get(ctx.params.get("kind") or "")
    return complete(ctx, param, incomplete) if complete else []


def _complete_keys(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    from kbroker.cli.completion import configs_of

    return configs_of(ctx.params.get("kind"), incomplete)


def _complete_assignments(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    return [f"{key}=" for key in _complete_keys(ctx, param, incomplete)]


name_argument = click.argument("name", shell_complete=_complete_names, callback=refuse_dashes)


def pairs(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    """Parse NAME=VALUE arguments into a dict, and reject duplicate names."""
    found = {}
    for value in values:
        name, equals, rest = value.partition("=")
        name = name.strip()
        if not equals or not name:
            raise click.BadParameter(f"{value!r} is not NAME=VALUE", ctx, param)
        if name in found:
            raise click.BadParameter(f"{name} is specified twice. Remove one of the values", ctx, param)
        found[name] = rest
    return found


def config_pairs(ctx: click.Context, param: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    """Parse NAME=VALUE arguments into a dict, converting durations and sizes such as 7d to plain numbers."""
    from kbroker.config.topics import TOPIC_OPTIONS
    from kbroker.config.units import without_units

    found = pairs(ctx, param, values)
    for name, value in found.items():
        # Reject the comma-separated form of kafka-configs.sh, which users may copy from Kafka's messages.
        if name in TOPIC_OPTIONS and any(f",{other}=" in value for other in TOPIC_OPTIONS):
            raise click.BadParameter(
                f"{name}={value} contains several configs. Pass each config separately, without commas",
                ctx,
                param,
            )
    return without_units(found)


def refuse_set_and_unset(configs: Iterable[str], unset: Iterable[str]) -> None:
    """Raise UsageError if a config is both set and unset."""
    both = sorted({*configs} & {*unset})
    if both:
        raise click.UsageError(f"{both[0]} cannot be both set and unset. Remove one of the two arguments")


@click.group(cls=Group)
def config() -> None:
    """Show and change configs of topics, brokers and groups."""


@config.command("get")
@click.argument("kind", type=KIND)
@name_argument
@click.argument("keys", nargs=-1, metavar="[KEY]...", shell_complete=_complete_keys)
@click.option(
    "-a", "--all", "everything", is_flag=True, help="Include configs that have their default value."
)
@click.option("-d", "--docs", is_flag=True, help="Show the documentation of each config.")
@remote
@prints(CONFIGS)
async def get(
    session: Session, kind: str, name: str, keys: tuple[str, ...], everything: bool, docs: bool
) -> None:
    """Show the configs of a topic, a broker or a group, with their sources.

    NAME is a topic, a group id or a broker id. An empty broker id ("") selects the cluster-wide defaults. With a
    single KEY, piped output contains only the value.

    \b
    Examples:
      kbroker config get topic orders
      kbroker config get broker 0 log.retention.ms --docs
    """
    from kbroker.client.admin import topics_and_configs

    async with session.cluster() as cluster:
        resource = await _resource(cluster, kind, name)
        found = await topics_and_configs.describe_configs_with_defaults(
            cluster, resource, name, list(keys) or None
        )
        missing = [key for key in keys if key not in {each.name for each in found}]
        if missing:
            known = await topics_and_configs.describe_configs_with_defaults(cluster, resource, name)
            raise unknown_config(cluster, missing[0], kind, name, known)
    shown = [each for each in found if keys or everything or each.config_source != DEFAULT]
    shown.sort(key=lambda each: each.name)
    if session.json:
        session.document({each.name: _document(each) for each in shown})
    elif len(keys) == 1 and not on_terminal():
        click.echo(printable_lines(shown[0].value or ""))
    else:
        rows = [_document(each) | {"config": each.name, "value": _value(each)} for each in shown]
        session.show(CONFIGS if docs else CONFIGS.without("documentation"), rows)


@config.command("set")
@click.argument("kind", type=KIND)
@name_argument
@click.argument(
    "assignments",
    nargs=-1,
    metavar="KEY=VALUE...",
    callback=config_pairs,
    shell_complete=_complete_assignments,
)
@click.option(
    "-u",
    "--unset",
    multiple=True,
    metavar="KEY",
    shell_complete=_complete_keys,
    help="Remove a config, so that its default applies. Repeatable.",
)
@yes_option
@remote
async def set_(
    session: Session, kind: str, name: str, assignments: dict[str, str], unset: tuple[str, ...]
) -> None:
    """Change dynamic configs of a topic, a broker or a group, without a restart.

    NAME is a topic, a group id or a broker id. An empty broker id ("") sets the cluster-wide default. Durations and
    sizes accept units, such as 7d and 10GiB.

    Before a change that deletes records, the command estimates how many, and asks for confirmation on a terminal. It
    also asks before a lower kbroker.bucket.keep.ms deletes restore points.

    \b
    Examples:
      kbroker config set topic orders min.insync.replicas=2
      kbroker config set broker "" log.retention.ms=30d
      kbroker config set topic orders --unset segment.bytes
    """
    if not assignments and not unset:
        raise click.UsageError("nothing to change. Specify KEY=VALUE or --unset KEY")
    refuse_set_and_unset(assignments, unset)
    async with session.cluster() as cluster:
        resource = await _resource(cluster, kind, name)
        await must_be_known(cluster, resource, name, unset)
        await change(session, cluster, resource, name, assignments, unset)
    # Print only the names of the changed configs, because a value may be a secret.
    changed = [*assignments, *unset]
    who = f"{kind} {name}" if name else "all brokers"
    value = {"kind": kind, "name": name, "set": list(assignments), "unset": list(unset)}
    session.done(f"changed {', '.join(changed)} of {who}", value)


async def change(
    session: Session,
    cluster: Cluster,
    resource: int,
    name: str,
    setting: Mapping[str, str],
    unset: Sequence[str],
    *,
    adds_partitions: int = 0,
) -> None:
    """Print the warnings for a config change, ask for any confirmation, and then set and unset the configs.

    The warnings and prompts also cover the `adds_partitions` partitions that the caller adds afterwards.
    """
    from kbroker.client.admin import topics_and_configs
    from kbroker.client.preview.consequences import ProposedChange, consequences_of
    from kbroker.config.hints import with_cure
    from kbroker.errors import KafkaError

    alter = partial(
        topics_and_configs.alter_configs, cluster, resource, name, setting=setting, deleting=unset
    )
    values = {**setting, **dict.fromkeys(unset)}
    proposed = ProposedChange(resource, name, values, adds_partitions=adds_partitions)
    found = await consequences_of(cluster, [proposed], search_tiered=not session.yes)
    try:
        if values and found.messages:
            # Validate first, so that the user is not warned about a change that the broker would reject.
            await alter(validate_only=True)
        # `job_losses` say that a share group will discard its failed records once its dead-letter topic is unset. They
        # get no prompt, because the change deletes no record and can be undone.
        warn([*found.warnings, *found.job_losses])
        if adds_partitions:
            confirm_more_partitions(session, name)
        if found.record_losses:
            confirm_losses(session, found.record_losses)
        if values:
            await alter()
    except KafkaError as error:
        raise with_cure(error, setting, clearing="to restore the default, use --unset {}") from None


def warn(messages: Iterable[str]) -> None:
    """Print the warnings about a change on stderr."""
    for message in messages:
        click.echo(printable(f"warning: {message}"), err=True)


def confirm_losses(session: Session, losses: Iterable[str]) -> None:
    """Warn about the records that a config change will delete, and ask for confirmation on a terminal."""
    warn(losses)
    session.confirm("apply this change?")


def confirm_more_partitions(session: Session, topics: str) -> None:
    """Ask before partitions are added, since they cannot be removed."""
    session.confirm(f"permanently add partitions to {topics}, which changes how keys map to partitions?")


async def must_be_known(cluster: Cluster, resource: int, name: str, keys: Iterable[str]) -> None:
    """Fail if any of `keys` is an unknown config, because brokers silently accept unsetting a misspelled name."""
    from kbroker.client.admin import topics_and_configs
    from kbroker.errors import ErrorCode, KafkaError

    if not keys:
        return
    # Describing the cluster-wide default lists only the configs that are set, so get the names from any broker.
    if not name:
        await cluster.metadata([])
        name = str(next(iter(cluster.brokers)))
    try:
        known = await topics_and_configs.describe_configs_with_defaults(cluster, resource, name)
    except KafkaError as error:
        if error.code not in (
            ErrorCode.TOPIC_AUTHORIZATION_FAILED,
            ErrorCode.GROUP_AUTHORIZATION_FAILED,
            ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ):
            raise
        return  # a user may be allowed to alter configs but not to describe them
    names = {each.name for each in known}
    for key in keys:
        if key not in names and not key.startswith(OF_A_LISTENER):
            kind = {topics_and_configs.TOPIC: "topic", topics_and_configs.GROUP: "group"}.get(
                resource, "broker"
            )
            raise unknown_config(cluster, key, kind, name, known)


def unknown_config(
    cluster: Cluster, key: str, kind: str, name: str, known: Iterable[DescribeConfigsResourceResult]
) -> Failure:
    """Return the error for a `key` that is not among the `known` configs, suggesting a similar name if there is one."""
    # An empty `name` means the cluster-wide default, which lists only the configs that are set. In that case, suggest
    # listing a real broker's configs instead.
    name = name or str(min(cluster.brokers, default="ID"))
    listed = (
        f". Run `{cluster.commands.line('config get', kind, name, options=['--all'])}` to list all configs"
    )
    near = did_you_mean(key, [each.name for each in known]) or listed
    return Failure(f"unknown {kind} config {key!r}{near}")


async def _resource(cluster: Cluster, kind: str, name: str) -> int:
    from kbroker.client.admin import topics_and_configs

    if kind == "topic":
        await cluster.topic(name)
        return topics_and_configs.TOPIC
    if kind == "group":
        if not name:
            raise click.UsageError("a group name is required. The defaults for all groups are broker configs")
        return topics_and_configs.GROUP
    if name and not name.isdecimal():
        raise click.UsageError(
            f'invalid broker id {name!r}. Specify a number, or "" for the cluster-wide default'
        )
    return topics_and_configs.BROKER


def _value(found: DescribeConfigsResourceResult) -> str | None:
    return "(hidden)" if found.is_sensitive else found.value


def _document(found: DescribeConfigsResourceResult) -> dict[str, object]:
    return {
        "value": None if found.is_sensitive else found.value,
        "source": SOURCES.get(found.config_source),
        "type": TYPES[found.config_type] if 0 <= found.config_type < len(TYPES) else None,
        "read_only": found.read_only,
        "sensitive": found.is_sensitive,
        "synonyms": [
            {"name": each.name, "value": each.value, "source": SOURCES.get(each.source)}
            for each in found.synonyms
        ],
        "documentation": found.documentation,
    }
