"""Implements --reset-offsets and --delete-offsets for kafka-consumer-groups. kafka-share-groups reuses the reset."""

from __future__ import annotations

import csv
import sys
from argparse import ArgumentTypeError, Namespace
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from kbroker.cli.advice.fixes import say
from kbroker.cli.common import Failure
from kbroker.cli.connecting.client_settings import read_file
from kbroker.cli.group.offset_changes import notices_of_moved_offsets, requested_partitions
from kbroker.cli.kafka_tools.flags import INT64_MAX, Parser, number, one_of, warn
from kbroker.cli.kafka_tools.tables import print_table
from kbroker.cli.records.sources import now_ms
from kbroker.cli.terminal.output import printable
from kbroker.client.admin import groups, position_text
from kbroker.client.admin.positions import BEGINNING, END, Position, offsets_of, within_logs
from kbroker.client.cluster import Cluster
from kbroker.client.preview.deletions import named
from kbroker.client.progress.resets import NothingCommitted, obstacle_to_reset, shifted
from kbroker.client.tasks import each_result
from kbroker.config.text import decode_text
from kbroker.model import PartitionKey

TARGETS = (
    "--to-earliest",
    "--to-latest",
    "--to-current",
    "--to-offset",
    "--to-datetime",
    "--by-duration",
    "--shift-by",
    "--from-file",
)
RESET_COLUMNS = {"GROUP": 15, "TOPIC": 15, "PARTITION": 10, "NEW-OFFSET": 0}
DELETE_COLUMNS = {"TOPIC": 15, "PARTITION": 10, "STATUS": 15}

Store = Callable[[Cluster, str, Mapping[PartitionKey, int]], Awaitable[None]]


def declare(parser: Parser) -> None:
    """Add the flags for --reset-offsets and --delete-offsets to `parser`."""
    parser.switch("--reset-offsets", help="reset the offsets of groups without members")
    parser.switch("--delete-offsets", help="delete the offsets for --topic")
    parser.flag("--topic", action="append", default=[], metavar="TOPIC[:0,1]", help="repeatable")
    parser.switch("--all-topics", help="all partitions with a committed offset")
    parser.switch("--to-earliest", help="reset to the earliest offset")
    parser.switch("--to-latest", help="reset to the latest offset")
    parser.switch(
        "--to-current", help="reset to the committed offset, or to the latest offset if there is none"
    )
    parser.flag("--to-offset", type=number(-INT64_MAX, INT64_MAX), metavar="N")
    parser.flag(
        "--to-datetime",
        type=_datetime,
        metavar="TIME",
        help="reset to a time such as 2026-11-24T10:00:00.000 (UTC by default)",
    )
    parser.flag(
        "--by-duration",
        type=_duration,
        metavar="PnDTnHnMnS",
        help="reset to this duration before the current time",
    )
    parser.flag("--shift-by", type=number(-INT64_MAX, INT64_MAX), metavar="N")
    parser.flag(
        "--from-file", type=_read_plan, metavar="FILE", help="reset to the offsets that --export printed"
    )
    parser.switch("--dry-run", help="print the new offsets only (default)")
    parser.switch("--execute", help="commit the new offsets")
    parser.switch("--export", help="print the new offsets as CSV")


def _datetime(text: str) -> Position:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ArgumentTypeError(
            f"{text!r} is not a valid time. Expected a timestamp such as 2026-11-24T10:00:00.000"
        ) from None
    return Position(time_ms=max(round(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1000), 0))


def _duration(text: str) -> Position:
    if text.upper().startswith("P"):
        with suppress(ValueError):
            return position_text.parse(text, now_ms())
    raise ArgumentTypeError(f"{text!r} is not a valid duration. Expected a value such as PT1H30M")


def _read_plan(path: str) -> dict[str | None, dict[PartitionKey, int]]:
    """Return the offsets in a --from-file CSV file, keyed by group. Lines without a group are under the key None."""
    try:
        rows = list(csv.reader(decode_text(read_file(Path(path), "--from-file")).splitlines()))
    except (ValueError, csv.Error) as error:
        raise ArgumentTypeError(f"{path} cannot be read as CSV: {error}") from None
    plan: dict[str | None, dict[PartitionKey, int]] = {}
    for line, row in enumerate(rows, 1):
        cells = [cell.strip() for cell in row]
        if not any(cells):
            continue
        if len(cells) not in (3, 4) or not all(cell.isdecimal() for cell in cells[-2:]):
            raise ArgumentTypeError(
                f"line {line} of {path} is not [GROUP,]TOPIC,PARTITION,OFFSET. Separate the fields with commas, write "
                "the numbers with digits only, and remove any heading"
            )
        *group, topic, partition, offset = cells
        plan.setdefault(group[0] if group else None, {})[topic, int(partition)] = int(offset)
    return plan


