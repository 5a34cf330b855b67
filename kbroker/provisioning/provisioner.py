"""`Provisioner`: applies one definitions file, or several merged files, to one cluster.

Stages
------
1. `plan` reads the cluster, compares it with the file, and asks the brokers and the registry to validate the changes
   where they can. Validating a change requires permission to make it. A preview only warns about missing permissions.
2. The caller shows the plan, checks the required flags and asks for confirmation. If it has waited for the user, it calls
   `require_unchanged`, which plans again.
3. `apply` makes the changes that create or alter entries, and then polls the cluster until they are visible.
4. `apply` makes the deletions that were approved and are still needed, and polls the cluster again.

Invariants
----------
- Nothing changes until the whole file has been validated.
- An entry is deleted only if the caller saw the deletion in a plan, and only after all other changes are visible. A topic
  that was empty in the plan is deleted only if it is still empty at the last check.
- After a change has failed, no later batch of changes is started. `progress` has the outcome of each change.
- A run keeps no state, so running again completes an interrupted run.
- Success means that the cluster was read back and matched the file. Warnings list what could not be compared.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby

from kbroker.client.admin import acls, topics_and_configs
from kbroker.client.admin.backups import lacks_bucket
from kbroker.client.admin.hidden_topics import undescribable
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.client.preview.consequences import ProposedChange, consequences_of
from kbroker.client.schemas.registry import Registry
from kbroker.config.tiering import REMOTE_STORAGE_ENABLE, SET_BUCKET, is_tiered
from kbroker.errors import KafkaError
from kbroker.provisioning import acl_names, applying, logins, registry_check, rights
from kbroker.provisioning.changes import ALLOW_DELETE, Change, Plan, Step, some_names
from kbroker.provisioning.definitions import EXPORTED_SECTIONS, Topic, WrongDefinition, label_of
from kbroker.provisioning.files import Files
from kbroker.provisioning.plan import Choices, make_plan
from kbroker.provisioning.progress import Progress
from kbroker.provisioning.reading import read_cluster, why_hidden
from kbroker.provisioning.state import Login, State
from kbroker.provisioning.subjects import Subjects
from kbroker.security.acls import Acl
from kbroker.text.sizes import counted

# How long to wait for an accepted change to become visible. A broker may learn of a change later than the controller.
SETTLE_SECONDS = 15.0
PAUSE_SECONDS, PAUSE_SECONDS_MAX = 0.05, 2.0

_OF_REGISTRY = (Step.SET_COMPATIBILITY, Step.REGISTER, Step.DELETE_SUBJECT)
_CONFIGURED_KINDS = {
    Step.CONFIGURE_TOPIC: topics_and_configs.TOPIC,
    Step.CONFIGURE_GROUP: topics_and_configs.GROUP,
}


class Unconfirmed(ClientError):
    """The cluster accepted the changes, but reading it back did not confirm that it matches the file."""


class Outdated(Unconfirmed):
    """The cluster's state no longer matches the plan. Completed changes remain, and the rest need a new plan."""


