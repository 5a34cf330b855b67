"""The read loop of `kbroker consume` and of the console consumer clone, with or without a consumer group.

A read that stops at the end covers the offsets that existed when it began. Under read_committed, an open transaction can
hold some of them back. The reader first prints everything else, then waits a limited time for the transactions, and
leaves the partitions that are still held back in `Reader.held`.

With a range of times, a partition is read past its first later record, as far as `time_ranges` finds earlier ones. The
reader waits for no transaction in those additional offsets.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, BinaryIO

import click

from kbroker.cli import positions
from kbroker.cli.records.sinks import Sink
from kbroker.cli.terminal.progress import Progress
from kbroker.client.admin import groups
from kbroker.client.admin.isolation import LEVELS, READ_COMMITTED
from kbroker.client.admin.position_text import mistaken_end
from kbroker.client.admin.positions import BEGINNING, END, Position, offsets_of
from kbroker.client.admin.topics_and_configs import LATEST, known_offsets
from kbroker.client.cluster import Cluster
from kbroker.client.consuming.batches import Damaged, body_of, records_and_damage
from kbroker.client.consuming.consumer import Chunk, Consumer, Gap, name_of, unreadable_text
from kbroker.client.consuming.damage import Withheld
from kbroker.client.consuming.membership import Member, Rebalance
from kbroker.client.errors import ClientError, RegistryDown
from kbroker.client.tasks import all_of, until_one_ends
from kbroker.model import PartitionKey
from kbroker.protocol.records import Record, RecordBatch
from kbroker.text.sizes import counted

if TYPE_CHECKING:
    from kbroker.cli.records.decoding import Decoding
    from kbroker.client.monitoring.open_transactions import Hold
    from kbroker.client.search.batch_filter import Search
    from kbroker.client.search.time_ranges import TimeRange

# The interval between offset commits, which is the default of Kafka's auto.commit.interval.ms.
COMMIT_EVERY_SECONDS = 5.0
# The interval between checks whether a partition without a leader is available again.
ASK_AGAIN_SECONDS = 1.0
# The longest wait for open transactions that hold back records, and the interval between checks whether they have ended.
TRANSACTION_SECONDS_MAX, TRANSACTION_CHECK_SECONDS = 10.0, 0.1
# A wait that lasts longer than this is announced on a terminal.
QUIET_SECONDS = 1.0


def record_output() -> BinaryIO:
    """Return the binary stdout for a sink, after giving it a buffer if it has none.

    With PYTHONUNBUFFERED, a signal can end a write early without an error. A group member would then commit records that
    it has not printed. A buffered stream writes the rest.
    """
    text = sys.stdout
    if isinstance(text.buffer, io.RawIOBase):
        sys.stdout = open(  # noqa: SIM115
            text.fileno(), "w", buffering=1, encoding=text.encoding, errors=text.errors, closefd=False
        )
    return sys.stdout.buffer


class Reader:
    """Writes up to `max_records` records to a sink. `search` filters the records, and `decoding` deserializes them."""

    def __init__(
        self,
        cluster: Cluster,
        sink: Sink,
        *,
        max_records: int | None,
        isolation: int | None = None,
        progress: bool = True,
        until: Position | None = None,
        times: TimeRange | None = None,
        decoding: Decoding | None = None,
        search: Search | None = None,
    ) -> None:
        """`isolation` is None if the user chose no level, which means read_committed.

        With `times`, whose end must be `until`, only the records with those timestamps are written.
        """
        self.cluster = cluster
        self._isolation, self._until = READ_COMMITTED if isolation is None else isolation, until
        self._isolation_option = next(
            (["--isolation", name] for name, level in LEVELS.items() if level == isolation), []
        )
        # The partitions that open transactions kept from being read to their end.
        self.held: dict[PartitionKey, Hold] = {}
        # The partitions that may have unread records of `times`, each with the offset at which reading stopped.
        self.uncertain: dict[PartitionKey, int] = {}
        self._times = times
        # The offset in each partition from which an open transaction is not waited for.
        self._awaited: dict[PartitionKey, int] = {}
        # The number of records still to write, or None for no limit.
        self.left = max_records
        # The next offset to read in each partition. A group member commits these offsets.
        self.written: dict[PartitionKey, int] = {}
        self._sink, self._decoding, self._search = sink, decoding, search
        self.records = 0  # the number of records written so far
        self._bytes = 0
        # Hide the progress line if stdout is a terminal, because the records would garble it.
        self._progress = Progress("reading", wanted=progress and not sys.stdout.isatty())

    async def offsets_of(self, tps: list[PartitionKey], where: Position) -> dict[PartitionKey, int]:
        """Return the offset of a position in each partition, as this reader's isolation level sees it."""
        return await offsets_of(self.cluster, tps, where, isolation=self._isolation)

    async def read_stored(
        self, starts: Mapping[PartitionKey, int], ends: Mapping[PartitionKey, int]
    ) -> dict[PartitionKey, int]:
        """Read as far as possible without waiting, and return each partition's stop offset for `read_held`.

        `ends` has the high watermarks. A partition stops at its end, or at the --until position if that is earlier.
        """
        readable = await self.offsets_of(list(starts), END)
        stops = {tp: max(end, ends[tp]) for tp, end in readable.items()}
        limits = stops if self._until is None else await offsets_of(self.cluster, starts, self._until)
        rests = {tp: range(max(starts[tp], limits[tp]), stop) for tp, stop in stops.items()}
        stops = {tp: min(stop, limits[tp]) for tp, stop in stops.items()}
        self._awaited.update(stops)
        stops |= await self._range_ends(rests)
        await self.read(starts, {tp: min(stop, readable[tp]) for tp, stop in stops.items()})
        return stops

    async def _range_ends(self, rests: Mapping[PartitionKey, range]) -> dict[PartitionKey, int]:
        """Return the stop offsets of the partitions that have records of the range in `rests`, and set `uncertain`."""
        if self._times is None or self._times.until_ms is None:
            return {}
        from kbroker.client.search.time_ranges import range_ends

        ends = await range_ends(self.cluster, rests, self._times.until_ms)
        self.uncertain.update({tp: end.offset for tp, end in ends.items() if end.is_uncertain})
        return {tp: end.offset for tp, end in ends.items() if end.offset > rests[tp].start}

    async def read_held(self, stops: Mapping[PartitionKey, int]) -> None:
        """Read up to `stops` as open transactions end, for at most TRANSACTION_SECONDS_MAX. Then set `held`."""
        now = asyncio.get_running_loop().time
        began, is_announced = now(), not sys.stderr.isatty()
        awaited = {tp: self._awaited[tp] for tp in stops}
        while self._unread(awaited) and now() - began < TRANSACTION_SECONDS_MAX:
            if not is_announced and now() - began > QUIET_SECONDS:
                click.echo(f"waiting up to {TRANSACTION_SECONDS_MAX:g} s for open transactions", err=True)
                is_announced = True
            await asyncio.sleep(TRANSACTION_CHECK_SECONDS)
            await self._read_released(self._unread(stops))
        if stops := self._unread(stops):
            from kbroker.client.monitoring.open_transactions import Hold, holds

            named = await holds(self.cluster, stops)
            await self._read_released(stops)  # a transaction may have ended during that lookup
            self.held = {
                tp: Hold(self.written[tp], named[tp].transaction if tp in named else None)
                for tp in self._unread(stops)
            }

    def _unread(self, stops: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        return {tp: stop for tp, stop in stops.items() if self.left != 0 and self.written[tp] < stop}

    async def _read_released(self, stops: Mapping[PartitionKey, int]) -> None:
        readable = await self.offsets_of(list(stops), END)
        await self.read(
            {tp: self.written[tp] for tp in stops},
            {tp: min(stop, readable[tp]) for tp, stop in stops.items()},
        )

    async def read(self, starts: Mapping[PartitionKey, int], ends: Mapping[PartitionKey, int] | None) -> None:
        """Read from the offsets in `starts` up to those in `ends`, or indefinitely if `ends` is None."""
        open_tps = {tp for tp in starts if ends is None or starts[tp] < ends[tp]}
        self.written.update(starts)

        def fail_unless_past_end(tp: PartitionKey, offset: int, damage: Withheld | None) -> None:
            if ends is None or offset < ends[tp]:
                raise ClientError(
                    unreadable_text(tp, offset) if damage is None else self._damage_text(tp, damage)
                )

        consumer = Consumer(
            self.cluster,
            {tp: starts[tp] for tp in open_tps},
            isolation=self._isolation,
            on_stall=lambda words: click.echo(words, err=True),
            on_unreadable=fail_unless_past_end,
        )
        if not open_tps:
            return
        with self._progress as progress:
            async with contextlib.aclosing(consumer.read()) as chunks:
                async for chunk in chunks:
                    end = None if ends is None else ends[chunk.tp]
                    if isinstance(chunk, Gap):
                        report_gap(chunk)
                        self.written[chunk.tp] = chunk.found
                    else:
                        await self.write(chunk, end)
                        progress.show(self._bytes, self.records)
                    if end is not None and self.written[chunk.tp] >= end:
                        open_tps.discard(chunk.tp)
                    if not open_tps or self.left == 0:
                        return

    async def write(self, chunk: Chunk, end: int | None) -> None:
        """Write a chunk's selected records below offset `end`, and flush stdout.

        If stdout fails, the partition's position is rolled back, so that unprinted records are not committed.
        """
        before = self.written[chunk.tp]
        try:
            try:
                await self._write(chunk, end)
            # Flush even after an error, because a group member will commit the offsets of the records before a damaged
            # record.
            finally:
                sys.stdout.flush()
        except OSError:
            self.written[chunk.tp] = before
            raise

    async def _write(self, chunk: Chunk, end: int | None) -> None:
        if self._search is not None:
            self._search.begin(chunk.tp)
        for batch in chunk.batches:
            if self.left == 0 or (end is not None and batch.base_offset >= end):
                break
            if not batch.is_control and batch.base_offset not in chunk.aborted:
                self._bytes += batch.size
                is_earlier = self._times is not None and self._times.has_none(batch)
                if not is_earlier and not self._write_whole(chunk, batch, end):
                    await self._write_selected(chunk, batch, end)
            if self.left != 0:
                self.written[chunk.tp] = batch.next_offset if end is None else min(batch.next_offset, end)

    def _write_whole(self, chunk: Chunk, batch: RecordBatch, end: int | None) -> bool:
        """Write a batch if all its records are wanted as they are, and none is damaged. Return whether it was written."""
        whole = batch.base_offset >= chunk.start and (end is None or batch.next_offset <= end)
        is_plain = self._decoding is None and self._search is None
        if not (whole and is_plain and (self.left is None or self.left >= batch.count)):
            return False
        try:
            body = body_of(batch)
            if self._times is not None and not self._times.has_all(batch, body):
                return False
            self._sink.batch(chunk.tp, batch, body)
        except Damaged:
            return False
        self.records += batch.count
        if self.left is not None:
            self.left -= batch.count
            self.written[chunk.tp] = batch.next_offset
        return True

    async def _write_selected(self, chunk: Chunk, batch: RecordBatch, end: int | None) -> None:
        some, damage = _until_damage(batch, chunk.start, end, self._search, self._times)
        blocked = None
        if self._search is not None:
            some, blocked = await self._search.matching(some, self.left)
        if self.left is not None:
            some = some[: self.left]
        if some and self._decoding is None:
            self._sink.some(chunk.tp, batch, some)
        elif some and self._decoding and (failed := await self._decoding.write(chunk.tp, batch, some)):
            some, blocked = [each for each in some if each.offset < failed.offset], failed
        if some:
            self.records += len(some)
            self.written[chunk.tp] = some[-1].offset + 1
        if self.left is not None:
            self.left -= len(some)
        if blocked is not None:
            self.written[chunk.tp] = blocked.offset
            words = f"{name_of(chunk.tp)}: stopped at the record at offset {blocked.offset}: {blocked.error}"
            raise RegistryDown(words, blocked.error.cause)
        if damage is not None and self.left != 0:
            raise ClientError(self._damage_text(chunk.tp, damage, batch))

    def _damage_text(self, tp: PartitionKey, damage: Damaged, batch: RecordBatch | None = None) -> str:
        """Return the message for damage, with the commands that skip it. `batch` is None if the broker withholds it."""
        (topic, partition), after = tp, damage.offsets.stop
        resuming = self.cluster.commands.line(
            "consume", topic, options=["-p", str(partition), "--from", str(after), *self._isolation_option]
        )
        advice = (
            "Do not move a group past the damage, because the bucket may have an intact copy. "
            "See docs/bad-disk.md#a-log-is-damaged"
            if isinstance(damage, Withheld) and damage.is_tiered
            else _advice_for_groups(self.cluster, f"{topic}:{partition}", batch, after)
        )
        return f"{name_of(tp)}: {damage}. To continue after the damage, run `{resuming}`. {advice}"


def _advice_for_groups(cluster: Cluster, partition: str, batch: RecordBatch | None, after: int) -> str:
    """Return advice on how to move a group past damaged records. `after` is the first offset after them."""
    options = ["--topic", partition, "--to", str(after), "--execute"]
    resetting = cluster.commands.line("group reset-offsets", "GROUP", options=options)
    advice = f"To move a group past the damage, run `{resetting}`."
    if batch is None or after >= batch.next_offset:
        return advice
    # Count the records instead of subtracting offsets, because compaction leaves gaps.
    skipped = sum(each.offset >= after for each in records_and_damage(batch, body_of(batch))[0])
    return (
        f"{advice} Java and some other consumers cannot read the rest of this batch. For them, use "
        f"--to {batch.next_offset}, which skips {counted(skipped, 'readable record')}."
    )


def _until_damage(
    batch: RecordBatch, start: int, end: int | None, search: Search | None, times: TimeRange | None
) -> tuple[list[Record], Damaged | None]:
    """Return a batch's records from offset `start` to below `end`, and the first damage in that range or None.

    Only the records before that damage, and within `times`, are returned.
    """
    try:
        body = body_of(batch)
        if search is not None and not search.may_match(body):
            return [], None
        records, damaged = records_and_damage(batch, body)
    except Damaged as error:
        return [], error
    if times is not None and not times.has_all(batch, body):
        records = [each for each in records if times.has(each.timestamp)]
    for each in damaged:
        if each.offsets.stop > start and (end is None or each.offsets.start < end):
            return [record for record in records if start <= record.offset < each.offsets.start], each
    return [each for each in records if each.offset >= start and (end is None or each.offset < end)], None


def report_gap(gap: Gap) -> None:
    """Report on stderr that a range of offsets no longer exists and was skipped."""
    click.echo(
        f"{name_of(gap.tp)}: offsets {gap.wanted} to {gap.found - 1} no longer exist and were skipped",
        err=True,
    )


async def check_until(cluster: Cluster, tps: list[PartitionKey], until: Position) -> None:
    """Reject an --until offset that is beyond the end and looks like a timestamp, because it would exclude nothing."""
    ends = await known_offsets(cluster, tps, LATEST) if until.offset else {}
    if ends and (words := mistaken_end(until, max(ends.values()))):
        raise click.BadParameter(words, param_hint="--until")


async def read_to_ends(reader: Reader, chosen: list[PartitionKey], where: Position) -> None:
    """Read the partitions up to their end offsets, leaving unavailable ones for last because they may fail."""
    responding = await known_offsets(reader.cluster, chosen, LATEST)
    starts = await _offsets_at(reader, [each for each in chosen if each in responding], where)
    stops = await reader.read_stored(starts, responding)
    if (missing := [each for each in chosen if each not in responding]) and reader.left != 0:
        _report_waiting(missing)
        starts = await _offsets_at(reader, missing, where)
        stops |= await reader.read_stored(starts, await offsets_of(reader.cluster, missing, END))
    await reader.read_held(stops)


async def follow(reader: Reader, chosen: list[PartitionKey], where: Position) -> None:
    """Read the partitions indefinitely. An unavailable partition is added as soon as its leader responds."""
    responding = list(await known_offsets(reader.cluster, chosen, LATEST)) or chosen
    starts = await _offsets_at(reader, sorted(responding), where)
    while missing := [each for each in chosen if each not in starts]:
        _report_waiting(missing)
        reading = asyncio.create_task(reader.read(starts, None), name="reading")
        waiting = asyncio.create_task(_until_some_respond(reader.cluster, missing), name="waiting")
        if reading in await until_one_ends([reading, waiting]):
            return reading.result()
        returned = await _offsets_at(reader, sorted(waiting.result()), where)
        for tp, offset in returned.items():
            click.echo(f"{name_of(tp)} is available again. Reading from offset {offset}", err=True)
        starts = reader.written | returned
    await reader.read(starts, None)


async def _until_some_respond(cluster: Cluster, tps: list[PartitionKey]) -> list[PartitionKey]:
    while True:
        await asyncio.sleep(ASK_AGAIN_SECONDS)
        cluster.forget_silence()
        if found := await cluster.retry(lambda: known_offsets(cluster, tps, LATEST)):
            return list(found)


def _report_waiting(tps: list[PartitionKey]) -> None:
    click.echo(f"waiting for {', '.join(map(name_of, tps))}: no leader is responding", err=True)


async def _offsets_at(reader: Reader, tps: list[PartitionKey], where: Position) -> dict[PartitionKey, int]:
    """Return the offset of `where` in each partition, and print a notice if it is beyond the end of all of them."""
    offsets = await reader.offsets_of(tps, where)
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
            committed, ends = await all_of(
                [
                    _committed(cluster, group, assignment),
                    offsets_of(cluster, assignment if stop_at_end else [], END),
                ]
            )
            starts = await _starts(reader, assignment, committed, where)
            try:
                await _read_generation(reader, member, starts, ends if stop_at_end else None, committed)
            except Rebalance:
                continue
            return


async def _committed(cluster: Cluster, group: str, assignment: list[PartitionKey]) -> dict[PartitionKey, int]:
    known = await groups.committed(cluster, group, assignment) if assignment else {}
    return {tp: each.offset for tp, each in known.items()}


async def _starts(
    reader: Reader,
    assignment: list[PartitionKey],
    committed: Mapping[PartitionKey, int],
    where: Position | None,
) -> dict[PartitionKey, int]:
    """Return each partition's start: the group's committed offset or, if there is none, the position given by --from."""
    new = [tp for tp in assignment if tp not in committed]
    begin = await _offsets_at(reader, new, where or BEGINNING) if new else {}
    return {tp: committed[tp] if tp in committed else begin[tp] for tp in assignment}


async def _read_generation(
    reader: Reader,
    member: Member,
    starts: dict[PartitionKey, int],
    ends: dict[PartitionKey, int] | None,
    committed: dict[PartitionKey, int],
) -> None:
    """Read the assignment of one group generation until a stop condition is met. Raises Rebalance if the group rebalances.

    As Kafka's consumers do, this commits the current position even if no record was read.
    """
    reader.written = dict(starts)

    async def commit() -> None:
        moved = {tp: offset for tp, offset in reader.written.items() if committed.get(tp) != offset}
        if moved:
            await member.commit(moved)
            committed.update(moved)

    async def commit_now_and_then() -> None:
        while True:
            await asyncio.sleep(COMMIT_EVERY_SECONDS)
            await commit()

    async def read() -> None:
        if ends is not None:
            await reader.read_held(await reader.read_stored(starts, ends))
        elif starts:
            await reader.read(starts, None)
        else:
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
