"""Terminal hints that say which groups and partitions are behind or have lost records, and which command to run next."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

import click

from kbroker.cli.group.time_lag import age_text, color_of, first_names
from kbroker.cli.terminal.output import paragraph, printable
from kbroker.client.commands import ClusterCommands
from kbroker.client.progress.group_status import (
    EXPLAINED_MAX,
    OVERLOOKED_ADVICE,
    GroupStatus,
    PartitionStatus,
    Status,
    urgency,
)
from kbroker.text.sizes import counted, duration_text

if TYPE_CHECKING:
    from kbroker.client.trash.group_losses import Loss

# A lag that changes by fewer offsets per second than this is reported as steady.
STEADY_RATE_MAX = 0.05
# A committed offset is reported as unchanged only after this long. Shorter pauses are normal between commits.
STILL_SECONDS_MIN = 10
INACTIVE_NAMES_MAX = 3


def summarize_list(groups: Iterable[GroupStatus], commands: ClusterCommands) -> None:
    """Print a summary of the groups that are behind. Call this after the table, so that the summary stays in view."""
    marked = sorted((each for each in groups if each.is_marked), key=urgency)
    running = [each for each in marked if each.status is not Status.INACTIVE]
    inactive = [each for each in reversed(marked) if each.status is Status.INACTIVE]  # least behind first
    if not marked:
        return
    click.echo()
    if losers := [each for each in marked if each.lost]:
        names = first_names(
            [f"{each.described.group_id} (up to {each.lost:,})" for each in losers], EXPLAINED_MAX
        )
        words = f"records were deleted before {counted(len(losers), 'group')} read them: {names}"
        paragraph(words, fg="red", bold=True)
    if running:
        names = first_names(list(map(_with_age, running)), EXPLAINED_MAX)
        paragraph(f"{_are(len(running), 'group')} behind: {names}", fg="yellow", bold=True)
    for has_members, cause in (False, "with no members"), (True, "only in topics that no member reads"):
        if some := [
            each.described.group_id for each in inactive if bool(each.described.members) == has_members
        ]:
            names = first_names(some, INACTIVE_NAMES_MAX)
            paragraph(f"{_are(len(some), 'group')} inactive (behind, {cause}): {names}")
    first = (losers or running or inactive)[0].described.group_id
    _propose("to see where a group is behind, run", [commands.line("group describe", first)])


def explain_group(group: GroupStatus, commands: ClusterCommands, *, is_watched: bool) -> None:
    """Report committed offsets that are not advancing, and suggest commands that show the records around them."""
    overlooked = [f"{topic}-{partition}" for topic, partition in group.overlooked]
    leftovers = group.leftover_topics
    # A loss explains why a partition is behind, but not why it is stuck.
    marked = [
        each
        for each in group.marked
        if not (each.is_overlooked or each.tp[0] in leftovers)
        and (not each.lost or each.status is Status.STUCK)
    ]
    if is_watched and group.lost:
        click.echo()
        words = f"up to {counted(group.lost, 'record')} deleted unread. For advice, run this command without --watch"
        paragraph(words, fg="red", bold=True)
    if not (marked or overlooked or leftovers):
        return
    click.echo()
    if overlooked:
        names = first_names(overlooked, EXPLAINED_MAX)
        paragraph(
            f"records are waiting in {names}, which no member is assigned. {OVERLOOKED_ADVICE}", fg="yellow"
        )
    if leftovers:
        _propose(
            f"no member reads {first_names(leftovers, EXPLAINED_MAX)}. If the group no longer needs these offsets, run",
            [
                commands.line("group delete-offsets", group.described.group_id, options=["--topic", topic])
                for topic in leftovers[:EXPLAINED_MAX]
            ],
        )
    if not marked:
        return
    shown = marked[:EXPLAINED_MAX]
    for each in shown:
        if (seconds := each.history.still_seconds) >= STILL_SECONDS_MIN:
            paragraph(
                f"{each.tp[0]}-{each.tp[1]} is {each.status}: offset {each.progress.committed} has not "
                f"changed for {duration_text(1000 * int(seconds))}",
                fg=color_of({"status": each.status}),
            )
    which = "" if marked == shown else f" in {len(shown)} of them"
    status = "stuck" if all(each.status is Status.STUCK for each in marked) else "behind"
    _propose(
        f"the group is {status} in {counted(len(marked), 'partition')}. If a record stops a consumer, take its offset from "
        f"the consumer's log, because it may be before or after the committed offset. "
        f"To see the nearby records{which}, run",
        [_consume_command(each, commands) for each in shown],
    )
    if group.described.members and not is_watched:
        watch = commands.line("group describe", group.described.group_id, options=["--watch"])
        _propose("to see whether the group is stuck or only slow, run", [watch])


def explain_losses(
    group: GroupStatus, losses: Sequence[Loss], commands: ClusterCommands, *, err: bool
) -> None:
    """Report the records that were deleted unread, how to get them back, and how the group can continue."""
    from kbroker.client.trash.deletions import restore_command
    from kbroker.client.trash.group_losses import resuming_words

    shown = losses[:EXPLAINED_MAX]
    if not err:
        click.echo()
    for loss in shown:
        paragraph(loss.words, err=err, fg="red", bold=True)
        if loss.in_trash:
            words = f"{loss.trash_words}. To copy the records to a new topic, run"
            _propose(words, [restore_command(commands, loss.topic)], err=err)
    if more := len(losses) - len(shown):
        paragraph(f"the group has also lost records of {counted(more, 'other topic')}", err=err)
    resets = [
        commands.line("group reset-offsets", group.described.group_id, options=options)
        for loss in shown
        if (options := loss.reset_options(group))
    ]
    accept = ". To accept the loss and continue at the oldest remaining record, run" if resets else ""
    _propose(resuming_words(group) + accept, resets, err=err)


def catch_up_seconds(group: GroupStatus, rate: float | None) -> int | None:
    """Return the seconds until the lag reaches zero, or None if the group is not known to be catching up.

    `rate` is the change in lag per second, so it is negative while the group catches up.
    """
    if group.is_caught_up:
        return 0
    if not group.lag or rate is None or rate > -STEADY_RATE_MAX or group.status is Status.STUCK:
        return None
    return max(round(group.lag / -rate), 1)


def trend_in_words(group: GroupStatus, rate: float | None) -> str:
    """Return a sentence that says how fast the lag is changing and when the group will catch up."""
    if group.is_caught_up:
        return "the group has caught up"
    if group.lag == 0 and group.is_beyond_end:
        return "a committed offset is beyond the end of its partition, so the group may skip new records"
    if group.lag == 0:
        unknown = counted(sum(each.is_unchecked for each in group.partitions), "partition")
        return f"the lag is unknown in {unknown}, and 0 in the others"
    if rate is None:
        return "measuring how fast the lag changes"
    if abs(rate) < STEADY_RATE_MAX:
        words = "the lag is steady"
    else:
        words = f"the lag is {'growing' if rate > 0 else 'falling'} by {abs(rate):,.{int(abs(rate) < 10)}f}/s"
    if (seconds := catch_up_seconds(group, rate)) is not None:
        return f"{words}, so the group will catch up in about {duration_text(1000 * seconds)}"
    if group.status is Status.STUCK:
        return f"{words}, and the group will not catch up while it is stuck"
    return f"{words}, so the group is not catching up" if group.is_marked else words


def _consume_command(each: PartitionStatus, commands: ClusterCommands) -> str:
    around = each.surroundings
    options = ["-p", str(each.tp[1]), "--from", str(around.start), "--until", str(around.stop)]
    options += ["-f", r"%o %s\n", "--isolation", "read_uncommitted"]
    return commands.line("consume", each.tp[0], options=options)


def _propose(words: str, lines: Iterable[str], *, err: bool = False) -> None:
    paragraph(words, err=err)
    for line in lines:
        click.echo(f"  {printable(line)}", err=err)


def _are(count: int, noun: str) -> str:
    return f"{counted(count, noun)} {'is' if count == 1 else 'are'}"


def _with_age(group: GroupStatus) -> str:
    return group.described.group_id + ("" if group.age_ms is None else f" ({age_text(group.age_ms)})")
