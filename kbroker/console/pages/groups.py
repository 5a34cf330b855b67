"""The group pages: all groups, the groups of a topic, and one group's members, lag and reasons for being behind."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from starlette.responses import Response

from kbroker.client.admin.group_kinds import SHARE, Description
from kbroker.client.admin.groups import describe_group, list_groups
from kbroker.client.admin.share_retries import Retries, retries_of
from kbroker.client.errors import ClientError
from kbroker.client.monitoring.open_transactions import Hold, holds
from kbroker.client.progress.dead_letters import (
    DeadLetters,
    Letter,
    dead_letters_of,
    is_resent,
    newest_letters,
)
from kbroker.client.progress.group_status import (
    EXPLAINED_MAX,
    OVERLOOKED_ADVICE,
    GroupStatus,
    PartitionStatus,
    urgency,
)
from kbroker.client.progress.lag import lags_of, progress_of
from kbroker.client.resending.trust import Targets
from kbroker.client.trash.group_losses import losses_of, resuming_words
from kbroker.console.attention import Named, priority
from kbroker.console.failures import Missing
from kbroker.console.page import Page
from kbroker.console.pages.selection import decoder_of
from kbroker.console.tables import Keys, Order
from kbroker.console.unsent_jobs import Findings, Verdict, newest_unsent, resend_times
from kbroker.errors import KafkaError
from kbroker.model import PartitionKey
from kbroker.protocol.dead_letter_headers import GROUP as GROUP_HEADER
from kbroker.protocol.messages.groups import ListedGroup

OFFSETS_TOPIC = "__consumer_offsets"
# Timeouts for optional details (lag, and blocking transactions). After a timeout, the page is shown without them.
LAGS_SECONDS, HOLDS_SECONDS = 3.0, 2.0
# Replaces LAGS_SECONDS when filtering or sorting a list needs the lag of all groups, not only of the visible rows.
ALL_LAGS_SECONDS = 5.0
LETTERS_SHOWN, LETTERS_SECONDS = 10, 1.0


class GroupRow(NamedTuple):
    """A row in a list of groups. `group_status` is None if it was not requested or did not arrive in time."""

    listed: ListedGroup
    group_status: GroupStatus | None = None

    @property
    def described(self) -> Description | None:
        """The group's description, if it is known."""
        return self.group_status.described if self.group_status else None

    @property
    def topics(self) -> list[str]:
        """The group's topics, if they are known."""
        return self.group_status.topics if self.group_status else []

    @property
    def state(self) -> str:
        return (self.described or self.listed).group_state

    @property
    def kind(self) -> str:
        """The group's kind, such as classic or share."""
        return self.described.kind if self.described else self.listed.group_type.lower()


class Discards(NamedTuple):
    """A share group's dead-letter settings and newest dead letters. `newest` is None if the topic was not read."""

    told: DeadLetters
    newest: list[Letter] | None = None
    has_more: bool = True
    search: str = ""  # the JMESPath expression that finds this group's records in the dead-letter topic
    resent: Sequence[Letter] = ()  # the dead letters in `newest` whose original records were resent
    verified: Sequence[Letter] = ()  # the dead letters in `newest` whose headers the brokers confirm
    # The newest dead letter whose original record was not resent. It may be older than those in `newest`.
    unsent: Letter | None = None
    is_checked: bool = False  # whether the search for `unsent` was completed


def _age(each: PartitionStatus | GroupStatus) -> int | None:
    """Return the sort key for time lag: -1 without lag, else the age of the oldest unread record, or None if unknown."""
    if each.lag == 0:
        return -1 if each.is_caught_up else None
    return 0 if each.age_ms is None and each.is_recent else each.age_ms


