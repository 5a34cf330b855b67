"""Validate the broker options for authorization."""

from __future__ import annotations

import re

from kbroker.config import Settings
from kbroker.errors import StartError
from kbroker.observe import logs
from kbroker.security.acls import super_users_in

logger = logs.get_logger("security")

STANDARD_AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
# AclAuthorizer, from Kafka's ZooKeeper mode, is accepted because it follows the same rules as StandardAuthorizer.
_AUTHORIZERS = (STANDARD_AUTHORIZER, "StandardAuthorizer", "kafka.security.authorizer.AclAuthorizer")


def super_users_of(settings: Settings) -> list[str]:
    """Return the super users of a broker with an authorizer. Raises StartError for unsupported or invalid options."""
    if settings.authorizer_class_name not in _AUTHORIZERS:
        raise StartError(
            f"authorizer.class.name={settings.authorizer_class_name} is a Java class that kbroker does not "
            f"support. Set the option to {STANDARD_AUTHORIZER} to use Kafka's ACLs"
        )
    for name, builder in settings.static.items():
        if (
            name.endswith("principal.builder.class")
            and builder
            and "DefaultKafkaPrincipalBuilder" not in builder
        ):
            raise StartError(
                f"{name}={builder} is a Java class that kbroker cannot run, so ACLs would not match its "
                "principal names. Remove the option, and use ssl.principal.mapping.rules"
            )
    users = super_users_in(settings.super_users)
    for user in users:
        if not re.fullmatch(r"[A-Z]\w*:.+", user) or re.search(r"[,\s]User:", user):
            raise StartError(
                f"super.users contains the invalid entry {user}. Separate principals with semicolons, as in "
                "User:anne;User:bob"
            )
    if not users and not settings.allow_everyone_if_no_acl_found:
        logger.warning("no super user can create the first ACL", cure="set super.users=User:NAME")
    return users


def check_links(settings: Settings) -> None:
    """Raise StartError if a broker with an authorizer accepts other brokers on a PLAINTEXT listener.

    Anybody can act as a broker on such a listener, and bypass the ACLs. A cluster that already trusts anonymous clients
    only gets a warning, because that is how Kafka's brokers are authorized on a PLAINTEXT listener.
    """
    is_allowed = (
        settings.kbroker_cluster_allow_plaintext
        or settings.allow_everyone_if_no_acl_found
        or "User:ANONYMOUS" in super_users_in(settings.super_users)
    )
    if not is_allowed and (names := _open_links(settings)):
        raise StartError(
            f"listener {names[0]} is PLAINTEXT and accepts other brokers, so anybody who can reach it could "
            "act as a broker and bypass all ACLs. Use TLS between the brokers (docs/security.md#between-brokers). "
            "If a firewall admits only the brokers to that listener, set kbroker.cluster.allow.plaintext=true"
        )


def warn_of_open_links(settings: Settings) -> None:
    """Warn about each PLAINTEXT inter-broker listener, on which anyone can act as a broker and bypass the ACLs."""
    for name in _open_links(settings):
        logger.warning(
            "anybody who reaches this listener can act as a broker, past all ACLs",
            listener=name,
            cure="use SSL listeners in inter.broker.listener.name and kbroker.cluster.listeners",
        )


def _open_links(settings: Settings) -> list[str]:
    plaintext = (at.listener for at in settings.listeners if at.protocol == "PLAINTEXT")
    return [name for name in plaintext if settings.links_brokers(name)]
