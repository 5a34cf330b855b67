"""Finds the schema that decoded a key or value, so that an encoder with another schema can keep its meaning.

The record's schema id may belong to another registry, where the same id stands for an unrelated schema. A schema is
therefore recognized by its fingerprint, and the id is only the first place to look.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from uuid import UUID

from kbroker.client.decoding.decoded import Origin
from kbroker.client.errors import ClientError, RegistryRefusal
from kbroker.client.schemas.catalog import Catalog, Known, UnusableSchema, Wanted
from kbroker.client.schemas.registry import Stored


async def find(catalog: Catalog, origin: Origin, target: Stored, subject: str) -> Known:
    """Return the original schema, or raise ClientError. `subject` is the default subject of the target topic."""
    refusals: list[ClientError] = []
    async with aclosing(_candidates(catalog, origin, target, subject, refusals)) as candidates:
        async for known in candidates:
            if known.fingerprint(origin.type_name) == origin.fingerprint:
                return known
    denied = (each for each in refusals if isinstance(each, RegistryRefusal) and each.status == 403)
    raise next(denied, ClientError(f"the schema registry at {catalog.registry.settings} does not have it"))


async def _candidates(
    catalog: Catalog, origin: Origin, target: Stored, subject: str, refusals: list[ClientError]
) -> AsyncGenerator[Known, None]:
    """Yield the schema with the original's id, and then the versions of the target's subjects, the newest first."""
    with suppress(ValueError):  # the line has no valid id
        id = int(origin.schema_id) if origin.schema_id.isdecimal() else UUID(origin.schema_id)
        found = await catalog.get(Wanted(id, subject if isinstance(id, int) else ""))
        if isinstance(found, Known):
            yield found
        elif isinstance(found, RegistryRefusal | UnusableSchema):
            refusals.append(found)
        else:
            raise found
    registry = catalog.registry
    for name in dict.fromkeys(
        [target.subject or subject, *(each.subject for each in target.references or ())]
    ):
        try:
            for version in reversed(await registry.versions(name)):
                with suppress(UnusableSchema):
                    yield await catalog.compile(await registry.version(name, version))
        except RegistryRefusal as refusal:
            refusals.append(refusal)