class Provisioner:
    """Makes a cluster match a definitions file. Passwords are read from the variables in `environment`.

    Schemas are skipped if `registry` is None. `may_lock_out` disables the check that the client keeps its own access.
    With `registry_origin`, planning also checks that the registry belongs to this cluster. Without `search_tiered`,
    warnings about deleted records do not count the records of tiered topics by age.
    """

    def __init__(
        self,
        files: Files,
        cluster: Cluster,
        registry: Registry | None,
        choices: Choices,
        environment: Mapping[str, str],
        *,
        may_lock_out: bool = False,
        registry_origin: registry_check.Origin | None = None,
        search_tiered: bool = True,
    ) -> None:
        self._search_tiered = search_tiered
        self._registry, self._registry_origin = registry, registry_origin
        self._files, self._cluster, self._may_lock_out = files, cluster, may_lock_out
        self._passwords = files.passwords(environment)
        self._choices = replace(
            choices,
            password_faults=self._passwords.faults,
            commands=cluster.commands,
            registry_url=str(registry.settings) if registry else "",
        )
        self._wanted, self._state = files.definitions, State()
        self.progress = Progress()
        self._subjects = None if registry is None else Subjects(registry, self._wanted)
        self._skipped: list[str] = []
        if registry is None:
            self._skip("schemas", "no schema registry is configured")

    def require_passwords(self) -> None:
        """Raise WrongDefinition if a user's password cannot be read, except in development mode.

        A preview does not need the passwords, and does not call this method.
        """
        if not self._choices.dev:
            self._files.refuse_missing(self._passwords)

    async def plan(self, *, is_preview: bool = False) -> Plan:
        """Return the validated changes without making them. Raises WrongDefinition and SectionRefused.

        With `is_preview`, a missing permission for a change is only a warning.
        """
        if self._may_skip_tiering() and await lacks_bucket(self._cluster):
            self._skip_tiering()
        try:
            return await self._plan(is_preview=is_preview)
        except WrongDefinition as error:
            # A user without permission to describe the cluster cannot check for a bucket in advance, and finds out only
            # when validation rejects a tiered topic.
            if not (self._may_skip_tiering() and SET_BUCKET in str(error)):
                raise
        self._skip_tiering()
        return await self._plan(is_preview=is_preview)

    async def _plan(self, *, is_preview: bool) -> Plan:
        with self._files.naming_lines():
            plan = await self._compare(self._choices)
            if self._registry is not None and self._registry_origin is not None:
                await registry_check.check(self._cluster, self._registry, self._registry_origin, plan)
            await self._validate(plan, is_preview=is_preview)
            if self._subjects is not None:
                await self._subjects.validate(plan)
        await self._add_consequences(plan)
        records = await self._records_in_deleted_topics(plan.changes)
        plan.filled_topics.update(records)
        plan.warnings.extend([*self._skipped, *self._passwords.warnings, *records.values()])
        # Skip the typo warnings for an import, whose names come from an existing cluster.
        if not self._choices.only_adds:
            new = [
                each.entry for each in plan.changes if isinstance(each.entry, Acl) and not each.step.deletes
            ]
            plan.warnings.extend(await acl_names.unknown_names(self._cluster, self._wanted, new))
            created = [each.name for each in plan.changes if each.step is Step.CREATE_TOPIC]
            plan.warnings.extend(self._files.mistyped_topics(created))
        return plan

    async def require_unchanged(self, plan: Plan) -> None:
        """Plan again. Raise WrongDefinition if the changes differ, or if a topic to be deleted is no longer empty."""
        fresh = await self.plan()
        if fresh.changes != plan.changes or fresh.filled_topics - plan.filled_topics:
            raise WrongDefinition("the cluster has changed since the plan was shown. Run the command again")

    async def apply(self, plan: Plan) -> None:
        """Apply the most recent plan, and wait until the cluster matches it.

        Raises Unconfirmed if the result cannot be verified. Errors from the cluster propagate.
        """
        deletions = {
            (each.step, each.name, each.topic_id, each.needs) for each in plan.changes if each.step.deletes
        }

        def is_approved(change: Change) -> bool:
            return (change.step, change.name, change.topic_id, change.needs) in deletions

        if not plan.changes:
            return
        hidden = tuple(self._state.hidden_topics) if any(each.type == "acl" for each in plan.changes) else ()
        await self._send([each for each in plan.changes if not each.step.deletes])
        fresh = await self._await_none(lambda each: not each.step.deletes)
        if deletions:
            approved = list(filter(is_approved, fresh.changes))
            for name in await self._records_in_deleted_topics(approved):
                if name not in plan.filled_topics:
                    raise Outdated(
                        f"the cluster has changed since the plan was shown, and topic {name} may have "
                        "records by now. Nothing was deleted. Run the command again"
                    )
            await self._send(approved)
            fresh = await self._await_none(is_approved)
        for change in fresh.changes:
            if change.type == "topic" and change.name.startswith(hidden):
                raise Outdated(
                    "the changes were applied, and the new ACLs let this user see topics that were not in "
                    f"the plan, such as {change.name}. Add them to the file, or run the command again to "
                    "prune them"
                )
            raise Unconfirmed(
                "the cluster has changed in the meantime, so another change is needed to match the file: "
                f"{change}"
            )

    async def keep_declared_factors(self) -> str | None:
        """Stop the controller from raising a replication factor that the file declares. Return a warning if that is denied.

        This is not a change in the plan, because the topic already matches the file.
        """
        declared = {
            topic.name: factor
            for topic in self._wanted.topics
            if (factor := self._choices.replication_factor or topic.replication_factor)
            and topic.name in self._state.following
        }
        if not declared or self._choices.dev:
            return None
        try:
            await applying.keep_factors(self._cluster, declared)
        except KafkaError as error:
            if error.code not in rights.DENIALS:
                raise
            return (
                f"the controller may add replicas to {some_names(list(declared))}, which got the default "
                "replication factor when it was created. To keep the factor in the file, apply it once as a user "
                "with ALTER on the cluster"
            )
        return None

    async def _compare(self, choices: Choices) -> Plan:
        cluster = self._cluster
        sections = [
            each for each in EXPORTED_SECTIONS if getattr(self._wanted, each) or self._wanted.prunes(each)
        ]
        state = await read_cluster(cluster, sections, self._wanted)
        if state.lacks_authorizer:
            if self._wanted.acls and not choices.dev:
                raise WrongDefinition(
                    "it has ACLs, which this cluster would not enforce. Set authorizer.class.name on every "
                    "broker, or pass --without acls to skip the ACLs and leave the topics open to every "
                    "client"
                )
            self._skip("acls", "the cluster has no authorizer")
        for acl in await acls.ignored(cluster, self._wanted.acls):
            label = acl.in_a_line()
            raise WrongDefinition(f"this cluster would ignore the {label}: {acls.UPGRADE}", label)
        if not self._may_lock_out:
            has_acls = "acls" in sections and not state.lacks_authorizer
            state.login = (
                await logins.login_at(cluster, state.definitions.acls)
                if has_acls
                else Login(logins.principal_of(cluster))
            )
        await logins.try_passwords(cluster, self._passwords.found, state)
        for topic in self._wanted.topics:
            needs_defaults = topic.inherited or not (topic.partitions and topic.replication_factor)
            if needs_defaults and topic.name not in state.topic_ids:
                await applying.read_defaults(cluster, topic.name, state)
                break
        if self._subjects is not None:
            await self._subjects.read(state)
        self._state = state
        return make_plan(self._wanted, state, choices)

    async def _validate(self, plan: Plan, *, is_preview: bool) -> None:
        """Have the brokers validate the plan. Authorization failures are collected, so that one error lists them all."""
        denied = [
            (change, rights.right_for(change, error.code))
            for step, changes in _by_step(plan.changes)
            for change, error in await applying.validate(self._cluster, step, changes)
        ]
        # A topic that the user may not describe is omitted from metadata, so the plan mistakes it for a new topic.
        new = [change.name for change, _ in denied if change.step is Step.CREATE_TOPIC]
        hidden = await undescribable(self._cluster, new)
        if not is_preview and denied:
            missing = [*(right for _, right in denied), *rights.to_describe(hidden)]
            first = denied[0][0]
            raise WrongDefinition(self._denial(first, missing), label_of(first.entry))
        if unseen := {(Step.CREATE_TOPIC, name) for name in hidden}:
            plan.changes[:] = [each for each in plan.changes if (each.step, each.name) not in unseen]
            why = why_hidden(self._cluster, self._wanted, hidden)
            plan.uncompared.append(f"topics in the file cannot be compared, since {why}")
        if labels := [label_of(each.entry) for each, _ in denied if (each.step, each.name) not in unseen]:
            plan.warnings.append(
                "some changes could not be validated, because this user is not allowed to make them: "
                f"{some_names(list(dict.fromkeys(labels)))}"
            )

    def _denial(self, change: Change, missing: Sequence[rights.Right]) -> str:
        advice = rights.advice_for(
            missing, logins.principal_of(self._cluster), self._wanted.prefixes, self._cluster.commands
        )
        return f"this user is not allowed to {change.action} the {label_of(change.entry)}: {advice}"

    def _may_skip_tiering(self) -> bool:
        """Return whether to skip the file's tiered storage config if the cluster has no bucket (development mode only)."""
        is_wanted = any(is_tiered(each.configs) for each in self._wanted.topics)
        return self._choices.dev and is_wanted and REMOTE_STORAGE_ENABLE not in self._choices.skip_config

    def _skip_tiering(self) -> None:
        choices = self._choices
        self._choices = replace(choices, skip_config=(*choices.skip_config, REMOTE_STORAGE_ENABLE))
        self._skipped.append(f"{REMOTE_STORAGE_ENABLE} is skipped: the cluster has no bucket")

    def _skip(self, section: str, why: str) -> None:
        if getattr(self._wanted, section):
            self._skipped.append(f"the section {section} is skipped: {why}")
        self._wanted = replace(self._wanted, sections=self._wanted.sections - {section}, **{section: []})  # type: ignore[arg-type]

    async def _add_consequences(self, plan: Plan) -> None:
        def values_of(step: Step) -> dict[str, Mapping[str, str | None]]:
            return {each.name: each.values for each in plan.changes if each.step is step}

        configured = values_of(Step.CONFIGURE_TOPIC)
        growing = {
            each.name: int(each.values["partitions"] or 0) - int(each.before["partitions"])
            for each in plan.changes
            if each.step is Step.ADD_PARTITIONS
        }
        topics = [
            ProposedChange(
                topics_and_configs.TOPIC,
                name,
                configured.get(name, {}),
                adds_partitions=growing.get(name, 0),
                before=self._state.topic_configs.get(name, {}),
            )
            for name in configured | growing
        ]
        groups = [
            ProposedChange(topics_and_configs.GROUP, each.name, each.values, before=each.before)
            for each in plan.changes
            if each.step is Step.CONFIGURE_GROUP
        ]
        found = await consequences_of(
            self._cluster,
            [*topics, *groups],
            new_topics=values_of(Step.CREATE_TOPIC),
            search_tiered=self._search_tiered,
            waits_for_groups=True,
        )
        plan.warnings.extend(found.warnings)
        plan.losses.extend(found.losses)
        for at, change in enumerate(plan.changes):
            if (
                change.step in _CONFIGURED_KINDS
                and (_CONFIGURED_KINDS[change.step], change.name) in found.losing
            ):
                plan.changes[at] = replace(change, needs=ALLOW_DELETE)

    async def _records_in_deleted_topics(self, changes: Sequence[Change]) -> dict[str, str]:
        """Return a warning for each topic that these changes delete, unless it is empty."""
        topics = [each.entry for each in changes if each.step.deletes and isinstance(each.entry, Topic)]
        tps = {each.name: [(each.name, index) for index in range(each.partitions or 0)] for each in topics}
        try:
            every = [tp for some in tps.values() for tp in some]
            starts = await topics_and_configs.known_offsets(self._cluster, every, topics_and_configs.EARLIEST)
            ends = await topics_and_configs.known_offsets(self._cluster, starts, topics_and_configs.LATEST)
        except KafkaError:
            starts = ends = {}
        lines = {}
        for name, some in tps.items():
            if not all(tp in ends for tp in some):
                lines[name] = f"topic {name}: an unknown number of records will be deleted with it"
            elif count := sum(ends[tp] - starts[tp] for tp in some):
                lines[name] = f"topic {name}: about {counted(count, 'record')} will be deleted with it"
        return lines

    async def _send(self, changes: Sequence[Change]) -> None:
        for step, some in _by_step(changes):
            if step in _OF_REGISTRY:
                assert self._subjects is not None
                await self._subjects.apply(step, some, self.progress)
            else:
                try:
                    await applying.apply(
                        self._cluster, step, some, self._state, self._passwords.found, self.progress
                    )
                except applying.ChangeDenied as error:
                    right = rights.right_for(error.change, error.code)
                    raise ClientError(self._denial(error.change, [right])) from None

    async def _await_none(self, is_due: Callable[[Change], bool]) -> Plan:
        """Poll the cluster until a fresh plan has no change for which `is_due` is true, and return that plan.

        Raises Unconfirmed after SETTLE_SECONDS.
        """
        choices = replace(self._choices, is_confirming=True, reset_passwords=False)
        deadline, pause = time.monotonic() + SETTLE_SECONDS, PAUSE_SECONDS
        while True:
            is_last = time.monotonic() >= deadline
            try:
                fresh = await self._compare(choices)
                if not (due := list(filter(is_due, fresh.changes))):
                    return fresh
            except WrongDefinition as error:
                raise Unconfirmed(f"the cluster has changed in the meantime: {error}") from None
            except (KafkaError, ClientError) as error:
                # Retry until the deadline, because a broker may be restarting or may not know a new topic or ACL yet.
                if is_last:
                    raise Unconfirmed(f"the result cannot be compared with the file: {error}") from None
            else:
                if is_last:
                    raise Unconfirmed(_not_in_effect(due))
            await asyncio.sleep(pause)
            pause = min(2 * pause, PAUSE_SECONDS_MAX)


def _by_step(changes: Sequence[Change]) -> Iterator[tuple[Step, list[Change]]]:
    return ((step, list(some)) for step, some in groupby(changes, lambda change: change.step))


def _not_in_effect(due: Sequence[Change]) -> str:
    if due[0].step is Step.SET_PASSWORD:
        cause = "a user with the same name in the brokers' own configuration may override the stored user"
    else:
        cause = (
            "another client may be undoing the change, or this user may not have permission to describe it"
        )
    more = f" and {len(due) - 1:,} more" if len(due) > 1 else ""
    return (
        f"the cluster has accepted `{due[0]}`{more}, but does not show it after {SETTLE_SECONDS:g} s: {cause}"
    )
