"""Decides what an import changes, from the file's definitions and the cluster's. Pure. A plan deletes nothing."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from ipaddress import ip_address

from msgspec.structs import replace

from kbroker.cli.moving.definitions import Definitions, Group, Quota, Topic, WrongDefinition
from kbroker.config.groups import GROUP_OPTIONS
from kbroker.config.options import BadValue, Option
from kbroker.config.topics import TOPIC_OPTIONS
from kbroker.security.acl_hosts import network_of
from kbroker.security.acls import WILDCARD, Acl, Pattern, Permission, Resource

MIN_ISR = "min.insync.replicas"


@dataclass(frozen=True, slots=True)
class Choices:
    """The flags of `kbroker import`."""

    alter_existing: bool
    allow_low_min_isr: bool
    replication_factor: int | None
    skip_config: Sequence[str]


@dataclass(frozen=True, slots=True)
class Plan:
    """The changes in their order: an import that ends halfway has opened nothing that the source kept closed."""

    denials: list[Acl] = field(default_factory=list)
    permissions: list[Acl] = field(default_factory=list)
    # With the configs that differ. Before topics: a share group chooses its first offset once for each partition.
    groups: list[Group] = field(default_factory=list)
    created: list[Topic] = field(default_factory=list)
    configured: list[Topic] = field(default_factory=list)  # with the configs that differ
    grown: list[Topic] = field(default_factory=list)
    quotas: list[Quota] = field(default_factory=list)  # last, since they may throttle the import itself
    warnings: list[str] = field(default_factory=list)

    def changes(self) -> Iterator[str]:
        """Yield one line for each change."""
        for acl in self.denials + self.permissions:
            yield f"create {acl.in_a_line()}"
        for group in self.groups:
            yield f"alter {group}: {pairs(group.configs)}"
        for topic in self.created:
            size = {"partitions": topic.partitions, "replication_factor": topic.replication_factor}
            yield f"create {topic}: {pairs({**size, **topic.configs})}"
        for topic in self.configured:
            yield f"alter {topic}: {pairs(topic.configs)}"
        for topic in self.grown:
            yield f"alter {topic}: partitions={topic.partitions}"
        for quota in self.quotas:
            yield f"set {quota}: {pairs({key: f'{limit:.15g}' for key, limit in quota.limits.items()})}"


def plan_import(wanted: Definitions, present: Definitions, choices: Choices, *, brokers: int) -> Plan:
    """Return the changes that add `wanted` to a cluster. WrongDefinition for one that `choices` do not allow."""
    plan = Plan()
    acls = set(present.acls)
    for acl in wanted.acls:
        if acl not in acls:
            _add_acl(plan, acl)
    plan.warnings.extend(
        f"the file lacks the {acl.in_a_line()}, which stays: if it was revoked, run `kbroker acl remove`"
        for acl in _revoked(wanted.acls, present.acls)
    )
    groups = {group.name: group.configs for group in present.groups}
    for group in wanted.groups:
        _alter_group(plan, group, groups.get(group.name, {}), choices)
    topics = {topic.name: topic for topic in present.topics}
    for topic in (_chosen(each, choices) for each in wanted.topics):
        if topic.name in topics:
            _alter_topic(plan, topic, topics[topic.name], choices)
        else:
            _create_topic(plan, topic, choices, brokers)
    limits = {quota.key: quota.limits for quota in present.quotas}
    plan.quotas.extend(
        each for each in wanted.quotas if each.limits.items() - limits.get(each.key, {}).items()
    )
    return plan


def pairs(values: Mapping[str, object]) -> str:
    """Write values as NAME=VALUE."""
    return " ".join(f"{name}={value}" for name, value in values.items())


def _revoked(wanted: Sequence[Acl], present: Sequence[Acl]) -> list[Acl]:
    """Return the cluster's ACLs that a file with ACLs lacks. An earlier export may have had them."""
    listed = set(wanted)
    return [each for each in present if each not in listed] if listed else []


def _add_acl(plan: Plan, acl: Acl) -> None:
    denies = acl.permission == Permission.DENY
    if why := _why_without_effect(acl):
        if denies:
            raise WrongDefinition(
                f"{acl.in_a_line()} would deny nothing, since {why}: correct or remove the entry"
            )
        plan.warnings.append(f"{acl.in_a_line()} allows nothing, since {why}")
    (plan.denials if denies else plan.permissions).append(acl)


