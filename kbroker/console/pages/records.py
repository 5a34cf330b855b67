"""The pages for a topic's records: browsing, live tail, search, a single record, and downloads.

Each request is short and carries its position (cursor) in the URL. The browser's script continues a live tail or a
search by sending further requests.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing
from typing import NamedTuple

import msgspec
from starlette.responses import Response, StreamingResponse
from starlette.types import Send

from kbroker.client.admin.isolation import READ_COMMITTED
from kbroker.client.admin.topic_description import mirroring_of
from kbroker.client.admin.topics_and_configs import LATEST, known_offsets
from kbroker.client.consuming.log_reader import LogReader
from kbroker.client.consuming.record_json import document
from kbroker.client.consuming.truncation import truncations
from kbroker.client.decoding.frames import with_schemas
from kbroker.client.decoding.names import FORMATS
from kbroker.client.errors import ClientError
from kbroker.client.search.browsing import Browser, Cursor, Entry, first_entry
from kbroker.console.failures import Leaderless, Missing
from kbroker.console.page import Page
from kbroker.console.page_request import INT64_MAX
from kbroker.console.pages.selection import (
    OFFSET_DIGITS_MAX,
    SEARCHES,
    Selection,
    chosen_in,
    cursor_text,
    decoder_of,
    selection_of,
)
from kbroker.console.record_display import beginnings
from kbroker.errors import KafkaError
from kbroker.observe.logs import get_logger
from kbroker.text.sizes import counted

logger = get_logger("console")

RECORDS = 50  # records per page
# A search request returns its results so far after this time. The first request is shorter, to show results quickly.
FIRST_SEARCH_SECONDS, SEARCH_SECONDS = 0.2, 1.0
# Each search request first fetches the topic's metadata and offsets, which dominates on a slow link. A follow-up
# request may therefore run for this multiple of its setup time, up to a limit well below the page timeout.
STEP_SETUP_FACTOR, STEP_SECONDS_MAX = 5, 5.0
# A page of a range of times shows the records that it has found after this time.
RANGE_SECONDS = 3.0
# The browser's script drops the rows of a live tail beyond this number, the oldest first.
TAIL_ROWS_MAX = 200
DOWNLOAD_CHUNK_BYTES = 64 << 10
# A download waits this long for open transactions to end, because a busy topic nearly always has a short one.
TRANSACTION_SECONDS, TRANSACTION_POLL_SECONDS = 2.0, 0.1
# A filtered download first looks for records that it cannot search, until it has this many matches or this time is up.
CHECKED_MATCHES_MAX, CHECK_SECONDS = 1000, 1.0


class Listing(NamedTuple):
    """The records to show, in display order, and the URLs for continuing from them."""

    entries: list[Entry]
    older: str | None = None
    newer: str | None = None
    more: str | None = None  # the URL that continues a search
    searched: int = 0  # the number of offsets searched so far, out of `total`
    total: int = 0
    matches: int = 0  # the number of records that the search has found so far
    unjudged: int = 0  # the number of records so far on which the filter could not be evaluated
    tail: str | None = None
    skipped: int = 0  # the number of offsets that the live tail skipped to keep up
    gap: str | None = None  # the URL of the page that shows the skipped records
    deleted: int = 0  # the number of offsets that were deleted before the live tail read them
    # The sum of `skipped` and `deleted` since the live tail started, or the offsets deleted before a search read them.
    missed: int = 0
    # By partition, the offset to which a new leader has truncated the log, and from which the live tail has read again.
    truncated_to: Mapping[int, int] = {}
    is_truncated: bool = False  # whether another log now ends before the live tail's position


async def browse(page: Page) -> Response:
    """Show a topic's records: the newest ones, the page at a cursor, a live tail update or search results."""
    began = time.monotonic()
    topic = await page.cluster.topic(page.name)
    selection = listing = None
    is_count = page.text("only") == "count" and not page.text("live")
    with page.attempt():
        selection = await selection_of(page, topic, has_range=not page.text("live"), is_count=is_count)
        if page.text("live"):
            listing = await _tail(page, selection)
        elif selection.wanted is not None or is_count:
            listing = await _search(page, selection, began, is_count=is_count)
        else:
            listing = await _one_page(page, selection)
    return page.render(
        "records.html",
        topic=topic,
        mirroring=None if page.text("live") else await mirroring_of(page.cluster, page.name),
        selection=selection,
        listing=listing,
        is_count=is_count,
        searches=SEARCHES,
        formats=FORMATS,
        chosen=chosen_in(page),
        decoder=decoder_of(page),
        tail_rows_max=TAIL_ROWS_MAX,
    )


