"""`kbroker dump-log FILE...`: prints and checks a partition's files, and exits with status 1 if any is damaged."""

from __future__ import annotations

import os
from collections.abc import Iterator

import click

from kbroker.cli.common import stdout_written
from kbroker.cli.dumps import indexes, journal, segments, tables
from kbroker.cli.dumps.common import Damage, Depth, Dump, plain_name
from kbroker.cli.terminal.output import print_lines
from kbroker.storage.journal.format import FILES as JOURNAL_FILES

DUMPERS: dict[str, Dump] = {
    ".log": segments.dump_segment,
    ".index": indexes.dump_offset_index,
    ".timeindex": indexes.dump_time_index,
    ".snapshot": tables.dump_snapshot,
    ".txnindex": tables.dump_aborted,
}

# The maximum number of segments that the error message lists when the user passes a directory.
SHOWN_MAX = 10


@click.command("dump-log")
@click.argument("files", nargs=-1, required=True, type=click.Path())
@click.option("--deep-iteration", is_flag=True, help="Decode and check every record, and print its metadata.")
@click.option(
    "--print-data-log",
    is_flag=True,
    help="Print each record's key, value and headers too. Implies --deep-iteration.",
)
@click.option(
    "--verify",
    is_flag=True,
    help="Report only corruption, and also check record lengths. Add --deep-iteration to check record fields.",
)
def dump_log(files: tuple[str, ...], deep_iteration: bool, print_data_log: bool, verify: bool) -> None:
    """Print and check log segments and their indexes, like kafka-dump-log.

    FILES are a partition's segments (.log), indexes (.index, .timeindex, .txnindex), producer snapshots (.snapshot)
    or checkpoints, or the journal of a data directory (flush-journal.0 and .1). No broker needs to run.

    An index is compared with its segment in the same directory. Damage is reported with its byte position, and the
    exit code is then 1. With --verify, files of other kinds are reported and skipped.

    \b
    Examples:
      kbroker dump-log data/orders-0/00000000000000000000.log --print-data-log
      kbroker dump-log --verify data/orders-0/*
    """
    for path in files:
        _check_reachable(path)
    depth = Depth(records=deep_iteration or print_data_log, data=print_data_log, verify=verify)
    known = {path: dump for path in files if (dump := dumper(path)) is not None}
    others = [path for path in files if path not in known]
    if others and not (verify and known):
        raise click.UsageError(_why_not(others[0]))  # fail before printing any partial output
    with stdout_written():
        for path in others:
            kind = "a folder" if os.path.isdir(path) else "unsupported file type"
            click.echo(f"{path}: not checked, {kind}")
        damaged = sum([_print(path, dump(path, depth), quiet=verify) for path, dump in known.items()])
    for path, note in journal.notes_on(path for path in known if path.endswith(".log")).items():
        click.echo(f"{path}: {note}", err=True)
    if damaged:
        raise click.exceptions.Exit(1)


def dumper(path: str) -> Dump | None:
    """Return the dumper for a file, chosen by the file's name; None for a directory or an unknown name."""
    if os.path.isdir(path):
        return None
    name = plain_name(path)
    if name in JOURNAL_FILES:
        return journal.dump_journal
    return tables.dump_checkpoint if name in tables.CHECKPOINTS else DUMPERS.get(os.path.splitext(name)[1])


def _check_reachable(path: str) -> None:
    """Fail unless `path` exists. click's own check would also call a file in an unreadable folder missing."""
    try:
        os.stat(path)
    except PermissionError:
        raise click.UsageError(
            f"{path}: permission denied. Run the command as the broker's user, or as a member of its group"
        ) from None
    except OSError:
        raise click.UsageError(f"{path} does not exist") from None


def _why_not(path: str) -> str:
    if not os.path.isdir(path):
        return f"{path}: unsupported file type. Expected {', '.join(DUMPERS)} or a checkpoint file"
    logs = sorted(os.path.join(path, name) for name in os.listdir(path) if name.endswith(".log"))
    if not logs:
        return (
            f"{path} is a directory without segments (.log). Specify a partition's segments, for example "
            f"{path}/TOPIC-0/*.log"
        )
    more = f" and {len(logs) - SHOWN_MAX} more" if len(logs) > SHOWN_MAX else ""
    return f"{path} is a directory. Specify files in it ({', '.join(logs[:SHOWN_MAX])}{more})"


def _print(path: str, lines: Iterator[str], *, quiet: bool) -> int:
    """Print the lines, or only the `Damage` lines if `quiet`. Return the number of `Damage` lines."""
    damaged = 0

    def shown() -> Iterator[str]:
        nonlocal damaged
        for line in _until_unreadable(lines):
            if isinstance(line, Damage):
                damaged += 1
                yield f"{path}: DAMAGED {line}"
            elif not quiet:
                yield f"  {line}"

    if quiet:
        for line in shown():  # a finding appears at once, because the next one may be gigabytes away
            click.echo(line)
        if not damaged:
            click.echo(f"{path}: ok")
    else:
        click.echo(path)
        print_lines(shown())
    return damaged


def _until_unreadable(lines: Iterator[str]) -> Iterator[str]:
    """Yield the lines, ending with a `Damage` line if reading fails. Errors from printing the lines are not caught."""
    try:
        yield from lines
    except OSError as error:
        yield Damage(f"cannot be read: {error.strerror or error}")
