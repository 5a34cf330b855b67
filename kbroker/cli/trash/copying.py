"""Copies an entry of the trash into a locked topic, and lists what is missing there.

The target's mark records how far a restore has come, so that a later run needs no other state:

    0/trash-ID                   the records are being copied, and each partition resumes at its log end offset
    0/trash-ID-copied            the logs are being finished. The source of an existing topic may have grown since, but no
                                 record may follow the markers that abort the open transactions
    0/trash-ID-aborting-copied   as before, and the user has accepted that some of those transactions are missing

The leaders store the lost offset ranges, so a resumed restore still names them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import aclosing, contextmanager
from typing import NamedTuple

from kbroker.cli.common import Failure
from kbroker.cli.restore import target as targets
from kbroker.cli.restore.goal import Goal
from kbroker.cli.restore.meter import metered
from kbroker.cli.restore.sending import Sending
from kbroker.cli.terminal.output import printable
from kbroker.client.cluster import Cluster
from kbroker.client.errors import raise_error
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.client.tasks import in_portions, together
from kbroker.client.trash.entries import Entry
from kbroker.client.trash.reading import Lost, SourceFailed, TrashReader
from kbroker.cluster.restored_state import copied_configs
from kbroker.config.topic_state import MIRROR_MARKS, RESTORE_SOURCE, TopicState, mirror_mark
from kbroker.protocol.messages.own import LostOffsets
from kbroker.protocol.messages.transactions import DescribeProducersRequest, TopicRequest
from kbroker.protocol.records import split_batches

# The number of partitions that are read concurrently. Each holds one response of about a megabyte.
PARTITIONS_AT_ONCE = 8
# An error lists at most this many findings. With --allow-partial, the result lists all of them.
SHOWN_MAX = 20
_COPIED, _ABORTING = "-copied", "-aborting"


class Missing(NamedTuple):
    """Something that a restored topic is missing, or may be missing."""

    kind: str  # "records", "transaction", "configs" or "offsets"
    text: str
    partition: int | None = None
    first: int | None = None
    last: int | None = None  # None if the range extends to the end of the partition


class Copied(NamedTuple):
    """The outcome of a copy."""

    target: TopicWriter  # with its current mark
    starts: list[int]
    ends: list[int]  # not counting the markers of aborted transactions
    missing: list[Missing]
    oldest_ms: int | None  # the time of the oldest batch that this run has copied


def blueprint_of(entry: Entry, name: str, mark: str) -> targets.Blueprint:
    """Return the description of the topic into which an entry is copied."""
    own = entry.configs or {}
    # A mirror that is still running must see that the topic was promoted. It would take over an empty topic otherwise.
    source = mirror_mark(own)
    is_promoted = name == entry.name and source is not None and source.state is TopicState.PROMOTED
    kept = {key: own[key] for key in MIRROR_MARKS if is_promoted and key in own}
    # With the same replicas, the topic fits where it fitted before, and a broker can drop a segment once it has the copy.
    assignment = [each.replicas for each in entry.parts]
    return targets.Blueprint(
        name,
        mark,
        len(assignment),
        max(map(len, assignment)),
        lambda replicas: copied_configs(own, replicas) | kept,
        follows_cluster=entry.follows_cluster,
        assignment=assignment,
    )


def accept(missing: Iterable[Missing], goal: Goal, cure: str = "") -> None:
    """Raise Failure if anything is missing, unless --allow-partial was passed. `cure` is a sentence of further advice."""
    if goal.allow_partial or not (lines := [f"  {each.text}" for each in missing]):
        return
    if len(lines) > SHOWN_MAX:
        lines[SHOWN_MAX:] = [f"  and {len(lines) - SHOWN_MAX:,} more"]
    advice = f"{cure} To accept this, run the command again with --allow-partial".strip()
    raise Failure("\n".join(map(printable, [f"{goal.target} would be incomplete:", *lines, advice])))


def known_gaps(entry: Entry, *, is_resumed: bool) -> list[Missing]:
    """Return the records that are known to be missing before anything is read.

    An unfinished restore may have copied a partition's first records before the brokers dropped them.
    """
    found = []
    for at, part in enumerate(entry.parts):
        if part.first > part.start and not is_resumed:
            found.append(_gap(at, part.start, part.first, "the brokers have removed them from the trash"))
        if part.is_unsure:
            text = (
                f"partition {at}: records below offset {part.start} may be missing, because its running replicas were "
                "created after they were deleted"
            )
            found.append(Missing("records", text, at))
        if not part.has_end:
            text = (
                f"partition {at}: any records from offset {part.end} on are missing, because no running broker has "
                "a copy that is known to be complete"
            )
            found.append(Missing("records", text, at, part.end))
    return found


async def copy(cluster: Cluster, entry: Entry, target: TopicWriter, goal: Goal) -> Copied:
    """Copy what the target lacks, and finish its logs. Raises Failure if it finds something that `goal` does not accept.

    The target stays locked.
    """
    starts = [each.start for each in entry.parts]
    sending = Sending(cluster, target, [(each.start, each.end) for each in entry.parts])
    reached = await sending.log_ends()
    oldest_ms, skipped = None, _skipped(entry, sending, is_copied=target.mark.endswith(_COPIED))
    accept(skipped, goal, f"To start again, run `{goal.on_target('topic delete')}` first.")
    if target.mark.endswith(_COPIED):
        ends = list(map(max, starts, reached))
    else:
        ends, oldest_ms = await _send(cluster, entry, sending, list(map(max, starts, reached)), goal)
    aborted = await _open_transactions(cluster, entry, target, sending, ends)
    if _ABORTING in target.mark and not aborted:
        aborted = [Missing("transaction", "an earlier run has aborted the transactions that were open")]
    accept(aborted, goal)
    if not target.mark.endswith(_COPIED):
        target = target._replace(mark=target.mark + _ABORTING * bool(aborted) + _COPIED)
        await targets.alter(cluster, target.name, {RESTORE_SOURCE: target.mark})
    sending.retarget(target, list(zip(starts, ends, strict=True)))
    await sending.finish(lambda partition: ())
    missing = [*skipped, *_noted_gaps(sending), *aborted]
    accept(missing, goal)
    return Copied(target, starts, ends, missing, oldest_ms)


async def _send(
    cluster: Cluster, entry: Entry, sending: Sending, offsets: list[int], goal: Goal
) -> tuple[list[int], int | None]:
    """Send each partition from its offset in `offsets`. Return the offsets that were reached, and the oldest time."""
    reader, waiting, times = TrashReader(cluster, entry.id), iter(enumerate(entry.parts)), []

    async def work() -> None:
        for at, part in waiting:
            is_first = True
            async with aclosing(reader.pieces(at, part, offsets[at])) as pieces:
                async for piece in pieces:
                    if isinstance(piece, Lost):
                        accept([_gap(at, *piece)], goal, cure_for(entry))
                        await sending.send_soon(at, [], [LostOffsets(base=piece.base, end=piece.end)], 0)
                    elif piece.records:
                        if is_first:
                            times.append(split_batches(piece.records)[0].max_timestamp)
                        is_first = False
                        await sending.send_soon(at, [piece.records], [], len(piece.records))
                    # The source of an existing topic keeps growing, and the leader skips what is beyond `part.end`.
                    offsets[at] = min(piece.end, part.end)

    left_bytes = sum(
        part.size_bytes * max(part.end - offset, 0) // max(part.end - part.start, 1)
        for part, offset in zip(entry.parts, offsets, strict=True)
    )
    with sources_required(), metered(left_bytes) as on_progress:
        async with sending.running(on_progress):
            await together(work() for _ in range(PARTITIONS_AT_ONCE))
    return offsets, min((each for each in times if each >= 0), default=None)


@contextmanager
def sources_required() -> Iterator[None]:
    """Raise Failure if the block cannot read some records, because the only brokers that have them have failed."""
    try:
        yield
    except SourceFailed as error:
        raise Failure(printable(f"{error}. Start that broker, and run the command again")) from None


def cure_for(entry: Entry) -> str:
    """Return the advice to start the entry's absent brokers, or "" if all of them are running."""
    if not entry.absent:
        return ""
    brokers = f"broker{'s' * (len(entry.absent) > 1)} {', '.join(map(str, entry.absent))}"
    return f"If you can, start {brokers} and run the command again."