def _why_without_effect(acl: Acl) -> str | None:
    """Find what only a plug-in of the source understood, or what was mistyped."""
    if not re.fullmatch(r"User:\S(.*\S)?", acl.principal) or not acl.principal.isprintable():
        return f"its principal {acl.principal!r} is not User:NAME"
    names_all = (acl.name, acl.pattern) == (WILDCARD, Pattern.LITERAL)
    if acl.resource == Resource.TOPIC and not names_all and not re.fullmatch(r"[A-Za-z0-9._-]+", acl.name):
        return f"no topic has {acl.name!r} in its name"
    if acl.host != WILDCARD and network_of(acl.host) is None:
        try:
            ip_address(acl.host)
        except ValueError:
            return f"its host {acl.host!r} is not *, an IP address or a network"
    return None


def _unskipped(configs: Mapping[str, str], choices: Choices) -> dict[str, str]:
    return {
        name: value
        for name, value in configs.items()
        if not any(fnmatchcase(name, pattern) for pattern in choices.skip_config)
    }


def _alter_group(plan: Plan, group: Group, present: Mapping[str, str], choices: Choices) -> None:
    wanted = _unskipped(group.configs, choices)
    configs = _lacking(wanted, present, GROUP_OPTIONS)
    replaced = {name: present[name] for name in configs if name in present}
    if replaced and not choices.alter_existing:
        raise WrongDefinition(f"{group} has {pairs(replaced)}: give --alter-existing to change it")
    if configs:
        plan.groups.append(Group(group.name, configs))
    if kept := {name: value for name, value in present.items() if name not in wanted}:
        plan.warnings.append(f"{group} differs from the file: it keeps {pairs(kept)}")


def _chosen(topic: Topic, choices: Choices) -> Topic:
    configs = _unskipped(topic.configs, choices)
    return replace(
        topic, configs=configs, replication_factor=choices.replication_factor or topic.replication_factor
    )


def _create_topic(plan: Plan, topic: Topic, choices: Choices, brokers: int) -> None:
    replicas = topic.replication_factor
    if replicas > brokers:
        raise WrongDefinition(
            f"{topic} needs {replicas} brokers, and the cluster has {brokers}: "
            f"start more, or give --replication-factor {brokers}"
        )
    _check_min_isr(plan, topic, choices)
    if replicas < 3 <= brokers and (_min_isr(topic) or replicas) >= replicas:
        plan.warnings.append(
            f"{topic} can lose no broker with a replication factor of {replicas}: give --replication-factor 3, "
            "or later run `kbroker topic alter` with it"
        )
    plan.created.append(topic)


def _alter_topic(plan: Plan, topic: Topic, present: Topic, choices: Choices) -> None:
    configs = _lacking(topic.configs, present.configs, TOPIC_OPTIONS)
    grows = topic.partitions > present.partitions
    if (configs or grows) and not choices.alter_existing:
        lacking = pairs(configs) or f"partitions={topic.partitions}"
        raise WrongDefinition(f"{topic} exists without {lacking}: give --alter-existing to change it")
    if configs:
        plan.configured.append(replace(present, configs=configs))
        _check_min_isr(plan, plan.configured[-1], choices)
    if grows:
        plan.grown.append(topic)
    kept: dict[str, object] = {
        name: value for name, value in present.configs.items() if name not in topic.configs
    }
    if present.partitions > topic.partitions:
        kept["partitions"] = present.partitions
    if present.replication_factor != topic.replication_factor:
        kept["replication_factor"] = present.replication_factor
    if kept:
        plan.warnings.append(f"{topic} differs from the file: it keeps {pairs(kept)}")


def _lacking(
    wanted: Mapping[str, str], present: Mapping[str, str], options: Mapping[str, Option]
) -> dict[str, str]:
    """Return the configs that are not set to their value, in any spelling: brokers describe `TRUE` as `true`."""

    def is_set(name: str) -> bool:
        try:
            return bool(options[name].parse(wanted[name]) == options[name].parse(present[name]))
        except (KeyError, BadValue):
            return wanted[name] == present.get(name)

    return {name: value for name, value in wanted.items() if not is_set(name)}


def _check_min_isr(plan: Plan, topic: Topic, choices: Choices) -> None:
    count, replicas = _min_isr(topic), topic.replication_factor
    if count is None:
        return
    if 2 * count <= replicas and not choices.allow_low_min_isr:
        raise WrongDefinition(
            f"{topic} has {MIN_ISR}={count}, below a majority of its {replicas} replicas, which can lose acknowledged "
            f"records: give --skip-config {MIN_ISR} for a majority, or --allow-low-min-isr"
        )
    if count > replicas:
        plan.warnings.append(f"{topic} has {MIN_ISR}={count}, above its replication factor of {replicas}")


def _min_isr(topic: Topic) -> int | None:
    try:
        return int(topic.configs[MIN_ISR])
    except (KeyError, ValueError):  # the broker refuses a value that is no number
        return None
