"""Chooses which restore point to read, and which topic if several topics have had the same name."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple
from uuid import UUID

from kbroker.bucket.layout import Point
from kbroker.bucket.points import read_point
from kbroker.bucket.restore import points, topic_points, topics
from kbroker.bucket.restore.source import Source
from kbroker.bucket.restore.topics import Life, SavedTopic
from kbroker.bucket.store import ObjectMissing
from kbroker.cli.advice.proposals import command_line
from kbroker.cli.common import Failure
from kbroker.cli.restore.goal import notice
from kbroker.cli.restore.wish import Wish
from kbroker.cli.terminal.output import printable
from kbroker.cli.terminal.progress import Progress
from kbroker.cluster.restored_state import configs_for_copy
from kbroker.cluster.snapshot import Snapshot
from kbroker.cluster.unclean import LEADER_EPOCHS_SKIPPED
from kbroker.config.tiering import DELETE_ON_DISABLE, is_tiered
from kbroker.model import uuid_text
from kbroker.text.sizes import size_text
from kbroker.text.times import time_text


class Origin(NamedTuple):
    """The topic to restore, and the restore point that it is read from."""

    point: Point
    state: Snapshot
    topic: SavedTopic
    # The minimum leader epoch for the restored topic. It is higher than the epochs that clients have seen for this
    # topic name, with a margin for elections after the last restore point.
    next_leader_epoch: int

    @property
    def mark(self) -> str:
        """The value for the target topic's `kbroker.restore.source` config, from which an interrupted restore resumes.

        It consists of the restore point's number, a prefix of the restore point's token, and the original topic id.
        """
        summary = self.point.summary
        return f"{summary.number}/{summary.token.hex()[:16]}/{uuid_text(self.topic.id)}"

    @property
    def configs(self) -> dict[str, str]:
        """The original topic's config overrides, without replication throttles and without restore or mirror state."""
        return configs_for_copy(self.state, self.topic.name, self.topic.replication_factor)

    def lost_partitions(self) -> dict[int, list[str]]:
        """Return the partitions that lost their only replica.

        Each key is the number of the last restore point before the loss.

        Losses that were acknowledged with `kbroker cluster accept-loss` are omitted.
        """
        found: dict[int, list[str]] = {}
        for each in self.state.lost_partitions:
            if each.topic_id == self.topic.id and each.point and not each.is_accepted:
                found.setdefault(each.point, []).append(f"{self.topic.name}-{each.partition}")
        return found

    def __str__(self) -> str:
        summary = self.point.summary
        return f"point {summary.number} of {time_text(summary.time_ms)}"


async def chosen(source: Source, wish: Wish, living_id: UUID | None) -> Origin:
    """Choose the topic and the restore point that match the options. Raises Failure unless exactly one topic matches.

    `living_id` is the id of the cluster's current topic named `wish.topic`, or None if there is no such topic.
    """
    lives = await _lives(source, wish)
    if not lives:
        raise Failure(
            f"no restore point in {wish.url} contains the topic {wish.topic}. Check the name. A deleted "
            "topic stays in the backup for kbroker.bucket.keep.ms"
        )
    meant = [each for each in lives if each.topic_id == wish.topic_id]
    if wish.point is not None:
        meant = [_life_at_point(lives if wish.topic_id is None else meant, wish)]
    elif wish.topic_id is None:
        meant = topics.meant(lives, living_id, wish.at_ms)
    if len(meant) != 1:
        why = (
            f"several deleted topics have had the name {wish.topic}. Choose one (the most recently deleted "
            "is listed last):"
            if meant
            else f"no topic with this id has had the name {wish.topic}. Choose one:"
        )
        ways = (
            f"  {_described(each)}:\n    {wish.command(each.topic_id, wish.target)}"
            for each in meant or lives
        )
        raise Failure("\n".join([why, *ways]))
    [life] = meant
    choice, point = await source.call(
        partial(
            topic_points.read_chosen,
            wanted=topic_points.Wanted(wish.topic, wish.groups if wish.offsets else None),
            numbers=life.numbers if wish.point is None else [wish.point],
            at_ms=wish.at_ms,
            allow_partial=wish.allow_partial,
        )
    )
    if passed := choice.passed_over:
        fix = "" if wish.allow_partial else ". To accept partial points, pass --allow-partial"
        notice(f"newer points skipped: {len(passed)} ({passed[0]}){fix}")
    for other in (each for each in lives if each is not life and wish.topic_id is None):
        notice(
            f"not restored: another topic with the same name, id {uuid_text(other.topic_id)}, "
            f"{_described(other)}"
        )
    origin = _origin(point, wish, lives)
    assert origin is not None
    if (
        DELETE_ON_DISABLE in origin.configs
        and not is_tiered(origin.configs)
        and life.first.summary != point.summary
    ):
        listing = command_line("backup", "list", wish.url, "--topic", wish.topic)
        notice(
            f"if tiering was disabled for {wish.topic}, its older records are only in earlier restore "
            f"points. You can select one with --point. To see their sizes, run `{listing}`"
        )
    return origin


