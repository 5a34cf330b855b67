"""`State`: all that a plan needs to know of a cluster and its schema registry. Values only."""

from __future__ import annotations

from dataclasses import dataclass, field

from kbroker.provisioning.definitions import Definitions


@dataclass(frozen=True, slots=True)
class Login:
    """The client that makes the changes, as the authorizer sees it."""

    principal: str | None  # None for a certificate or a token, which the brokers map by their own rules
    is_restricted: bool = False  # by ACLs; not a super user
    is_open_by_default: bool = False  # allow.everyone.if.no.acl.found


@dataclass(frozen=True, slots=True)
class Registered:
    """A subject of the file in the registry."""

    version: int | None  # the one with the file's schema
    latest: int | None
    compatibility: str | None = None  # read only if the file has one


@dataclass(slots=True)
class State:
    """A cluster's definitions, and what a file does not hold."""

    definitions: Definitions = field(default_factory=Definitions)
    brokers: int = 0  # that run
    default_partitions: int | None = None  # these two are read only if a new topic needs them
    default_replicas: int | None = None
    topic_ids: dict[str, bytes] = field(default_factory=dict)
    inherited: dict[str, str] = field(
        default_factory=dict
    )  # from the brokers, and other than kbroker's defaults
    iterations: dict[str, dict[str, int]] = field(default_factory=dict)  # by user and SCRAM mechanism
    # Whether the file's password logs in, by user and by each mechanism that could be tried.
    logins: dict[str, dict[str, bool]] = field(default_factory=dict)
    registered: dict[str, Registered] = field(default_factory=dict)
    login: Login | None = None
    lacks_authorizer: bool = False
    missing_groups: str | None = None  # why the configs of some groups may be missing
    # The dead-letter topic by group, of all teams' groups. Read only if a topic would be pruned.
    dead_letter_topics: dict[str, str] = field(default_factory=dict)
    missing_dead_letter_topics: str | None = None  # why some may be missing
    hidden_topics: list[str] = field(default_factory=list)  # claimed names and prefixes without DESCRIBE
    missing_topics: str | None = None  # the same as a sentence, with its fix
    unseen_topics: str | None = None  # why `hidden_topics` may lack some
    mirrored: set[str] = field(default_factory=set)  # the topics that a mirror has copied
    # The configs of each topic that warnings depend on. Unlike `definitions`, these include a mirror's mark.
    topic_configs: dict[str, dict[str, str]] = field(default_factory=dict)
