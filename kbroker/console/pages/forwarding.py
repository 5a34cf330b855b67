"""Send the records selected on a topic's page to another topic.

Records are sent in rounds, one per request. The preview fixes an offset range in each partition with a start and an end
cursor, and the round sends exactly that range. The first preview also fixes the offsets at which the last round ends, so
that records sent to their own topic are not sent again. A round stops at an open transaction, and a later one continues
there.

The target's partitions fail independently, so a failed round leaves no single offset at which to resume. Its page has a
form that repeats the round without the records that were acknowledged. A record whose write had no clear outcome, or
that the broker refused, is sent again or skipped as the user chooses. The forms carry all of this state (`_Progress`).
All rounds and attempts of a send count as one change, and each form names the step that it follows (see `submissions.py`).
"""

from __future__ import annotations

import asyncio
import heapq
import json
import re
import shlex
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from contextlib import aclosing
from functools import partial
from itertools import groupby
from typing import NamedTuple

from starlette.responses import Response

from kbroker.client.errors import ClientError, Unreachable
from kbroker.client.producing.batch_sender import RecordRefused
from kbroker.client.producing.bodies import body_of
from kbroker.client.producing.producer import BATCH_BYTES, Producer
from kbroker.client.progress.dead_letters import is_letter_without_copy
from kbroker.client.search.browsing import PAGE_BYTES_MAX, Cursor, Entry
from kbroker.console import effects
from kbroker.console.display import address
from kbroker.console.failures import status_of
from kbroker.console.offset_ranges import OffsetRanges
from kbroker.console.page import Page
from kbroker.console.page_request import INT64_MAX
from kbroker.console.pages.partitioning import choices, partitioner_for, selected_partitioner
from kbroker.console.pages.selection import (
    Selection,
    chosen_in,
    cursor_text,
    end_at,
    offsets_in,
    selection_of,
)
from kbroker.console.submissions import CONTENT, FOLLOWS
from kbroker.errors import KafkaError
from kbroker.text.sizes import counted

# A round must fit in one request, so both its record count and the time to search for its records are limited.
ROUND_RECORDS_MAX, ROUND_SECONDS = 1000, 2.0
# A round stops writing this long after its request arrived. The page's own timeout is later, and cannot say what was sent.
WRITE_SECONDS_MAX = 8.5
PREVIEW_RECORDS = 10
# The fields that differ between the previews, the rounds and the attempts of one send.
DERIVED = ("at", "end", "to", "now", "count", "sent", "skipped", "unconfirmed", "handled", "skip", "in_doubt")

_RecordId = tuple[int, int]  # a source record's partition and offset
_RECORD_ID = re.compile(r"([0-9]{1,10}):([0-9]{1,19})")


class _Progress(NamedTuple):
    """The results of the earlier rounds and attempts of one send."""

    sent: int = 0
    skipped: int = 0
    unconfirmed: int = 0  # the records that may have been written, and that the user chose not to send again
    # The records after the start cursor that were already sent or skipped, because a round failed halfway.
    handled: frozenset[_RecordId] = frozenset()
    follows: str = ""  # the change id of the latest step

    @classmethod
    def of(cls, page: Page) -> _Progress:
        sent, skipped, unconfirmed = (
            page.integer(name, 0, INT64_MAX) or 0 for name in ("sent", "skipped", "unconfirmed")
        )
        return cls(sent, skipped, unconfirmed, _record_ids_in(page, "handled"), page.follows)

    def without(self, record_ids: frozenset[_RecordId], *, in_doubt: bool) -> _Progress:
        """Return the progress after the user has chosen to continue without some records."""
        progress = self._replace(handled=self.handled | record_ids)
        if in_doubt:
            return progress._replace(unconfirmed=self.unconfirmed + len(record_ids))
        return progress._replace(skipped=self.skipped + len(record_ids))

    def in_words(self) -> str:
        if not self.unconfirmed:
            return f"{self.sent:,} sent and {self.skipped:,} skipped"
        return (
            f"{self.sent:,} sent, {self.skipped:,} skipped and {self.unconfirmed:,} unconfirmed, which may or may "
            "not have been written"
        )

    def remaining(self, entries: Iterable[Entry]) -> list[Entry]:
        return [each for each in entries if _record_id_of(each) not in self.handled]

    def fields(self, start: Cursor) -> dict[str, object]:
        """Return the fields of a request that continues at `start`."""
        ahead = (record_id for record_id in self.handled if record_id[1] >= start.get(record_id[0], 0))
        counts = {"sent": self.sent, "skipped": self.skipped, "unconfirmed": self.unconfirmed}
        fields = {**counts, "handled": _record_ids_text(ahead), FOLLOWS: self.follows}
        return {"at": cursor_text(start, ""), **{name: value for name, value in fields.items() if value}}


