"""kafka-configs describes and alters topic, broker and group configs, client quotas, and SCRAM credentials."""

from __future__ import annotations

import re
from argparse import ArgumentTypeError, Namespace
from collections.abc import Sequence
from decimal import Decimal
from itertools import zip_longest
from pathlib import Path

from kbroker.cli.common import Failure, check_text
from kbroker.cli.connecting.client_settings import load_properties
from kbroker.cli.kafka_tools.connecting import client_parser, run
from kbroker.cli.kafka_tools.flags import Parser, given, one_of, pair
from kbroker.cli.terminal.output import printable
from kbroker.client.admin import groups, quotas, topics_and_configs, users
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import each_result
from kbroker.config.hints import with_cure
from kbroker.errors import KafkaError
from kbroker.protocol.messages.configs import DescribeConfigsResourceResult
from kbroker.security.sasl import scram

# RESOURCES and QUOTA_TYPES map each entity type to the value that requests use for it. --entity-type takes the plural of
# a key.
RESOURCES = {
    "topic": topics_and_configs.TOPIC,
    "broker": topics_and_configs.BROKER,
    "group": topics_and_configs.GROUP,
}
QUOTA_TYPES = {"user": "user", "client": "client-id", "ip": "ip"}
KINDS = (*RESOURCES, *QUOTA_TYPES)
QUOTA_LABELS = {"user": "user-principal", "client-id": "client-id", "ip": "ip"}
DEFAULT_ENTITY = ""

OF_TOPIC, OF_BROKER, OF_ALL_BROKERS, OF_GROUP = 1, 2, 3, 8
SOURCES = {
    OF_TOPIC: "DYNAMIC_TOPIC_CONFIG",
    OF_BROKER: "DYNAMIC_BROKER_CONFIG",
    OF_ALL_BROKERS: "DYNAMIC_DEFAULT_BROKER_CONFIG",
    4: "STATIC_BROKER_CONFIG",
    5: "DEFAULT_CONFIG",
    OF_GROUP: "DYNAMIC_GROUP_CONFIG",
}


def main(args: Sequence[str]) -> None:
    flags = _parser().read(args)
    action = one_of(flags, "--describe", "--alter")
    flags.entity = _entity(flags)
    changes = given(flags, "--add-config", "--add-config-file", "--delete-config")
    if action == "--describe":
        if changes:
            raise Failure(f"{changes[0]} requires --alter, and cannot be used with --describe")
        run(flags, _describe_configs if flags.entity.keys() & RESOURCES else _describe_quotas)
        return
    if None in flags.entity.values():
        raise Failure("--alter needs an entity. Specify --entity-name NAME or --entity-default")
    if not changes:
        raise Failure("nothing to alter. Specify --add-config, --add-config-file or --delete-config")
    run(flags, _alter)


def _parser() -> Parser:
    parser = client_parser("kafka-configs", "Show and change configs and quotas.")
    parser.switch("--describe", help="print the configs that were set")
    parser.switch("--all", help="describe all configs")
    parser.switch("--alter", help="change configs")
    parser.flag("--entity-type", action="append", default=[], choices=[f"{kind}s" for kind in KINDS])
    parser.flag("--entity-name", action="append", default=[], type=_name, metavar="NAME")
    parser.flag("--entity-default", action="append_const", dest="entity_name", const=DEFAULT_ENTITY)
    for kind in KINDS:
        parser.flag(f"--{kind}", type=_name, help=f"short for --entity-type {kind}s --entity-name")
        if kind not in ("topic", "group"):
            parser.flag(f"--{kind}-defaults", action="store_const", dest=kind, const=DEFAULT_ENTITY)
    parser.flag("--add-config", action="extend", default=[], type=_configs, metavar="A=1,B=[2,3]")
    parser.flag(
        "--add-config-file", type=Path, metavar="FILE", help="read the configs to add from a properties file"
    )
    parser.flag("--delete-config", action="append", default=[], metavar="A,B")
    parser.ignored("--force")
    parser.unsupported(
        "--client-metrics",
        "--broker-logger",
        cure="Use Apache Kafka's kafka-configs for this entity",
    )
    return parser


def _name(text: str) -> str:
    # Reject an empty name, because it means the default entity. Otherwise, an unset shell variable would change the
    # default for all entities.
    if not text:
        raise ArgumentTypeError("the name is empty. Specify a name, or use --entity-default")
    return text


