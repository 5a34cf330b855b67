"""Admin calls for the quotas of users, client ids and addresses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Unpack

from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error, raise_first
from kbroker.client.sending import Options
from kbroker.errors import KafkaError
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


class QuotaChange(NamedTuple):
    """A change of one entity's quotas."""

    entity: Mapping[str, str | None]  # as in the protocol, the name None is the type's default entity
    limits: Sequence[tuple[str, float | None]]  # the value None removes a quota


async def describe_quotas(cluster: Cluster, entity: Entity, *, strict: bool = True) -> list[EntryData]:
    """Return the quotas of the matching entities. `strict` excludes entities that have additional entity types."""
    components = [
        ComponentData(
            entity_type=kind, match_type={None: ANY, "": DEFAULT}.get(name, EXACT), match=name or None
        )
        for kind, name in entity.items()
    ]
    response = await cluster.send(DescribeClientQuotasRequest(components=components, strict=strict))
    raise_error(response)
    return list(response.entries or ())


async def alter_quotas_of(
    cluster: Cluster,
    changes: Sequence[QuotaChange],
    *,
    validate_only: bool = False,
    **options: Unpack[Options],
) -> list[KafkaError | None]:
    """Change the quotas of several entities with one request, and return the error of each change."""

    def entry(change: QuotaChange) -> AlterClientQuotasEntryData:
        return AlterClientQuotasEntryData(
            entity=[EntityData(entity_type=kind, entity_name=name) for kind, name in change.entity.items()],
            ops=[OpData(key=key, value=value or 0.0, remove=value is None) for key, value in change.limits],
        )

    def entries_of(response: Any, indexes: list[int]) -> dict[int, Any]:
        found = {
            frozenset((part.entity_type, part.entity_name) for part in each.entity): each
            for each in response.entries
        }
        asked = {index: frozenset(changes[index].entity.items()) for index in indexes}
        # Kafka may respell an IP address, so that its result matches no change. Such changes get the worst such result.
        others = (found[key] for key in found.keys() - asked.values())
        respelled = max(others, key=lambda each: bool(each.error_code), default=None)
        return {index: result for index, key in asked.items() if (result := found.get(key, respelled))}

    results = await cluster.send_each(
        range(len(changes)),
        lambda indexes: AlterClientQuotasRequest(
            entries=[entry(changes[index]) for index in indexes], validate_only=validate_only
        ),
        entries_of,
        **options,
    )
    return [each.error for each in results.values()]


async def alter_quotas(
    cluster: Cluster, entity: Entity, *, setting: Mapping[str, float], deleting: Iterable[str]
) -> None:
    """Set some quotas of an entity and remove others."""
    names = {kind: name or None for kind, name in entity.items()}
    change = QuotaChange(names, [*setting.items(), *((key, None) for key in deleting)])
    raise_first(await alter_quotas_of(cluster, [change]))
