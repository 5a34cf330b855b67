"""Looks up a share group's dead-letter topic, the dead letters that wait to be written, and the newest dead letters."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kbroker.client.cluster import Cluster
from kbroker.client.consuming.log_reader import LogReader
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import raise_error
from kbroker.client.routing import ANY_BROKER
from kbroker.client.search.browsing import Browser, Entry
from kbroker.client.tasks import in_portions
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol import dead_letter_headers as names
from kbroker.protocol.messages.own import (
    DescribeDeadLettersRequest,
    DescribeDeadLettersResponse,
    WaitingLetters,
)
from kbroker.protocol.record import Record
from kbroker.protocol.wire import STRING_BYTES_MAX

_TOPIC = re.compile(r"[A-Za-z0-9._-]{1,249}")
_NUMBER = re.compile(r"[0-9]{1,19}")


class Original(NamedTuple):
    """The location of a failed record, written as TOPIC:PARTITION:OFFSET."""

    topic: str
    partition: int
    offset: int

    def __str__(self) -> str:
        return f"{self.topic}:{self.partition}:{self.offset}"

    @classmethod
    def parse(cls, text: str) -> Original:
        """Parse TOPIC:PARTITION:OFFSET. Raises ValueError for any other text."""
        topic, *numbers = text.strip().split(":")
        if not (_TOPIC.fullmatch(topic) and len(numbers) == 2 and all(map(_NUMBER.fullmatch, numbers))):
            raise ValueError(
                f"{text!r} does not identify a record. Expected TOPIC:PARTITION:OFFSET, such as jobs:0:17"
            )
        return cls(topic, *map(int, numbers))


class DeadLetters(NamedTuple):
    """A group's dead-letter topic, and the dead letters that cannot be written yet, by source partition."""

    topic: str  # empty if the user may not describe the topic
    waiting: dict[PartitionKey, WaitingLetters]

    @property
    def waiting_count(self) -> int:
        """The number of dead letters that cannot be written to the dead-letter topic yet."""
        return sum(each.records for each in self.waiting.values())


class Letter(NamedTuple):
    """A record of a dead-letter topic with its parsed headers. A number is None if its header is missing or invalid."""

    entry: Entry
    topic: str
    partition: int | None
    offset: int | None
    deliveries: int | None
    message: str
    group: str

    @property
    def original(self) -> Original | None:
        """The topic, partition and offset of the failed record, or None if the headers do not identify it."""
        return _original_in(_header_texts(self.entry.record))

    @property
    def has_copy(self) -> bool:
        """Whether the dead letter includes the failed record's key or value."""
        return self.entry.record.key is not None or self.entry.record.value is not None


def is_letter_without_copy(record: Record) -> bool:
    """Return whether a record has the headers of a dead letter, but neither a key nor a value."""
    return record.key is None and record.value is None and _original_in(_header_texts(record)) is not None


async def dead_letters_of(cluster: Cluster, group: str) -> DeadLetters | None:
    """Ask all brokers about a group's dead letters.

    Return None if no broker reports a dead-letter topic or waiting letters.
    """

    async def ask(node: int) -> DescribeDeadLettersResponse:
        request = DescribeDeadLettersRequest(group_id=group)
        response = await cluster.send_if_offered(request, node) or DescribeDeadLettersResponse()
        raise_error(response)
        return response

    brokers = [each.node_id for each in (await cluster.metadata([])).brokers]
    responses = [
        each for each in (await cluster.ask_each(brokers, ask)).values() if each.topic or each.waiting
    ]
    if not responses:
        return None
    waiting = {(each.topic, each.partition): each for response in responses for each in response.waiting}
    return DeadLetters(max(each.topic for each in responses), dict(sorted(waiting.items())))


