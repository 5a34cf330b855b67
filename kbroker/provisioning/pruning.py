"""Decides which of a cluster's entries a file would delete. Pure.

A file is the complete list only of the names with its `prefixes`, and only in the sections that it has. So several
teams can keep files for one cluster, and a file that is cut short deletes no section.

Invariants: nothing is pruned that concerns everybody, which are internal topics and the entries for the cluster, for `*`
or for a default. Nothing is pruned that lets the login in. Whatever loses data or may open access names its flag.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from kbroker.config.options import DEAD_LETTER_TOPIC
from kbroker.provisioning.changes import ALLOW_DELETE, ALLOW_WIDER_ACCESS, Change, Step, limit_texts
from kbroker.provisioning.definitions import Definitions, Quota
from kbroker.provisioning.state import State
from kbroker.security.acls import EVERYBODY, WILDCARD, Acl, Pattern, Permission, Resource

# Kafka Streams creates these for its state, behind its application's id.
_OF_STREAMS = (
    "-changelog",
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
)
_CLAIMED_RESOURCES = (Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID)


def deletions(wanted: Definitions, state: State, own: Collection[str]) -> Iterator[Change]:
    """Yield the deletions of whole entries, but for ACLs. `own` has the principals that the login may be."""
    present = state.definitions
    if wanted.prunes("topics"):
        kept = {topic.name for topic in wanted.topics}
        kept.update(group.configs.get(DEAD_LETTER_TOPIC, "") for group in (*wanted.groups, *present.groups))
        for topic in present.topics:
            if wanted.claims(topic.name) and topic.name not in kept and not topic.name.endswith(_OF_STREAMS):
                yield Change(
                    Step.DELETE_TOPIC, topic, needs=ALLOW_DELETE, topic_id=state.topic_ids[topic.name]
                )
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


def claims_quota(wanted: Definitions, quota: Quota) -> bool:
    """Tell whether a quota belongs to a claimed user, or without a user to a claimed client id."""
    name = quota.entity.get("user") or quota.entity.get("client-id")
    return name is not None and None not in quota.entity.values() and wanted.claims(name)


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