class _Round(NamedTuple):
    """The state of a send at the start of a request."""

    selection: Selection  # ends at the last stable offsets
    start: Cursor
    ends: Cursor  # the offsets at which the last round ends, which may be beyond an open transaction
    progress: _Progress

    def fields(self, page: Page, start: Cursor, progress: _Progress) -> dict[str, object]:
        """Return the fields of a request that continues this send at `start`."""
        bounds = {"end": cursor_text(self.ends, ""), **self.selection.continuation}
        return {**chosen_in(page), **bounds, **progress.fields(start)}


class _Placing(NamedTuple):
    """Chooses each record's target partition: by key if `by_key` is set, else its source partition modulo the count."""

    producer: Producer
    by_key: bool

    def partition_of(self, entry: Entry) -> int:
        if self.by_key and entry.record.key is not None:
            return self.producer.partition_of(entry.record.key)
        return entry.partition % self.producer.partitions

    def as_jq(self) -> list[str]:
        """Return the jq filters that make `produce --input json` choose the same partitions as `partition_of`."""
        keep = f".partition %= {self.producer.partitions}"
        return [f"if .key or .key_base64 then del(.partition) else {keep} end"] if self.by_key else []


async def send(page: Page) -> Response:
    """Preview the next round of selected records on GET, and send that round on POST."""
    topic = await page.cluster.topic(page.name)
    selection = await selection_of(page, topic, is_whole=True)
    end_at(selection.reader, selection.cursor(page, "end", selection.beginnings) or selection.ends)
    start = selection.cursor(page, "at", selection.ends) or selection.start or selection.beginnings
    progress = _Progress() if selection.is_recreated else _Progress.of(page)
    current, omissions = _Round(selection, start, selection.ends, progress), selection.omissions(start=start)
    end_at(selection.reader, {partition: each.stable for partition, each in selection.reader.bounds.items()})
    if page.is_post:
        with page.attempt():
            return await _send_round(page, current)
    browser = selection.browser(backwards=False)
    found = await browser.page(start, ROUND_RECORDS_MAX, ROUND_SECONDS)
    entries = progress.remaining(found.entries)
    _refuse_damage(page, entries)
    return page.render(
        "send.html",
        count=len(entries),
        preview=entries[:PREVIEW_RECORDS],
        tombstones=sum(
            each.record.value is None and not is_letter_without_copy(each.record) for each in entries
        ),
        omissions=omissions._replace(unjudged=found.unjudged),
        deleted=selection.deleted_after(start),
        so_far="" if selection.is_recreated else done_so_far(page),
        left=browser.offsets_left(found.cursor),
        back=address("topics", page.name, **chosen_in(page)),
        onwards=_next_preview(page, current, found.cursor, progress, page.text("partitioner")),
        hidden=current.fields(page, start, progress)
        | {"to": cursor_text(found.cursor, ""), "count": len(entries)}
        | {CONTENT: str(_offsets_to_send(entries, found.cursor, current.ends))},
        **choices(page),
    )


def _offsets_to_send(entries: list[Entry], searched: Cursor, ends: Cursor) -> OffsetRanges:
    """Return the offsets of a round's entries and of all later rounds, which begin at `searched`.

    A range begins at its first entry, so that two searches do not overlap in offsets that neither of them sends.
    """
    starts = searched | {each.partition: each.record.offset for each in reversed(entries)}
    stops = {each.partition: each.record.offset + 1 for each in entries}
    stops |= {partition: end for partition, end in ends.items() if searched[partition] < end}
    return OffsetRanges((partition, starts[partition], stop) for partition, stop in stops.items())


def preview_after(page: Page, offsets: Mapping[int, int]) -> str:
    """Return the URL of a preview of the submitted form's records from `offsets` onwards.

    Return "" for a send to its own topic, whose newer records include the copies that the earlier send has made.
    """
    if page.text("topic") == page.name:
        return ""
    try:
        start = offsets_in(page.text("at"))
    except ClientError:
        return ""
    at = cursor_text({each: max(offset, offsets.get(each, 0)) for each, offset in start.items()}, "")
    kept = {name: page.text(name) for name in ("end", "incarnation", "now", "topic", "partitioner")}
    return address("topics", page.name, "send", **chosen_in(page), **kept, at=at)


def done_so_far(page: Page) -> str:
    """Describe the earlier rounds of the request's send, or return "" if there are none."""
    progress = _Progress.of(page)
    return (
        f"So far, {progress.in_words()}." if progress.sent or progress.skipped or progress.unconfirmed else ""
    )


