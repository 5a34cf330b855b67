"""Checks the ACL permissions that a restore needs in advance, so that a denied restore changes nothing."""

from __future__ import annotations

from collections.abc import Iterable

from kbroker.cli.common import Failure
from kbroker.cli.restore.wish import Wish
from kbroker.cli.terminal.output import printable
from kbroker.client.cluster import Cluster
from kbroker.client.errors import TooOld, raise_error
from kbroker.client.producing.topic_writer import id_of
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.own import AcceptLossRequest, RestoreRecordsRequest, Right
from kbroker.security.acls import Operation, Resource


async def require_for_start(cluster: Cluster, wish: Wish) -> None:
    """Check the permissions that can be determined before the backup is read. Raises Failure if any is missing."""
    on_topic = [Operation.ALTER_CONFIGS]
    if await id_of(cluster, wish.target) is None:
        on_topic.append(Operation.CREATE)
    if wish.offsets:
        on_topic.append(Operation.READ)
    await require(cluster, wish, on_topic, wish.groups)


async def require(
    cluster: Cluster, wish: Wish, on_topic: Iterable[Operation] = (), groups: Iterable[str] = ()
) -> None:
    """Raise Failure if the user is missing a permission. The message lists the commands that grant the missing ACLs.

    The user needs ALTER on the cluster, WRITE and the `on_topic` operations on the target topic, and READ on `groups`.
    """
    connection = await cluster.any()
    # A broker without AcceptLoss would ignore `rights`, and the restore could then be denied after the copy.
    if not connection.offers(AcceptLossRequest):
        raise TooOld(
            f"the broker at {connection.address} cannot restore topics. This requires kbroker 0.12 or later"
        )
    rights = [
        Right(operation=each, resource_type=Resource.TOPIC, name=wish.target)
        for each in (Operation.WRITE, *on_topic)
    ]
    rights += [Right(operation=Operation.READ, resource_type=Resource.GROUP, name=each) for each in groups]
    response = await connection.ask(RestoreRecordsRequest(topic=wish.target, partition=-1, rights=rights))
    missing = response.missing_rights
    if response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        missing = [Right(operation=Operation.ALTER, resource_type=Resource.CLUSTER)]
    if missing:
        lacks = (
            f"the user does not have {', '.join(map(_in_words, missing))} "
            f"({ErrorCode(response.error_code).name})"
        )
        grants = (f"    {_grant(each, wish)}" for each in missing)
        ask = f"Ask an administrator to {wish.commands.administrator_steps}:"
        raise Failure("\n".join([printable(f"{lacks}. Nothing was changed. {ask}"), *grants]))
    raise_error(response)


def _in_words(right: Right) -> str:
    kind = Resource(right.resource_type).name.lower()
    return f"{Operation(right.operation).name} on the {kind} {right.name}".rstrip()


def _grant(right: Right, wish: Wish) -> str:
    operation, kind = Operation(right.operation).name.lower().replace("_", "-"), Resource(right.resource_type)
    place = ["--cluster"] if kind is Resource.CLUSTER else [f"--{kind.name.lower()}", right.name]
    return wish.commands.for_administrator.line("acl allow", wish.user or "USER", operation, options=place)
