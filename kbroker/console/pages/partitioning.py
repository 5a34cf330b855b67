"""The partitioner field of the produce forms, and the warning shown if a topic's keys use a different partitioner."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from starlette.responses import Response

from kbroker.client.browsing import Entry
from kbroker.client.errors import ClientError
from kbroker.client.newest_keys import evidence_of
from kbroker.client.partitioners import CRC32, MURMUR2, PARTITIONERS, evidence_in
from kbroker.console.page import Page


def partitioner_of(page: Page) -> str:
    """Return the partitioner selected in the form, by default murmur2."""
    name = page.text("partitioner") or MURMUR2
    if name not in PARTITIONERS:
        raise ClientError(f"the partitioner must be {' or '.join(PARTITIONERS)}, not {name!r}")
    return name


def choices(page: Page, entries: Iterable[Entry] = (), partitions: int = 0) -> dict[str, Any]:
    """Return the template values for `partitioner_field`.

    The default is murmur2, unless the keys in `entries` show that another partitioner chose their partitions.
    `partitions` is the partition count of their topic.
    """
    found = evidence_in(((each.record.key, each.partition) for each in entries), partitions)
    return {
        "partitioners": [(name, f"{name}: {clients}") for name, clients in PARTITIONERS.items()],
        "partitioner": page.text("partitioner")
        or (CRC32 if found.only_crc32 > found.only_murmur2 else MURMUR2),
    }


async def question_about_hash(page: Page, topic: str, back: str) -> Response | None:
    """Return a confirmation page if the topic's newest keys were placed by another partitioner than the selected one."""
    # The user confirms a tombstone only after confirming the partitioner, so `is_confirmed` covers both questions.
    if "hash_confirmed" in page.fields or page.is_confirmed:
        return None
    chosen = partitioner_of(page)
    found = await evidence_of(page.cluster, topic)
    other = CRC32 if found.only_crc32 > found.only_murmur2 else MURMUR2
    if other == chosen or found.only_crc32 == found.only_murmur2:
        return None
    reason, clients = found.in_words(topic), PARTITIONERS[other]
    return page.render(
        "other_hash.html", topic=topic, chosen=chosen, other=other, reason=reason, clients=clients, back=back
    )