async def _one_page(page: Page, selection: Selection) -> Listing:
    as_stored = bool(page.text("stored"))
    before = selection.cursor(page, "before", selection.ends)
    after = selection.cursor(page, "after", selection.start or selection.beginnings)
    times, reader = selection.span.times, selection.reader
    if times is not None and times.from_ms is not None and selection.start is not None:
        reader = _reader_from(page, selection, selection.start)  # all records before From are older
    forwards, backwards = (
        selection.browser(backwards=way, as_stored=as_stored, reader=reader) for way in (False, True)
    )
    # Any number of records outside a range of times may lie between two records of the range.
    seconds = math.inf if times is None else RANGE_SECONDS
    low = None if before is not None else after or selection.start
    if low is None:
        high = before or selection.ends
        entries, low, _ = await backwards.page(high, RECORDS, seconds)
        entries.reverse()
    else:
        entries, high, _ = await forwards.page(low, RECORDS, seconds)
    return Listing(
        entries[::-1] if selection.start is None else entries,
        older=_url_at(page, selection, "before", low) if backwards.offsets_left(low) else None,
        newer=_url_at(page, selection, "after", high) if forwards.offsets_left(high) else None,
    )


def _reader_from(page: Page, selection: Selection, start: Cursor) -> LogReader:
    bounds = {
        partition: each._replace(start=max(each.start, start[partition]))
        for partition, each in selection.reader.bounds.items()
    }
    return LogReader(page.cluster, page.name, bounds)


async def _search(page: Page, selection: Selection, began: float, *, is_count: bool) -> Listing:
    """Run one step of a search. The URL of the next step has the offsets that are left, from `at` to `goal`."""
    backwards, beginnings = selection.start is None, selection.beginnings
    origin, goal = selection.start or selection.ends, beginnings if backwards else selection.ends
    cursor = selection.cursor(page, "at", origin)
    browser = selection.browser(backwards=backwards, as_stored=bool(page.text("stored")))
    seconds, deadline_min = FIRST_SEARCH_SECONDS, -math.inf
    if cursor:
        seconds = SEARCH_SECONDS
        deadline_min = began + min(STEP_SETUP_FACTOR * (time.monotonic() - began), STEP_SECONDS_MAX)
    at = cursor or origin
    entries: list[Entry] = []
    if is_count:
        matches, reached, unjudged = await browser.count(at, max(time.monotonic() + seconds, deadline_min))
    else:
        entries, reached, unjudged = await browser.page(at, RECORDS, seconds, deadline_min=deadline_min)
        matches = len(entries)
    left = browser.offsets_left(reached)
    step = {
        "searched": browser.offsets_left(at) - left,
        "found": matches,
        "unjudged": unjudged,
        "missed": _deleted_since_last_step(page, selection, at),
    }
    totals = {name: _so_far(page, selection, name) + count for name, count in step.items()}
    # The cursor skips the deleted offsets, so that the next step does not count them again.
    reached = {partition: max(offset, beginnings[partition]) for partition, offset in reached.items()}
    goal_text = selection.updated(page, "goal", goal)
    return Listing(
        entries,
        more=_url_at(page, selection, "at", reached, goal=goal_text, **totals) if left else None,
        searched=totals["searched"],
        total=totals["searched"] + left,
        matches=totals["found"],
        unjudged=totals["unjudged"],
        missed=totals["missed"],
    )


def _deleted_since_last_step(page: Page, selection: Selection, at: Cursor) -> int:
    """Return how many of the offsets that the previous step of a search left unread have been deleted since."""
    goal = selection.cursor(page, "goal", at) or at
    return selection.deleted_between(*((goal, at) if selection.start is None else (at, goal)))


