"""The page that tells a live tail's script what has become of the records that it shows as "not stable".

A tail reads each offset once, so it never learns by itself whether a record's transaction was committed or aborted.
"""

from __future__ import annotations

import re
from collections import defaultdict
from contextlib import aclosing

from starlette.responses import Response

from kbroker.client.consuming.log_reader import Kind, LogReader
from kbroker.client.errors import ClientError
from kbroker.client.tasks import in_portions
from kbroker.console.page import Page
from kbroker.console.pages.records import TAIL_ROWS_MAX

DELETED = "deleted"
# The broker always returns the first batch in full, and only that batch's header is needed.
FETCH_BYTES = 16 << 10
_PLACE = re.compile(r"([0-9]{1,9}):([0-9]{1,18})")


async def show(page: Page) -> Response:
    """List the outcomes of the records in the field `at`. A record whose transaction may still be open is omitted."""
    count = len((await page.cluster.topic(page.name)).partitions)
    asked = {partition: offsets for partition, offsets in _places_in(page).items() if partition < count}
    reader = await LogReader.open(page.cluster, page.name, asked, fetch_bytes=FETCH_BYTES)
    found = await in_portions(lambda each: _outcomes(reader, each, asked[each]), list(reader.bounds))
    return page.render("transaction_outcomes.html", outcomes=[each for some in found for each in some])


def _places_in(page: Page) -> dict[int, set[int]]:
    places, found = page.text("at").split(), defaultdict(set)
    for place in places:
        if not (match := _PLACE.fullmatch(place)) or len(places) > TAIL_ROWS_MAX:
            raise ClientError(f"expected at most {TAIL_ROWS_MAX} records as PARTITION:OFFSET, such as 0:17")
        found[int(match[1])].add(int(match[2]))
    return found


async def _outcomes(reader: LogReader, partition: int, offsets: set[int]) -> list[tuple[int, int, str]]:
    """Return the partition, offset and `Kind` of each stable record, or DELETED instead of the kind."""
    start, stable, _ = reader.bounds[partition]
    kinds: dict[int, str] = {offset: DELETED for offset in offsets if offset < stable}
    left = sorted(offset for offset in kinds if offset >= start)
    while left:
        async with aclosing(reader.forwards(partition, range(left[0], left[-1] + 1))) as stretches:
            stretch = await anext(stretches)
        for batch, kind in stretch.batches:
            kinds.update((offset, kind) for offset in left if batch.base_offset <= offset < batch.next_offset)
        left = [offset for offset in left[1:] if offset >= stretch.offsets.stop]
    return [(partition, offset, kind) for offset, kind in sorted(kinds.items()) if kind != Kind.UNSTABLE]