LISTED_KEYS: Keys = {"name": lambda row: row.listed.group_id, "state": lambda row: row.state or None}
ASKED_KEYS: Keys = {
    "lag": lambda row: row.group_status and row.group_status.lag,
    "time": lambda row: row.group_status and _age(row.group_status),
    "members": lambda row: len(row.described.members) if row.described else None,
}
# The list of the groups that are behind is sorted by this key by default.
URGENCY_KEYS: Keys = {"urgency": lambda row: row.group_status and priority(row.group_status)}
PARTITION_STATUS_KEYS: Keys = {
    "partition": lambda each: each.tp,
    "committed": lambda each: each.progress.committed,
    "end": lambda each: each.progress.end,
    "lag": lambda each: each.lag,
    "time": _age,
    "client": lambda each: each.progress.client,
}


async def list_all(page: Page) -> Response:
    """List groups. Members and lag are fetched only for the visible rows, unless filtering or sorting needs them all."""
    wanted, only_behind = page.text("q"), bool(page.text("behind"))
    order = Order.of(page, (URGENCY_KEYS if only_behind else {}) | LISTED_KEYS | ASKED_KEYS)
    listed = [GroupRow(each) for each in await list_groups(page.cluster)]
    silent = sorted(page.cluster.silent)

    def is_named(row: GroupRow) -> bool:
        return wanted.lower() in row.listed.group_id.lower()

    chosen, asked = list(filter(is_named, listed)), []
    if wanted and not (await page.cluster.metadata([wanted])).topics[0].error_code:
        asked = await _asked(page, sorted(listed, key=is_named, reverse=True), ALL_LAGS_SECONDS)
        chosen = [row for row in asked if is_named(row) or wanted in row.topics]
        chosen.sort(key=LISTED_KEYS["name"])
    elif only_behind or order.column in ASKED_KEYS:
        chosen = asked = await _asked(page, chosen, ALL_LAGS_SECONDS)
    if only_behind:
        chosen = [row for row in chosen if row.group_status and row.group_status.is_marked]
    rows = page.rows(order.sorted(chosen))
    shown = rows.items if asked else await _asked(page, rows.items, LAGS_SECONDS)
    unchecked = {
        row.listed.group_id: row.group_status
        for row in asked or shown
        if row.group_status and row.group_status.is_unchecked
    }
    return page.render(
        "groups.html",
        rows=rows,
        groups=shown,
        order=order,
        silent=silent,
        unknown=_count_unknown(asked),
        unchecked=Named.of(list(unchecked), unchecked),
        failures=await _failures_among(page, shown),
    )


async def of_topic(page: Page) -> Response:
    """List the groups that have offsets or assigned partitions in a topic, with their lag in it."""
    topic, order = await page.cluster.topic(page.name), Order.of(page, LISTED_KEYS | ASKED_KEYS)
    listed = [GroupRow(each) for each in await list_groups(page.cluster)]
    silent = sorted(page.cluster.silent)
    asked = await _asked(page, listed, ALL_LAGS_SECONDS, topic=page.name)
    rows = page.rows(order.sorted([row for row in asked if row.topics]))
    return page.render(
        "topic_groups.html",
        topic=topic,
        rows=rows,
        order=order,
        silent=silent,
        unknown=_count_unknown(asked),
        failures=await _failures_among(page, rows.items),
    )


async def _failures_among(page: Page, rows: Sequence[GroupRow]) -> Findings:
    return await failures_of(page, [row.listed.group_id for row in rows if row.kind == SHARE])


async def _asked(
    page: Page, rows: Sequence[GroupRow], seconds: float, *, topic: str | None = None
) -> list[GroupRow]:
    """Return the rows with the members and lag that arrive within `seconds`. With `topic`, count only that topic's lag."""
    lags = await lags_of(page.cluster, [row.listed for row in rows], seconds=seconds)
    # Groups whose lookup failed are omitted here. The error is shown on the group's own page.
    groups = [
        (described, [each for each in progress if topic in (None, each.topic)])
        for described, progress in lags.found.values()
    ]
    found = await page.observed.attention.of_groups(page.cluster, groups)
    return [GroupRow(row.listed, found.get(row.listed.group_id)) for row in rows]


def _count_unknown(asked: Sequence[GroupRow]) -> int:
    return sum(row.described is None for row in asked)


