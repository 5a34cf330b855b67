"""Groups of every kind: their list, those of a topic, members and lag, and the reason why one is behind."""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from starlette.responses import Response

from kbroker.client.admin import Place
from kbroker.client.dead_letters import DeadLetters, Letter, dead_letters_of, newest_letters
from kbroker.client.errors import ClientError
from kbroker.client.group_kinds import SHARE, Description
from kbroker.client.groups import describe_group, list_groups
from kbroker.client.lag import Progress, known_lag, lags_of, progress_of
from kbroker.client.open_transactions import Hold, holds
from kbroker.client.resending import receipts
from kbroker.client.resending.trust import Targets
from kbroker.client.retries import Retries, retries_of
from kbroker.client.unread import Spot, Unread, first_unread
from kbroker.console.page import Missing, Page
from kbroker.console.pages.selection import decoder_of
from kbroker.console.tables import Keys, Order
from kbroker.errors import KafkaError
from kbroker.protocol.dead_letter_headers import GROUP as GROUP_HEADER
from kbroker.protocol.messages.groups import ListedGroup

OFFSETS_TOPIC = "__consumer_offsets"
# Each of these steps only adds to a page. After its time the page has a dash for what is missing.
LAGS_SECONDS, RECORDS_SECONDS, HOLDS_SECONDS = 3.0, 1.5, 2.0
# In place of LAGS_SECONDS where the choice or the order of a list's rows depends on all groups.
ALL_LAGS_SECONDS = 5.0
EXPLAINED_MAX = 5  # partitions of a group, the furthest behind first
# A running group has lag between two commits, which are 5 s apart by default, and 30 s in Kafka Streams.
BEHIND_SECONDS = 60
LETTERS_SHOWN, LETTERS_SECONDS = 10, 1.0


class Standing(NamedTuple):
    """A group in one partition. `unread` is None where it was not read."""

    progress: Progress
    unread: Unread | None

    @property
    def place(self) -> Place:
        """The topic and partition."""
        return _place(self.progress)

    @property
    def lag(self) -> int | None:
        """The offsets that are left; none if they hold no record."""
        return 0 if self.unread is not None and self.unread.entry is None else self.progress.lag

    @property
    def since_ms(self) -> int | None:
        """The time of the first unread record."""
        entry = self.unread and self.unread.entry
        return entry.record.timestamp if entry and entry.record.timestamp >= 0 else None

    def is_behind(self, now_ms: int, still_seconds: float, *, has_members: bool) -> bool:
        """Tell whether the lag needs an explanation. Without a record's age, the time at this offset counts."""
        if self.unread and self.unread.deleted:
            return True
        if not self.lag or not has_members:
            return bool(self.lag)
        # A record that is only slightly ahead was written while this page was loading.
        if self.since_ms is None or self.since_ms > now_ms + 1000 * BEHIND_SECONDS:
            return still_seconds >= BEHIND_SECONDS
        return now_ms - self.since_ms >= 1000 * BEHIND_SECONDS


class Total(NamedTuple):
    """A group in all its partitions."""

    lag: int | None
    unknown: int  # partitions that `lag` lacks
    since_ms: int | None
    topics: list[str]


class GroupRow(NamedTuple):
    """A group in a list. `described` is None where it was not asked, or did not answer."""

    listed: ListedGroup
    described: Description | None = None
    total: Total = Total(None, 0, None, [])

    @property
    def state(self) -> str:
        """The group's state."""
        return (self.described or self.listed).group_state

    @property
    def kind(self) -> str:
        """The group's kind, such as classic or share."""
        return self.described.kind if self.described else self.listed.group_type.lower()


class Discards(NamedTuple):
    """A share group's dead letters. `newest` is None where their topic was not read."""

    told: DeadLetters
    newest: list[Letter] | None = None
    has_more: bool = True
    search: str = ""  # the expression that finds the group's letters in the topic
    resent: Sequence[Letter] = ()  # those of `newest` whose jobs were sent again
    verified: Sequence[Letter] = ()  # those of `newest` whose headers `group resend` would follow


def _age(each: Standing | Total) -> float | None:
    """Return a number that grows with the lag in time."""
    if each.since_ms is not None:
        return -each.since_ms
    return -math.inf if each.lag == 0 else None


