"""Creates a SCRAM user with its ACLs on the brokers of a test.

The ACLs have the format of `kbroker apply`, whose parser checks them before anything is sent. The steps are ordered so
that a refusal leaves nothing behind, and so that a client can use the user at once:

1. Refuse a cluster without an authorizer, and a user that exists already.
2. Create the SCRAM-SHA-256 credential. The broker may reject the name, so no ACL is created before this step.
3. Create the ACLs, and then the SCRAM-SHA-512 credential.
4. Wait until the brokers know that credential. They apply changes in order, so they then know the ACLs too.

On an external cluster, the rules of `Ownership` always allow a new user and its ACLs. They are recorded as the run's own.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any

from kbroker.client.admin import acls, users
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ClientError
from kbroker.protocol.messages.security import DescribeUserScramCredentialsRequest, UserName
from kbroker.provisioning.changes import Change, Step
from kbroker.provisioning.definitions import Definitions, WrongDefinition
from kbroker.provisioning.files import Files, Source
from kbroker.provisioning.provisioner import PAUSE_SECONDS, SETTLE_SECONDS
from kbroker.provisioning.reading import read_cluster
from kbroker.security.acls import WILDCARD, Permission
from kbroker.testing.applying import run_in_thread
from kbroker.testing.ownership import Existing, Ownership

MECHANISMS = ("SCRAM-SHA-256", "SCRAM-SHA-512")


def create_user(
    cluster: Cluster,
    name: str,
    password: str,
    entries: Sequence[Mapping[str, Any]],
    *,
    brokers: Collection[int] | None = None,
    created: Ownership | None = None,
) -> None:
    """Create a SCRAM user with the ACLs in `entries`, and wait until the brokers know it. `cluster` is a new client.

    `brokers` has the ids of the brokers to wait for, by default all. The new user and ACLs are recorded in `created`.
    """
    wanted = _definitions(name, entries)
    if users.new_password_in(password.encode()) != password:
        raise ValueError("The password ends with a line break. Remove it.")

    def record(changes: list[Change]) -> None:
        if created is not None:
            created.add(changes, Existing((), {}, ()))

    async def run() -> None:
        async with cluster:
            state = await read_cluster(cluster, ["users", "acls"])
            if state.lacks_authorizer:
                raise RuntimeError(
                    "The cluster has no authorizer, so it would not limit the user. "
                    "Set authorizer.class.name on every broker."
                )
            if name in state.iterations:
                raise ValueError(f"The user {name!r} already exists. Omit `name` to get a unique name.")
            set_password = partial(
                users.set_password, cluster, name, password=password, iterations=users.ITERATIONS_MIN
            )
            await set_password(MECHANISMS[0])
            record([Change(Step.CREATE_USER, wanted.users[0])])
            if new := [acl for acl in wanted.acls if acl not in state.definitions.acls]:
                await acls.create(cluster, new)
                record([Change(Step[Permission(acl.permission).name], acl) for acl in new])
            await set_password(MECHANISMS[1])
            for node_id in list(cluster.brokers) if brokers is None else brokers:
                await _wait_until_known(cluster, node_id, name)

    try:
        run_in_thread(run)
    except ClientError as error:
        raise RuntimeError(f"Cannot create the user {name!r}: {error}") from None


def _definitions(name: str, entries: Sequence[Mapping[str, Any]]) -> Definitions:
    if name == WILDCARD:
        raise ValueError("The ACLs of a user named '*' would apply to all users. Choose another name.")
    if any("principal" in entry for entry in entries):
        raise ValueError("The ACLs always apply to the new user. Remove `principal`.")
    document = {"users": [name], "acls": [{"principal": f"User:{name}", **entry} for entry in entries]}
    try:
        return Files(Source(json.dumps(document).encode())).definitions
    except WrongDefinition as error:
        raise ValueError(f"Cannot create the user {name!r}: {str(error).removeprefix('line 1: ')}") from None


async def _wait_until_known(cluster: Cluster, node_id: int, name: str) -> None:
    request = DescribeUserScramCredentialsRequest(users=[UserName(name=name)])
    for _ in range(round(SETTLE_SECONDS / PAUSE_SECONDS)):
        response = await cluster.send(request, node_id)
        if any(len(each.credential_infos) == len(MECHANISMS) for each in response.results):
            return
        await asyncio.sleep(PAUSE_SECONDS)
    raise TimeoutError(f"Broker {node_id} does not know the user {name!r} after {SETTLE_SECONDS:.0f} s.")
