"""Compares a file's definitions with a cluster's, and computes the changes to make. Does no I/O.

Each difference becomes a change, a message in `Plan.remaining`, or a WrongDefinition that rejects the whole file. Entries
that the client may not read are reported in `Plan.uncompared`. If there is none of these, the cluster matches the file.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from ipaddress import ip_address

from msgspec.structs import replace

from kbroker.client.commands import DEFAULT_CLUSTER, ClusterCommands
from kbroker.config.groups import GROUP_OPTIONS
from kbroker.config.options import BadValue, Option
from kbroker.config.tiering import REMOTE_STORAGE_ENABLE, is_tiered
from kbroker.config.topics import RETENTION_SUSPENDED, TOPIC_OPTIONS
from kbroker.provisioning import inherited, lockout, pruning
from kbroker.provisioning.changes import (
    ALLOW_WIDER_ACCESS,
    Change,
    Plan,
    Step,
    limit_texts,
    pairs,
    some_names,
)
from kbroker.provisioning.commands import command_for, command_to_unset
from kbroker.provisioning.definitions import (
    Definitions,
    Entry,
    Group,
    Quota,
    Subject,
    Topic,
    User,
    WrongDefinition,
    label_of,
)
from kbroker.provisioning.state import State
from kbroker.security.acl_hosts import network_of
from kbroker.security.acls import EVERYBODY, WILDCARD, Acl, Pattern, Permission, Resource
from kbroker.security.sasl.scram import BY_NAME as MECHANISMS

MIN_ISR = "min.insync.replicas"
# If a principal keeps more than this many ACLs that are not in the file, they get one summary instead of a warning each.
STAYING_ACLS_MAX = 2
# --prune warns if the file omits one of these sections. An omitted section is not pruned, so access that the author meant
# to revoke would remain.
_OF_ACCESS = ("acls", "users")


@dataclass(frozen=True, slots=True)
class Choices:
    """The flags of `kbroker apply` and `kbroker import`."""

    # True for an import, which keeps an existing topic's replication factor and accepts more partitions than the file
    # has.
    only_adds: bool = False
    alter_existing: bool = True
    # True when the cluster is compared after the changes. A difference that needs `alter_existing` is then no error.
    is_confirming: bool = False
    prune: bool = False
    # Development mode: cap replication at the broker count, and skip features that the cluster does not have.
    dev: bool = False
    reset_passwords: bool = False
    allow_low_min_isr: bool = False
    replication_factor: int | None = None
    skip_config: Sequence[str] = ()
    # Why a password cannot be read, by user name.
    password_faults: Mapping[str, str] = field(default_factory=dict)
    # The cluster and the registry to address in the commands that messages suggest.
    commands: ClusterCommands = DEFAULT_CLUSTER
    registry_url: str = ""


def make_plan(wanted: Definitions, state: State, choices: Choices) -> Plan:
    """Return the changes that make a cluster match a file. Raises WrongDefinition if a needed change is not allowed."""
    return _Planner(wanted, state, choices).plan()


class _Planner:
    """Compares one file with one cluster state, and collects the results in a `Plan`."""

    def __init__(self, wanted: Definitions, state: State, choices: Choices) -> None:
        self._wanted, self._state, self._choices = wanted, state, choices
        self._own = lockout.own_principals(state.login, state.definitions.acls) if state.login else set()
        self._commands = choices.commands
        self._plan = Plan()
        self._pruned: list[Entry] = []

    def plan(self) -> Plan:
        wanted, present = self._wanted, self._state.definitions
        self._acls()
        for user in wanted.users:
            self._user(user)
        groups = {group.name: group.configs for group in present.groups}
        for group in wanted.groups:
            self._group(group, groups.get(group.name, {}))
        topics = {topic.name: topic for topic in present.topics}
        for topic in (self._chosen(each, topics.get(each.name)) for each in wanted.topics):
            if topic.name in topics:
                self._alter_topic(topic, topics[topic.name])
            else:
                self._create_topic(topic)
        for subject in wanted.schemas:
            self._subject(subject)
        limits = {quota.key: quota.limits for quota in present.quotas}
        for quota in wanted.quotas:
            self._quota(quota, limits.get(quota.key, {}))
        for change in pruning.deletions(wanted, self._state, self._own):
            self._prune(change)
        for change in pruning.unlisted_topics(wanted, self._state, self._plan):
            self._prune(change)
        pruning.check_word_ends(wanted, self._pruned)
        self._note_foreign_names()
        self._note_hidden_entries()
        if self._choices.prune and (absent := [each for each in _OF_ACCESS if each not in wanted.sections]):
            self._plan.warnings.append(
                f"sections that are missing from the file are not pruned: {', '.join(absent)}. To delete a "
                f"section's entries, add an empty section such as `{absent[0]}: []`"
            )
        self._plan.changes.sort(key=lambda change: change.step)
        return self._plan

    def _note_foreign_names(self) -> None:
        names = (pruning.foreign_name(self._wanted, change.entry) for change in self._plan.changes)
        if self._wanted.prefixes and (foreign := list(dict.fromkeys(filter(None, names)))):
            self._plan.warnings.append(
                "the plan changes entries outside the file's prefixes, so applying another file may undo "
                f"the changes: {some_names(foreign)}. Move each entry to the file that manages its prefix. "
                "An ACL can stay in this file if the other file has a `principals` list that excludes the "
                "ACL's principal"
            )

    def _note_hidden_entries(self) -> None:
        if why := self._state.missing_topics:
            self._plan.uncompared.append(f"topics with the file's prefixes cannot be compared, since {why}")
        if why := self._state.missing_groups:
            self._plan.uncompared.append(
                f"the configs of some groups cannot be compared: {why}. Pass --without groups to skip them"
            )

    def _add(self, change: Change) -> None:
        self._plan.changes.append(change)

    def _prune(self, change: Change) -> None:
        if self._choices.prune:
            self._add(change)
            self._pruned.append(change.entry)
        else:
            label = label_of(change.entry)
            self._plan.remaining.append(
                f"the {label} is not in the file, but is kept. To delete it, pass --prune to `kbroker apply`"
            )

    def _surplus(
        self, entry: Topic | Group | Quota, values: Mapping[str, str], *, is_claimed: bool
    ) -> list[str]:
        """Return the names of the configs or quota limits to unset on `entry`.

        `values` are set in the cluster but not in the file. They are unset only with --prune and if the entry matches one
        of the file's prefixes (`is_claimed`). Otherwise, they are reported as a remaining difference.
        """
        if is_claimed and self._choices.prune:
            return list(values)
        if values:
            command = (
                "`kbroker apply --prune`" if is_claimed else command_to_unset(entry, values, self._commands)
            )
            self._keeps(entry, f"{pairs(values)}, which {command} unsets")
        return []

    def _keeps(self, entry: Topic | Group | Quota, what: str) -> None:
        self._plan.remaining.append(f"{entry} differs from the file: it keeps {what}")

    # -- Changes to ACLs and users

    def _acls(self) -> None:
        wanted, present, login = self._wanted, self._state.definitions.acls, self._state.login
        known = set(present)
        added = [acl for acl in wanted.acls if acl not in known]
        for acl in added:
            self._add_acl(acl)
        if login is not None:
            lockout.check(login, wanted, present, added, self._commands)
        # An import deletes nothing. If the file has ACLs, it warns about each ACL that is not in the file. An earlier
        # import may have created the ACL, and the source cluster may have revoked it since.
        if self._choices.only_adds:
            listed = set(wanted.acls)
            self._plan.warnings.extend(
                self._stays(acl, "") for acl in present if listed and acl not in listed
            )
            return
        deleted, staying = pruning.unlisted_acls(wanted, present, self._own)
        for change in deleted:
            self._prune(change)
        if self._choices.prune:
            self._note_wider_access(deleted)
        self._note_staying_acls(staying)
        self._note_principals()
        if wanted.principals is None:
            self._note_outsiders([each.entry for each in deleted if isinstance(each.entry, Acl)])
        elif others := {acl.principal for acl in added if not wanted.manages(acl.principal)} - {EVERYBODY}:
            self._plan.warnings.append(
                f"`principals` does not list {some_names(sorted(others))}, so --prune will not delete their "
                "new ACLs when you remove them from the file"
            )

    def _note_wider_access(self, deleted: Sequence[Change]) -> None:
        acls = [each.entry for each in deleted if each.needs and isinstance(each.entry, Acl)]
        if denials := [acl.in_a_line() for acl in acls if acl.permission == Permission.DENY]:
            self._plan.warnings.append(
                f"with {ALLOW_WIDER_ACCESS}, the plan removes {some_names(denials)}. To keep a DENY ACL, "
                "add it to the file"
            )
        if last := [acl for acl in acls if acl.permission == Permission.ALLOW]:
            removals = [command_for(acl, self._commands, removes=True) for acl in last]
            self._plan.warnings.append(
                "the plan leaves a resource without ACLs, which opens it to everyone if "
                "allow.everyone.if.no.acl.found is ever set to true. To remove the resource's last ACLs "
                f"manually instead of passing {ALLOW_WIDER_ACCESS}, run {some_names(removals)}"
            )

    def _note_principals(self) -> None:
        """Report the principals whose ACLs are not pruned because the file's `principals` list does not cover them.

        Also warn about items of that list that match no ACL.
        """
        wanted, present = self._wanted, self._state.definitions.acls
        if wanted.principals is None or not wanted.prunes("acls"):
            return
        unlisted = {
            acl.principal for acl in set(present).difference(wanted.acls) if pruning.claims(wanted, acl)
        }
        self._plan.unmanaged_principals.extend(
            sorted(each for each in unlisted - self._own if not wanted.manages(each))
        )
        if unmatched := pruning.unmatched_principals(wanted, present):
            self._plan.warnings.append(
                f"no ACL in the file or the cluster matches {some_names(unmatched)} in `principals`. Check "
                "the spelling"
            )

    def _note_staying_acls(self, staying: Mapping[Acl, str]) -> None:
        by_principal, guests = defaultdict(list), set()
        resources = {acl[:3] for acl in self._wanted.acls}
        for acl in staying:
            # Do not suggest removing an ACL that may belong to another team. The file only grants that principal some
            # access, and does not list everything that the principal needs.
            if acl[:3] not in resources and pruning.may_be_another_teams(self._wanted, acl):
                guests.add(acl.principal)
            else:
                by_principal[acl.principal].append(acl)
        if guests:
            listing = self._commands.line("acl list", *(guests if len(guests) == 1 else ()))
            self._plan.warnings.append(
                f"ACLs of {some_names(sorted(guests))} on resources outside the file's prefixes are kept, "
                "although the file does not list them, because they may belong to another team. To see "
                f"them, run `{listing}`"
            )
        for principal, acls in by_principal.items():
            if len(acls) <= STAYING_ACLS_MAX:
                self._plan.warnings.extend(self._stays(acl, staying[acl]) for acl in acls)
            else:
                self._plan.warnings.append(
                    f"{len(acls):,} ACLs of {principal} are not in the file and are not pruned. If you "
                    f"meant to revoke some, find them with `{self._commands.line('acl list', principal)}`"
                )

    def _stays(self, acl: Acl, why: str) -> str:
        return (
            f"the {acl.in_a_line()} is not in the file, but is kept{why and f' because {why}'}. If you "
            f"meant to revoke it, run {command_for(acl, self._commands, removes=True)} on this cluster"
        )

    def _note_outsiders(self, deleted: Sequence[Acl]) -> None:
        loses = "loses" if self._choices.prune else "would lose (with --prune)"
        for principal, acls in pruning.outsiders(self._wanted, self._state.definitions.acls, deleted).items():
            rights = ["{operation} on {resource_type} {resource}".format_map(acl.in_words()) for acl in acls]
            self._plan.warnings.append(
                f"{principal} {loses} {some_names(rights)}. This principal also has ACLs outside the file's "
                "prefixes, so it may belong to another team. If it does, add its ACLs to this file, or "
                "list your own principals in `principals`"
            )

    def _add_acl(self, acl: Acl) -> None:
        denies, label = acl.permission == Permission.DENY, acl.in_a_line()
        if why := _why_without_effect(acl):
            if denies:
                raise WrongDefinition(
                    f"{label} would deny nothing, since {why}. Correct or remove the entry", label
                )
            self._plan.warnings.append(f"{label} allows nothing, since {why}")
        login = self._state.login
        is_urgent = login and login.is_restricted and login.is_open_by_default and acl.principal in self._own
        self._add(Change(Step.DENY if denies else Step.ALLOW_SELF if is_urgent else Step.ALLOW, acl))

    def _user(self, user: User) -> None:
        stored, logins = self._state.iterations.get(user.name), self._state.logins.get(user.name, {})
        if not user.has_source:
            if stored is None:
                self._plan.users_without_password.append(user.name)
        elif fault := self._choices.password_faults.get(user.name):
            if stored is None and not self._choices.dev:
                self._add(Change(Step.CREATE_USER, user))
            consequence = "is not created" if stored is None else "exists, but its password was not compared"
            self._plan.warnings.append(f"{user} {consequence}: {fault}")
        elif stored is None:
            self._add(Change(Step.CREATE_USER, user))
        elif not all(logins.values()) or self._choices.reset_passwords:
            self._set_password(user, {"password": "<new>"})
        elif lacking := [each for each in MECHANISMS if each not in stored]:
            self._set_password(user, {"mechanism": ",".join(lacking)})
        elif not logins:
            self._plan.warnings.append(
                f"the password of {user} cannot be compared with the stored password, because the "
                "comparison requires a SCRAM login. To set the password anyway, pass "
                "--reset-passwords to `kbroker apply`"
            )

    def _set_password(self, user: User, values: Mapping[str, str]) -> None:
        if f"User:{user.name}" in self._own and not all(self._state.logins.get(user.name, {}).values()):
            raise WrongDefinition(
                f"a different password would lock out {user}, the current user. Change the password first "
                f"with `{self._commands.line('user password', user.name)}`",
                str(user),
            )
        self._require_altering(user, "has a different password")
        self._add(Change(Step.SET_PASSWORD, user, values))

    # -- Changes to groups and topics

    def _unskipped(self, configs: Mapping[str, str]) -> dict[str, str]:
        patterns = self._choices.skip_config
        return {
            name: value
            for name, value in configs.items()
            if not any(fnmatchcase(name, each) for each in patterns)
        }

    def _require_altering(self, entry: Topic | Group | User, fact: str) -> None:
        if not (self._choices.alter_existing or self._choices.is_confirming):
            raise WrongDefinition(f"{entry} {fact}. Pass --alter-existing to change it", str(entry))

    def _configure(
        self, step: Step, entry: Topic | Group, values: Mapping[str, str], present: Mapping[str, str]
    ) -> None:
        surplus = {name: value for name, value in present.items() if name not in entry.configs}
        if not self._choices.only_adds:
            surplus = self._unskipped(surplus)
        # Never unset this config, because it protects restored records from retention until an operator removes it.
        if RETENTION_SUSPENDED in surplus:
            self._keeps(entry, f"{RETENTION_SUSPENDED}={surplus.pop(RETENTION_SUSPENDED)}")
        # Never disable tiering just because the file omits the config, since that would delete the records in the bucket.
        if is_tiered(surplus):
            self._keeps(entry, f"{REMOTE_STORAGE_ENABLE}={surplus.pop(REMOTE_STORAGE_ENABLE)}")
        if isinstance(entry, Topic) and entry.name in self._state.mirrored:
            # On a mirror topic, `kbroker mirror` explicitly sets even the configs that the source topic only inherited,
            # so ignore the configs that equal their default.
            defaults = {
                name: TOPIC_OPTIONS[name].default_text or "" for name in surplus.keys() & TOPIC_OPTIONS
            }
            surplus = _lacking(surplus, defaults, TOPIC_OPTIONS)
        unset = self._surplus(entry, surplus, is_claimed=self._wanted.claims(entry.name))
        if changed := {**values, **dict.fromkeys(unset)}:
            self._add(
                Change(step, entry, changed, {name: present[name] for name in changed if name in present})
            )

    def _group(self, group: Group, present: Mapping[str, str]) -> None:
        group = Group(group.name, self._unskipped(group.configs))
        configs = _lacking(group.configs, present, GROUP_OPTIONS)
        if replaced := {name: present[name] for name in configs if name in present}:
            self._require_altering(group, f"has {pairs(replaced)}")
        self._configure(Step.CONFIGURE_GROUP, group, configs, present)

    def _chosen(self, topic: Topic, present: Topic | None) -> Topic:
        """Return the topic that the file and the flags ask for. `present` is the cluster's topic, if it exists."""
        configs = self._unskipped(self._pinned(topic, present) | topic.configs)
        brokers = self._state.brokers
        replicas = self._choices.replication_factor or topic.replication_factor
        if self._choices.dev:
            replicas = replicas and min(replicas, brokers)
            if (_min_isr(topic) or 0) > brokers and MIN_ISR in configs:
                configs[MIN_ISR] = str(brokers)
        return replace(topic, configs=configs, replication_factor=replicas)

    def _pinned(self, topic: Topic, present: Topic | None) -> dict[str, str]:
        """Return the inherited configs of the file's topic that it would not inherit in this cluster."""
        if present is None:
            return _lacking(topic.inherited, self._state.default_configs, TOPIC_OPTIONS)
        pinned = _lacking(topic.inherited, present.inherited, TOPIC_OPTIONS)
        if self._choices.alter_existing:
            return pinned
        effective = present.inherited | present.configs
        for name in self._unskipped(_lacking(pinned, present.configs, TOPIC_OPTIONS)):
            if name in present.configs or name in topic.configs:
                # A value that was chosen for this topic is reported as a difference, and does not fail a repeated import.
                del pinned[name]
            elif not inherited.protects_records(name, pinned[name], effective):
                del pinned[name]
                if name in effective and inherited.has_effect(name, effective):
                    self._keeps(topic, f"{name}={effective[name]}, which it inherits")
        return pinned

    def _create_topic(self, topic: Topic) -> None:
        replicas = topic.replication_factor or self._state.default_replicas
        sizes = {
            "partitions": topic.partitions or self._state.default_partitions,
            "replication_factor": replicas,
        }
        if replicas is not None:
            self._check_min_isr(topic, replicas)
            if replicas < 3 <= self._state.brokers and (_min_isr(topic) or replicas) >= replicas:
                self._plan.warnings.append(
                    f"{topic} cannot tolerate a broker failure with a replication factor of {replicas}. "
                    f"Pass --replication-factor 3, or later run `{self._command_for_replicas(topic, 3)}`"
                )
        known = {name: str(count) for name, count in sizes.items() if count is not None}
        self._add(Change(Step.CREATE_TOPIC, topic, known | topic.configs))

    def _alter_topic(self, topic: Topic, present: Topic) -> None:
        assert present.partitions is not None
        assert present.replication_factor is not None
        partitions = topic.partitions or present.partitions
        replicas = topic.replication_factor or present.replication_factor
        configs = _lacking(topic.configs, present.configs, TOPIC_OPTIONS)
        if configs or partitions > present.partitions:
            self._require_altering(topic, f"exists without {pairs(configs or {'partitions': partitions})}")
        self._configure(Step.CONFIGURE_TOPIC, topic, configs, present.configs)
        if partitions > present.partitions:
            self._resize(Step.ADD_PARTITIONS, topic, "partitions", present.partitions)
        elif partitions < present.partitions:
            if not self._choices.only_adds:
                raise WrongDefinition(
                    f"{topic} has {present.partitions} partitions, and partitions cannot be removed. Set "
                    f"partitions: {present.partitions}",
                    str(topic),
                )
            self._keeps(topic, f"partitions={present.partitions}")
        if replicas > present.replication_factor and not self._choices.only_adds:
            self._check_replicas(topic, replicas)
            self._resize(Step.ADD_REPLICAS, topic, "replication_factor", present.replication_factor)
            return
        if replicas != present.replication_factor:
            self._keeps(
                topic,
                f"replication_factor={present.replication_factor}, "
                f"which `{self._command_for_replicas(topic, replicas)}` changes",
            )
        self._check_min_isr(replace(topic, configs=configs), present.replication_factor)

    def _command_for_replicas(self, topic: Topic, replicas: int) -> str:
        return self._commands.line("topic alter", topic.name, options=["--replication-factor", str(replicas)])

    def _resize(self, step: Step, topic: Topic, name: str, before: int) -> None:
        self._add(Change(step, topic, {name: str(getattr(topic, name))}, {name: str(before)}))

    def _check_replicas(self, topic: Topic, replicas: int) -> None:
        if replicas > self._state.brokers:
            raise WrongDefinition(
                f"{topic} needs {replicas} running brokers, but the cluster has {self._state.brokers}. "
                f"Start more brokers, or pass --replication-factor {self._state.brokers}",
                str(topic),
            )
        self._check_min_isr(topic, replicas)

    def _check_min_isr(self, topic: Topic, replicas: int) -> None:
        count = _min_isr(topic)
        if count is None:
            return
        if 2 * count <= replicas and not (self._choices.allow_low_min_isr or self._choices.dev):
            raise WrongDefinition(
                f"{topic} has {MIN_ISR}={count}, below a majority of its {replicas} replicas, so "
                f"acknowledged records could be lost. Pass --skip-config {MIN_ISR} to use a majority, or "
                "--allow-low-min-isr to accept the risk",
                str(topic),
            )
        if count > replicas:
            self._plan.warnings.append(
                f"{topic} has {MIN_ISR}={count}, above its replication factor of {replicas}"
            )

    # -- Changes to schemas and quotas

    def _subject(self, subject: Subject) -> None:
        found = self._state.registered[subject.name]
        if subject.compatibility not in (None, found.compatibility):
            before = {"compatibility": found.compatibility} if found.compatibility else {}
            self._add(
                Change(Step.SET_COMPATIBILITY, subject, {"compatibility": subject.compatibility}, before)
            )
        if found.version is None:
            before = {"version": str(found.latest)} if found.latest else {}
            self._add(Change(Step.REGISTER, subject, {"schema": subject.file or "<text>"}, before))
        elif found.version != found.latest:
            registry = ["--schema-registry", self._choices.registry_url]
            deletion = self._commands.line(
                "schema delete", f"{subject.name}@{found.latest}", options=registry
            )
            self._plan.remaining.append(
                f"{subject} in the file matches version {found.version} in the registry, but the latest "
                f"version is {found.latest}. Update the file, or run "
                f"`{deletion}`{', and do the same for the versions in between' * (found.latest != found.version + 1)}"
            )

    def _quota(self, quota: Quota, present: Mapping[str, float]) -> None:
        if WILDCARD in quota.entity.values():
            self._plan.warnings.append(
                f"{quota} applies only to the literal name *. Use null for the default quota"
            )
        before = limit_texts(present)
        surplus = {key: text for key, text in before.items() if key not in quota.limits}
        is_claimed = pruning.claims(self._wanted, quota)
        unset = [] if self._choices.only_adds else self._surplus(quota, surplus, is_claimed=is_claimed)
        if unset or quota.limits.items() - present.items():
            self._add(
                Change(Step.SET_QUOTA, quota, {**limit_texts(quota.limits), **dict.fromkeys(unset)}, before)
            )


