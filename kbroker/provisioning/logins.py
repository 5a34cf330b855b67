"""Determines what no Kafka API reports: whether a password is correct, and whether the client is a super user."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from kbroker.client.admin import topics_and_configs
from kbroker.client.cluster import Cluster
from kbroker.client.connection import connect
from kbroker.client.errors import Cause, LoginRefused, TooOld
from kbroker.client.sasl import Credentials
from kbroker.client.settings import login_principal
from kbroker.client.tasks import all_of
from kbroker.errors import KafkaError
from kbroker.protocol.messages.cluster import DescribeClusterRequest
from kbroker.provisioning.lockout import cluster_operations
from kbroker.provisioning.state import Login, State
from kbroker.security.acls import EVERYBODY, OPERATIONS_OF, Acl, Resource, super_users_in

# The maximum number of concurrent test logins. They overlap because a broker delays its response to a failed login.
LOGINS_MAX = 8
_SUPER_USERS, _OPEN = "super.users", "allow.everyone.if.no.acl.found"


async def try_passwords(cluster: Cluster, passwords: Mapping[str, str], state: State) -> None:
    """Test each existing user's password by logging in, and store the results in `state.logins`.

    Only the user's SCRAM mechanisms are tried, so the passwords are never sent to the broker.
    """
    if cluster.sasl is None:
        return
    # Compare the client's own password directly, which works even if the listener offers only PLAIN.
    if (own := cluster.sasl.user) in passwords:
        state.logins[own] = {cluster.sasl.mechanism: cluster.sasl.current_password() == passwords[own]}
    address = (await cluster.any()).address
    waiting = ((user, mechanism) for user in passwords for mechanism in state.iterations.get(user, ()))

    async def work() -> None:
        for user, mechanism in waiting:
            credentials = Credentials(mechanism, user, passwords[user])
            try:
                await (
                    await connect(address, cluster.tls, sasl=credentials, via=cluster.routes.get(address))
                ).close()
                state.logins.setdefault(user, {})[mechanism] = True
            except LoginRefused as error:
                if error.cause is Cause.PASSWORD_REFUSED:
                    state.logins.setdefault(user, {})[mechanism] = False
                elif error.cause is not Cause.MECHANISM_NOT_OFFERED:
                    raise

    await all_of(work() for _ in range(LOGINS_MAX))


def principal_of(cluster: Cluster) -> str | None:
    """Return this client's principal, if it is known."""
    return login_principal(cluster.sasl, has_tls=cluster.tls is not None)


async def login_at(cluster: Cluster, acls: Sequence[Acl]) -> Login:
    """Return the client's principal, whether `acls` restrict it, and whether resources without ACLs are open."""
    principal, configs = principal_of(cluster), {}
    node = cluster.controller_id if cluster.controller_id in cluster.brokers else min(cluster.brokers)
    # The values may be unavailable. Apache Kafka hides them even from clients that may describe broker configs.
    with suppress(KafkaError):
        described = await topics_and_configs.describe_configs(
            cluster, topics_and_configs.BROKER, str(node), [_SUPER_USERS, _OPEN]
        )
        configs = {each.name: each.value or "" for each in described}
    is_open = configs.get(_OPEN, "").lower() == "true"
    is_super = principal in super_users_in(configs.get(_SUPER_USERS, ""))
    if not is_super and not (is_open and all(acl.resource != Resource.CLUSTER for acl in acls)):
        is_super = await _has_more_than_acls_allow(cluster, principal, acls)
    return Login(principal, is_restricted=not is_super, is_open_by_default=is_open)


async def _has_more_than_acls_allow(cluster: Cluster, principal: str | None, acls: Sequence[Acl]) -> bool:
    request, every = (
        DescribeClusterRequest(include_cluster_authorized_operations=True),
        OPERATIONS_OF[Resource.CLUSTER],
    )
    try:
        granted = (await cluster.send(request, newest=0)).cluster_authorized_operations
    except TooOld:
        return False
    on_cluster = [acl for acl in acls if acl.resource == Resource.CLUSTER]
    candidates = {principal} if principal else {EVERYBODY, *(acl.principal for acl in on_cluster)}
    return granted & every == every and all(
        cluster_operations(on_cluster, each) & every != every for each in candidates
    )