async def show(page: Page) -> Response:
    """Show a group, and record its current lag for the chart."""
    order, described = Order.of(page, PARTITION_STATUS_KEYS), await group_of(page)
    progress = await progress_of(page.cluster, described)
    total = await page.observed.attention.of_group(page.cluster, described, progress)
    trend = page.observed.lag_trend_of(page.name)
    trend.add(time.monotonic(), total.lag)

    leftovers = total.leftover_topics

    def is_explained(each: PartitionStatus) -> bool:
        if each.is_overlooked or each.tp[0] in leftovers:
            return False
        return each.is_marked or bool(each.lag and not described.members)

    behind = sorted(filter(is_explained, total.partitions), key=urgency)
    held: dict[PartitionKey, Hold] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(HOLDS_SECONDS):
            ends = {each.tp: each.progress.end or 0 for each in behind}
            held = await holds(page.cluster, ends, unreadable=total.unreadable)
    behind.sort(key=lambda each: each.tp not in held)
    uncommitted = [each for each in total.partitions if each.is_uncommitted and each.has_consumer]
    uncommitted.sort(key=lambda each: each.first is None)
    retries, expired_locks = await _retries(page) if described.kind == SHARE else ([], [])
    return page.render(
        "group.html",
        group=described,
        total=total,
        rows=page.rows(order.sorted(total.partitions)),
        order=order,
        members=page.rows(list(described.members), "members"),
        behind=behind[:EXPLAINED_MAX],
        behind_count=len(behind),
        uncommitted=uncommitted[:EXPLAINED_MAX],
        uncommitted_count=len(uncommitted),
        held=held,
        losses=(await losses_of(page.cluster, total))[:EXPLAINED_MAX],
        resuming_words=resuming_words(total),
        leftovers=leftovers[:EXPLAINED_MAX],
        overlooked_advice=OVERLOOKED_ADVICE,
        retries=sorted(retries, key=lambda each: each.next_due_ms),
        expired_locks=sorted(expired_locks, key=lambda each: each.last_ago_ms),
        discards=await _discards(page) if described.kind == SHARE else None,
        chart=trend.chart(),
    )


async def _retries(page: Page) -> Retries:
    """Fetch a share group's records that await a retry, and its expired locks. Both are empty on an error or timeout."""
    with suppress(TimeoutError, KafkaError, ClientError):
        async with asyncio.timeout(HOLDS_SECONDS):
            return await retries_of(page.cluster, page.name)
    return Retries([], [])


async def _discards(page: Page) -> Discards | None:
    """Fetch a share group's dead letters. On an error or timeout, return what has been fetched so far."""
    discards, began = None, time.monotonic()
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
                sent_at = await resend_times(page.cluster, told.topic, page.name) if found[0] else {}
                unsent = [each for each in found[0] if not is_resent(each.entry.record, sent_at)]
                discards = discards._replace(resent=[each for each in found[0] if each not in unsent])
                newest = max(unsent, key=lambda each: each.entry.record.timestamp, default=None)
                is_checked = bool(unsent) or not found[1]
                if found[0] and not is_checked:
                    newest, is_checked = await newest_unsent(page.cluster, told.topic, page.name, sent_at)
                discards = discards._replace(unsent=newest, is_checked=is_checked)
                verdict = Verdict(began, newest.entry.record.timestamp if newest else None, is_checked)
                page.observed.attention.unsent_jobs.note(page.name, verdict)
    return discards


async def failures_of(page: Page, share_groups: Sequence[str]) -> Findings:
    """Return which of these share groups have dead letters that nobody has resent, as far as that is known."""
    lend = partial(page.console.clusters.of, page.visitor)
    return await page.observed.attention.unsent_jobs.of(share_groups, lend)


async def group_of(page: Page) -> Description:
    """Describe the group in the URL.

    If the cluster has no groups, raise Missing early, because a coordinator lookup would create `__consumer_offsets`.
    """
    [offsets] = (await page.cluster.metadata([OFFSETS_TOPIC])).topics
    if offsets.error_code and not await list_groups(page.cluster) and not page.cluster.silent:
        raise Missing(f"there is no group {page.name!r}, or you do not have permission to describe it")
    return await describe_group(page.cluster, page.name)