def _next_preview(page: Page, current: _Round, start: Cursor, progress: _Progress, partitioner: str) -> str:
    target = {"topic": page.text("topic"), "partitioner": partitioner}
    return address("topics", page.name, "send", **current.fields(page, start, progress), **target)


async def _send_round(page: Page, current: _Round) -> Response:
    selection, start, ends, progress = current
    topic, stop = page.text("topic"), selection.cursor(page, "to", start) or start
    partitions = await page.partitions_of_target(topic)
    entries = progress.remaining(await _entries_between(selection, start, stop))
    _refuse_damage(page, entries)
    if selection.is_recreated or len(entries) != page.integer("count", 0, INT64_MAX):
        raise ClientError(
            "the records have changed since the preview, so nothing was sent. Check the new preview"
        )
    skipped = _record_ids_in(page, "skip") & set(map(_record_id_of, entries))
    progress = progress.without(skipped, in_doubt=bool(page.text("in_doubt")))
    entries = progress.remaining(entries)
    producer = Producer(page.cluster, topic, partitioner=selected_partitioner(page))
    placing = _Placing(producer, by_key=topic != page.name)
    is_unfinished = any(stop[partition] < end for partition, end in ends.items())
    if placing.by_key and any(entry.record.key is not None for entry in entries):
        back = address("topics", page.name, **chosen_in(page))
        # Later rounds keep this round's partitioner, and may have tombstones.
        may_delete = is_unfinished or any(entry.record.value is None for entry in entries)
        chosen = await partitioner_for(page, topic, partitions, back, may_delete=may_delete)
        if isinstance(chosen, Response):
            return chosen
        producer.partitioner = chosen
    try:
        await _produce_in_time(page, placing, entries)
    except (KafkaError, ClientError) as error:
        if not (producer.last_possibly_stored_line() or producer.failures()):
            page.outcome.note_no_change()
            raise
        return _failed(page, current._replace(progress=progress), placing, entries, error)
    progress = progress._replace(sent=progress.sent + len(entries), follows=page.outcome.change_id)
    page.outcome.is_unfinished = is_unfinished
    onwards = _next_preview(page, current, stop, progress, producer.partitioner or "")
    target = onwards if page.outcome.is_unfinished else address("topics", topic)
    sentence = (
        f"Sent {counted(len(entries), 'record')} to {topic}."
        if entries
        else f"Sent no more records to {topic}."
    )
    if progress.sent > len(entries) or progress.skipped or progress.unconfirmed:
        sentence += f" In total, {progress.in_words()}."
    command = _command(page, placing, entries, progress.handled) if entries else ""
    return page.done(
        target, sentence, command, partial(effects.has_records, topic) if progress.sent else None
    )


def _command(page: Page, placing: _Placing, entries: list[Entry], handled: frozenset[_RecordId]) -> str:
    """Return a shell pipeline that sends the same records from a downloaded file to the same partitions."""
    spans: dict[int, list[int]] = {}
    for entry in entries:
        spans.setdefault(entry.partition, [entry.record.offset] * 2)[1] = entry.record.offset
    holes = [
        [part, at] for part, at in sorted(handled) if part in spans and spans[part][0] < at < spans[part][1]
    ]
    steps = [
        f"{json.dumps(spans, sort_keys=True)}[.partition | tostring] as [$first, $last]",
        "select($first and $first <= .offset and .offset <= $last)",
        *([f"select([.partition, .offset] | IN({json.dumps(holes)}[]) | not)"] if holes else []),
        "del(.timestamp)",
        *placing.as_jq(),
    ]
    partitioner = placing.producer.partitioner
    choice = ["--partitioner", partitioner] if placing.by_key and partitioner else []
    produce = page.commands.of("produce", placing.producer.topic, "--input", "json", *choice)
    program, file = shlex.quote(" | ".join(steps)), shlex.quote(f"{page.name}.jsonl")
    return f"jq -c {program} < {file} | {produce}  # after Download of the same selection"


async def _entries_between(selection: Selection, start: Cursor, stop: Cursor) -> list[Entry]:
    """Return the selected records between two cursors, untruncated and merged by timestamp."""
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
                    raise ClientError(
                        "the form lists more records than a preview can contain. Reload the page"
                    )
                found[partition].append(entry)
                count, size = count + 1, size + entry.key_bytes + entry.value_bytes
    return list(heapq.merge(*found.values(), key=lambda entry: entry.record.timestamp))


async def _produce_in_time(page: Page, placing: _Placing, entries: list[Entry]) -> None:
    try:
        async with asyncio.timeout(page.now_ms / 1000 + WRITE_SECONDS_MAX - time.time()), placing.producer:
            await _produce(placing, entries, page.now_ms)
    except TimeoutError:
        raise Unreachable(
            f"the brokers did not acknowledge all records within {WRITE_SECONDS_MAX:g} s"
        ) from None


