"""`Ownership`: the resources that a test run has created on a shared cluster, and may therefore change.

A change is *foreign* if it alters a resource that the run did not create. A new resource is foreign too if it restricts
other clients: a DENY ACL on one of their topics, a quota for one of their users, or a default quota. A default quota is
allowed if the cluster has no topics of other clients, because the cluster is then assumed not to be shared.

Topics are identified by id, because another client may delete a topic and recreate it with the same name. Before Kafka
2.8, all ids are zero, so only the name counts. Groups have no such id, so the run owns a group that it created only
while the group's configs are the ones that the run set.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from kbroker.provisioning.changes import Change

# The topic name prefix of the fixture's registry on an external cluster. The topic is new, so the test run owns all of
# its subjects.
TEST_REGISTRY_PREFIX = "_schemas-test-"
# pytest's summary lists created resources of these types, because they affect other clients and remain after the run.
_REPORTED = ("acl", "quota", "user")


class Existing(NamedTuple):
    """The topics, groups and users that exist before a plan is applied, as far as they matter for that plan."""

    topics: Collection[str]
    groups: Mapping[str, Mapping[str, str]]  # the configs of each group that exists or has configs
    users: Collection[str]


class Ownership:
    """The resources that one `ExternalBroker` has created."""

    def __init__(self) -> None:
        # The id of each created topic, or None until the id is known. `reset` deletes these topics.
        self.topics: dict[str, str | None] = {}
        self.left_behind: list[str] = []  # a line for each created ACL, quota and user
        self.declared_topics: set[str] = set()  # the topics in all applied files, whoever created them
        self.kept_topics: set[str] = set()  # the topics that `reset` kept because the run did not create them
        self._entries: set[tuple[str, str]] = set()  # (type, name) of the other created resources
        self._groups: dict[str, dict[str, str]] = {}  # the configs that the run set on each of its groups

    def foreign(self, changes: Collection[Change], existing: Existing) -> list[Change]:
        """Return the changes that alter or restrict resources that the test run did not create."""
        new = {(each.type, each.name) for each in changes if _creates(each, existing)}
        own = new | self._entries | {("topic", name) for name in self.topics}
        own |= {("group", name) for name, each in self._groups.items() if each == existing.groups.get(name)}
        own_users = {name for kind, name in own if kind == "user"}
        of_others = existing._replace(
            topics=set(existing.topics).difference(self.topics), users=set(existing.users) - own_users
        )
        return [
            each
            for each in changes
            if (each.type, each.name) not in own or _restricts(each, of_others, own_users)
        ]

    def keep_topics(self, is_kept: Callable[[str], bool]) -> None:
        """Disown the topics for which `is_kept` is false, because another client may recreate a deleted topic."""
        self.topics = {name: topic_id for name, topic_id in self.topics.items() if is_kept(name)}

    def compare_topic(self, name: str, topic_id: str | None) -> None:
        """Record an owned topic's id when it is first seen. Disown the topic if it later has another id or no id."""
        if self.topics[name] is None:
            self.topics[name] = topic_id
        elif self.topics[name] != topic_id:
            del self.topics[name]

    def add(self, changes: Iterable[Change], existing: Existing) -> None:
        """Record the resources that these changes have created."""
        for change in changes:
            if _creates(change, existing):
                self._add_created(change)
            if change.type == "group":
                self.note_group_configs(change.name, change.values)

    def _add_created(self, change: Change) -> None:
        if change.type == "topic":
            self.topics[change.name] = None
        elif change.type == "group":
            self._groups[change.name] = {}
        else:
            self._entries.add((change.type, change.name))
        if change.type in _REPORTED:
            self.left_behind.append(str(change).partition(" ")[2])  # drop the leading verb, such as "create"

    def note_group_configs(self, name: str, values: Mapping[str, str | None]) -> None:
        """Record the configs that the test run has set on a group that it owns. A value of None unsets a config."""
        if name in self._groups:
            merged = {**self._groups[name], **values}
            self._groups[name] = {key: value for key, value in merged.items() if value is not None}


def _creates(change: Change, existing: Existing) -> bool:
    return change.name not in existing.groups if change.type == "group" else change.action == "create"


def _restricts(change: Change, of_others: Existing, own_users: Collection[str]) -> bool:
    """Tell whether a change is a DENY ACL or a quota that would affect the clients of others."""
    # Imported lazily, because a test run that applies no file does not need these modules.
    from kbroker.provisioning.definitions import Quota
    from kbroker.security.acls import Acl, Permission, Resource

    entry = change.entry
    if isinstance(entry, Quota):
        is_default = not any(entry.entity.values())
        return bool(of_others.topics) if is_default else entry.entity.get("user") in of_others.users
    if isinstance(entry, Acl) and (entry.permission, entry.resource) == (Permission.DENY, Resource.TOPIC):
        is_for_own_user = entry.principal.removeprefix("User:") in own_users
        return not is_for_own_user and any(map(entry.applies_to, of_others.topics))
    return False
