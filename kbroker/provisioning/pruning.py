"""Decides which of a cluster's entries `--prune` deletes because the file does not list them. Does no I/O.

A file is authoritative only for names that start with one of its `prefixes`, and only in the sections that it contains.
Several teams can therefore manage one cluster with separate files, and a section that is missing from a truncated file is
not emptied. A `principals` list further limits pruning to those principals' ACLs, so that other teams can manage their
own access to the file's topics.

Invariants:
- Shared entries are never pruned: internal topics, and entries for the cluster, for `*` or for a default entity.
- The client's own user and ALLOW ACLs are never pruned, and neither is a group's dead-letter topic.
- A name that only continues a prefix's last word, as `shopping` continues `shop`, is never pruned.
- A deletion that loses data or may widen access has the flag that it requires in `Change.needs`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import product

from kbroker.config.options import DEAD_LETTER_TOPIC
from kbroker.config.topics import takes_dead_letters
from kbroker.provisioning.changes import (
    ALLOW_DELETE,
    ALLOW_WIDER_ACCESS,
    Change,
    Plan,
    Step,
    limit_texts,
    some_names,
)
from kbroker.provisioning.definitions import Definitions, Entry, Quota, WrongDefinition, label_of
from kbroker.provisioning.state import State
from kbroker.security.acls import EVERYBODY, WILDCARD, Acl, Operation, Pattern, Permission, Resource

# Suffixes of the internal topics of Kafka Streams. Their names start with the application id, so they can match a prefix.
_OF_STREAMS = (
    "-changelog",
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
)
_CLAIMED_RESOURCES = (Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID)


def deletions(wanted: Definitions, state: State, own: Collection[str]) -> Iterator[Change]:
    """Yield the changes that prune groups, quotas, users and subjects. `own` has the client's possible principals."""
    present = state.definitions
    if wanted.prunes("groups"):
        kept = {group.name for group in wanted.groups}
        for group in present.groups:
            if wanted.claims(group.name) and group.name not in kept:
                yield Change(Step.CONFIGURE_GROUP, group, dict.fromkeys(group.configs), group.configs)
    if wanted.prunes("quotas"):
        keys = {quota.key for quota in wanted.quotas}
        for quota in present.quotas:
            # Never delete a quota whose entity includes a default, such as the default client id. Individual limits of
            # such a quota are pruned only if the file lists the quota.
            if claims(wanted, quota) and quota.key not in keys and None not in quota.entity.values():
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
    """Return the topic deletions, and add to `plan` why any other unlisted topic is kept.

    `plan` must already contain the group changes, because they determine which dead-letter topics are in use.
    """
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
                f"the {topic} is not in the file, but is kept because it is the dead-letter topic of group "
                f"{min(groups)}{more}"
            )
        elif why_unknown and takes_dead_letters(topic.configs):
            plan.uncompared.append(
                f"the {topic} is not in the file, but is kept because a group may use it as a dead-letter "
                "topic. This cannot be checked, because the configs of some groups cannot be read: "
                f"{why_unknown}"
            )
        else:
            deleted.append(
                Change(Step.DELETE_TOPIC, topic, needs=ALLOW_DELETE, topic_id=state.topic_ids[topic.name])
            )
    if of_streams:
        plan.warnings.append(
            "some topics are not in the file, but are kept because they look like Kafka Streams topics: "
            f"{some_names(of_streams)}. If no application uses them, delete them yourself "
            "(`kbroker topic delete TOPIC`)"
        )
    if deleted and why_unknown:
        plan.warnings.append(
            "a topic that is not in the file may be a group's dead-letter topic. This cannot be checked, "
            f"because the configs of some groups cannot be read: {why_unknown}"
        )
    return deleted


def _dead_letter_groups(wanted: Definitions, state: State, plan: Plan) -> dict[str, list[str]]:
    """Return, for each dead-letter topic, the groups that will use it after the plan is applied."""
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


def claims(wanted: Definitions, entry: Entry) -> bool:
    """Tell whether an entry, or the resource of an ACL, has one of the file's prefixes."""
    name = claimable_name(entry)
    return name is not None and wanted.claims(name)


def check_word_ends(wanted: Definitions, pruned: Iterable[Entry]) -> None:
    """Raise WrongDefinition if an entry matches the file's prefixes only in the middle of a word.

    Such an entry probably belongs to another team. Skipping it would be wrong too, because it may be the file's own.
    """
    prefixes, neighbors = set(wanted.prefixes), {}
    for entry in pruned:
        name = claimable_name(entry) or ""
        matching = [name[:end] for end in range(1, len(name) + 1) if name[:end] in prefixes]
        if all(_continues_word(name, len(prefix)) for prefix in matching):
            neighbors[label_of(entry)] = matching[-1]
    if neighbors:
        prefix = next(iter(neighbors.values()))
        labels = [label for label, each in neighbors.items() if each == prefix]
        raise WrongDefinition(
            f"--prune would delete {some_names(labels)}, but the prefix {prefix} matches only the start of a longer "
            f"word there. End the prefix with your names' separator, as in `{prefix}.`. To prune such a name, add its "
            "whole word to `prefixes`",
        )


def _continues_word(name: str, at: int) -> bool:
    """Return whether a word of `name` continues at this index. A capital letter starts a word, as in `shopOrders`."""
    last, following = name[at - 1], name[at : at + 1]
    return last.isalnum() and following.isalnum() and (last.isupper() or not following.isupper())