async def _produce(placing: _Placing, entries: list[Entry], now_ms: int) -> None:
    """Produce the entries in order. An entry's line number for the producer is its index plus one."""
    producer = placing.producer
    batches: dict[int, list[int]] = defaultdict(list)
    sizes: dict[int, int] = defaultdict(int)

    async def send_batch(partition: int) -> None:
        indexes = batches.pop(partition)
        sizes[partition] = 0
        records = [entries[index].record._replace(timestamp=now_ms) for index in indexes]
        await producer.send(partition, body_of(records, [index + 1 for index in indexes]))

    try:
        for index, entry in enumerate(entries):
            partition = placing.partition_of(entry)
            batches[partition].append(index)
            sizes[partition] += entry.key_bytes + entry.value_bytes
            if sizes[partition] >= BATCH_BYTES // 2:
                await send_batch(partition)
        for partition in list(batches):
            await send_batch(partition)
    except (KafkaError, ClientError):
        # Wait for the other batches in flight. If cancelled, they could be stored without being counted as sent.
        await producer.settle()
        raise


def _failed(
    page: Page, current: _Round, placing: _Placing, entries: list[Entry], error: BaseException
) -> Response:
    """Show what a failed round has sent, with a form that sends the rest."""
    producer, progress = placing.producer, current.progress
    handed: Counter[int] = Counter()
    acknowledged, left, doubtful = [], [], []
    for line, entry in enumerate(entries, 1):
        partition = placing.partition_of(entry)
        handed[partition] += 1
        if handed[partition] <= producer.sent_to(partition):
            acknowledged.append(_record_id_of(entry))
            continue
        left.append(_record_id_of(entry))
        if line <= producer.last_possibly_stored_line_in(partition):
            doubtful.append(_record_id_of(entry))
    progress = progress._replace(
        sent=progress.sent + producer.sent, handled=progress.handled.union(acknowledged)
    )
    if acknowledged or doubtful:
        progress = progress._replace(follows=page.outcome.change_id)
        page.outcome.is_unfinished = True
    else:
        page.outcome.note_no_change()
    stop = current.selection.cursor(page, "to", current.start) or current.start
    refused = _record_id_of(entries[error.line - 1]) if isinstance(error, RecordRefused) else None
    return page.render(
        "send_failed.html",
        status=status_of(error),
        target=producer.topic,
        progress=progress,
        count=progress.sent + progress.skipped + progress.unconfirmed + len(left),
        later=sum(len(range(stop[partition], end)) for partition, end in current.ends.items()),
        reason=page.explain(error),
        refused=refused,
        left=_runs_by_partition(left),
        doubtful=_runs_by_partition(doubtful),
        doubtful_count=len(doubtful),
        skip=_record_ids_text(doubtful or ([refused] if refused else [])),
        hidden=current.fields(page, current.start, progress)
        | {"to": page.text("to"), "count": len(left), "topic": producer.topic, CONTENT: page.text(CONTENT)}
        | {"partitioner": producer.partitioner or "", "in_doubt": "1" * bool(doubtful)},
        back=address("topics", page.name, **chosen_in(page)),
    )


def _record_id_of(entry: Entry) -> _RecordId:
    return entry.partition, entry.record.offset


def _record_ids_text(record_ids: Iterable[_RecordId]) -> str:
    return " ".join(f"{partition}:{offset}" for partition, offset in sorted(record_ids))


def _record_ids_in(page: Page, field: str) -> frozenset[_RecordId]:
    matches = [_RECORD_ID.fullmatch(word) for word in page.text(field).split()]
    if not all(matches):
        raise ClientError("the offsets in this form are invalid. Start again from the topic's page")
    return frozenset((int(each[1]), int(each[2])) for each in matches if each)


def _runs_by_partition(record_ids: list[_RecordId]) -> dict[int, str]:
    grouped = groupby(sorted(record_ids), key=lambda record_id: record_id[0])
    return {partition: _runs([offset for _, offset in own]) for partition, own in grouped}


def _runs(offsets: list[int]) -> str:
    """Format ascending offsets as ranges, such as "3, 7 to 9"."""
    runs = (list(run) for _, run in groupby(enumerate(offsets), key=lambda pair: pair[1] - pair[0]))
    return ", ".join(f"{run[0][1]} to {run[-1][1]}" if run[1:] else str(run[0][1]) for run in runs)


def _refuse_damage(page: Page, entries: list[Entry]) -> None:
    for entry in entries:
        if entry.note:
            raise ClientError(
                f"nothing was sent, because {page.name}-{entry.partition} cannot be read: {entry.note}"
            )
