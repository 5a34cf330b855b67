"""Decides which of a cluster's entries a file would delete. Pure.

A file is the complete list only of the names with its `prefixes`, and only in the sections that it has. So several
teams can keep files for one cluster, and a file that is cut short deletes no section.

Invariants: nothing is pruned that concerns everybody, which are internal topics and the entries for the cluster, for `*`
or for a default. Nothing is pruned that lets the login in, or that takes a group's dead letters. Whatever loses data or
may open access names its flag.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence

from kbroker.config.options import DEAD_LETTER_TOPIC
from kbroker.provisioning.changes import (
    ALLOW_DELETE,
    ALLOW_WIDER_ACCESS,
    Change,
    Plan,
    Step,
    limit_texts,
    some_names,
)
from kbroker.provisioning.definitions import Definitions, Entry, Quota
from kbroker.provisioning.state import State
from kbroker.security.acls import EVERYBODY, WILDCARD, Acl, Pattern, Permission, Resource

# Kafka Streams creates these for its state, behind its application's id.
_OF_STREAMS = (
    "-changelog",
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
)
TAKES_DEAD_LETTERS = "errors.deadletterqueue.group.enable"
_CLAIMED_RESOURCES = (Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID)


def deletions(wanted: Definitions, state: State, own: Collection[str]) -> Iterator[Change]:
    """Yield the deletions of whole entries, but for topics and ACLs. `own` has the principals that the login may be."""
    present = state.definitions
    if wanted.prunes("groups"):
        kept = {group.name for group in wanted.groups}
        for group in present.groups:
            if wanted.claims(group.name) and group.name not in kept:
                yield Change(Step.CONFIGURE_GROUP, group, dict.fromkeys(group.configs), group.configs)
    if wanted.prunes("quotas"):
        keys = {quota.key for quota in wanted.quotas}
        for quota in present.quotas:
            if claims_quota(wanted, quota) and quota.key not in keys:
                yield Change(Step.DELETE_QUOTA, quota, before=limit_texts(quota.limits))
    if wanted.prunes("users"):
        kept = {user.name for user in wanted.users}
        for user in present.users:
            if wanted.claims(user.name) and user.name not in kept and f"User:{user.name}" not in own:
                yield Change(Step.DELETE_USER, user, needs=ALLOW_DELETE)
    if wanted.prunes("schemas"):
        kept = {each.name for each in wanted.schemas}
        kept.update(reference.subject for each in wanted.schemas for reference in each.references)
        for subject in present.schemas:
            if wanted.claims(subject.name) and subject.name not in kept:
                yield Change(Step.DELETE_SUBJECT, subject, needs=ALLOW_DELETE)


def unlisted_topics(wanted: Definitions, state: State, plan: Plan) -> list[Change]:
    """Return the deletions of topics, and add to the plan why others stay. It must have its changes of groups."""
    if not wanted.prunes("topics"):
        return []
    listed, writers = {topic.name for topic in wanted.topics}, _dead_letter_groups(wanted, state, plan)
    deleted, of_streams, why_unknown = [], [], state.missing_dead_letter_topics
    for topic in state.definitions.topics:
        if topic.name in listed or not wanted.claims(topic.name):
            continue
        if topic.name.endswith(_OF_STREAMS):
            of_streams.append(topic.name)
        elif groups := writers.get(topic.name):
            more = f" and {len(groups) - 1:,} more" if len(groups) > 1 else ""
            plan.warnings.append(
                f"the file lacks the {topic}, which stays because it has the dead letters of group {min(groups)}{more}"
            )
        elif why_unknown and takes_dead_letters(topic.configs):
            plan.uncompared.append(
                f"the file lacks the {topic}, which stays because it takes dead letters, and the configs of some "
                f"groups cannot be read: {why_unknown}"
            )
        else:
            deleted.append(
                Change(Step.DELETE_TOPIC, topic, needs=ALLOW_DELETE, topic_id=state.topic_ids[topic.name])
            )
    if of_streams:
        plan.warnings.append(
            f"the file lacks topics that stay for names like those of Kafka Streams: {some_names(of_streams)}; "
            "`kbroker topic delete` deletes one that no application uses"
        )
    if deleted and why_unknown:
        plan.warnings.append(
            "a group may name a topic that the file lacks for its dead letters, since the configs of some groups "
            f"cannot be read: {why_unknown}"
        )
    return deleted


def takes_dead_letters(configs: Mapping[str, str | None]) -> bool:
    """Tell whether a topic with these configs accepts dead letters."""
    return (configs.get(TAKES_DEAD_LETTERS) or "").lower() == "true"


def _dead_letter_groups(wanted: Definitions, state: State, plan: Plan) -> dict[str, list[str]]:
    """Return by topic the groups whose dead letters go there once the plan is applied."""
    topics: dict[str, str | None] = dict(state.dead_letter_topics)
    for change in plan.changes:
        if change.step is Step.CONFIGURE_GROUP and DEAD_LETTER_TOPIC in change.values:
            topics[change.name] = change.values[DEAD_LETTER_TOPIC]
    declared = {(group.name, group.configs.get(DEAD_LETTER_TOPIC)) for group in wanted.groups}
    groups = defaultdict(list)
    for group, topic in declared.union(topics.items()):
        if topic:
            groups[topic].append(group)
    return groups


def foreign_name(wanted: Definitions, entry: Entry) -> str | None:
    """Name an entry, or the resource of an ACL, that the prefixes of another file could claim, and these do not."""
    if isinstance(entry, Acl):
        if entry.resource not in _CLAIMED_RESOURCES or entry.name == WILDCARD or wanted.claims(entry.name):
            return None
        return f"ACLs on {Resource(entry.resource).name.lower()} {entry.name}"
    name = _owner_of(entry) if isinstance(entry, Quota) else entry.name
    return None if name is None or wanted.claims(name) else str(entry)


def claims_quota(wanted: Definitions, quota: Quota) -> bool:
    """Tell whether a quota belongs to a claimed user, or without a user to a claimed client id."""
    name = _owner_of(quota)
    return name is not None and wanted.claims(name)


def _owner_of(quota: Quota) -> str | None:
    return (
        None if None in quota.entity.values() else quota.entity.get("user") or quota.entity.get("client-id")
    )


def unlisted_acls(
    wanted: Definitions, present: Sequence[Acl], own: Collection[str]
) -> tuple[list[Change], dict[Acl, str]]:
    """Return the deletions of ACLs, and why each other one stays that may have been removed from the file."""
    listed = set(wanted.acls)
    principals = {acl.principal for acl in listed} - {EVERYBODY}
    resources = {acl[:3] for acl in listed if acl.resource in _CLAIMED_RESOURCES and acl.name != WILDCARD}
    deleted, staying = [], {}
    for acl in present:
        if acl in listed:
            continue
        if not (wanted.prunes("acls") and acl.resource in _CLAIMED_RESOURCES and wanted.claims(acl.name)):
            if (
                acl.principal in principals
                or acl[:3] in resources
                or wanted.claims(acl.principal.partition(":")[2])
            ):
                staying[acl] = "no prefix of the file claims its resource"
        elif acl.principal == EVERYBODY:
            staying[acl] = "it is for all users"
        elif acl.principal in own and acl.permission == Permission.ALLOW:
            staying[acl] = "this login may need it"
        else:
            deleted.append(acl)
    left = {acl[:3] for acl in listed.union(present).difference(deleted)}
    return [_deletion(acl, left) for acl in deleted], staying


def _deletion(acl: Acl, left: Collection[tuple[int, str, int]]) -> Change:
    """A resource without any ACL is open to everybody wherever allow.everyone.if.no.acl.found is set, now or later."""
    if acl.permission == Permission.DENY:
        return Change(Step.DELETE_DENY, acl, needs=ALLOW_WIDER_ACCESS)
    covering = [acl[:3], (acl.resource, WILDCARD, Pattern.LITERAL)]
    covering += [(acl.resource, acl.name[: end + 1], Pattern.PREFIXED) for end in range(len(acl.name))]
    is_last = not any(each in left for each in covering)
    return Change(Step.DELETE_ALLOW, acl, needs=ALLOW_WIDER_ACCESS if is_last else None)