LISTED_KEYS: Keys = {"name": lambda row: row.listed.group_id, "state": lambda row: row.state or None}
ASKED_KEYS: Keys = {
    "lag": lambda row: row.total.lag,
    "time": lambda row: _age(row.total),
    "members": lambda row: len(row.described.members) if row.described else None,
}
STANDING_KEYS: Keys = {
    "partition": lambda each: each.place,
    "committed": lambda each: each.progress.committed,
    "end": lambda each: each.progress.end,
    "lag": lambda each: each.lag,
    "time": _age,
    "client": lambda each: each.progress.client,
}


async def list_all(page: Page) -> Response:
    """List groups. Members and lag are asked for the shown rows alone, unless the filter or the order needs them."""
    wanted, order = page.text("q"), Order.of(page, LISTED_KEYS | ASKED_KEYS)
    listed = [GroupRow(each) for each in await list_groups(page.cluster)]
    silent = sorted(page.cluster.silent)

    def is_named(row: GroupRow) -> bool:
        return wanted.lower() in row.listed.group_id.lower()

    chosen, asked = list(filter(is_named, listed)), []
    if wanted and not (await page.cluster.metadata([wanted])).topics[0].error_code:
        asked = await _asked(page, sorted(listed, key=is_named, reverse=True), ALL_LAGS_SECONDS)
        chosen = [row for row in asked if is_named(row) or wanted in row.total.topics]
        chosen.sort(key=LISTED_KEYS["name"])
    elif order.column in ASKED_KEYS:
        chosen = asked = await _asked(page, chosen, ALL_LAGS_SECONDS)
    rows = page.rows(order.sorted(chosen))
    shown = rows.items if asked else await _asked(page, rows.items, LAGS_SECONDS)
    return page.render(
        "groups.html", rows=rows, groups=shown, order=order, silent=silent, unknown=_count_unknown(asked)
    )


async def of_topic(page: Page) -> Response:
    """List the groups that have offsets or assigned partitions in a topic, with their lag in it."""
    topic, order = await page.cluster.topic(page.name), Order.of(page, LISTED_KEYS | ASKED_KEYS)
    listed = [GroupRow(each) for each in await list_groups(page.cluster)]
    silent = sorted(page.cluster.silent)
    asked = await _asked(page, listed, ALL_LAGS_SECONDS, topic=page.name)
    rows = page.rows(order.sorted([row for row in asked if row.total.topics]))
    return page.render(
        "topic_groups.html", topic=topic, rows=rows, order=order, silent=silent, unknown=_count_unknown(asked)
    )


async def _asked(
    page: Page, rows: Sequence[GroupRow], seconds: float, *, topic: str | None = None
) -> list[GroupRow]:
    """Return rows with the members and lags that the groups tell within a time; with `topic`, the lags in it alone."""
    lags = await lags_of(page.cluster, [row.listed for row in rows], seconds=seconds)
    found = {  # a group's own page names the cause of its error
        group: (described, [each for each in progress if topic in (None, each.topic)])
        for group, (described, progress) in lags.found.items()
    }
    unread = await _unread(page, [each for _, progress in found.values() for each in progress])
    told = {
        group: (described, _total(_standings(progress, unread)))
        for group, (described, progress) in found.items()
    }
    return [GroupRow(row.listed, *told.get(row.listed.group_id, ())) for row in rows]


def _count_unknown(asked: Sequence[GroupRow]) -> int:
    return sum(row.described is None for row in asked)