def _configs(text: str) -> list[tuple[str, str]]:
    """Parse the value of --add-config. Commas inside square brackets belong to a value."""
    found = []
    for position, item in enumerate(re.findall(r"(?:\[[^\[\]]*\]|[^,])+", text), 1):
        try:
            found.append(pair(item))
        except ArgumentTypeError:
            # The error does not quote the item, because the item may be part of a password that contains a comma.
            raise ArgumentTypeError(
                f"item {position} is not NAME=VALUE. Put a value that contains commas in brackets, as in "
                "cleanup.policy=[compact,delete]"
            ) from None
    return [(name, value.strip().removeprefix("[").removesuffix("]")) for name, value in found]


def _entity(flags: Namespace) -> dict[str, str | None]:
    """Return the selected entity name for each entity type. None selects all entities of that type."""
    kinds = [plural.removesuffix("s") for plural in flags.entity_type]
    if len(flags.entity_name) > len(kinds):
        raise Failure(
            "an entity has no type. Specify --entity-type for each --entity-name or --entity-default"
        )
    named = list(zip_longest(kinds, flags.entity_name))
    named += [(kind, getattr(flags, kind)) for kind in KINDS if getattr(flags, kind) is not None]
    if len(named) != 1 and sorted(kind for kind, _ in named) != ["client", "user"]:
        raise Failure("specify exactly one --entity-type. Only users and clients can be combined")
    entity = dict(named)
    for kind in ("topic", "group"):
        if entity.get(kind) == DEFAULT_ENTITY:
            raise Failure(
                f"--entity-default is not supported for {kind}s. Set their defaults with --entity-type brokers"
            )
    if entity.get("broker") and not entity["broker"].isdecimal():
        raise Failure(f"{entity['broker']!r} is not a valid broker id. Specify a number")
    return entity


async def _alter(cluster: Cluster, flags: Namespace) -> None:
    setting = load_properties(flags.add_config_file, "--add-config-file") | dict(flags.add_config)
    check_text(setting)
    deleting = [name.strip() for names in flags.delete_config for name in names.split(",")]
    kind, name = next(iter(flags.entity.items()))
    if kind in RESOURCES:
        try:
            await topics_and_configs.alter_configs(
                cluster, RESOURCES[kind], name, setting=setting, deleting=deleting
            )
        except KafkaError as error:
            raise with_cure(
                error, setting, clearing="use --delete-config {} to restore the default", takes_units=False
            ) from None
    elif any(key.upper().startswith("SCRAM-") for key in (*setting, *deleting)):
        await _alter_credentials(cluster, flags, setting, deleting)
    else:
        limits = {key: _quota(key, value) for key, value in setting.items()}
        await quotas.alter_quotas(cluster, _quota_entity(flags), setting=limits, deleting=deleting)
    changed = f"config for {kind} {name}" if name else f"default config for {kind}s in the cluster"
    print(printable(f"Completed updating {changed}."))


async def _alter_credentials(
    cluster: Cluster, flags: Namespace, setting: dict[str, str], deleting: list[str]
) -> None:
    user = flags.entity.get("user")
    if not user or len(flags.entity) > 1:
        raise Failure(
            "a SCRAM credential belongs to one user. Specify --entity-type users --entity-name NAME"
        )
    if not {*setting, *deleting} <= scram.BY_NAME.keys():
        raise Failure(
            f"a command that alters credentials accepts only {' and '.join(scram.BY_NAME)}. "
            "Alter quotas in a separate command"
        )
    credentials = {mechanism: _credential(mechanism, text) for mechanism, text in setting.items()}
    # Add before deleting, because a user that is briefly without a credential loses its connections.
    for mechanism, (password, iterations) in credentials.items():
        await users.set_password(cluster, user, mechanism, password, iterations)
    for mechanism in deleting:
        if mechanism not in credentials:
            await users.delete_credential(cluster, user, mechanism)