def _why_without_effect(acl: Acl) -> str | None:
    """Return why an ACL can never match, or None. It may have a typo, or use the syntax of a custom authorizer."""
    if not re.fullmatch(r"User:\S(.*\S)?", acl.principal) or not acl.principal.isprintable():
        return f"its principal {acl.principal!r} is not User:NAME"
    names_all = (acl.name, acl.pattern) == (WILDCARD, Pattern.LITERAL)
    if acl.resource == Resource.TOPIC and not names_all and not re.fullmatch(r"[A-Za-z0-9._-]+", acl.name):
        return f"no topic can have {acl.name!r} in its name"
    if acl.host != WILDCARD and network_of(acl.host) is None:
        try:
            ip_address(acl.host)
        except ValueError:
            return f"its host {acl.host!r} is not *, an IP address or a network"
    return None


def _lacking(
    wanted: Mapping[str, str], present: Mapping[str, str], options: Mapping[str, Option]
) -> dict[str, str]:
    """Return the `wanted` configs that differ from `present`. Parsed values are compared, so `TRUE` equals `true`."""

    def is_set(name: str) -> bool:
        try:
            return bool(options[name].parse(wanted[name]) == options[name].parse(present[name]))
        except (KeyError, BadValue):
            return wanted[name] == present.get(name)

    return {name: value for name, value in wanted.items() if not is_set(name)}


def _min_isr(topic: Topic) -> int | None:
    try:
        return int(topic.configs[MIN_ISR])
    except (KeyError, ValueError):  # a non-numeric value is left for the broker to reject
        return None