def check_reset(flags: Namespace) -> None:
    """Raise Failure unless the flags select exactly one reset target, and the groups and topics that it needs.

    Warns if neither --execute nor --dry-run was specified.
    """
    if one_of(flags, *TARGETS) != "--from-file":
        one_of(flags, "--topic", "--all-topics")
    elif None in flags.from_file and not _selects_one_group(flags):
        raise Failure(
            "nothing was reset, because the file has lines without a group, and such lines apply to only one group. "
            "Pass exactly one --group, or write each line as GROUP,TOPIC,PARTITION,OFFSET"
        )
    if not one_of(flags, "--execute", "--dry-run", default=""):
        warn("WARN: nothing is changed without --execute")


def _selects_one_group(flags: Namespace) -> bool:
    """Return whether the lines of an offsets file need no group, as in Kafka."""
    return not flags.all_groups and len(set(flags.group)) == 1


async def reset(cluster: Cluster, flags: Namespace, store: Store = groups.commit) -> None:
    """Print the new offsets of each group. With --execute, also save them by calling `store`."""
    names = sorted(set(flags.group))
    if ignored := set(flags.from_file or ()) - {None, *names}:
        warn(f"WARN: the file also has lines for {named('unselected group', ignored)}, which are ignored")

    async def plan(group: str) -> dict[PartitionKey, int] | str:
        return await obstacle_to_reset(cluster, group) or await _new_offsets(cluster, group, flags)

    planned = {}
    async for group, found in each_result(plan, names):
        if isinstance(found, str):
            words = f"Assignments can only be reset if the group '{group}' is inactive, but {found}"
            print("\nError:", printable(words))
        elif found:
            planned[group] = found

    async def save(group: str) -> None:
        if flags.execute:
            await store(cluster, group, planned[group])

    rows: list[tuple[str, str, int, int]] = []
    try:
        async for group, _ in each_result(save, list(planned)):
            rows += [(group, *tp, offset) for tp, offset in sorted(planned[group].items())]
    finally:
        if rows or not planned:  # after a failure, show the groups that were reset
            _print_offsets(flags, rows)


def _print_offsets(flags: Namespace, rows: list[tuple[str, str, int, int]]) -> None:
    if flags.export:
        one_group = _selects_one_group(flags)
        csv.writer(sys.stdout, lineterminator="\n").writerows(row[1:] if one_group else row for row in rows)
        print()
    else:
        print()
        print_table(RESET_COLUMNS, [dict(zip(RESET_COLUMNS, row, strict=True)) for row in rows])


async def _new_offsets(cluster: Cluster, group: str, flags: Namespace) -> dict[PartitionKey, int]:
    if flags.from_file is not None:
        planned = flags.from_file.get(None, {}) | flags.from_file.get(group, {})
        if not planned:
            print(f"\nError: No reset plan for group {printable(group)} found")
        return await _within_logs_with_notices(cluster, planned)
    current = {tp: each.offset for tp, each in (await groups.committed(cluster, group)).items()}
    tps = await requested_partitions(cluster, flags.topic) if flags.topic else sorted(current)
    if flags.to_offset is not None:
        return await _within_logs_with_notices(cluster, dict.fromkeys(tps, flags.to_offset))
    if flags.shift_by is not None:
        try:
            return await _within_logs_with_notices(cluster, shifted(tps, current, flags.shift_by))
        except NothingCommitted as error:
            raise Failure(f"{error}. Use --to-offset to set an absolute position") from None
    where = flags.to_datetime or flags.by_duration or (BEGINNING if flags.to_earliest else END)
    found = await offsets_of(cluster, tps, where)
    return {tp: current.get(tp, found[tp]) for tp in tps} if flags.to_current else found


async def _within_logs_with_notices(
    cluster: Cluster, asked: dict[PartitionKey, int]
) -> dict[PartitionKey, int]:
    offsets = await within_logs(cluster, asked)
    for notice in notices_of_moved_offsets(asked, offsets):
        warn(notice)
    return offsets


async def delete(cluster: Cluster, flags: Namespace) -> None:
    """Delete each group's committed offsets for the partitions given with --topic."""
    tps = await requested_partitions(cluster, flags.topic)
    async for group, errors in each_result(
        lambda group: groups.delete_offsets(cluster, group, tps), flags.group
    ):
        if any(errors.values()):
            print("\nError: The offsets of some partitions were not deleted.\n")
        else:
            print(f"Request succeeded for deleting offsets from group {printable(group)}.\n")
        rows = [(*tp, f"Error: {say(error)}" if error else "Successful") for tp, error in errors.items()]
        print_table(DELETE_COLUMNS, [dict(zip(DELETE_COLUMNS, row, strict=True)) for row in sorted(rows)])
