"""Parse the partitions, range, formats and filter in a topic page's URL, and convert cursors to and from URL text.

Offsets mean nothing in a topic that was recreated under the same name. A URL or form with cursors therefore also has the
topic's *incarnation*, and `Selection.cursor` ignores the cursors of another incarnation.

A time in From or Until selects records by their timestamps. An age such as 15m would select other records in each
request, so a URL or form with cursors also has the time of the first request, `now`.

`Selection.omissions` lists what a result cannot include, and the macro `omissions` shows that list on every page.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from kbroker.client.admin import position_text
from kbroker.client.admin.positions import Position, offsets_of
from kbroker.client.admin.topic_description import id_of
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.log_reader import BULK_BYTES, Bounds, LogReader
from kbroker.client.decoding.names import AUTO, FORMATS
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.client.search.browsing import Browser, Cursor
from kbroker.client.search.long_integers import IntegerSample, WithIntegers
from kbroker.client.search.record_filters import ByExpression, ByKey, ByShownKey, ByText, Filter
from kbroker.client.search.time_ranges import TimeRange, range_ends, time_range
from kbroker.console.failures import Leaderless
from kbroker.console.page import Page
from kbroker.console.record_form import bytes_of_hex
from kbroker.console.submissions import digest_of
from kbroker.protocol.messages.metadata import MetadataResponseTopic
from kbroker.text.times import MILLISECONDS_FROM

SEARCHES = {"text": "Text", "jmespath": "JMESPath", "key": "Key", "key-hex": "Key in hex"}
OFFSET_DIGITS_MAX = 19
# The query parameters that select and decode records.
PARAMETERS = ("q", "by", "partition", "from", "until", "key_as", "as")
# The maximum time that a page waits for schemas. After that, the affected records are shown as hex, or a search
# that needs them fails. The registry requests continue in the background for the next page.
SCHEMA_SECONDS = 2.0
# The field `now` may be this far in the future, in case the clock was set back.
CLOCK_SKEW_MS = 24 * 3600 * 1000


class Omissions(NamedTuple):
    """The parts of a selection that a result leaves out, or that may still change."""

    is_recreated: bool  # the request's cursors belonged to an earlier topic, so the result starts over
    silent: list[int]  # the partitions without a reachable leader
    held: dict[int, int]  # by partition, the number of offsets that an open transaction holds back
    unjudged: int  # the number of records on which the filter could not be evaluated
    uncertain: list[
        int
    ]  # the partitions that were not read to their end, although their timestamps are out of order


class Span(NamedTuple):
    """The meaning of From and Until, apart from the end offsets, which the reader has."""

    start: Cursor | None = None  # the position to read forward from, or None to show the newest records first
    times: TimeRange | None = None
    now_ms: int | None = None  # the time from which the ages in `times` were counted
    # The offset of the first record at or after Until, in the partitions that are read beyond that record.
    first_later: Mapping[int, int] = {}
    uncertain: tuple[int, ...] = ()  # see `Omissions`


@dataclass(frozen=True, slots=True)
class Selection:
    """The records that a page or a download covers, and how to decode them."""

    reader: LogReader
    partitions: list[int]
    decoder: RecordDecoder
    # Returns the search's filter, which may read records through the given connections.
    wanted: Callable[[Cluster], Filter] | None
    span: Span
    incarnation: str  # a digest of the cluster id and the topic id
    is_recreated: bool  # whether the request has another incarnation

    @property
    def start(self) -> Cursor | None:
        """The position to read forward from, or None to show the newest records first."""
        return self.span.start

    @property
    def continuation(self) -> dict[str, object]:
        """The fields that give the cursors in a URL or a form their meaning."""
        return {"incarnation": self.incarnation, **({"now": self.span.now_ms} if self.span.times else {})}

    @property
    def silent(self) -> list[int]:
        """The selected partitions that cannot be read, because they have no reachable leader."""
        return [each for each in self.partitions if each not in self.reader.bounds]

    @property
    def beginnings(self) -> Cursor:
        """The cursor before the oldest records."""
        return {partition: bounds.start for partition, bounds in self.reader.bounds.items()}

    @property
    def ends(self) -> Cursor:
        """The cursor after the newest records."""
        return {partition: bounds.end for partition, bounds in self.reader.bounds.items()}

    def cursor(self, page: Page, field: str, origin: Cursor) -> Cursor | None:
        """Return the cursor in a field as `cursor_of` does, or None if the topic has been recreated since."""
        return None if self.is_recreated else cursor_of(page, field, origin)

    def updated(self, page: Page, field: str, cursor: Cursor) -> str:
        """Return the text of a field's cursor for the next request. Partitions without a leader keep their value."""
        return cursor_text(cursor, "" if self.is_recreated else page.text(field))

    def omissions(self, unjudged: int = 0, *, start: Cursor | None = None) -> Omissions:
        """Return what a result of this selection leaves out. `start` replaces the selection's own start."""
        start = start or self.start or self.beginnings
        held = {
            partition: count
            for partition, bounds in self.reader.bounds.items()
            if (count := len(range(max(start[partition], bounds.stable), bounds.end)))
        }
        return Omissions(self.is_recreated, self.silent, held, unjudged, list(self.span.uncertain))

    def deleted_after(self, cursor: Cursor) -> int:
        """Return the number of offsets from `cursor` onwards that have been deleted from the start of the log."""
        return sum(max(start - cursor[partition], 0) for partition, start in self.beginnings.items())

    def deleted_between(self, low: Cursor, high: Cursor) -> int:
        """Return the number of offsets from `low` up to `high` that have been deleted from the start of the log."""
        return sum(len(range(low[each], min(high[each], start))) for each, start in self.beginnings.items())

    def browser(
        self, *, backwards: bool, as_stored: bool = False, reader: LogReader | None = None
    ) -> Browser:
        """Return a `Browser` that pages through the selected records."""
        reader = reader or self.reader
        return Browser(
            reader,
            backwards=backwards,
            as_stored=as_stored,
            wanted=None if self.wanted is None else self.wanted(reader.cluster),
            times=self.span.times,
            decoder=self.decoder,
        )