async def resumed(source: Source, wish: Wish, mark: str) -> Origin:
    """Return the restore point and topic of an unfinished restore, given its `kbroker.restore.source` config (`mark`).

    Raises Failure if that restore point no longer exists, or if the options select a different restore point or topic.
    """
    number, origin = mark.partition("/")[0], None
    try:
        if number.isascii() and number.isdigit():
            point = await source.call(partial(read_point, number=int(number)))
            origin = _origin(point, wish, await _lives(source, wish))
    except ObjectMissing:
        pass  # the restore point has been deleted, or belongs to another bucket
    if (
        origin is None
        or origin.mark != mark
        or wish.topic_id not in (None, origin.topic.id)
        or wish.point not in (None, origin.point.summary.number)
        or (wish.at_ms is not None and wish.at_ms < origin.point.summary.time_ms)
    ):
        raise Failure(
            f"{wish.target} is an unfinished restore from a different restore point or topic "
            f"({printable(mark)}), or its "
            "restore point no longer exists. To resume it, repeat the original command. To start over, "
            f"first delete the topic (`{wish.on_target('topic delete')}`)"
        )
    return origin


def earlier_points_hint(origin: Origin, wish: Wish) -> list[str]:
    """Return the lines that explain how to get records that were deleted before the chosen point."""
    listing = command_line("backup", "list", wish.url, "--topic", wish.topic)
    problem = (
        f"Restore point {origin.point.summary.number} has no records of {wish.topic}, but an earlier one may have them."
        if origin.topic.is_empty
        else "Records that were deleted before this restore point, for example by retention, may be in an earlier one."
    )
    return [
        problem,
        f"List the restore points with `{listing}`.",
        "To use an earlier restore point, pass `--at TIME` or `--point NUMBER`, and an unused topic name "
        "with `--as NAME`.",
    ]


async def _lives(source: Source, wish: Wish) -> list[Life]:
    with Progress("searching") as progress:
        return await topics.lives_of(
            source, wish.topic, lambda count: progress.tell(f"{count:,} points read")
        )


def _life_at_point(lives: list[Life], wish: Wish) -> Life:
    for life in lives:
        if wish.point in life.numbers:
            return life
    listing = command_line("backup", "list", wish.url, "--topic", wish.topic)
    raise Failure(
        f"restore point {wish.point} does not exist or does not contain this topic. To list the restore "
        "points that "
        f"contain it, run `{listing}`"
    )


def _origin(point: Point, wish: Wish, lives: list[Life]) -> Origin | None:
    state = points.state_of(point)
    topic = topics.topic_in(point, state, wish.topic)
    if topic is None:
        return None
    replaced = topics.topic_in(point, state, wish.target) or topic
    epoch = max(topic.leader_epoch, replaced.leader_epoch, *(each.last.leader_epoch for each in lives))
    return Origin(point, state, topic, epoch + LEADER_EPOCHS_SKIPPED)


def _described(life: Life) -> str:
    first, last = (time_text(each.summary.time_ms) for each in (life.first, life.last))
    when = f"the point of {last}" if first == last else f"the points from {first} to {last}"
    return f"{size_text(life.last.data_bytes)}, in {when}"