def _gap(partition: int, base: int, end: int, why: str) -> Missing:
    text = f"partition {partition}: the offsets {base}-{end - 1} are missing, because {why}"
    return Missing("records", text, partition, base, end - 1)


def _skipped(entry: Entry, sending: Sending, *, is_copied: bool) -> list[Missing]:
    """Return the records that can no longer be added, because an earlier run went on without the broker that has them."""
    found, why = [], "an earlier run of this restore did not find them"
    for at, part in enumerate(entry.parts):
        log = sending.responses[at]
        if log.start_offset > part.start:
            found.append(_gap(at, part.start, log.start_offset, why))
        committed = min((each.end for each in part.copies if each.is_in_sync), default=part.end)
        end, reached = committed if entry.is_deleted else part.log_start, max(log.end_offset, part.start)
        if is_copied and reached < end:
            found.append(_gap(at, reached, end, why))
    return found


def _noted_gaps(sending: Sending) -> list[Missing]:
    found = []
    for at, response in sorted(sending.responses.items()):
        for gap in response.gaps:
            found.append(_gap(at, gap.base, gap.end, "no running broker had an undamaged copy"))
            if gap.aborted_end:
                first, last = gap.aborted_base, gap.aborted_end - 1
                text = f"partition {at}: transactions in the offsets {first}-{last} are aborted because of that gap"
                found.append(Missing("transaction", text, at, first, last))
    return found


async def _open_transactions(
    cluster: Cluster, entry: Entry, target: TopicWriter, sending: Sending, ends: list[int]
) -> list[Missing]:
    """Return the copied transactions that have no marker, and that finishing the logs will therefore abort.

    Such a transaction may have committed in other topics. Nothing is missing if an existing topic still has its records.
    """

    async def of_partition(at: int) -> list[Missing]:
        topic = TopicRequest(name=target.name, partition_indexes=[at])
        [described] = (await cluster.send(DescribeProducersRequest(topics=[topic]))).topics[0].partitions
        raise_error(described)
        part = entry.parts[at]
        firsts = sorted(each.current_txn_start_offset for each in described.active_producers)
        return [
            Missing(
                "transaction",
                f"partition {at}: a transaction that was open has records in the offsets {first}-{ends[at] - 1}. "
                "They are aborted, although the transaction may have committed in other topics",
                at,
                first,
                ends[at] - 1,
            )
            for first in firsts
            if first >= 0 and (entry.is_deleted or first < part.log_start)
        ]

    having = [at for at, each in sorted(sending.responses.items()) if each.open_producer_ids]
    return [each for found in await in_portions(of_partition, having) for each in found]