async def _tail(page: Page, selection: Selection) -> Listing:
    """Return the newest records after the cursor `since`. A tail that cannot keep up skips to the end."""
    since = selection.cursor(page, "since", selection.beginnings)
    if selection.is_recreated:
        since = selection.beginnings
    epochs = selection.cursor(page, "epochs", selection.reader.epochs)
    truncated_to = await truncations(selection.reader, since, epochs) if since and epochs else {}
    since = since and since | truncated_to
    reader = _reader_from(page, selection, since or selection.beginnings)
    browser = selection.browser(backwards=True, as_stored=bool(page.text("stored")), reader=reader)
    found = await browser.page(selection.ends, RECORDS, SEARCH_SECONDS if since else FIRST_SEARCH_SECONDS)
    unjudged = _so_far(page, selection, "unjudged") + found.unjudged
    skipped, deleted = (
        (browser.offsets_left(found.cursor), selection.deleted_after(since)) if since else (0, 0)
    )
    missed = _so_far(page, selection, "missed") + skipped + deleted
    place = {"before" if selection.wanted is None else "at": cursor_text(found.cursor, "")}
    epochs_text = selection.updated(page, "epochs", selection.reader.epochs)
    return Listing(
        found.entries,
        unjudged=unjudged,
        tail=_url_at(
            page, selection, "since", selection.ends, epochs=epochs_text, unjudged=unjudged, missed=missed
        ),
        skipped=skipped,
        gap=page.here(
            **dict.fromkeys(("live", "since", "epochs", "unjudged", "missed", "from", "until", "now")),
            **place,
            incarnation=selection.incarnation,
        ),
        deleted=deleted,
        missed=missed,
        truncated_to=truncated_to,
        is_truncated=any(at > selection.reader.bounds[each].end for each, at in (since or {}).items()),
    )


def _url_at(page: Page, selection: Selection, field: str, cursor: Cursor, **carried: int | str) -> str:
    """Return the current URL with `cursor` as its only cursor, and with the fields in `carried` that are not 0."""
    others = dict.fromkeys(("before", "after", "at", "since"))
    previous = next(filter(None, map(page.fields.get, (field, *others))), "")
    text = cursor_text(cursor, "" if selection.is_recreated else previous)
    fields = {name: value or None for name, value in carried.items()}
    return page.here(**(others | {field: text}), **selection.continuation, **fields)


def _so_far(page: Page, selection: Selection, total: str) -> int:
    return 0 if selection.is_recreated else page.integer(total, 0, INT64_MAX) or 0


async def show_one(page: Page) -> Response:
    """Show one record together with the details of its batch."""
    entry, decoder = await entry_of(page), decoder_of(page)
    decoded = await with_schemas(lambda: beginnings(entry.record, decoder))
    return page.render("record.html", entry=entry._replace(decoded=decoded), decoder=decoder, formats=FORMATS)


async def download_value(page: Page) -> Response:
    """Send one record's raw value as a file download."""
    entry = await entry_of(page)
    headers = _attachment(f"{page.name}-{entry.partition}-{entry.record.offset}.bin")
    return Response(entry.record.value or b"", headers=headers, media_type="application/octet-stream")


async def entry_of(page: Page) -> Entry:
    """Return the untruncated record at the partition and offset in the URL. Raises Missing if there is none."""
    words = [page.request.path_params[each] for each in ("partition", "offset")]
    count = len((await page.cluster.topic(page.name)).partitions)
    if (
        not all(word.isdecimal() and len(word) <= OFFSET_DIGITS_MAX for word in words)
        or int(words[0]) >= count
    ):
        raise Missing(f"{page.name} has no offset {words[1]} in partition {words[0]}")
    partition, offset = map(int, words)
    reader = await LogReader.open(page.cluster, page.name, [partition])
    if partition not in reader.bounds:
        raise Leaderless(f"{page.name}-{partition} has no reachable leader. See the overview")
    entry = await first_entry(reader, partition, range(offset, offset + 1), as_stored=True)
    if entry is None:
        start, _, end = reader.bounds[partition]
        why = (
            "compaction has removed it"
            if start <= offset < end
            else f"its log begins at {start} and ends at {end}"
        )
        raise Missing(f"{page.name}-{partition} has no record at offset {offset}: {why}")
    return entry


