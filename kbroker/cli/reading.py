"""The read loop of `kbroker consume` and of the console consumer clone, with or without a consumer group."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING

import click

from kbroker.cli import positions
from kbroker.cli.progress import Progress
from kbroker.cli.records.sinks import Sink
from kbroker.client import groups
from kbroker.client.admin import LATEST, Place, known_offsets
from kbroker.client.batches import Damaged, body_of, records_and_damage
from kbroker.client.cluster import Cluster
from kbroker.client.consumer import Chunk, Consumer, Gap, name_of, unreadable_text
from kbroker.client.errors import ClientError
from kbroker.client.isolation import READ_UNCOMMITTED
from kbroker.client.membership import Member, Rebalance
from kbroker.client.position_text import mistaken_end
from kbroker.client.positions import BEGINNING, END, Position, offsets_of
from kbroker.client.tasks import until_one_ends
from kbroker.protocol.records import Record, RecordBatch
from kbroker.sizes import counted

if TYPE_CHECKING:
    from kbroker.cli.records.decoding import Decoding
    from kbroker.client.record_search import Search

# The interval between offset commits, which is the default of Kafka's auto.commit.interval.ms.
COMMIT_EVERY_SECONDS = 5.0
# The interval between checks whether a partition without a leader is available again.
ASK_AGAIN_SECONDS = 1.0


class Reader:
    """Writes up to `max_records` records to a sink. `search` filters the records, and `decoding` deserializes them."""

    def __init__(
        self,
        cluster: Cluster,
        sink: Sink,
        *,
        max_records: int | None,
        isolation: int = READ_UNCOMMITTED,
        progress: bool = True,
        until: Position | None = None,
        decoding: Decoding | None = None,
        search: Search | None = None,
    ) -> None:
        self.cluster = cluster
        self._isolation, self._until = isolation, until
        # The number of records still to write, or None for no limit.
        self.left = max_records
        # The next offset to read in each partition. A group member commits these offsets.
        self.written: dict[Place, int] = {}
        self._sink, self._decoding, self._search = sink, decoding, search
        self.records = 0  # the number of records written so far
        self._bytes = 0
        # Hide the progress line if stdout is a terminal, because the records would garble it.
        self._progress = Progress("reading", wanted=progress and not sys.stdout.isatty())

    async def offsets_of(self, places: list[Place], where: Position) -> dict[Place, int]:
        """Return the offset of a position in each partition, as this reader's isolation level sees it."""
        return await offsets_of(self.cluster, places, where, isolation=self._isolation)

    async def ends_of(self, places: list[Place]) -> dict[Place, int]:
        """Return each partition's stop offset: its current end offset, or the --until position if that is earlier."""
        ends = await self.offsets_of(places, END)
        limits = ends if self._until is None else await self.offsets_of(places, self._until)
        return {place: min(end, limits[place]) for place, end in ends.items()}

    async def read(self, starts: Mapping[Place, int], ends: Mapping[Place, int] | None) -> None:
        """Read from the offsets in `starts` up to those in `ends`, or indefinitely if `ends` is None."""
        open_places = {place for place in starts if ends is None or starts[place] < ends[place]}
        self.written = dict(starts)

        def fail_unless_past_end(place: Place, offset: int) -> None:
            if ends is None or offset < ends[place]:
                raise ClientError(unreadable_text(place, offset))

        consumer = Consumer(
            self.cluster,
            {place: starts[place] for place in open_places},
            isolation=self._isolation,
            on_stall=lambda words: click.echo(words, err=True),
            on_unreadable=fail_unless_past_end,
        )
        if not open_places:
            return
        with self._progress as progress:
            async with contextlib.aclosing(consumer.read()) as chunks:
                async for chunk in chunks:
                    end = None if ends is None else ends[chunk.place]
                    if isinstance(chunk, Gap):
                        report_gap(chunk)
                        self.written[chunk.place] = chunk.found
                    else:
                        await self.write(chunk, end)
                        progress.show(self._bytes, self.records)
                    if end is not None and self.written[chunk.place] >= end:
                        open_places.discard(chunk.place)
                    if not open_places or self.left == 0:
                        return

    async def write(self, chunk: Chunk, end: int | None) -> None:
        """Write a chunk's selected records below offset `end`, and flush stdout.

        If stdout fails, the partition's position is rolled back, so that unprinted records are not committed.
        """
        before = self.written[chunk.place]
        try:
            try:
                await self._write(chunk, end)
            # Flush even after an error, because a group member will commit the offsets of the records before a damaged
            # record.
            finally:
                sys.stdout.flush()
        except OSError:
            self.written[chunk.place] = before
            raise

    async def _write(self, chunk: Chunk, end: int | None) -> None:
        if self._search is not None:
            self._search.begin(chunk.place)
        for batch in chunk.batches:
            if self.left == 0 or (end is not None and batch.base_offset >= end):
                break
            if not batch.is_control and batch.base_offset not in chunk.aborted:
                await self._write_batch(chunk, batch, end)
            if self.left != 0:
                self.written[chunk.place] = batch.next_offset if end is None else min(batch.next_offset, end)

    async def _write_batch(self, chunk: Chunk, batch: RecordBatch, end: int | None) -> None:
        self._bytes += batch.size
        whole = batch.base_offset >= chunk.start and (end is None or batch.next_offset <= end)
        is_plain = self._decoding is None and self._search is None
        if whole and is_plain and (self.left is None or self.left >= batch.count):
            # If the batch is damaged, fall through to the code below, which writes the records before the damage.
            with contextlib.suppress(Damaged):
                self._sink.batch(chunk.place, batch)
                self.records += batch.count
                if self.left is not None:
                    self.left -= batch.count
                    self.written[chunk.place] = batch.next_offset
                return
        some, damage = _until_damage(batch, chunk.start, end, self._search)
        if self._search is not None:
            some = await self._search.matching(some, self.left)
        if self.left is not None:
            some = some[: self.left]
            self.left -= len(some)
        if some:
            if self._decoding is None:
                self._sink.some(chunk.place, batch, some)
            else:
                await self._decoding.write(chunk.place, batch, some)
            self.records += len(some)
            self.written[chunk.place] = some[-1].offset + 1
        if damage is not None and self.left != 0:
            (topic, partition), after = chunk.place, damage.offsets.stop
            resuming = self.cluster.commands.line(
                "consume", topic, options=["-p", str(partition), "--from", str(after)]
            )
            raise ClientError(
                f"{name_of(chunk.place)}: {damage}. To continue after the damage, run `{resuming}`. "
                + _advice_for_groups(self.cluster, f"{topic}:{partition}", batch, after)
            )


