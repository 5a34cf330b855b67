"""`kbroker quota ...`: set, list and remove the quotas of users, client ids and IP addresses."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import click

from kbroker.cli.common import Failure, Session, refuse_dashes, remote, yes_option
from kbroker.cli.config import pairs
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    PIPE,
    TERMINAL,
    Column,
    Format,
    Row,
    Table,
    did_you_mean,
    printable,
    prints,
)

# Kafka's quota entity types, which are also the flag names, with the nouns that messages use for them.
TYPES = {"user": "user", "client-id": "client id", "ip": "IP address"}
KEYS_OF_CLIENTS = (
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
)
KEYS_OF_ADDRESSES = ("connection_creation_rate",)
DEFAULT = "<default>"

# A quota entity, as a map from entity type to name. An empty name means the default entity of that type.
Entity = Mapping[str, str]


def _with_amount(limit: float, row: Row) -> str:
    from kbroker.config.units import with_amount

    return with_amount(row["key"], limit)


LIMITS = Table(
    "One row for each quota. JSON has one object for each entity, with `entity` and `limits`. In JSON, "
    "`null` means the default entity.",
    *(
        Column(kind, kind.replace("-", " "), f"The {noun}, or `{DEFAULT}`.", forms=(TERMINAL, PIPE))
        for kind, noun in TYPES.items()
    ),
    Column("key", "key", "The quota's name, such as `producer_byte_rate`.", forms=(TERMINAL, PIPE)),
    Column(
        "limit",
        "limit",
        "The quota's value, which each broker enforces separately. On a terminal, byte rates are also "
        "shown with units.",
        Format(is_right=True, on_terminal=_with_amount),
        (TERMINAL, PIPE),
    ),
)


def with_entity(command: Callable[..., None]) -> Callable[..., None]:
    """Add --TYPE and --default-TYPE options for each entity type, and pass their values as the argument `entity`."""

    @functools.wraps(command)
    def naming(**given: Any) -> None:
        entity = {}
        for kind in TYPES:
            name, is_default = (given.pop(flag.replace("-", "_")) for flag in (kind, f"default-{kind}"))
            # Reject an empty name, so that an unset shell variable cannot select the default and limit all clients.
            if name in ("", DEFAULT):
                raise click.UsageError(f"--{kind} needs a name. To select the default, use --default-{kind}")
            if name and is_default:
                raise click.UsageError(f"specify either --{kind} or --default-{kind}, not both")
            if name or is_default:
                entity[kind] = name or ""
        if "ip" in entity and len(entity) > 1:
            raise click.UsageError(
                "an IP address cannot be combined with a user or client id. Remove the user and client id options"
            )
        command(entity=entity, **given)

    decorated: Callable[..., None] = naming
    for kind, noun in reversed(TYPES.items()):
        default = click.option(
            f"--default-{kind}",
            is_flag=True,
            help=f"Select the default, which applies to each {noun} without its own quota.",
        )
        named = click.option(f"--{kind}", metavar="NAME", help=f"Select this {noun}.")
        decorated = named(default(decorated))
    return decorated


@click.group(cls=Group)
def quota() -> None:
    """Set, list and remove client quotas of users, client ids and IP addresses."""


@quota.command("set")
@click.argument("assignments", nargs=-1, required=True, metavar="KEY=VALUE...", callback=pairs)
@with_entity
@remote
async def set_(session: Session, entity: Entity, assignments: dict[str, str]) -> None:
    """Set quotas of a user, a client id, both together, or an IP address.

    Quotas that you do not specify are unchanged. Each broker enforces a quota separately. Byte rates accept units.

    \b
    producer_byte_rate        bytes per second
    consumer_byte_rate        bytes per second
    request_percentage        percent of one thread's time
    controller_mutation_rate  partitions created or deleted per second
    connection_creation_rate  connections per second; only for an IP address

    \b
    Examples:
      kbroker quota set --user ann producer_byte_rate=10MiB
      kbroker quota set --default-client-id request_percentage=50
    """
    from kbroker.client.admin.quotas import alter_quotas
    from kbroker.config.units import with_amount

    _check_keys(entity, assignments)
    if entity.get("user", "").startswith("User:"):
        raise click.UsageError(
            "unlike ACLs, quotas do not use the User: prefix. Remove it from the user name"
        )
    for kind, name in entity.items():
        if name == "*":
            raise click.UsageError(
                f"quotas do not support wildcards. Use --default-{kind} to limit each {TYPES[kind]}"
            )
    limits = {key: _limit_in(key, text) for key, text in assignments.items()}
    async with session.cluster() as cluster:
        await alter_quotas(cluster, entity, setting=limits, deleting=())
    values = ", ".join(f"{key}={with_amount(key, limit)}" for key, limit in limits.items())
    session.done(f"set {values} of {_in_words(entity)}", {"entity": _as_json(entity), "limits": limits})
    for name in entity.values():
        if "*" in name:  # only warn, because a certificate's name may contain a *
            click.echo(
                printable(
                    f"warning: {name} is not treated as a pattern. The quota applies only to this exact name"
                ),
                err=True,
            )


@quota.command("list")
@with_entity
@remote
@prints(LIMITS)
async def list_(session: Session, entity: Entity) -> None:
    """List all quotas, or those of a user, a client id or an IP address.

    \b
    Examples:
      kbroker quota list
      kbroker quota list --user ann
    """
    from kbroker.client.admin.quotas import describe_quotas

    async with session.cluster() as cluster:
        entries = await describe_quotas(cluster, entity, strict=False)
    found = [
        (
            {each.entity_type: each.entity_name or "" for each in entry.entity},
            dict(sorted((each.key, _whole_if_it_is(each.value)) for each in entry.values)),
        )
        for entry in entries
    ]
    found.sort(key=lambda each: [(kind not in each[0], each[0].get(kind, "")) for kind in TYPES])
    if session.json:
        session.document([{"entity": _as_json(names), "limits": limits} for names, limits in found])
        return
    rows = [
        {kind: (names[kind] or DEFAULT) if kind in names else None for kind in TYPES}
        | {"key": key, "limit": limit}
        for names, limits in found
        for key, limit in limits.items()
    ]
    session.show(LIMITS, rows)


@quota.command()
@click.argument("keys", nargs=-1, metavar="[KEY]...", callback=refuse_dashes)
@with_entity
@yes_option
@remote
async def remove(session: Session, entity: Entity, keys: tuple[str, ...]) -> None:
    """Remove quotas of a user, a client id, both together, or an IP address.

    Without a KEY, all quotas of exactly this entity are removed.

    \b
    Examples:
      kbroker quota remove --user ann producer_byte_rate
      kbroker quota remove --default-client-id
    """
    from kbroker.client.admin.quotas import alter_quotas, describe_quotas

    _check_keys(entity, keys)
    async with session.cluster() as cluster:
        present = {each.key for entry in await describe_quotas(cluster, entity) for each in entry.values}
        missing = sorted(set(keys) - present)
        if missing or not present:
            raise Failure(
                f"{_in_words(entity)} has no {' or '.join(missing) or 'limit'}. Run "
                f"`{session.commands.line('quota list')}` to see all quotas"
            )
        removed = sorted(set(keys) or present)
        session.confirm(f"remove {', '.join(removed)} of {_in_words(entity)}?")
        await alter_quotas(cluster, entity, setting={}, deleting=removed)
    session.done(
        f"removed {', '.join(removed)} of {_in_words(entity)}",
        {"entity": _as_json(entity), "removed": removed},
    )


def _check_keys(entity: Entity, keys: Iterable[str]) -> None:
    if not entity:
        raise click.UsageError(
            "no entity was specified. Use --user, --client-id or --ip, or a default such as --default-user"
        )
    known = KEYS_OF_ADDRESSES if "ip" in entity else KEYS_OF_CLIENTS
    for key in keys:
        if key in KEYS_OF_ADDRESSES and key not in known:
            raise click.UsageError(f"{key} only applies to IP addresses. Specify --ip or --default-ip")
        if key not in known:
            hint = did_you_mean(key, known, otherwise=", ".join(known))
            raise click.UsageError(f"{key!r} is not a valid quota for {_in_words(entity)}{hint}")


def _limit_in(key: str, text: str) -> float:
    from kbroker.config.units import is_ambiguous, number_of, unit_of

    unit = unit_of(key)
    # Reject a number like 1.000, whose dot may be a thousands separator, except for quotas that may be fractions.
    if is_ambiguous(text) and (unit or key in KEYS_OF_ADDRESSES):
        raise click.UsageError(f"{key}={text} is ambiguous. Write the number without a thousands separator")
    try:
        limit = float(number_of(key, text) or text)
    except ValueError:
        limit = math.nan
    if not 0 < limit < math.inf:
        form = f", or {unit.example}" if unit else " without a unit"
        raise click.UsageError(
            f"{key} needs a number above 0{form}, not {text!r}. To remove a quota, use the "
            "subcommand `kbroker quota remove`"
        )
    return _whole_if_it_is(limit)


def _whole_if_it_is(limit: float) -> float:
    return int(limit) if limit.is_integer() else limit


def _in_words(entity: Entity) -> str:
    parts = (
        f"{TYPES[kind]} {name}" if name else f"the default {TYPES[kind]}" for kind, name in entity.items()
    )
    return printable(" with ".join(parts))


def _as_json(entity: Entity) -> dict[str, str | None]:
    """Return an entity as `kbroker export` writes it."""
    return {kind: name or None for kind, name in sorted(entity.items())}