async def show(page: Page) -> Response:
    """Show a group, and take a sample of its lag."""
    order, described = Order.of(page, STANDING_KEYS), await group_of(page)
    progress = await progress_of(page.cluster, described)
    standings = _standings(progress, await _unread(page, progress))
    total = _total(standings)
    watch, now = page.visitor.watch_of(page.name), time.monotonic()
    watch.add(now, total.lag, {_place(row): row.committed for row in progress})
    still_seconds = watch.still_seconds(now)
    behind = sorted(
        (
            each
            for each in standings
            if each.is_behind(page.now_ms, still_seconds[each.place], has_members=bool(described.members))
        ),
        key=lambda each: (each.since_ms is None, each.since_ms, -(each.lag or 0)),
    )
    held: dict[Place, Hold] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(HOLDS_SECONDS):
            held = await holds(page.cluster, {each.place: each.progress.end or 0 for each in behind})
    behind.sort(key=lambda each: each.place not in held)
    retries, expired_locks = await _retries(page) if described.kind == SHARE else ([], [])
    return page.render(
        "group.html",
        group=described,
        total=total,
        rows=page.rows(order.sorted(standings)),
        order=order,
        members=page.rows(list(described.members), "members"),
        behind=behind[:EXPLAINED_MAX],
        behind_count=len(behind),
        held=held,
        retries=sorted(retries, key=lambda each: each.next_due_ms),
        expired_locks=sorted(expired_locks, key=lambda each: each.last_ago_ms),
        discards=await _discards(page) if described.kind == SHARE else None,
        chart=watch.lag.chart(),
        still_seconds=still_seconds,
    )


async def _retries(page: Page) -> Retries:
    """Ask for the records in a pause, and the expired locks. The page goes without a late answer."""
    with suppress(TimeoutError, KafkaError, ClientError):
        async with asyncio.timeout(HOLDS_SECONDS):
            return await retries_of(page.cluster, page.name)
    return Retries([], [])


async def _discards(page: Page) -> Discards | None:
    """Ask for the group's dead letters. The page goes without what does not come in time, or may not be read."""
    discards = None
    with suppress(TimeoutError, KafkaError, ClientError):
        async with asyncio.timeout(LAGS_SECONDS):
            if told := await dead_letters_of(page.cluster, page.name):
                discards = Discards(told)
                if not told.topic:
                    return discards
                decoder = decoder_of(page, topic=told.topic)
                found = await newest_letters(
                    page.cluster, told.topic, page.name, LETTERS_SHOWN, LETTERS_SECONDS, decoder
                )
                name = json.dumps(page.name, ensure_ascii=False).replace("`", "\\u0060")
                discards = Discards(told, *found, f'to_string(headers."{GROUP_HEADER}") == `{name}`')
                targets = await Targets.of(
                    page.cluster, page.name, filter(None, (each.original for each in found[0]))
                )
                discards = discards._replace(verified=list(filter(targets.confirms, found[0])))
                discards = discards._replace(resent=await _resent(page, told.topic, found[0]))
    return discards


async def _resent(page: Page, topic: str, letters: Sequence[Letter]) -> list[Letter]:
    """Return the letters that have a receipt. A later letter of the same job has none yet."""
    of_group = receipts.topic_of(page.name)
    if not letters or not await receipts.count_partitions(page.cluster, of_group):
        return []
    sent_at = {
        key.original: sending.sent_timestamp
        for key, sending in (await receipts.read(page.cluster, of_group)).committed.items()
        if sending.letter_topic == topic and not sending.is_in_doubt
    }
    return [
        each
        for each in letters
        if each.original and each.entry.record.timestamp <= sent_at.get(each.original, -1)
    ]


async def group_of(page: Page) -> Description:
    """Describe the group in the address. In a cluster without groups, a search for its coordinator would create a topic."""
    [offsets] = (await page.cluster.metadata([OFFSETS_TOPIC])).topics
    if offsets.error_code and not await list_groups(page.cluster) and not page.cluster.silent:
        raise Missing(f"there is no group {page.name!r}, or you do not have permission to describe it")
    return await describe_group(page.cluster, page.name)


async def _unread(page: Page, rows: Sequence[Progress]) -> dict[Spot, Unread]:
    spots = [(_place(row), row.committed) for row in rows if row.lag and row.committed is not None]
    return await first_unread(page.cluster, spots, RECORDS_SECONDS)


def _standings(rows: Sequence[Progress], unread: Mapping[Spot, Unread]) -> list[Standing]:
    return [Standing(row, unread.get((_place(row), row.committed or 0)) if row.lag else None) for row in rows]


def _total(standings: Sequence[Standing]) -> Total:
    return Total(
        *known_lag(each.lag for each in standings),
        min((each.since_ms for each in standings if each.since_ms is not None), default=None),
        sorted({each.place[0] for each in standings}),
    )


def _place(row: Progress) -> Place:
    return row.topic or "", row.partition or 0