def _advice_for_groups(cluster: Cluster, partition: str, batch: RecordBatch, after: int) -> str:
    """Return advice on how to move a group past damaged records. `after` is the first offset after them."""
    options = ["--topic", partition, "--to", str(after), "--execute"]
    resetting = cluster.commands.line("group reset-offsets", "GROUP", options=options)
    advice = f"To move a group past the damage, run `{resetting}`."
    if after >= batch.next_offset:
        return advice
    # Count the records instead of subtracting offsets, because compaction leaves gaps.
    skipped = sum(each.offset >= after for each in records_and_damage(batch, body_of(batch))[0])
    return (
        f"{advice} Java and some other consumers cannot read the rest of this batch. For them, use "
        f"--to {batch.next_offset}, which skips {counted(skipped, 'readable record')}."
    )


def _until_damage(
    batch: RecordBatch, start: int, end: int | None, search: Search | None
) -> tuple[list[Record], Damaged | None]:
    """Return a batch's records from offset `start` to below `end`, and the first damage in that range or None.

    Only the records before that damage are returned.
    """
    try:
        body = body_of(batch)
        if search is not None and not search.may_match(body):
            return [], None
        records, damaged = records_and_damage(batch, body)
    except Damaged as error:
        return [], error
    for each in damaged:
        if each.offsets.stop > start and (end is None or each.offsets.start < end):
            return [record for record in records if start <= record.offset < each.offsets.start], each
    return [each for each in records if each.offset >= start and (end is None or each.offset < end)], None


def report_gap(gap: Gap) -> None:
    """Report on stderr that a range of offsets no longer exists and was skipped."""
    click.echo(
        f"{name_of(gap.place)}: offsets {gap.wanted} to {gap.found - 1} no longer exist and were skipped",
        err=True,
    )


async def check_until(cluster: Cluster, places: list[Place], until: Position) -> None:
    """Reject an --until offset that is beyond the end and looks like a timestamp, because it would exclude nothing."""
    ends = await known_offsets(cluster, places, LATEST) if until.offset else {}
    if ends and (words := mistaken_end(until, max(ends.values()))):
        raise click.BadParameter(words, param_hint="--until")


async def read_to_ends(reader: Reader, chosen: list[Place], where: Position) -> None:
    """Read the partitions up to their end offsets, leaving unavailable ones for last because they may fail."""
    answering = await known_offsets(reader.cluster, chosen, LATEST)
    await _read_stored(reader, [each for each in chosen if each in answering], where)
    if (missing := [each for each in chosen if each not in answering]) and reader.left != 0:
        _report_waiting(missing)
        await _read_stored(reader, missing, where)


