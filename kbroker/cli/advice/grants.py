"""Builds the `kbroker acl allow` command to propose when the brokers deny a subcommand.

A broker's authorization error only identifies the resource type. Unless the client has added more, the operations are
derived from the subcommand, and the resource names from its arguments. Anything unknown is left as an
upper-case placeholder.
"""

from __future__ import annotations

from kbroker.cli.advice.proposals import Invocation
from kbroker.client.errors import Denied, TopicError
from kbroker.errors import ErrorCode, KafkaError

RESOURCE_OF_DENIAL = {
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "topic",
    ErrorCode.GROUP_AUTHORIZATION_FAILED: "group",
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: "cluster",
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: "transactional-id",
}
_NAMED_RESOURCES = ("topic", "group", "transactional-id")
_UNKNOWN_OPERATION = "OPERATION"
# The ACL operations that each subcommand needs, by resource type. The entry of a command group, such as "topic",
# applies to those of its subcommands that have no entry.
_OPERATIONS = {
    "produce": {"topic": "produce"},
    "consume": {"topic": "consume", "group": "consume"},
    "topic": {"topic": "describe", "cluster": "describe"},
    "topic create": {"topic": "create describe"},
    "topic describe": {"topic": "describe describe-configs"},
    "topic alter": {"topic": "describe alter-configs", "cluster": "alter"},
    "topic delete": {"topic": "delete"},
    "topic delete-records": {"topic": "delete"},
    "group": {"topic": "describe", "group": "describe"},
    "group delete": {"group": "delete"},
    "group delete-offsets": {"topic": "read", "group": "delete"},
    "group reset-offsets": {"topic": "read", "group": "read"},
    "group resend": {"topic": "read", "group": "describe describe-configs"},
    "config get": {
        "topic": "describe describe-configs",
        "group": "describe-configs",
        "cluster": "describe-configs",
    },
    "config set": {"topic": "describe alter-configs", "group": "alter-configs", "cluster": "alter-configs"},
    "trash": {"topic": "describe", "group": "describe"},
    "trash restore": {"topic": "read describe-configs", "group": "read", "cluster": "alter"},
    "trash purge": {"topic": "delete", "group": "delete"},
    "transaction": {"topic": "read", "transactional-id": "describe"},
    "transaction abort": {"topic": "read", "transactional-id": "write", "cluster": "alter"},
    "cluster": {"topic": "describe", "cluster": "alter"},
    "cluster status": {"cluster": "describe"},
    "changes": {"cluster": "describe describe-configs"},
    "client": {"topic": "describe", "cluster": "describe"},
    "user": {"cluster": "alter"},
    "user list": {"cluster": "describe"},
    "acl": {"cluster": "alter"},
    "acl list": {"cluster": "describe"},
    "quota": {"cluster": "alter-configs"},
    "quota list": {"cluster": "describe-configs"},
}


def command_to_grant(error: BaseException, invocation: Invocation) -> str | None:
    """Return the `acl allow` command that an administrator can run to permit `invocation`, if `error` is a denial.

    Brokers report one denial at a time. The command therefore also covers the invocation's other resources that need
    the same operations, such as a consumer's group, so that the user has to ask only once.
    """
    if not isinstance(error, KafkaError) or (resource := RESOURCE_OF_DENIAL.get(error.code)) is None:
        return None
    operations = _operations(resource, invocation)
    if isinstance(error, Denied) and error.operation:
        operations = [error.operation]
    options = ["--cluster"] if resource == "cluster" else []
    for each in () if options else _NAMED_RESOURCES:
        names = invocation.names_of(each)
        if each == resource:
            denied = _denied_names(error)
            names = (names if set(denied) <= set(names) else denied) or ["NAME"]
        elif operations == [_UNKNOWN_OPERATION] or _operations(each, invocation) != operations:
            continue
        options += [word for name in names for word in (f"--{each}", name)]
    return invocation.commands.for_administrator.line(
        "acl allow",
        invocation.principal or "USER",
        *operations,
        options=options,
    )


def _denied_names(error: KafkaError) -> list[str]:
    if isinstance(error, Denied):
        return list(error.names)
    return [error.topic] if isinstance(error, TopicError) else []


def _operations(resource: str, invocation: Invocation) -> list[str]:
    subcommand, arguments = invocation.subcommand, invocation.arguments
    if (subcommand, resource) == ("topic alter", "topic") and arguments.get("partitions"):
        return ["alter", "alter-configs"] if arguments.get("configs") or arguments.get("unset") else ["alter"]
    row = _OPERATIONS.get(subcommand, _OPERATIONS.get(subcommand.partition(" ")[0], {}))
    return row.get(resource, _UNKNOWN_OPERATION).split()
