"""The documents of a schema and of its references, among which a `$ref` is looked up. Nothing is downloaded."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import urljoin

from referencing import Registry, Resource, jsonschema
from referencing.exceptions import NoSuchResource

from kbroker.schemas.errors import InvalidSchema

# A draft is known by its number, or by its year.
DEFAULT_DRAFT = 7
SPECIFICATIONS = {
    4: jsonschema.DRAFT4,
    6: jsonschema.DRAFT6,
    7: jsonschema.DRAFT7,
    2019: jsonschema.DRAFT201909,
    2020: jsonschema.DRAFT202012,
}
_DRAFT = re.compile(r"https?://json-schema\.org/draft(?:-0([467])|/(2019)-09|/(2020)-12)/schema#?")
# Raised by the library `referencing` for a keyword of the wrong type.
MALFORMED = (TypeError, AttributeError, ValueError, LookupError)


def draft_of(schema: Any, otherwise: int = DEFAULT_DRAFT) -> int:
    named = schema.get("$schema") if isinstance(schema, dict) else None
    found = _DRAFT.fullmatch(named) if isinstance(named, str) else None
    return int(found[found.lastindex or 0]) if found else otherwise


def registry_of(root: Any, references: Mapping[str, Any]) -> tuple[Registry[Any], str]:
    """Return a registry of all documents, and the address of the root in it."""
    draft = draft_of(root)
    resources = {
        name: SPECIFICATIONS[draft_of(each, draft)].create_resource(each) for name, each in references.items()
    }

    def retrieve(uri: str) -> Resource[Any]:
        """Find a reference whose relative name was joined to the address of the document that uses it."""
        names = [name for name in resources if f"/{uri}".endswith(f"/{name.lstrip('./')}")]
        if names:
            return resources[max(names, key=len)]
        raise NoSuchResource(uri)

    try:
        own = SPECIFICATIONS[draft].create_resource(root)
        base = own.id() or ""
        joined = [(urljoin(base, name), each) for name, each in resources.items()]
    except MALFORMED:
        raise InvalidSchema(
            fault := "the schema's id, or the name of a reference, is not a valid URI", fault
        ) from None
    registry: Registry[Any] = Registry(retrieve=retrieve)  # type: ignore[call-arg]
    registry = registry.with_resources([*joined, *resources.items(), (base, own)])
    try:
        return registry.crawl(), base
    except MALFORMED:  # the reader names the keyword, if it is one that counts
        return registry, base
