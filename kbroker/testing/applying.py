"""Applies `kbroker apply` files to a test's brokers, on a separate thread with its own event loop."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, suppress
from typing import Any, NamedTuple, TypeVar

from kbroker.client.admin.groups import list_all_groups
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.errors import ClientError
from kbroker.client.sasl import Credentials
from kbroker.client.schemas.registry import Registry
from kbroker.client.schemas.settings import registry_settings
from kbroker.client.settings import ClientSettings
from kbroker.config.client_files import ClientAccess
from kbroker.provisioning.changes import Plan, Step, pairs
from kbroker.provisioning.definitions import Definitions, Group, WrongDefinition
from kbroker.provisioning.files import Files, name_of
from kbroker.provisioning.plan import Choices
from kbroker.provisioning.provisioner import Provisioner
from kbroker.provisioning.reading import SectionRefused, read_cluster
from kbroker.testing.ownership import Existing, Ownership
from kbroker.text.bootstrap import parse_servers

T = TypeVar("T")

# xdist workers apply the same file concurrently, so a worker may see a resource that another worker has only partly
# created. A plan that would change other clients' resources is therefore computed again after this delay.
SECOND_LOOK_SECONDS = 1.0


class Sharing(NamedTuple):
    """The rules for what a test run may change on a cluster that other clients use too."""

    created: Ownership
    alter_existing: bool  # whether the run may also change resources that it did not create
    owns_registry: bool  # whether all subjects in the schema registry belong to the test run


def apply_file(
    cluster: Cluster,
    paths: Sequence[str],
    registry_url: str | None,
    environment: Mapping[str, str],
    *,
    is_inside: bool = False,
    sharing: Sharing | None = None,
) -> list[str]:
    """Apply files as `kbroker apply --dev` does, and return the names of the created topics.

    `cluster` is a new client, and `is_inside` means that ACLs do not apply to it. `sharing` limits the changes on a
    cluster that other clients use too. Raises ValueError if the files are invalid or a change is not allowed, and
    RuntimeError for a `ClientError`.
    """

    async def run() -> list[str]:
        addresses = tuple(cluster.bootstrap)
        files, registry = Files.at(paths), None
        async with AsyncExitStack() as stack:
            if settings := registry_settings(ClientSettings(addresses), registry_url, by="schema_registry"):
                registry = stack.enter_context(closing(Registry(settings)))
            await stack.enter_async_context(cluster)
            provisioner = Provisioner(
                files, cluster, registry, Choices(dev=True), environment, may_lock_out=is_inside
            )
            if sharing is None:
                plan = await provisioner.plan()
            else:
                sharing.created.declared_topics.update(topic.name for topic in files.definitions.topics)
                plan, existing = await _plan_beside_others(provisioner, cluster, sharing)
                # Record the created resources even if applying the plan fails halfway.
                stack.callback(sharing.created.add, provisioner.progress.made, existing)
            if plan.losses:
                fix = (
                    "delete the topic first"
                    if sharing is None
                    else "only `kbroker apply --allow-delete` does that"
                )
                raise WrongDefinition(f"{plan.losses[0]}: {fix}")
            await provisioner.apply(plan)
        return [change.name for change in plan.changes if change.step is Step.CREATE_TOPIC]

    try:
        return run_in_thread(run)
    except WrongDefinition as error:
        raise ValueError(f"nothing was applied from {name_of(paths)}: {error}") from None
    except ClientError as error:
        raise RuntimeError(f"{' with '.join(paths)} is not applied: {error}") from None


def run_in_thread(work: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Run a coroutine to its end on a new thread, because the caller's thread may already run an event loop."""
    with ThreadPoolExecutor(1, "apply") as thread:
        return thread.submit(lambda: asyncio.run(work())).result()


def cluster_at(servers: str, access: ClientAccess | None = None) -> Cluster:
    """Return a client that connects to `servers`, with the login in `access` if it has one."""
    addresses = [Address(*each) for each in parse_servers(servers).addresses]
    if access is None or (login := access.login) is None:
        return Cluster(addresses)
    tls = ssl.create_default_context(cafile=access.ca_file)
    return Cluster(addresses, tls, sasl=Credentials(login.mechanism, login.user, login.password))


async def _plan_beside_others(
    provisioner: Provisioner, cluster: Cluster, sharing: Sharing
) -> tuple[Plan, Existing]:
    """Return the plan, and the existing resources that it concerns.

    Raises WrongDefinition if the plan changes resources that the test run does not own, unless `alter_existing` is set.
    """
    for pause in (0, SECOND_LOOK_SECONDS):
        await asyncio.sleep(pause)
        plan = await provisioner.plan()
        existing = await _read_existing(cluster, plan)
        foreign = [
            f"  {change}" + (f" (was {pairs(change.before)})" if change.before else "")
            for change in sharing.created.foreign(plan.changes, existing)
            if not (change.type == "schema" and sharing.owns_registry)
        ]
        if sharing.alter_existing or not foreign:
            return plan, existing
    cause = "others may use this cluster, and these changes concern what this run has not created:"
    fix = "To allow them, give pytest --kbroker-alter-existing, or ExternalBroker alter_existing=True"
    raise WrongDefinition("\n".join([cause, *foreign, fix]))


async def _read_existing(cluster: Cluster, plan: Plan) -> Existing:
    """Read the existing topics, groups and users, which decide whether the plan affects other clients."""
    types = {change.type for change in plan.changes}
    topics: list[str] = []
    users: list[str] = []
    if types & {"acl", "quota"}:
        names = (topic.name or "" for topic in (await cluster.metadata(None)).topics)
        # Skip internal topics and schema registry topics, whose names begin with an underscore.
        topics = [name for name in names if not name.startswith("_")]
    if "quota" in types:
        with suppress(SectionRefused):  # Kafka before 2.7 does not list its users
            users = list((await read_cluster(cluster, ["users"])).iterations)
    return Existing(topics, await _groups_in_use(cluster, plan), users)


async def _groups_in_use(cluster: Cluster, plan: Plan) -> dict[str, Mapping[str, str]]:
    """Return the current configs of each group in the plan that already exists or has configs."""
    names = [change.name for change in plan.changes if change.type == "group"]
    if not names:
        return {}
    state = await read_cluster(cluster, ["groups"], Definitions(groups=[Group(name, {}) for name in names]))
    configured = {group.name: group.configs for group in state.definitions.groups}
    listed = {group.group_id for group in await list_all_groups(cluster)}
    return {name: configured.get(name, {}) for name in names if name in configured or name in listed}