async def selection_of(
    page: Page,
    topic: MetadataResponseTopic,
    *,
    is_whole: bool = False,
    has_range: bool = True,
    is_count: bool = False,
) -> Selection:
    """Build a `Selection` from the request's `PARAMETERS`. Without `has_range`, From and Until are ignored.

    Set `is_whole` for downloads and forwarding, which must fail instead of missing records if the schema registry or a
    partition's leader is down.
    """
    one = page.integer("partition", 0, len(topic.partitions) - 1)
    # The filter has its own decoder, because a failing registry must stop a search, but not the display of its matches.
    seconds = math.inf if is_whole else SCHEMA_SECONDS
    decoder, strict_decoder = decoder_of(page), decoder_of(page, strict_seconds=seconds)
    filter_of = _filter_of(page)
    # A key search reads every partition too. A key's partition depends on the producer and on the partition count.
    partitions = list(range(len(topic.partitions))) if one is None else [one]
    bulk_bytes = BULK_BYTES if filter_of or is_count else 0
    reader = await LogReader.open(page.cluster, page.name, partitions, bulk_bytes=bulk_bytes)
    wanted = None if filter_of is None else _with_integers(filter_of, strict_decoder, dict(reader.bounds))
    span = await _apply_range(page, reader) if has_range else Span()
    incarnation = digest_of(page.cluster.cluster_id, id_of(topic))
    is_recreated = page.text("incarnation") not in ("", incarnation)
    selection = Selection(reader, partitions, decoder, wanted, span, incarnation, is_recreated)
    if is_whole and selection.silent:
        raise Leaderless(
            f"{page.name}-{selection.silent[0]} has no reachable leader. Choose another partition"
        )
    return selection


def chosen_in(page: Page) -> dict[str, str]:
    """Return the request's `PARAMETERS` that are not empty."""
    return {name: page.fields[name] for name in PARAMETERS if page.fields.get(name)}


def end_at(reader: LogReader, ends: Mapping[int, int]) -> None:
    """Lower the reader's end offset in each partition to the offset in `ends`. End offsets are never raised."""
    for partition, (start, stable, end) in reader.bounds.items():
        end = max(start, min(end, ends[partition]))
        reader.bounds[partition] = Bounds(start, min(stable, end), end)


def decoder_of(page: Page, *, strict_seconds: float | None = None, topic: str | None = None) -> RecordDecoder:
    """Return the decoder for the query parameters `as` and `key_as`. Without `key_as`, text or hex also applies to keys.

    With `strict_seconds`, the decoder raises RegistryDown if the registry fails or takes longer than that in total.
    """
    value_as = page.text("as") if page.text("as") in FORMATS else AUTO
    key_as = page.text("key_as") or (value_as if value_as in ("text", "hex") else AUTO)
    seconds, is_strict, catalog = strict_seconds or SCHEMA_SECONDS, strict_seconds is not None, page.catalog
    schemas = catalog.lookup(page.console.explain, seconds=seconds, is_strict=is_strict) if catalog else None
    return RecordDecoder(
        topic or page.name, key_as=key_as if key_as in FORMATS else AUTO, value_as=value_as, schemas=schemas
    )


