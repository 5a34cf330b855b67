"""`Selection`: the partitions, start and filter that the address of a topic's page names, and its cursors as text."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from kbroker.client import position_text
from kbroker.client.browsing import Cursor, Filter
from kbroker.client.errors import ClientError
from kbroker.client.log_reader import LogReader
from kbroker.client.positions import Position, offsets_of
from kbroker.client.record_filters import ByExpression, ByKey, ByText
from kbroker.console.page import Page

SEARCHES = {"text": "Text", "jmespath": "JMESPath", "key": "Key", "key-hex": "Key in hex"}
OFFSET_DIGITS_MAX = 19


@dataclass(frozen=True, slots=True)
class Selection:
    """The records that a page or a download is about."""

    reader: LogReader
    partitions: list[int]
    wanted: Filter | None
    start: Cursor | None  # None: the newest records come first
    is_narrowed: bool  # to the usual partitions of a key

    @property
    def silent(self) -> list[int]:
        """The chosen partitions that cannot be read now."""
        return [each for each in self.partitions if each not in self.reader.bounds]

    @property
    def beginnings(self) -> Cursor:
        """The cursor before the oldest records."""
        return {partition: bounds.start for partition, bounds in self.reader.bounds.items()}

    @property
    def ends(self) -> Cursor:
        """The cursor after the newest records."""
        return {partition: bounds.end for partition, bounds in self.reader.bounds.items()}


async def selection_of(page: Page, partition_count: int) -> Selection:
    """Read the parameters partition, from, q, by and all."""
    one, wanted = page.integer("partition", 0, partition_count - 1), _filter_of(page)
    partitions = list(range(partition_count)) if one is None else [one]
    if isinstance(wanted, ByKey) and one is None and not page.text("all"):
        partitions = sorted(wanted.usual_partitions(partition_count))
    where = position_of(page, "from")
    reader = await LogReader.open(page.cluster, page.name, partitions)
    start = None
    if where is not None:
        offsets = await offsets_of(page.cluster, [(page.name, each) for each in reader.bounds], where)
        start = {partition: offset for (_, partition), offset in offsets.items()}
    return Selection(reader, partitions, wanted, start, one is None and len(partitions) < partition_count)


def position_of(page: Page, field: str) -> Position | None:
    """Return the position in a field, written as on the command line; None if the field is empty."""
    try:
        return position_text.parse(page.text(field), page.now_ms) if page.text(field) else None
    except ValueError as error:
        raise ClientError(str(error)) from None


def _filter_of(page: Page) -> Filter | None:
    by, text = page.text("by") or "text", page.text("q")
    if by not in SEARCHES:
        raise ClientError(f"there is no search by {by!r}: choose among {', '.join(SEARCHES)}")
    if by == "key" and page.fields.get("q"):
        return ByKey(page.fields["q"].encode())  # with its spaces
    if not text:
        return None
    if by == "key-hex":
        return ByKey(bytes_of_hex(text, "the key"))
    return ByExpression(text) if by == "jmespath" else ByText(text)


def bytes_of_hex(text: str, what: str) -> bytes:
    """Return the bytes of hexadecimal digits."""
    try:
        return bytes.fromhex(text.strip().removeprefix("0x"))
    except ValueError:
        raise ClientError(f"{what} is not hex: write two digits for each byte, as in 00 ff 1a") from None


def cursor_text(cursor: Mapping[int, int], previous: str) -> str:
    """Return the offsets in the order of their partitions, with dots between them: 12..7 lacks partition 1.

    A partition that cannot be read now keeps its offset of the `previous` text, and goes on from there later.
    """
    cursor = {**_offsets_in(previous), **cursor}
    return ".".join(str(cursor.get(partition, "")) for partition in range(max(cursor, default=0) + 1))


def cursor_of(page: Page, field: str, origin: Cursor) -> Cursor | None:
    """Return the cursor in a field; None without the field. A partition that it lacks stands at its `origin`."""
    if not page.fields.get(field):
        return None
    offsets = _offsets_in(page.fields[field])
    return {partition: offsets.get(partition, at) for partition, at in origin.items()}


def _offsets_in(text: str) -> Cursor:
    words = text.split(".")
    if not all(len(word) <= OFFSET_DIGITS_MAX and (word or "0").isdecimal() for word in words):
        raise ClientError("the address is damaged in its offsets: was it copied whole?")
    return {partition: int(word) for partition, word in enumerate(words) if word}