async def _read_stored(reader: Reader, places: list[Place], where: Position) -> None:
    await reader.read(await _offsets_at(reader, places, where), await reader.ends_of(places))


async def follow(reader: Reader, chosen: list[Place], where: Position) -> None:
    """Read the partitions indefinitely. An unavailable partition is added as soon as its leader responds."""
    answering = list(await known_offsets(reader.cluster, chosen, LATEST)) or chosen
    starts = await _offsets_at(reader, sorted(answering), where)
    while missing := [each for each in chosen if each not in starts]:
        _report_waiting(missing)
        reading = asyncio.create_task(reader.read(starts, None), name="reading")
        waiting = asyncio.create_task(_until_some_answer(reader.cluster, missing), name="waiting")
        if reading in await until_one_ends([reading, waiting]):
            return reading.result()
        returned = await _offsets_at(reader, sorted(waiting.result()), where)
        for place, offset in returned.items():
            click.echo(f"{name_of(place)} is available again. Reading from offset {offset}", err=True)
        starts = reader.written | returned
    await reader.read(starts, None)


async def _until_some_answer(cluster: Cluster, places: list[Place]) -> list[Place]:
    while True:
        await asyncio.sleep(ASK_AGAIN_SECONDS)
        cluster.forget_silence()
        if found := await cluster.retry(lambda: known_offsets(cluster, places, LATEST)):
            return list(found)


def _report_waiting(places: list[Place]) -> None:
    click.echo(f"waiting for {', '.join(map(name_of, places))}: no leader is responding", err=True)


async def _offsets_at(reader: Reader, places: list[Place], where: Position) -> dict[Place, int]:
    """Return the offset of `where` in each partition, and print a notice if it is beyond the end of all of them."""
    offsets = await reader.offsets_of(places, where)
    words = positions.beyond(where, offsets)
    if words:
        click.echo(words, err=True)
    return offsets


async def read_as_member(
    reader: Reader, group: str, topics: list[str], where: Position | None, *, stop_at_end: bool
) -> None:
    """Join `group`, read the assigned partitions from their committed offsets, and commit the progress."""
    cluster = reader.cluster
    async with Member(cluster, group, topics) as member:
        while True:
            assignment = await member.join()
            known = await groups.committed(cluster, group, assignment) if assignment else {}
            committed = {place: each.offset for place, each in known.items()}
            starts = await _starts(reader, assignment, committed, where)
            ends = None
            if stop_at_end:
                ends = await reader.ends_of(assignment)
            try:
                await _read_generation(reader, member, starts, ends, committed)
            except Rebalance:
                continue
            return


async def _starts(
    reader: Reader, assignment: list[Place], committed: Mapping[Place, int], where: Position | None
) -> dict[Place, int]:
    """Return each partition's start: the group's committed offset or, if there is none, the position given by --from."""
    new = [place for place in assignment if place not in committed]
    begin = await _offsets_at(reader, new, where or BEGINNING) if new else {}
    return {place: committed[place] if place in committed else begin[place] for place in assignment}


async def _read_generation(
    reader: Reader,
    member: Member,
    starts: dict[Place, int],
    ends: dict[Place, int] | None,
    committed: dict[Place, int],
) -> None:
    """Read the assignment of one group generation until a stop condition is met. Raises Rebalance if the group rebalances.

    As Kafka's consumers do, this commits the current position even if no record was read.
    """
    reader.written = dict(starts)

    async def commit() -> None:
        moved = {place: offset for place, offset in reader.written.items() if committed.get(place) != offset}
        if moved:
            await member.commit(moved)
            committed.update(moved)

    async def commit_now_and_then() -> None:
        while True:
            await asyncio.sleep(COMMIT_EVERY_SECONDS)
            await commit()

    async def read() -> None:
        if starts:
            await reader.read(starts, ends)
        elif ends is None:
            await asyncio.Event().wait()  # no partitions are assigned, so wait for a rebalance

    reading = asyncio.create_task(read(), name="reading")
    tasks = [
        reading,
        asyncio.create_task(member.send_heartbeats(), name="heartbeats"),
        asyncio.create_task(commit_now_and_then(), name="commits"),
    ]
    try:
        done = await until_one_ends(tasks)
    finally:
        with contextlib.suppress(Rebalance):
            await commit()
    # If reading has finished, ignore a simultaneous Rebalance, because there is no need to rejoin the group.
    for task in [reading] if reading in done else done:
        task.result()
