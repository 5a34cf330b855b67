"""Admin calls for the quotas of users, client ids and addresses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.protocol.messages.quotas import (
    AlterClientQuotasEntryData,
    AlterClientQuotasRequest,
    ComponentData,
    DescribeClientQuotasRequest,
    EntityData,
    EntryData,
    OpData,
)

# entity type -> name. An empty name is the type's default entity; None matches every entity of the type.
Entity = Mapping[str, str | None]

EXACT, DEFAULT, ANY = 0, 1, 2  # DescribeClientQuotas' match types


async def describe_quotas(cluster: Cluster, entity: Entity, *, strict: bool = True) -> list[EntryData]:
    """Return the quotas of the matching entities. `strict` excludes entities that have additional entity types."""
    components = [
        ComponentData(
            entity_type=kind, match_type={None: ANY, "": DEFAULT}.get(name, EXACT), match=name or None
        )
        for kind, name in entity.items()
    ]
    response = await (await cluster.any()).ask(
        DescribeClientQuotasRequest(components=components, strict=strict)
    )
    raise_error(response)
    return list(response.entries or ())


async def alter_quotas(
    cluster: Cluster, entity: Entity, *, setting: Mapping[str, float], deleting: Iterable[str]
) -> None:
    """Set some quotas of an entity and remove others."""
    ops = [OpData(key=key, value=value) for key, value in setting.items()]
    ops += [OpData(key=key, remove=True) for key in deleting]
    names = [EntityData(entity_type=kind, entity_name=name or None) for kind, name in entity.items()]
    request = AlterClientQuotasRequest(entries=[AlterClientQuotasEntryData(entity=names, ops=ops)])
    raise_error((await (await cluster.controller()).ask(request)).entries[0])
