"""The choice of a partitioner in the forms that send records, and the question when a topic's keys follow the other."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from starlette.responses import Response

from kbroker.client.browsing import Entry
from kbroker.client.errors import ClientError
from kbroker.client.newest_keys import other_hash_of
from kbroker.client.partitioners import MURMUR2, PARTITIONERS, followed_instead
from kbroker.console.page import Page


def partitioner_of(page: Page) -> str:
    """Return the partitioner that a form names."""
    name = page.text("partitioner") or MURMUR2
    if name not in PARTITIONERS:
        raise ClientError(f"the partitioner must be {' or '.join(PARTITIONERS)}, not {name!r}")
    return name


def choices(page: Page, entries: Iterable[Entry] = (), partitions: int = 0) -> dict[str, Any]:
    """Return the values for the macro `partitioner_field`. Stored records propose the hash that their keys follow."""
    followed = followed_instead(MURMUR2, ((each.record.key, each.partition) for each in entries), partitions)
    return {
        "partitioners": [(name, f"{name}: {clients}") for name, clients in PARTITIONERS.items()],
        "partitioner": page.text("partitioner") or (followed.partitioner if followed else MURMUR2),
    }


async def question_about_hash(page: Page, topic: str, back: str) -> Response | None:
    """Return the question to ask before keys are sent by a hash that the topic's newest keys do not follow."""
    if "hash_confirmed" in page.fields or page.is_confirmed:  # a tombstone's question comes after this one
        return None
    chosen = partitioner_of(page)
    followed = await other_hash_of(page.cluster, topic, chosen)
    if followed is None:
        return None
    clients = PARTITIONERS[followed.partitioner]
    return page.render(
        "other_hash.html", topic=topic, chosen=chosen, followed=followed, clients=clients, back=back
    )