async def letter_topics_of(cluster: Cluster, groups: Sequence[str]) -> dict[str, str]:
    """Return each group's dead-letter topic, or "" if it has none that the user may describe. Omits a refused group."""

    async def ask(group: str) -> str | None:
        try:
            response = await cluster.send_if_offered(DescribeDeadLettersRequest(group_id=group), ANY_BROKER)
            raise_error(response := response or DescribeDeadLettersResponse())
        except KafkaError:
            return None
        return str(response.topic)

    topics = await in_portions(ask, groups)
    return {group: topic for group, topic in zip(groups, topics, strict=True) if topic is not None}


async def newest_letters(
    cluster: Cluster,
    topic: str,
    group: str,
    count: int,
    seconds: float,
    decoder: RecordDecoder,
    *,
    sent_at: Mapping[Original, int] | None = None,
) -> tuple[list[Letter], bool]:
    """Return a group's newest dead letters that are found within `seconds`, and whether the topic may have more.

    With `sent_at`, the dead letters for which `is_resent` is true are omitted.
    """
    partitions = range(len((await cluster.topic(topic)).partitions))
    reader = await LogReader.open(cluster, topic, partitions)
    wanted = _NotResent(group, sent_at) if sent_at else OfGroup(group)
    browser = Browser(reader, backwards=True, wanted=wanted, decoder=decoder)
    found = await browser.page({index: each.end for index, each in reader.bounds.items()}, count, seconds)
    has_more = bool(browser.offsets_left(found.cursor)) or len(reader.bounds) < len(partitions)
    return [letter_of(entry) for entry in found.entries], has_more


class OfGroup:
    """A filter for the dead letters of one group, because several groups may share a dead-letter topic."""

    def __init__(self, group: str) -> None:
        self._group = group.encode()

    def may_match(self, body: bytes) -> bool:
        """Return whether the group id occurs anywhere in a batch's decompressed records."""
        return self._group in body

    def matches(self, partition: int, record: Record) -> bool:
        """Return whether a record is a dead letter of the group.

        If the group header occurs several times, the last one counts, as in `letter_of`.
        """
        return dict(record.headers).get(names.GROUP) == self._group


class _NotResent(OfGroup):
    """A filter for the dead letters of one group whose jobs have not been resent."""

    def __init__(self, group: str, sent_at: Mapping[Original, int]) -> None:
        super().__init__(group)
        self._sent_at = sent_at

    def matches(self, partition: int, record: Record) -> bool:
        """Return whether a record is such a dead letter."""
        return super().matches(partition, record) and not is_resent(record, self._sent_at)


def is_resent(letter: Record, sent_at: Mapping[Original, int]) -> bool:
    """Return whether a dead letter's job was resent. A dead letter that is newer than the resend is a new failure."""
    original = _original_in(_header_texts(letter))
    return original is not None and original in sent_at and letter.timestamp <= sent_at[original]


def letter_of(entry: Entry) -> Letter:
    """Parse a record of a dead-letter topic, whose headers identify the failed record and its group."""
    texts = _header_texts(entry.record)
    partition, offset, deliveries = (
        _number_in(texts, name) for name in (names.PARTITION, names.OFFSET, names.DELIVERY_COUNT)
    )
    group = texts.get(names.GROUP, "")
    if len(group.encode()) > STRING_BYTES_MAX:  # too long to be a group id or to be sent in a request
        group = ""
    return Letter(
        entry, texts.get(names.TOPIC, ""), partition, offset, deliveries, texts.get(names.MESSAGE, ""), group
    )


def _header_texts(record: Record) -> dict[str, str]:
    return {name: (value or b"").decode(errors="replace") for name, value in record.headers}


def _number_in(texts: Mapping[str, str], name: str) -> int | None:
    text = texts.get(name, "")
    return int(text) if _NUMBER.fullmatch(text) else None


def _original_in(texts: Mapping[str, str]) -> Original | None:
    topic = texts.get(names.TOPIC, "")
    partition, offset = _number_in(texts, names.PARTITION), _number_in(texts, names.OFFSET)
    if partition is None or offset is None or not _TOPIC.fullmatch(topic):
        return None
    return Original(topic, partition, offset)
