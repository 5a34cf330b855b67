"""`Change` and `Plan`: the ordered changes that make a cluster match a definitions file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, auto

from kbroker.provisioning.definitions import Entry, Group, Quota, Subject, Topic, User, label_of
from kbroker.security.acls import Acl

ALLOW_DELETE, ALLOW_WIDER_ACCESS = "--allow-delete", "--allow-wider-access"
# The maximum number of names listed in one warning. The rest are summarized as "and N more".
NAMES_MAX = 10


class Step(IntEnum):
    """The kinds of change, in execution order. The order ensures that an interrupted run grants no unintended access."""

    # The client's own ALLOW ACLs come first. With allow.everyone.if.no.acl.found, adding any other ACL to a resource that
    # had none would lock the client out.
    ALLOW_SELF = auto()
    DENY = auto()
    ALLOW = auto()
    CREATE_USER = auto()
    SET_PASSWORD = auto()
    # Groups are configured before topics are created, because a share group chooses its start offset only once per
    # partition.
    CONFIGURE_GROUP = auto()
    CREATE_TOPIC = auto()
    CONFIGURE_TOPIC = auto()
    ADD_PARTITIONS = auto()
    ADD_REPLICAS = auto()
    SET_COMPATIBILITY = auto()
    REGISTER = auto()
    SET_QUOTA = auto()  # late in the order, because a new quota may throttle this client
    DELETE_QUOTA = auto()
    DELETE_SUBJECT = auto()
    DELETE_TOPIC = auto()
    DELETE_USER = auto()
    DELETE_ALLOW = auto()
    # A DENY is deleted last. Otherwise, an ALLOW that is also being deleted could briefly grant the denied access.
    DELETE_DENY = auto()

    @property
    def deletes(self) -> bool:
        """Whether this step deletes an entire entry."""
        return self >= Step.DELETE_QUOTA


_CREATING = (Step.ALLOW_SELF, Step.DENY, Step.ALLOW, Step.CREATE_USER, Step.CREATE_TOPIC)
_TYPES = {Topic: "topic", Group: "group", User: "user", Acl: "acl", Quota: "quota", Subject: "schema"}


@dataclass(frozen=True, slots=True)
class Change:
    """One change to one entry of a definitions file, such as a topic or an ACL.

    `values` has the new values (None unsets a value), and `before` has the old values.
    """

    step: Step
    entry: Entry
    values: Mapping[str, str | None] = field(default_factory=dict)
    before: Mapping[str, str] = field(default_factory=dict)
    # The flag that must be passed to allow this change, such as --allow-delete.
    needs: str | None = None
    # The id of the topic to delete, so that a topic recreated under the same name is not deleted by mistake.
    topic_id: bytes = b""

    @property
    def action(self) -> str:
        """The verb that describes this change in messages: "create", "alter" or "delete"."""
        is_new = self.step in (Step.SET_QUOTA, Step.REGISTER) and not self.before
        return "delete" if self.step.deletes else "create" if is_new or self.step in _CREATING else "alter"

    @property
    def type(self) -> str:
        """The entry's type as shown to users, such as "topic" or "acl"."""
        return _TYPES[type(self.entry)]

    @property
    def name(self) -> str:
        """The entry's name. An ACL has no name, so its one-line description is used."""
        return self.entry.in_a_line().removeprefix("ACL ") if isinstance(self.entry, Acl) else self.entry.name

    def __str__(self) -> str:
        line = f"{'set' if self.step is Step.SET_QUOTA else self.action} {label_of(self.entry)}"
        return f"{line}: {pairs(self.values)}" if self.values else line


@dataclass(frozen=True, slots=True)
class Plan:
    """The result of comparing a file with a cluster: the changes to make, and the messages to show to the user."""

    changes: list[Change] = field(default_factory=list)
    remaining: list[str] = field(default_factory=list)  # differences that the plan does not resolve
    warnings: list[str] = field(default_factory=list)
    # Messages about the records that the config changes would delete, and about the failed records that a share group
    # would discard without its dead-letter topic.
    losses: list[str] = field(default_factory=list)
    # Messages about entries that could not be compared because the client cannot read them.
    uncompared: list[str] = field(default_factory=list)
    # The topics that the plan deletes and that may contain records.
    filled_topics: set[str] = field(default_factory=set)
    # Users that the file lists without a password, and that do not exist in the cluster.
    users_without_password: list[str] = field(default_factory=list)
    # Principals that have ACLs under the file's prefixes that the file does not list. Those ACLs are not pruned, because
    # the file's `principals` list does not cover these principals.
    unmanaged_principals: list[str] = field(default_factory=list)

    @property
    def needs(self) -> list[str]:
        """The command-line flags, such as --allow-delete, that are required to apply this plan."""
        return sorted({each.needs for each in self.changes if each.needs})


def pairs(values: Mapping[str, object]) -> str:
    """Format values as space-separated NAME=VALUE pairs. None is shown as <default>."""
    return " ".join(f"{name}={'<default>' if value is None else value}" for name, value in values.items())


def some_names(names: Sequence[str]) -> str:
    """Join the first NAMES_MAX names with commas, and append "and N more" if there are others."""
    more = f" and {len(names) - NAMES_MAX:,} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more


def limit_texts(limits: Mapping[str, float]) -> dict[str, str]:
    """Format a quota's limits as strings, without a trailing ".0"."""
    return {key: f"{limit:.15g}" for key, limit in limits.items()}
