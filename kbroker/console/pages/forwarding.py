"""Sending the records that a topic's page selects to another topic, such as dead letters back to their source.

A preview names a stretch of each partition by two cursors, and exactly that stretch is sent. More records take more rounds.
"""

from __future__ import annotations

import heapq
import shlex
from collections import defaultdict
from contextlib import aclosing

from starlette.responses import Response

from kbroker.client.batches import ConsumedRecord
from kbroker.client.browsing import PAGE_BYTES_MAX, Cursor, Entry
from kbroker.client.errors import ClientError, Unreachable
from kbroker.client.producer import BATCH_BYTES, Producer, body_of
from kbroker.console.display import address, counted
from kbroker.console.page import INT64_MAX, Page
from kbroker.console.pages.selection import (
    PARAMETERS,
    Selection,
    cursor_of,
    cursor_text,
    end_at,
    selection_of,
)
from kbroker.errors import KafkaError

# A round is read and sent within one request, so it has so many records, which are found within this time.
ROUND_RECORDS_MAX, ROUND_SECONDS = 1000, 2.0
PREVIEW_RECORDS = 10


async def send(page: Page) -> Response:
    """Show the next round of the selected records, and send it."""
    selection = await selection_of(page, len((await page.cluster.topic(page.name)).partitions))
    if selection.silent:
        raise Unreachable(
            f"{page.name}-{selection.silent[0]} has no leader that answers: choose another partition"
        )
    # Records that come later are not sent, so no round sends what an earlier one has written.
    stables = {partition: bounds.stable for partition, bounds in selection.reader.bounds.items()}
    end_at(selection.reader, stables)
    start = cursor_of(page, "at", selection.ends) or selection.start or selection.beginnings
    end_at(selection.reader, cursor_of(page, "end", selection.beginnings) or stables)
    if page.is_post:
        with page.attempt():
            return await _send_round(page, selection, start)
    browser = selection.browser(backwards=False)
    found = await browser.page(start, ROUND_RECORDS_MAX, ROUND_SECONDS)
    _refuse_damage(page, found.entries)
    place = _chosen(page) | {"end": cursor_text(selection.ends, "")}
    return page.render(
        "send.html",
        found=found,
        preview=found.entries[:PREVIEW_RECORDS],
        tombstones=sum(entry.record.value is None for entry in found.entries),
        left=browser.offsets_left(found.cursor),
        back=address("topics", page.name, **_chosen(page)),
        onwards=address(
            "topics", page.name, "send", **place, at=cursor_text(found.cursor, ""), topic=page.text("topic")
        ),
        hidden=place
        | {"at": cursor_text(start, ""), "to": cursor_text(found.cursor, ""), "count": len(found.entries)},
    )


async def _send_round(page: Page, selection: Selection, start: Cursor) -> Response:
    topic, stop = page.text("topic"), cursor_of(page, "to", start) or start
    await page.cluster.topic(topic)  # the producer would create a mistyped topic
    entries = await _entries_between(selection, start, stop)
    _refuse_damage(page, entries)
    if len(entries) != page.integer("count", 0, INT64_MAX):
        raise ClientError("the records have changed since the preview, and none was sent: look at them again")
    producer = Producer(page.cluster, topic)
    try:
        async with producer:
            await _produce(producer, entries, page.now_ms, stays=topic == page.name)
    except (KafkaError, ClientError) as error:
        sent = f"{producer.sent:,} of {counted(len(entries), 'record')}"
        raise ClientError(f"only {sent} were sent: {page.console.explain(error)}") from error
    target = address("topics", topic)
    if selection.browser(backwards=False).offsets_left(stop):
        place = {"at": cursor_text(stop, ""), "end": cursor_text(selection.ends, "")}
        target = address("topics", page.name, "send", **_chosen(page), **place, topic=topic)
    produce = page.commands.of("produce", topic, "--input", "json")
    command = (
        f"jq -c 'del(.partition, .timestamp)' < {shlex.quote(page.name)}.jsonl | {produce}  # after Download"
    )
    return page.done(target, f"Sent {counted(len(entries), 'record')} to {topic}.", command)


async def _entries_between(selection: Selection, start: Cursor, stop: Cursor) -> list[Entry]:
    """Return the whole entries of a round, merged by time."""
    browser, size = selection.browser(backwards=False), 0
    found: dict[int, list[Entry]] = defaultdict(list)
    count = 0
    for partition, at in start.items():
        ahead = browser.ahead(partition, at)
        async with aclosing(
            browser.whole(partition, range(ahead.start, min(ahead.stop, stop[partition])))
        ) as entries:
            async for entry in entries:
                if count == ROUND_RECORDS_MAX or size >= 2 * PAGE_BYTES_MAX:
                    raise ClientError("the form names more records than a preview has: open its page anew")
                found[partition].append(entry)
                count, size = count + 1, size + entry.key_bytes + entry.value_bytes
    return list(heapq.merge(*found.values(), key=lambda entry: entry.record.timestamp))


async def _produce(producer: Producer, entries: list[Entry], now_ms: int, *, stays: bool) -> None:
    """Send records in their order. Those without a key keep the number of their partition, as far as there is one."""
    batches: dict[int, list[ConsumedRecord]] = defaultdict(list)
    sizes: dict[int, int] = defaultdict(int)

    async def send_batch(partition: int) -> None:
        records = batches.pop(partition)
        sizes[partition] = 0
        await producer.send(partition, body_of(records, [1] * len(records)))

    for entry in entries:
        key = entry.record.key
        partition = (
            entry.partition % producer.partitions if stays or key is None else producer.partition_of(key)
        )
        batches[partition].append(entry.record._replace(timestamp=now_ms))
        sizes[partition] += entry.key_bytes + entry.value_bytes
        if sizes[partition] >= BATCH_BYTES // 2:
            await send_batch(partition)
    for partition in list(batches):
        await send_batch(partition)


def _chosen(page: Page) -> dict[str, object]:
    return {name: page.fields[name] for name in PARAMETERS if page.fields.get(name)}


def _refuse_damage(page: Page, entries: list[Entry]) -> None:
    for entry in entries:
        if entry.note:
            raise ClientError(
                f"nothing is sent, since {page.name}-{entry.partition} cannot be read: {entry.note}"
            )
