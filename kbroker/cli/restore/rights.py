"""Checks the ACL permissions that a restore needs in advance, so that a denied restore changes nothing."""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cli.common import Failure
from kbroker.cli.restore.goal import Goal
from kbroker.cli.terminal.output import printable
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, raise_error
from kbroker.client.producing.topic_writer import id_of
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.own import AcceptLossRequest, RestoreRecordsRequest, Right
from kbroker.security.acls import Operation, Resource


async def require_for_start(
    cluster: Cluster, goal: Goal, groups: Iterable[str] = (), *, source: str | None = None
) -> None:
    """Check the permissions that every restore into the target needs. Raises Failure if any is missing."""
    on_topic = [Operation.ALTER_CONFIGS]
    if await id_of(cluster, goal.target) is None:
        on_topic.append(Operation.CREATE)
    if goal.offsets or source:
        on_topic.append(Operation.READ)
    await require(cluster, goal, on_topic, groups, source=source)


async def require(
    cluster: Cluster,
    goal: Goal,
    on_topic: Iterable[Operation] = (),
    groups: Iterable[str] = (),
    *,
    source: str | None = None,
) -> None:
    """Raise Failure if the user is missing a permission. The message lists the commands that grant the missing ACLs.

    The user needs ALTER on the cluster, WRITE and the `on_topic` operations on the target topic, and READ on `groups`.
    A restore from the trash also needs READ on the topic name `source`.
    """
    connection = await cluster.any()
    # A broker without AcceptLoss would ignore `rights`, and the restore could then be denied after the copy.
    if not connection.offers(AcceptLossRequest):
        raise TooOld(
            f"the broker at {connection.address} cannot restore topics. This requires kbroker 0.12 or later"
        )
    rights = [
        Right(operation=each, resource_type=Resource.TOPIC, name=goal.target)
        for each in (Operation.WRITE, *on_topic)
    ]
    if source and source != goal.target:
        rights.append(Right(operation=Operation.READ, resource_type=Resource.TOPIC, name=source))
    rights += [Right(operation=Operation.READ, resource_type=Resource.GROUP, name=each) for each in groups]
    response = await cluster.send(RestoreRecordsRequest(topic=goal.target, partition=-1, rights=rights))
    missing = response.missing_rights
    if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        missing = [Right(operation=Operation.ALTER, resource_type=Resource.CLUSTER)]
    if missing:
        lacks = (
            f"the user does not have {', '.join(map(_in_words, missing))} "
            f"({ErrorCode(response.error_code).name})"
        )
        grants = (f"    {_grant(each, goal)}" for each in missing)
        ask = f"Ask an administrator to {goal.commands.administrator_steps}:"
        if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            ask = (
                "Ask an administrator to run the restore. ALTER on the cluster also allows a user to change every "
                f"ACL, so grant it only to administrators. To grant it, {goal.commands.administrator_steps}:"
            )
        raise Failure("\n".join([printable(f"{lacks}. Nothing was changed. {ask}"), *grants]))
    raise_error(response)


def command_to_grant(goal: Goal, operation: Operation, topic: str) -> str:
    """Return the command with which an administrator allows the user an operation on a topic."""
    return _grant(Right(operation=operation, resource_type=Resource.TOPIC, name=topic), goal)


def _in_words(right: Right) -> str:
    kind = Resource(right.resource_type).name.lower()
    return f"{Operation(right.operation).name} on the {kind} {right.name}".rstrip()


def _grant(right: Right, goal: Goal) -> str:
    operation, kind = Operation(right.operation).name.lower().replace("_", "-"), Resource(right.resource_type)
    place = ["--cluster"] if kind is Resource.CLUSTER else [f"--{kind.name.lower()}", right.name]
    return goal.commands.for_administrator.line("acl allow", goal.user or "USER", operation, options=place)
