"""`Ownership`: what a test run has created on a cluster that others use too, and may therefore change there."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kbroker.provisioning.changes import Change

# The fixture's registry keeps its schemas in a topic of its own, so all its subjects are the run's.
TEST_REGISTRY_PREFIX = "_schemas-test-"
# These kinds affect other clients, and stay after the run.
_REPORTED = ("acl", "quota", "user")


class Ownership:
    """The entries that one `ExternalBroker` has created."""

    def __init__(self) -> None:
        self.topics: list[str] = []  # `reset` deletes them
        self.report: list[str] = []  # a line for each created ACL, quota and user
        self._others: set[tuple[str, str]] = set()  # by type and name

    def foreign(self, changes: Collection[Change], groups: Collection[str]) -> list[Change]:
        """Return the changes of what the cluster had before. `groups` are those that exist or have configs."""
        new = {(each.type, each.name) for each in changes if _creates(each, groups)}
        own = new | self._others | {("topic", name) for name in self.topics}
        return [each for each in changes if (each.type, each.name) not in own]

    def keep_topics(self, is_kept: Callable[[str], bool]) -> None:
        """Forget all other topics. One that comes again after its deletion may be somebody else's."""
        self.topics = list(filter(is_kept, self.topics))

    def add(self, changes: Iterable[Change], groups: Collection[str]) -> None:
        """Note the entries that these changes have created."""
        for change in (each for each in changes if _creates(each, groups)):
            if change.type == "topic":
                self.topics.append(change.name)
            else:
                self._others.add((change.type, change.name))
            if change.type in _REPORTED:
                self.report.append(str(change).partition(" ")[2])


def _creates(change: Change, groups: Collection[str]) -> bool:
    return change.name not in groups if change.type == "group" else change.action == "create"