async def download(page: Page) -> Response:
    """Send the selected records as `kbroker consume --output json` prints them.

    A file cannot say which records it omits. A page therefore explains that first if a transaction holds records
    back, or if the filter cannot be evaluated on some of the first records. Checking all records would read the
    selection twice, so a later record of that kind aborts the download. An uncertain end of a range of times is only
    reported in a header, because ordinary jitter of timestamps causes it too.
    """
    selection = await selection_of(page, await page.cluster.topic(page.name), is_whole=True)
    is_partial = bool(page.text("partial"))
    if not is_partial:
        await _wait_for_transactions(page, selection)
    start = selection.start or dict.fromkeys(selection.partitions, 0)
    # Read one record before streaming starts, because only until then can an error be shown as an error page.
    await Browser(selection.reader).page(start, 1)
    unjudged = unchecked = 0
    if selection.wanted is not None:
        browser = selection.browser(backwards=False)
        found = await browser.page(start, CHECKED_MATCHES_MAX, CHECK_SECONDS)
        unjudged, unchecked = found.unjudged, browser.offsets_left(found.cursor)
    omissions = selection.omissions(unjudged)
    if not is_partial and (omissions.held or omissions.unjudged):
        return page.render(
            "download_held.html", status=409, omissions=omissions, unchecked=unchecked, chosen=chosen_in(page)
        )
    lines = _json_lines(page, selection, start, is_partial=is_partial)
    headers = _attachment(f"{page.name}.jsonl")
    if omissions.uncertain:
        headers["Kbroker-Warning"] = (
            "Records of this time range may be missing, because timestamps are out of order and reading stopped "
            f"early in {counted(len(omissions.uncertain), 'partition')}"
        )
    return _Download(lines, headers=headers, media_type="application/x-ndjson")


class _Download(StreamingResponse):
    """A response that stays incomplete if reading its records fails, so that the browser reports a failed download."""

    async def stream_response(self, send: Send) -> None:
        try:
            await super().stream_response(send)
        except (ClientError, KafkaError) as error:
            logger.warning("download failed", why=str(error))


async def _wait_for_transactions(page: Page, selection: Selection) -> None:
    """Wait briefly for the transactions that hold back selected records, and update the last stable offsets."""
    deadline, bounds = time.monotonic() + TRANSACTION_SECONDS, selection.reader.bounds

    def awaited() -> list[int]:
        limits = selection.span.first_later  # reading past a later record waits for no transaction
        return [
            each for each in selection.omissions().held if bounds[each].stable < limits.get(each, math.inf)
        ]

    while (held := awaited()) and time.monotonic() < deadline:
        await asyncio.sleep(TRANSACTION_POLL_SECONDS)
        tps = [(page.name, partition) for partition in held]
        stables = await known_offsets(page.cluster, tps, LATEST, isolation=READ_COMMITTED)
        for (_, partition), stable in stables.items():
            bounds[partition] = bounds[partition]._replace(stable=min(stable, bounds[partition].end))


async def _json_lines(
    page: Page, selection: Selection, start: Cursor, *, is_partial: bool
) -> AsyncIterator[bytes]:
    """Yield the records as JSON Lines in chunks."""

    def abort(partition: int, offset: int) -> None:
        raise ClientError(
            f"the download of {page.name}-{partition} was aborted: the record at offset {offset} could not be "
            "searched, because its key or value could not be decoded or is not JSON. To download the other records, "
            "add partial=1 to the download's URL"
        )

    encode, chunk = msgspec.json.Encoder().encode, bytearray()
    async with page.console.clusters.of(page.visitor) as cluster:
        browser = selection.browser(
            backwards=False, reader=LogReader(cluster, page.name, selection.reader.bounds)
        )
        for partition, bounds in selection.reader.bounds.items():
            offsets = range(max(start[partition], bounds.start), bounds.stable)
            async with aclosing(browser.whole(partition, offsets, None if is_partial else abort)) as entries:
                async for entry in entries:
                    if entry.note:
                        raise ClientError(
                            f"the download of {page.name}-{partition} was aborted: {entry.note}"
                        )
                    chunk += encode(document((page.name, partition), entry.record)) + b"\n"
                    if len(chunk) >= DOWNLOAD_CHUNK_BYTES:
                        yield bytes(chunk)
                        chunk.clear()
    yield bytes(chunk)


def _attachment(file_name: str) -> dict[str, str]:
    # The name is not escaped, because topic names cannot contain quotes or other special characters.
    return {"content-disposition": f'attachment; filename="{file_name}"'}
