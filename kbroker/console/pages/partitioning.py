"""The partitioner field of the produce forms, and the question that they ask if a topic's partitioner is unclear."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from kbroker.client.errors import ClientError
from kbroker.client.producing.newest_keys import sample_of
from kbroker.client.producing.oldest_keys import evidence_for_tombstones
from kbroker.client.producing.partitioners import MURMUR2, PARTITIONERS
from kbroker.console.page import Page


def choices(page: Page) -> dict[str, Any]:
    """Return the template values for `partitioner_field`."""
    named = [(name, f"{name}: {clients}") for name, clients in PARTITIONERS.items()]
    return {"partitioners": [("", "automatic"), *named], "partitioner": page.text("partitioner")}


def selected_partitioner(page: Page) -> str | None:
    """Return the partitioner that is selected in the form, or None for an automatic choice."""
    name = page.text("partitioner")
    if name and name not in PARTITIONERS:
        raise ClientError(f"the partitioner must be {' or '.join(PARTITIONERS)}, not {name!r}")
    return name or None


async def partitioner_for(
    page: Page, topic: str, partitions: int, back: str, *, may_delete: bool
) -> str | Response:
    """Return the partitioner for keys that are sent to `topic`, or a page that asks for it.

    The automatic choice is that of `kbroker produce`. If `topic` has no keys yet, the page's own topic decides, so that
    copies are partitioned like their originals. Pass `may_delete` if the choice may apply to tombstones.
    """
    if (selected := selected_partitioner(page)) or partitions == 1:
        return selected or MURMUR2
    judged, sample = topic, await sample_of(page.cluster, topic)
    evidence = await evidence_for_tombstones(page.cluster, sample) if may_delete else sample.evidence()
    is_unclear = evidence.may_miss_keys if may_delete else evidence.is_doubtful or evidence.fits_no_hash
    if not (is_unclear or evidence.keys) and topic != page.name:
        judged, evidence = page.name, (await sample_of(page.cluster, page.name)).evidence()
        is_unclear = evidence.is_doubtful
    if not is_unclear:
        return evidence.partitioner
    return page.render(
        "partitioner.html",
        topic=topic,
        reason=evidence.in_words(judged),
        needs_partition=evidence.needs_partition,
        partitioners=PARTITIONERS,
        back=back,
    )
