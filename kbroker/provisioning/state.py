"""`State`: a snapshot of a cluster and its schema registry, with everything that is needed to compute a plan."""

from __future__ import annotations

from dataclasses import dataclass, field

from kbroker.provisioning.definitions import Definitions


@dataclass(frozen=True, slots=True)
class Login:
    """The client that makes the changes, as the authorizer sees it."""

    # None after a login by certificate or token, because the brokers derive that principal by their own rules.
    principal: str | None
    is_restricted: bool = False  # true if ACLs apply to the client, false for a super user
    is_open_by_default: bool = False  # the brokers' allow.everyone.if.no.acl.found setting


@dataclass(frozen=True, slots=True)
class Registered:
    """The schema registry's current state of a subject that the file declares."""

    version: int | None  # the version that matches the file's schema, if any
    latest: int | None
    compatibility: str | None = None  # fetched only if the file sets a compatibility level


@dataclass(slots=True)
class State:
    """A cluster's current definitions, and the other facts about the cluster that planning needs."""

    definitions: Definitions = field(default_factory=Definitions)
    # The number of running brokers.
    brokers: int = 0
    # The brokers' defaults for new topics, fetched only if the plan for a new topic depends on them.
    default_partitions: int | None = None
    default_replicas: int | None = None
    default_configs: dict[str, str] = field(default_factory=dict)
    topic_ids: dict[str, bytes] = field(default_factory=dict)
    # Inherited topic configs that differ from kbroker's defaults and are not in `Topic.inherited`. Read only for a full
    # export.
    inherited: dict[str, str] = field(default_factory=dict)
    # SCRAM iteration counts, by user and mechanism.
    iterations: dict[str, dict[str, int]] = field(default_factory=dict)
    # Whether a login with the file's password succeeded, by user and SASL mechanism. Untested mechanisms are absent.
    logins: dict[str, dict[str, bool]] = field(default_factory=dict)
    registered: dict[str, Registered] = field(default_factory=dict)
    login: Login | None = None
    lacks_authorizer: bool = False
    # If the configs of some groups could not be read, the reason.
    missing_groups: str | None = None
    # Each group's dead-letter topic, including groups outside the file's prefixes. Fetched only if a topic may be pruned.
    dead_letter_topics: dict[str, str] = field(default_factory=dict)
    # If `dead_letter_topics` may be incomplete, the reason.
    missing_dead_letter_topics: str | None = None
    # The topic names and prefixes that match the file's prefixes, but that the client is not allowed to describe.
    hidden_topics: list[str] = field(default_factory=list)
    missing_topics: str | None = None  # a message about `hidden_topics`, with the fix
    unseen_topics: str | None = None  # set if `hidden_topics` may be incomplete; says how to fix that
    # The topics that are a mirror's copies of topics in another cluster.
    mirrored: set[str] = field(default_factory=set)
    # The topics whose replication factor follows the cluster. Not read for an export.
    following: set[str] = field(default_factory=set)
    # Each topic's configs for `consequences_of`. Unlike `definitions`, they include the configs in which `kbroker mirror`
    # stores its state.
    topic_configs: dict[str, dict[str, str]] = field(default_factory=dict)
