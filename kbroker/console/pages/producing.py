"""Produce a record from a form, or resend a stored record with or without edits."""

from __future__ import annotations

import secrets
from functools import partial
from typing import TYPE_CHECKING, Any

from starlette.responses import Response

from kbroker.client.consuming.log_reader import Kind
from kbroker.client.decoding.decoded import Origin
from kbroker.client.decoding.frames import frame_of, with_schemas
from kbroker.client.decoding.names import PLAIN_FORMATS
from kbroker.client.errors import ClientError
from kbroker.client.producing.bodies import body_of
from kbroker.client.producing.key_schemas import mismatch_of
from kbroker.client.producing.newest_keys import sample_of
from kbroker.client.producing.producer import Producer
from kbroker.client.progress.dead_letters import letter_of
from kbroker.client.search.browsing import Entry
from kbroker.client.search.record_filters import ByKey
from kbroker.console import effects, record_form
from kbroker.console.display import address
from kbroker.console.page import Page
from kbroker.console.page_request import INT32_MAX
from kbroker.console.pages.failed_jobs import is_in_its_groups_topic, is_verified
from kbroker.console.pages.partitioning import choices, partitioner_for, selected_partitioner
from kbroker.console.pages.records import entry_of
from kbroker.console.pages.schemas import suggestions
from kbroker.console.pages.selection import decoder_of
from kbroker.console.submissions import digest_of
from kbroker.protocol.record import Record

if TYPE_CHECKING:
    from kbroker.client.schemas.encoding import Latest

_FORMATS = [("text", "text"), *PLAIN_FORMATS.items()]
_TO_CONVERT = "Enter a schema with that type, or produce a new record to use another type"
_TO_ACCEPT = "To encode the JSON as it is, produce a new record"


async def produce(page: Page) -> Response:
    """Show the produce form, and send the submitted record. A tombstone needs confirmation first."""
    topic = await page.cluster.topic(page.name)
    if page.is_post:
        with page.attempt():
            return await _send(
                page,
                page.name,
                record_form.record_in(page.fields, page.now_ms),
                record_form.schemas_in(page.fields),
                {},
            )
    fields = page.fields if page.is_post else {**await suggestions(page), **page.fields}
    return page.render(
        "produce.html", topic=topic, fields=fields, entry=None, formats=_FORMATS, **choices(page)
    )


async def resend(page: Page) -> Response:
    """Send a record's key, value and headers again, byte for byte, to its own topic or another one.

    For a dead letter, redirect to the group's page for resending the original record, unless a `topic` field is given.
    """
    entry = await _record_at(page)
    letter = letter_of(entry)
    names_topic = "topic" in page.fields
    if not names_topic and await is_in_its_groups_topic(page, letter):
        return page.redirect(address("groups", letter.group, "resend", record=str(letter.original)))
    if page.is_post:
        with page.attempt():
            _require_shown(page, entry)
            return await _send_again(page, entry, entry.record._replace(timestamp=page.now_ms), {}, {})
    shown = await with_schemas(partial(entry.cut, decoder_of(page)))
    return page.render("resend.html", entry=shown, **await _choices_for(page, entry, verify=names_topic))


async def edit(page: Page) -> Response:
    """Show the produce form filled in with a stored record, and send the result. Unchanged parts keep their bytes."""
    entry = await _record_at(page)
    draft = await with_schemas(partial(record_form.Draft, entry.record, decoder_of(page)))
    if page.is_post:
        with page.attempt():
            _require_shown(page, entry)
            return await _send_again(page, entry, *draft.edited(page.fields, page.now_ms), draft.origins)
    offered = await _choices_for(page, entry)
    is_typed = page.is_post and _was_shown(page, entry)
    target = page.text("topic") if page.is_post else offered["target"]
    fields = page.fields if is_typed else draft.fields | {"topic": target}
    return page.render("produce.html", fields=fields, entry=entry, draft=draft, formats=_FORMATS, **offered)


async def _choices_for(page: Page, entry: Entry, *, verify: bool = True) -> dict[str, Any]:
    """Return the template values for a resend form: the partitioners, the record's digest and the suggested topic.

    For a verified dead letter that contains a copy of the original record, that record's topic is suggested. Pass
    `verify=False` if the entry is already known not to be in its group's dead-letter topic.
    """
    offered = choices(page) | {"original": _digest_of(entry)}
    letter = letter_of(entry)
    if not letter.group or not letter.original or letter.topic == page.name:
        return offered | {"letter": None, "target": page.name}
    if not (verify and await is_verified(page, letter)):
        return offered | {"letter": letter, "is_verified": False, "target": page.name}
    return offered | {
        "letter": letter,
        "is_verified": True,
        "target": letter.topic if letter.has_copy else "",
    }