def foreign_name(wanted: Definitions, entry: Entry) -> str | None:
    """Return a label for `entry` if it is outside this file's prefixes but could match another file's, or else None."""
    if claimable_name(entry) is None or claims(wanted, entry):
        return None
    if isinstance(entry, Acl):
        return f"ACLs on {Resource(entry.resource).name.lower()} {entry.name}"
    return str(entry)


def claimable_name(entry: Entry) -> str | None:
    """Return the name to match against prefixes, or None for an entry that no file's prefixes can cover.

    An ACL is matched by its resource name, and a quota by its user or, if it has no user, by its client id.
    """
    if isinstance(entry, Acl):
        return entry.name if entry.resource in _CLAIMED_RESOURCES and entry.name != WILDCARD else None
    if isinstance(entry, Quota):
        return entry.entity["user"] if "user" in entry.entity else entry.entity.get("client-id")
    return entry.name


def unlisted_acls(
    wanted: Definitions, present: Sequence[Acl], own: Collection[str]
) -> tuple[list[Change], dict[Acl, str]]:
    """Decide what happens to the cluster's ACLs (`present`) that the file does not list.

    Returns the deletions, and the ACLs that are kept but deserve a warning, each with the reason why it is kept. `own`
    has the client's possible principals.
    """
    listed = set(wanted.acls)
    principals = {acl.principal for acl in listed} - {EVERYBODY}
    resources = {acl[:3] for acl in listed if claimable_name(acl) is not None}
    deleted, staying = [], {}
    for acl in present:
        if acl in listed:
            continue
        is_claimed = wanted.prunes("acls") and claims(wanted, acl)
        is_own = acl.principal in own and acl.permission == Permission.ALLOW
        if acl.principal not in principals and (is_own or not wanted.manages(acl.principal)):
            continue  # assume that an administrator or another team manages this ACL
        if not wanted.manages(acl.principal) and may_be_another_teams(wanted, acl):
            continue
        if not is_claimed:
            if (
                acl.principal in principals
                or acl[:3] in resources
                or wanted.claims(acl.principal.partition(":")[2])
            ):
                staying[acl] = "no prefix in the file matches its resource"
        elif acl.principal == EVERYBODY:
            staying[acl] = "it applies to all users"
        elif is_own:
            staying[acl] = "the current user may need it"
        elif wanted.manages(acl.principal):
            deleted.append(acl)
    left = {acl[:3] for acl in listed.union(present).difference(deleted)}
    return [_deletion(acl, left) for acl in deleted], staying


def unmatched_principals(wanted: Definitions, present: Sequence[Acl]) -> list[str]:
    """Return the items of `principals` that match no ACL in the file or the cluster, and so may be typos.

    `User:PREFIX*` for one of the file's own prefixes is never reported.
    """
    known = sorted({acl.principal for acl in (*wanted.acls, *present)})

    def matches(entry: str) -> bool:
        start = entry.removesuffix("*")
        at = bisect_left(known, start)
        return at < len(known) and (known[at] == entry if start == entry else known[at].startswith(start))

    of_prefixes = {f"User:{prefix}*" for prefix in wanted.prefixes}
    return [entry for entry in wanted.principals or () if entry not in of_prefixes and not matches(entry)]


def may_be_another_teams(wanted: Definitions, acl: Acl) -> bool:
    """Return whether an ACL may belong to another team, because the file manages neither its resource nor its user."""
    name = acl.principal.partition(":")[2]
    if not wanted.prefixes or claims(wanted, acl) or wanted.claims(name):
        return False
    return name not in wanted.user_names


def outsiders(wanted: Definitions, present: Sequence[Acl], deleted: Collection[Acl]) -> dict[str, list[Acl]]:
    """Return the `deleted` ALLOW ACLs by principal, for the principals that also have ACLs outside the file's prefixes.

    A deleted ACL is omitted if a remaining ACL grants the same access.
    """
    outside = {acl.principal for acl in present if not claims(wanted, acl)}
    left = {*wanted.acls, *present}.difference(deleted)
    lost = defaultdict(list)
    for acl in deleted:
        if acl.principal in outside and acl.permission == Permission.ALLOW:
            wider = product(_covering(acl), (acl.host, WILDCARD), (acl.operation, Operation.ALL))
            if not any(
                Acl(*resource, acl.principal, host, operation, acl.permission) in left
                for resource, host, operation in wider
            ):
                lost[acl.principal].append(acl)
    return lost


def _covering(acl: Acl) -> list[tuple[int, str, int]]:
    """Return every resource pattern (type, name, pattern type) that covers the ACL's own pattern."""
    prefixes = [(acl.resource, acl.name[: end + 1], Pattern.PREFIXED) for end in range(len(acl.name))]
    return [acl[:3], (acl.resource, WILDCARD, Pattern.LITERAL), *prefixes]


def _deletion(acl: Acl, left: Collection[tuple[int, str, int]]) -> Change:
    """Return the change that deletes `acl`. `left` has the resource patterns of the remaining ACLs.

    Deleting a DENY or a resource's last ACL requires --allow-wider-access. A resource without ACLs is open to everyone if
    allow.everyone.if.no.acl.found is set, now or later.
    """
    if acl.permission == Permission.DENY:
        return Change(Step.DELETE_DENY, acl, needs=ALLOW_WIDER_ACCESS)
    is_last = not any(each in left for each in _covering(acl))
    return Change(Step.DELETE_ALLOW, acl, needs=ALLOW_WIDER_ACCESS if is_last else None)
