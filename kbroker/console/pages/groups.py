"""Groups of every kind: their list, members and lag, and the reason why one is behind."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from starlette.responses import Response

from kbroker.client.admin import Place
from kbroker.client.errors import ClientError
from kbroker.client.group_kinds import Description
from kbroker.client.groups import describe_group, list_groups
from kbroker.client.lag import Progress, progress_of
from kbroker.client.open_transactions import Hold, holds
from kbroker.client.tasks import all_of
from kbroker.client.unread import Spot, Unread, first_unread
from kbroker.console.page import Missing, Page
from kbroker.errors import KafkaError

OFFSETS_TOPIC = "__consumer_offsets"
# Each of these steps only adds to a page. After its time the page has a dash for what is missing.
LAGS_SECONDS, RECORDS_SECONDS, HOLDS_SECONDS = 3.0, 1.5, 2.0
GROUPS_AT_ONCE = 16
EXPLAINED_MAX = 5  # partitions of a group, the furthest behind first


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


class Total(NamedTuple):
    """A group in all its partitions."""

    lag: int | None
    unknown: int  # partitions that `lag` lacks
    since_ms: int | None
    topics: list[str]


async def list_all(page: Page) -> Response:
    """List groups. Members and lag are asked for the shown rows alone."""
    wanted = page.text("q").lower()
    rows = page.rows([each for each in await list_groups(page.cluster) if wanted in each.group_id.lower()])
    silent = sorted(page.cluster.silent)
    found: dict[str, tuple[Description, list[Progress]]] = {}
    asking = asyncio.Semaphore(GROUPS_AT_ONCE)

    async def ask(group: str) -> None:
        with suppress(KafkaError, ClientError):  # the group's own page names the cause
            async with asking:
                described = await describe_group(page.cluster, group)
                found[group] = described, await progress_of(page.cluster, described)

    with suppress(TimeoutError):
        async with asyncio.timeout(LAGS_SECONDS):
            await all_of(ask(each.group_id) for each in rows.items)
    unread = await _unread(page, [row for _, progress in found.values() for row in progress])
    details = {
        group: (described, _total(_standings(progress, unread)))
        for group, (described, progress) in found.items()
    }
    return page.render("groups.html", rows=rows, details=details, silent=silent)


async def show(page: Page) -> Response:
    """Show a group, and take a sample of its lag."""
    described = await group_of(page)
    progress = await progress_of(page.cluster, described)
    standings = _standings(progress, await _unread(page, progress))
    total = _total(standings)
    behind = sorted(
        (each for each in standings if each.lag or (each.unread and each.unread.deleted)),
        key=lambda each: (each.since_ms is None, each.since_ms, -(each.lag or 0)),
    )
    held: dict[Place, Hold] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(HOLDS_SECONDS):
            held = await holds(page.cluster, {each.place: each.progress.end or 0 for each in behind})
    behind.sort(key=lambda each: each.place not in held)
    watch, now = page.visitor.watch_of(page.name), time.monotonic()
    watch.add(now, total.lag, {_place(row): row.committed for row in progress})
    return page.render(
        "group.html",
        group=described,
        total=total,
        rows=page.rows(standings),
        members=page.rows(list(described.members), "members"),
        behind=behind[:EXPLAINED_MAX],
        behind_count=len(behind),
        held=held,
        chart=watch.lag.chart(),
        still_seconds=watch.still_seconds(now),
    )


async def group_of(page: Page) -> Description:
    """Describe the group in the address. In a cluster without groups, a search for its coordinator would create a topic."""
    [offsets] = (await page.cluster.metadata([OFFSETS_TOPIC])).topics
    if offsets.error_code and not await list_groups(page.cluster) and not page.cluster.silent:
        raise Missing(f"there is no group {page.name!r} that you may describe")
    return await describe_group(page.cluster, page.name)


async def _unread(page: Page, rows: Sequence[Progress]) -> dict[Spot, Unread]:
    spots = [(_place(row), row.committed) for row in rows if row.lag and row.committed is not None]
    return await first_unread(page.cluster, spots, RECORDS_SECONDS)


def _standings(rows: Sequence[Progress], unread: Mapping[Spot, Unread]) -> list[Standing]:
    return [Standing(row, unread.get((_place(row), row.committed or 0)) if row.lag else None) for row in rows]


def _total(standings: Sequence[Standing]) -> Total:
    lags = [each.lag for each in standings if each.lag is not None]
    return Total(
        sum(lags) if lags else None,
        len(standings) - len(lags),
        min((each.since_ms for each in standings if each.since_ms is not None), default=None),
        sorted({each.place[0] for each in standings}),
    )


def _place(row: Progress) -> Place:
    return row.topic or "", row.partition or 0