async def _record_at(page: Page) -> Entry:
    entry = await entry_of(page)
    if entry.kind == Kind.MARKER or entry.note:
        raise ClientError("only a record can be sent again, not a transaction marker or a damaged batch")
    return entry


def _digest_of(entry: Entry) -> str:
    record = entry.record
    return digest_of(record.timestamp, record.key, record.value, list(record.headers))


def _was_shown(page: Page, entry: Entry) -> bool:
    """Return whether the submitted form showed this record. A recreated topic has another one at the same offset."""
    return page.text("original") in ("", _digest_of(entry))


def _require_shown(page: Page, entry: Entry) -> None:
    if not _was_shown(page, entry):
        raise ClientError(
            "nothing was sent, because the record has been replaced since you were asked. This page shows the "
            "record that is now at this offset"
        )


async def _send_again(
    page: Page, entry: Entry, record: Record, schemas: dict[str, str], origins: dict[str, Origin]
) -> Response:
    topic = page.text("topic")
    # Producers hash keys differently, so reuse the original partition to keep the record with others of the same key.
    stays = topic == page.name and record.key == entry.record.key
    return await _send(page, topic, record, schemas, origins, entry.partition if stays else None)


async def _check_key_schema(page: Page, topic: str, schema: Latest, *, is_tombstone: bool) -> None:
    sample = await sample_of(page.cluster, topic, key_prefix=frame_of(schema.id))
    mismatch = await mismatch_of(page.cluster, sample, schema)
    if mismatch is not None and mismatch.forbids(is_tombstone=is_tombstone):
        raise ClientError(f"the record could miss its key in {topic}, because {mismatch.reason}")


async def _encoded(
    page: Page, topic: str, record: Record, schemas: dict[str, str], origins: dict[str, Origin]
) -> Record:
    for part, name in schemas.items():
        from kbroker.client.schemas.encoding import Encoder

        if getattr(record, part) is not None:
            encoder = await Encoder.open(page.required_catalog, part, name, page.name)
            if part == "key" and encoder.latest is not None:
                await _check_key_schema(page, topic, encoder.latest, is_tombstone=record.value is None)
            origin = origins.get(part)
            decoded_as = origin.type_name if origin else ""
            record = await with_schemas(
                partial(
                    encoder.encoded,
                    record,
                    decoded_as,
                    _TO_CONVERT,
                    origin if decoded_as else None,
                    _TO_ACCEPT,
                )
            )
    return record


async def _send(
    page: Page,
    topic: str,
    typed: Record,
    schemas: dict[str, str],
    origins: dict[str, Origin],
    usual: int | None = None,
) -> Response:
    count = await page.partitions_of_target(topic)
    partition = page.integer("partition", 0, count - 1) if page.text("partition") else usual
    record = await _encoded(page, topic, typed, schemas, origins)
    back = address("topics", page.name)
    partitioner = selected_partitioner(page)
    if partition is None and record.key is not None:
        chosen = await partitioner_for(page, topic, count, back, may_delete=record.value is None)
        if isinstance(chosen, Response):
            return chosen
        partitioner = chosen
    turn = secrets.randbelow(INT32_MAX)
    async with Producer(page.cluster, topic, turn=turn, partitioner=partitioner) as producer:
        if partition is None:
            partition = producer.any_partition() if record.key is None else producer.partition_of(record.key)
        command = page.commands.producing(topic, partition, typed, schemas, origins)
        if record.value is None and not page.is_confirmed:
            return page.confirm(
                question=f"Send a tombstone to {topic}?",
                consequence=_tombstone_effect(record.key, partition, count),
                button="Send the tombstone",
                command=command,
                back=back,
            )
        await producer.send(partition, body_of([record], [1]))
        await producer.settle()  # a failure is raised at the end of the block
        if producer.last_possibly_stored_line():
            page.outcome.note_possible_write()
    sentence = f"Sent a record to partition {partition} of {topic}."
    return page.done(address("topics", topic), sentence, command, partial(effects.has_records, topic))


def _tombstone_effect(key: bytes | None, partition: int, count: int) -> str:
    effect = (
        "In a compacted topic, a tombstone deletes all earlier records with the same key in partition "
        f"{partition}."
    )
    others = sorted(ByKey(key).usual_partitions(count) - {partition}) if key else []
    if not others:
        return effect
    return (
        f"{effect} Some producers put this key into partition {' or '.join(map(str, others))} instead, "
        "where this tombstone has no effect. Check the key's history to see which partitions contain it."
    )
