"""Producing a record from a form, and sending a stored one again."""

from __future__ import annotations

import secrets

from starlette.responses import Response

from kbroker.client.batches import ConsumedRecord
from kbroker.client.errors import ClientError
from kbroker.client.log_reader import Kind
from kbroker.client.producer import Producer, body_of
from kbroker.client.record_filters import ByKey
from kbroker.console.display import address
from kbroker.console.page import INT32_MAX, Page
from kbroker.console.pages.records import entry_of
from kbroker.console.pages.selection import bytes_of_hex


async def produce(page: Page) -> Response:
    """Show the form for a record, and send it. A tombstone is confirmed first."""
    topic = await page.cluster.topic(page.name)
    if page.is_post:
        with page.attempt():
            return await _send(page, page.name, _record_in(page))
    return page.render("produce.html", topic=topic)


async def resend(page: Page) -> Response:
    """Send a record's key, value and headers again, byte for byte, to its topic or another one."""
    entry = await entry_of(page)
    if entry.kind == Kind.MARKER or entry.note:
        raise ClientError("only a record can be sent again, not a marker or a damaged batch")
    if page.is_post:
        with page.attempt():
            topic, record = page.text("topic"), entry.record._replace(timestamp=page.now_ms)
            # Producers hash keys differently: only its own partition keeps a record with the others of its key.
            return await _send(page, topic, record, entry.partition if topic == page.name else None)
    return page.render("resend.html", entry=entry)


def _record_in(page: Page) -> ConsumedRecord:
    def data(field: str) -> bytes:
        text = page.fields.get(field, "")
        return bytes_of_hex(text, f"the {field}") if page.text(f"{field}_as") == "hex" else text.encode()

    headers = []
    for line in filter(str.strip, page.fields.get("headers", "").split("\n")):
        name, equals, text = line.partition("=")
        if not equals:
            raise ClientError(
                f"the header {line!r} is not NAME=VALUE: write one in each line, as in source=web"
            )
        headers.append((name.strip(), text.encode()))
    is_tombstone = page.text("value_as") == "null"
    if is_tombstone and page.fields.get("value"):
        raise ClientError("a tombstone has no value: empty the value, or send it as text")
    value = None if is_tombstone else data("value")
    return ConsumedRecord(0, page.now_ms, data("key") or None, value, tuple(headers))


async def _send(page: Page, topic: str, record: ConsumedRecord, usual: int | None = None) -> Response:
    count = len((await page.cluster.topic(topic)).partitions)  # the producer would create a mistyped topic
    partition = page.integer("partition", 0, count - 1) if page.text("partition") else usual
    async with Producer(page.cluster, topic, turn=secrets.randbelow(INT32_MAX)) as producer:
        if partition is None:
            partition = producer.any_partition() if record.key is None else producer.partition_of(record.key)
        command = page.commands.producing(topic, partition, record)
        if record.value is None and not page.is_confirmed:
            return page.confirm(
                question=f"Send a tombstone to {topic}?",
                consequence=_tombstone_effect(record.key, partition, count),
                button="Send the tombstone",
                command=command,
                back=address("topics", page.name),
            )
        await producer.send(partition, body_of([record], [1]))
    return page.done(address("topics", topic), f"Sent a record to partition {partition} of {topic}.", command)


def _tombstone_effect(key: bytes | None, partition: int, count: int) -> str:
    effect = f"In a compacted topic it deletes all earlier records of its key in partition {partition}."
    others = sorted(ByKey(key).usual_partitions(count) - {partition}) if key else []
    if not others:
        return effect
    return f"{effect} Some producers put this key into partition {' or '.join(map(str, others))}: see its history."
