"""Refuses a restore under another name if the ACLs protect that name less than the original name.

ACLs apply to names, so a copy does not inherit them. The check finds the two cases in which nobody has decided to share
the records: a DENY that no longer applies, and a name that everyone may read.
"""

from __future__ import annotations

from kbroker.cli.common import Failure
from kbroker.cli.terminal.output import printable
from kbroker.client.admin import acls, topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.errors import ErrorCode, KafkaError
from kbroker.provisioning.commands import command_for
from kbroker.security.acls import EVERYBODY, WILDCARD, Acl, Operation, Pattern, Permission, Resource

_OPEN_BY_DEFAULT = "allow.everyone.if.no.acl.found"


async def require_same_protection(cluster: Cluster, original: str, name: str) -> None:
    """Raise Failure, with the commands that protect `name`, if a copy of `original` would be exposed there.

    Call this after the user's permissions on `name` have been checked.
    """
    if name == original:
        return
    try:
        found = await acls.applying_to(
            cluster, None, [(Resource.TOPIC, each, Pattern.LITERAL) for each in (original, name)]
        )
    except KafkaError as error:
        if error.code is ErrorCode.SECURITY_DISABLED:
            return
        raise
    old, new = ([acl for acl in found if acl.applies_to(each)] for each in (original, name))
    if not old and await _is_open_by_default(cluster):
        return
    reasons, added, removed = [], [], []
    if lost := [each for each in old if each.permission == Permission.DENY and not _is_covered(each, new)]:
        reasons.append(f"the {lost[0].in_a_line()} would not apply to it")
        added = lost
    opening = [each for each in new if _lets_everyone_read(each) and not _is_covered(each, old)]
    if old and not new and await _is_open_by_default(cluster):
        if not any(_lets_everyone_read(each) and each.host == WILDCARD for each in old):
            reasons.append(f"everyone could read it, because it has no ACL and {_OPEN_BY_DEFAULT} is true")
        added = old  # the first ACL closes the name to everyone else
    elif opening:
        reasons.append(f"everyone could read it, because of the {opening[0].in_a_line()}")
        removed = opening
    if not reasons:
        return
    commands = cluster.commands.for_administrator
    copies = dict.fromkeys(each._replace(name=name, pattern=Pattern.LITERAL) for each in added)
    steps = [command_for(each, commands, removes=False) for each in copies]
    steps += [command_for(each, commands, removes=True) for each in removed]
    problem = (
        f"{name} would be less protected than {original}: {', and '.join(reasons)}. Nothing was changed. Choose "
        f"another name with --as, or ask an administrator to {cluster.commands.administrator_steps}:"
    )
    lines = [problem, *(f"    {each[1:-1] if each.endswith('`') else each}" for each in steps)]
    raise Failure("\n".join(map(printable, lines)))


def _lets_everyone_read(acl: Acl) -> bool:
    return (
        acl.permission == Permission.ALLOW
        and acl.principal == EVERYBODY
        and acl.operation in (Operation.READ, Operation.ALL)
    )


def _is_covered(acl: Acl, others: list[Acl]) -> bool:
    """Return whether one of `others` allows or denies the same operation to the same clients."""
    operations = (Operation.READ if _lets_everyone_read(acl) else acl.operation, Operation.ALL)
    return any(
        each.permission == acl.permission
        and each.principal in (acl.principal, EVERYBODY)
        and each.host in (acl.host, WILDCARD)
        and each.operation in operations
        for each in others
    )


async def _is_open_by_default(cluster: Cluster) -> bool:
    """Return whether everyone may use a name without ACLs. The user must have been permitted to use such a name."""
    try:
        described = await topics_and_configs.describe_configs(
            cluster, topics_and_configs.BROKER, str(min(cluster.brokers)), [_OPEN_BY_DEFAULT]
        )
    except KafkaError as error:
        if error.code is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            raise
        return True  # the user is not a super user, so only the default can have permitted that name
    return any((each.value or "").lower() == "true" for each in described)