def _credential(mechanism: str, text: str) -> tuple[str, int]:
    """Parse a SCRAM credential such as `iterations=8192,password=SECRET` into its password and iteration count."""
    found = re.fullmatch(r"(?:iterations=(?:-1|([0-9]{1,9})),)?password=(.+)", text)
    if found is None or ",iterations=" in found[2]:
        raise Failure(
            f"invalid credential format. Use {mechanism}=[password=SECRET] or "
            f"{mechanism}=[iterations=8192,password=SECRET]"
        )
    iterations = int(found[1] or scram.ITERATIONS_MIN)
    if not scram.ITERATIONS_MIN <= iterations <= scram.ITERATIONS_MAX:
        raise Failure(f"{mechanism} requires {scram.ITERATIONS_MIN} to {scram.ITERATIONS_MAX} iterations")
    return found[2], iterations


async def _describe_configs(cluster: Cluster, flags: Namespace) -> None:
    [(kind, asked)] = flags.entity.items()
    if kind == "topic":
        names = sorted(topic.name or "" for topic in (await cluster.metadata(None)).topics)
    elif kind == "group":
        names = await _group_names(cluster, asked)
    else:
        names = [*map(str, sorted(cluster.brokers)), DEFAULT_ENTITY]
    if asked is not None and asked not in names:
        print(printable(f"The {kind} '{asked}' doesn't exist and doesn't have dynamic config."))
        return
    async for name, configs in each_result(
        lambda name: topics_and_configs.describe_configs(cluster, RESOURCES[kind], name),
        names if asked is None else [asked],
    ):
        if name == DEFAULT_ENTITY:
            source = OF_ALL_BROKERS
            print("Default configs for brokers in the cluster are:")
        else:
            source = {"topic": OF_TOPIC, "group": OF_GROUP}.get(kind, OF_BROKER)
            print(printable(f"{'All' if flags.all else 'Dynamic'} configs for {kind} {name} are:"))
        for config in sorted(configs, key=lambda config: config.name):
            if flags.all or config.config_source == source:
                print(printable(_config_line(config)))


async def _group_names(cluster: Cluster, asked: str | None) -> list[str]:
    """Return the names of the groups that exist or have dynamic configs.

    Listing the groups that have configs requires a cluster permission, so it is skipped if the group `asked` exists.
    """
    names = {each.group_id for each in await groups.list_all_groups(cluster)}
    return sorted(
        names if asked in names else names.union(await topics_and_configs.configured_groups(cluster))
    )


def _config_line(config: DescribeConfigsResourceResult) -> str:
    synonyms = ", ".join(
        f"{SOURCES.get(each.source, 'UNKNOWN')}:{each.name}={_or_null(each.value)}"
        for each in config.synonyms
    )
    sensitive = str(config.is_sensitive).lower()
    return f"  {config.name}={_or_null(config.value)} sensitive={sensitive} synonyms={{{synonyms}}}"


def _or_null(value: str | None) -> str:
    return "null" if value is None else value


async def _describe_quotas(cluster: Cluster, flags: Namespace) -> None:
    for entry in await quotas.describe_quotas(cluster, _quota_entity(flags)):
        names = {part.entity_type: part.entity_name for part in entry.entity}
        entity = ", ".join(
            f"the default {label}" if names[kind] is None else f"{label} '{names[kind]}'"
            for kind, label in QUOTA_LABELS.items()
            if kind in names
        )
        values = ", ".join(sorted(f"{each.key}={_java_double(each.value)}" for each in entry.values))
        print(printable(f"Quota configs for {entity} are {values}"))
    if list(flags.entity) == ["user"] and flags.entity["user"] != DEFAULT_ENTITY:
        for user, credentials in (await users.describe_users(cluster, flags.entity["user"])).items():
            values = ", ".join(f"{name}=iterations={iterations}" for name, iterations in credentials.items())
            print(printable(f"SCRAM credential configs for user-principal '{user}' are {values}"))


def _quota_entity(flags: Namespace) -> quotas.Entity:
    return {QUOTA_TYPES[kind]: name for kind, name in flags.entity.items()}


def _quota(name: str, value: str) -> float:
    try:
        return float(value)
    except ValueError:
        raise Failure(
            f"the value of {name} is not a number. Expected a quota such as producer_byte_rate=1048576"
        ) from None


def _java_double(value: float) -> str:
    """Format a positive number as Java does: 2048.0, 1.024E7."""
    if 1e-3 <= value < 1e7:
        return repr(value)
    digits, _, exponent = f"{Decimal(repr(value)).normalize():E}".partition("E")
    return f"{float(digits)}E{int(exponent)}" if exponent else digits