async def _apply_range(page: Page, reader: LogReader) -> Span:
    """Make the reader end at Until, and return the rest of the range. Raises ClientError if From is after Until."""
    now_ms = page.integer("now", 0, page.now_ms + CLOCK_SKEW_MS) or page.now_ms
    first, last = (_position_in(page, field, reader, now_ms) for field in ("from", "until"))
    if first and last and position_text.is_after(first, last):
        raise ClientError(
            f"From ({page.text('from')}) is after Until ({page.text('until')}), so no record can match. Swap them"
        )
    start = None if first is None else await _cursor_at(page, first, reader)
    span = Span(start, time_range(first, last), now_ms)
    if last is None:
        return span
    limits = await _cursor_at(page, last, reader)
    if span.times is not None and span.times.until_ms is not None:
        rests = {
            (page.name, each): range(max(limit, start[each] if start else 0), reader.bounds[each].end)
            for each, limit in limits.items()
        }
        ends = await range_ends(page.cluster, rests, span.times.until_ms)
        further = {tp[1]: end.offset for tp, end in ends.items() if end.offset > rests[tp].start}
        span = span._replace(
            first_later={each: limits[each] for each in further},
            uncertain=tuple(tp[1] for tp, end in ends.items() if end.is_uncertain),
        )
        limits |= further
    end_at(reader, limits)
    return span


def _position_in(page: Page, field: str, reader: LogReader, now_ms: int) -> Position | None:
    where = position_of(page, field, now_ms)
    if where is None:
        return None
    end = max((each.end for each in reader.bounds.values()), default=0)
    if (where.offset or 0) > max(MILLISECONDS_FROM, end):
        where = position_text.parse(f"@{where.offset}", page.now_ms)
    if field == "until" and reader.bounds and (words := position_text.mistaken_end(where, end)):
        raise ClientError(words)
    return where


async def _cursor_at(page: Page, where: Position, reader: LogReader) -> Cursor:
    offsets = await offsets_of(page.cluster, [(page.name, each) for each in reader.bounds], where)
    return {partition: offset for (_, partition), offset in offsets.items()}


def position_of(page: Page, field: str, now_ms: int | None = None) -> Position | None:
    """Parse a field as a position in the command line's syntax, such as "end" or "15m". Return None if it is empty."""
    try:
        return position_text.parse(page.text(field), now_ms or page.now_ms) if page.text(field) else None
    except ValueError as error:
        raise ClientError(str(error)) from None


def _with_integers(
    filter_of: Callable[[RecordDecoder], Filter], decoder: RecordDecoder, logs: dict[int, Bounds]
) -> Callable[[Cluster], Filter]:
    """Return `Selection.wanted`. The evidence of integers comes from the whole `logs`, regardless of From and Until."""

    def wanted(cluster: Cluster) -> Filter:
        return WithIntegers(
            filter_of, decoder, IntegerSample(LogReader(cluster, decoder.topic, logs)).confirms
        )

    return wanted


def _filter_of(page: Page) -> Callable[[RecordDecoder], Filter] | None:
    by, text = page.text("by") or "text", page.text("q")
    if by not in SEARCHES:
        raise ClientError(f"cannot search by {by!r}. Choose from {', '.join(SEARCHES)}")
    if by == "key" and page.fields.get("q"):
        return partial(ByShownKey, page.fields["q"])  # not stripped, because spaces are significant in a key
    if not text:
        return None
    if by == "key-hex":
        by_key = ByKey(bytes_of_hex(text, "the key"))
        return lambda _: by_key
    return partial(ByExpression, text) if by == "jmespath" else partial(ByText, text)


def cursor_text(cursor: Mapping[int, int], previous: str) -> str:
    """Encode a cursor as dot-separated offsets in partition order. For example, "12..7" has no offset for partition 1.

    A partition that is missing from `cursor` keeps its offset from `previous`, so that reading can resume there later.
    """
    cursor = {**offsets_in(previous), **cursor}
    return ".".join(str(cursor.get(partition, "")) for partition in range(max(cursor, default=0) + 1))


def cursor_of(page: Page, field: str, origin: Cursor) -> Cursor | None:
    """Decode the cursor in a field, or return None if it is empty. Missing partitions take their offset from `origin`."""
    if not page.fields.get(field):
        return None
    offsets = offsets_in(page.fields[field])
    return {partition: offsets.get(partition, at) for partition, at in origin.items()}


def offsets_in(text: str) -> Cursor:
    """Decode the result of `cursor_text`. Raises ClientError for any other text."""
    words = text.split(".")
    if not all(len(word) <= OFFSET_DIGITS_MAX and (word or "0").isdecimal() for word in words):
        raise ClientError("the offsets in this URL are invalid. Check that you copied the complete URL")
    return {partition: int(word) for partition, word in enumerate(words) if word}
