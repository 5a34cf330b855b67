"""Read-only pages for the schema registry: subjects, versions, diffs between versions, and a topic's schemas."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from starlette.responses import Response

from kbroker.client.decoding.decoded import Decoded, Form
from kbroker.client.errors import ClientError
from kbroker.client.schemas.names import id_in, subject_text
from kbroker.console.failures import Missing
from kbroker.console.page import Page
from kbroker.console.page_request import INT32_MAX

if TYPE_CHECKING:
    from kbroker.client.schemas.registry import Registry, Stored

# The maximum size of a displayed schema, and the maximum lines of a diff. `kbroker schema` has no such limits.
SHOWN_BYTES_MAX, SHOWN_LINES_MAX = 256 << 10, 5000
USES_MAX = 100
# If the registry takes longer than this, the produce form is shown without suggested schemas.
SUGGESTION_SECONDS = 2.0
_PARTS = ("key", "value")


async def list_all(page: Page) -> Response:
    """List the subjects with their latest versions."""
    if page.catalog is None:
        return page.render("schemas.html", rows=page.rows([]))
    wanted = page.text("q").lower()
    subjects = [each for each in await _registry(page).subjects() if wanted in each.lower()]
    return page.render("schemas.html", **await _listing(page, subjects))


async def of_topic(page: Page) -> Response:
    """List the subjects that serializers name after a topic."""
    topic = await page.cluster.topic(page.name)
    subjects = [each for each in await _registry(page).subjects() if _is_of_topic(each, page.name)]
    return page.render("topic_schemas.html", topic=topic, **await _listing(page, subjects))


async def show(page: Page) -> Response:
    """Show a version of a subject, by default the latest."""
    registry = _registry(page)
    versions = await registry.versions(page.name)
    stored = await registry.version(page.name, page.integer("version", 1, INT32_MAX))
    return page.render(
        "subject.html",
        **await _subject(page, versions, stored.version),
        **_schema(stored),
        level=await registry.level(page.name),
        command=page.commands.of_registry("schema show", f"{page.name}@{stored.version}"),
    )


async def compare(page: Page) -> Response:
    """Show the difference between two versions: by default the latest and the one before it."""
    from kbroker.client.schemas.texts import difference

    registry = _registry(page)
    versions = await registry.versions(page.name)
    new = await registry.version(page.name, page.integer("to", 1, INT32_MAX))
    earlier = [each for each in versions if each < (new.version or 0)]
    old = await registry.version(
        page.name, page.integer("from", 1, INT32_MAX) or max(earlier, default=new.version)
    )
    lines = await asyncio.to_thread(difference, old, new)
    return page.render(
        "schema_difference.html",
        **await _subject(page, versions, new.version),
        old=old,
        new=new,
        lines=lines[:SHOWN_LINES_MAX],
        is_cut=len(lines) > SHOWN_LINES_MAX,
        command=page.commands.of_registry(
            "schema diff", f"{page.name}@{old.version}", f"{page.name}@{new.version}"
        ),
    )


async def show_id(page: Page) -> Response:
    """Show the schema with the id or GUID in the URL, and the subject versions that use it."""
    registry, id = _registry(page), id_in(page.name)
    if id is None:
        raise Missing("this URL has no valid schema id. An id must be a number or a GUID")
    stored, uses = await registry.by_id(id, page.text("subject")), []
    with suppress(ClientError):  # some registries do not support or allow this lookup
        uses = await registry.uses_of(stored.id or id, page.text("subject"))
    return page.render(
        "schema.html",
        **_schema(stored),
        uses=uses[:USES_MAX],
        further_uses=max(len(uses) - USES_MAX, 0),
        command=page.commands.of_registry("schema show", page.name),
    )


async def suggestions(page: Page) -> dict[str, str]:
    """Return defaults for the form fields key_schema and value_schema: TOPIC-key and TOPIC-value, if they exist."""
    found: dict[str, str] = {}
    with suppress(ClientError, TimeoutError):
        async with asyncio.timeout(SUGGESTION_SECONDS):
            stored = await _registry(page).several([(f"{page.name}-{part}", None) for part in _PARTS])
        pairs = zip(_PARTS, stored, strict=True)
        found = {f"{part}_schema": subject_text(f"{page.name}-{part}") for part, each in pairs if each}
    return found


def _registry(page: Page) -> Registry:
    return page.required_catalog.registry


async def _listing(page: Page, subjects: list[str]) -> dict[str, Any]:
    rows = page.rows(subjects)
    latest = await _registry(page).several([(each, None) for each in rows.items])
    return {"rows": rows, "subjects": list(zip(rows.items, latest, strict=True))}


async def _subject(page: Page, versions: list[int], version: int | None) -> dict[str, Any]:
    topic, _, part = page.name.rpartition("-")
    has_topic = (
        bool(topic) and part in _PARTS and not (await page.cluster.metadata([topic])).topics[0].error_code
    )
    return {"versions": versions, "version": version, "topic_name": topic if has_topic else ""}


def _schema(stored: Stored) -> dict[str, Any]:
    from kbroker.client.schemas.texts import readable

    form = Form.TEXT if stored.type == "PROTOBUF" else Form.JSON
    text = readable(stored) if form is Form.TEXT else stored.schema
    return {"stored": stored, "text": Decoded(form, text.encode(errors="replace")).cut(SHOWN_BYTES_MAX)}


def _is_of_topic(subject: str, topic: str) -> bool:
    """Return whether a subject has the form TOPIC-key, TOPIC-value or TOPIC-<fully qualified record name>."""
    rest = subject.removeprefix(f"{topic}-")
    return rest != subject and (rest in _PARTS or ("." in rest and "-" not in rest))
