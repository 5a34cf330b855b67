"""`kbroker recover`: shows what may be lost, and then recovers a cluster from the metadata log of one data directory."""

from __future__ import annotations

import os
import shlex
import time
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path
from random import SystemRandom
from typing import Any

import click

from kbroker.bucket.opening import open_bucket
from kbroker.bucket.restore import recovered
from kbroker.bucket.store import Bucket
from kbroker.cli import GivenPath
from kbroker.cli.advice.fixes import say
from kbroker.cli.buckets import bucket_at
from kbroker.cli.common import confirm, login_of, login_options, stdout_written, yes_option
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import printable
from kbroker.cli.terminal.questions import Question
from kbroker.client.admin.controller_search import Finding, ask_all
from kbroker.client.errors import ClientError
from kbroker.cluster.journal import RAFT_JOURNAL, is_local_file
from kbroker.cluster.names import restored_name
from kbroker.cluster.raft import recovery
from kbroker.cluster.raft.forming import brokers
from kbroker.errors import StartError
from kbroker.model import TopicPartition
from kbroker.node.startup import CLUSTER_FOLDER
from kbroker.seams import Disk
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.failures import cure_of
from kbroker.storage.files.ownership import ownership_of
from kbroker.storage.files.text_files import read_properties
from kbroker.storage.identity import LOCK_FILE, META_FILE

# The maximum number of topics to list by name before only counting the rest. Topics that need a restore are always
# listed in full.
TOPICS_LISTED_MAX = 20

_OTHER_WAYS = (
    "To rehearse on a copy, add --drill. To recover anyway, which stops every old broker, add --force."
)
_STEPS = """Remove the folder `cluster`, and nothing else, from the data directory of every other broker.
Then start broker {broker}, followed by all other brokers. Use empty directories for those that lost their disks.
Each partition continues from its most up-to-date replica. Do not run an unclean election until all brokers have started.
Do not start a lost broker on its old disk, because it may accept writes until it reaches a recovered broker.
With kbroker.cluster.voter.auto.enable=false, broker {broker} stays the only voter until you add others."""
_STEPS_OF_DRILL = """This copy is now permanently marked as a drill. It cannot replace a cluster or write backups.
Start broker {broker}, then start the other brokers on empty directories or on copies without the folder `cluster`.
Configure separate listeners and voters for the drill. Otherwise, an empty broker will join the real cluster."""
_WITHOUT_BUCKET = (
    "Provide the bucket's credentials, and specify the brokers' last kbroker.bucket.url with --bucket. "
    "If you use --force instead, records that were tiered after the last entry in this metadata log may be lost."
)
_NEW_PREFIX = """Set kbroker.bucket.url to a new, empty prefix on every broker. Until then, no more records are tiered.
The former prefix has the only copy of tiered records. Before you delete anything there, run `kbroker backup now` and
then `kbroker backup verify NEW_URL`. Both must succeed. Check that no other cluster reads the former prefix.
Before deleting that prefix, also restore the topics listed above, and any untiered records that no replica has."""


@click.command(cls=Command)
@click.option(
    "--data-dir",
    type=GivenPath(path_type=Path, file_okay=False, exists=True),
    required=True,
    metavar="DIR",
    help="The data directory of a stopped broker.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Show what the directory contains and what may be lost, without changing it.",
)
@yes_option
@click.option(
    "--drill",
    is_flag=True,
    help="Rehearse on a copy while the cluster is running. The copy never stops a broker, contacts an "
    "old address or writes a backup (docs/drills.md).",
)
@click.option(
    "--force",
    is_flag=True,
    help="Skip the check for an active controller. Any old broker that is still running stops when it "
    "reaches the recovered broker. Also recover tiered topics whose bucket cannot be read, which "
    "may lose records.",
)
@click.option(
    "--bucket",
    metavar="URL",
    callback=lambda ctx, param, url: None if url is None else bucket_at(url),
    help="The kbroker.bucket.url that the brokers used last, for tiered topics. Default: the URL in the "
    "metadata log.",
)
@login_options
def recover(
    data_dir: Path, dry_run: bool, yes: bool, drill: bool, force: bool, bucket: Bucket | None, **login: Any
) -> None:
    """Recover the controller quorum after most voters have lost their disks.

    Stop all brokers first. The cluster continues from the metadata log in one data directory, of a voter or of any
    other broker. Choose the log with the highest last term, and then the highest last entry. --dry-run shows both.

    If a majority of the voters still have their disks, start the others on empty directories instead.
    docs/lost-majority.md has all the steps.

    The command first contacts the brokers in the log, using the TLS and SASL options. It refuses to run if they have a
    controller, or if one accepts connections but cannot be queried.

    Tiered records are recovered from the newest restore point, so the command needs the bucket's
    credentials. If you have tiered topics, also run it before you use an old copy of a single broker's directory.

    \b
    Examples:
      kbroker recover --data-dir /var/lib/kbroker --dry-run
      kbroker recover --data-dir /var/lib/kbroker
    """
    path = str(data_dir.absolute())
    folder = f"{path}/{CLUSTER_FOLDER}"
    with stdout_written(), _locked(path) as disk:
        found, tiers = recovered.plan(disk, folder, _node_id(disk, path), bucket, open_bucket)
        if found.origin is None and not (tiers.is_tiered or tiers.needs_force):
            _describe_tiers(tiers)
            _describe_restores(tiers, found.state.topics)
            raise _no_journal(path)
        _describe(found, is_drill=drill)
        _describe_tiers(tiers)
        _describe_restores(tiers, found.state.topics)
        objection = None if drill or force else _ask_old_brokers(found, login)
        if tiers.needs_force and not (force or objection):
            objection = (
                printable(tiers.conflict)
                or f"the newest restore point could not be determined. {_WITHOUT_BUCKET}"
            )
        if dry_run:
            if objection:
                click.echo(f"\nA recovery would be refused now: {objection}")
            return
        if objection:
            raise click.ClickException(f"nothing was changed: {objection}")
        question = (
            "permanently mark this copy as a drill (a recovery rehearsal)?"
            if drill
            else "recover the cluster from this directory?"
        )
        confirm(f"cluster {found.state.cluster_id} in {path}", question, Question.ALWAYS, yes=yes)
        now_ms = time.time_ns() // 1_000_000
        recovery.carry_out(disk, folder, found, SystemRandom(), time_ms=now_ms, is_drill=drill)
    with stdout_written():
        if found.origin is None:
            click.echo(
                "\nRecovered. "
                + (
                    _STEPS_OF_DRILL.splitlines()[0]
                    if drill
                    else "You can start it as a standalone broker, as before."
                )
            )
        else:
            click.echo(f"\nRecovered. The old log is kept as {CLUSTER_FOLDER}/{recovery.KEPT_JOURNAL}.")
            click.echo((_STEPS_OF_DRILL if drill else _STEPS).format(broker=found.node_id))
        if tiers.needs_new_prefix and not drill:
            click.echo(_NEW_PREFIX)


@contextmanager
def _locked(path: str) -> Iterator[Disk]:
    """Lock the data directory, and convert errors to messages. New files get the metadata journal's owner and mode."""
    folder = f"{path}/{CLUSTER_FOLDER}"
    try:
        names = os.listdir(folder) if os.path.isdir(folder) else []
        journal = RAFT_JOURNAL if RAFT_JOURNAL in names else next(filter(is_local_file, names), None)
        if journal is None:
            raise _no_journal(path)
        disk = RealDisk(ownership=ownership_of(f"{folder}/{journal}"))
        lock = disk.lock(f"{path}/{LOCK_FILE}")
        try:
            yield disk
        finally:
            lock.release()
    except BrokenPipeError:  # stdout was closed, which the caller handles
        raise
    except BlockingIOError as error:
        raise click.ClickException(f"{path} is in use by {error.strerror}. Stop all brokers first") from None
    except OSError as error:
        raise click.ClickException(f"{path} was not recovered ({error}): {cure_of(error)}") from None
    except (StartError, ClientError) as error:
        raise click.ClickException(say(error)) from None


def _no_journal(path: str) -> StartError:
    return StartError(
        f"{path} has no {CLUSTER_FOLDER}/{RAFT_JOURNAL}. Specify the data directory of a broker that "
        "belongs to a cluster. A standalone broker can start without recovery"
    )


def _ask_old_brokers(found: recovery.Recovery, login: dict[str, Any]) -> str | None:
    """Query the old brokers. Return an objection with advice if the cluster may still have a controller, or else None."""
    results = ask_all(found.endpoints, found.state.cluster_id, login_of(login))
    for id, each in results.items():
        if each.finding == Finding.CONTROLLER:
            return (
                f"the cluster has a controller, according to broker {id} at {printable(str(each.address))}. "
                f"No recovery is needed. Start the lost brokers on empty directories.\n{_OTHER_WAYS}"
            )
    unasked = [f"  broker {id}: {printable(say(each.error))}\n" for id, each in results.items() if each.error]
    if unasked:
        return (
            "these brokers accept connections, but could not be asked whether there is a controller:\n"
            f"{''.join(unasked)}Stop them, or pass the connection options of a client that is allowed to "
            "describe the cluster: --command-config FILE, or --tls, --ca, --cert and --sasl-user.\n"
            f"{_OTHER_WAYS}"
        )
    running = [id for id, each in results.items() if each.finding == Finding.NO_CONTROLLER]
    click.echo(
        f"\nThe cluster has no controller. Stop {brokers(running)} before the next step."
        if running
        else "\nNo broker of the cluster responds at the addresses in this log."
    )
    return None


def _node_id(disk: Disk, path: str) -> int:
    try:
        values = read_properties(disk, f"{path}/{META_FILE}")
        return int(values.get("node.id") or values["broker.id"])
    except (FileNotFoundError, KeyError, ValueError) as error:
        raise StartError(f"{path}/{META_FILE} is missing or has no node.id. Restore the file") from error


def _describe(found: recovery.Recovery, *, is_drill: bool) -> None:
    click.echo(
        f"Broker {found.node_id} of cluster {printable(found.state.cluster_id)}; the voters were {brokers(found.voters)}.\n"
        f"Its log ends in term {found.term} at entry {found.index}. Topics: {len(found.state.topics)}.\n\n"
        "May be lost:\n"
        "- Changes to topics, configs, quotas, users and ACLs after that entry. Any that were "
        "deleted after it reappear."
    )
    _list("Partitions without a replica here, unless another disk has them", found.elsewhere)
    _list(
        "The latest records of partitions whose replica here was out of sync, unless another disk has them",
        found.behind,
    )
    if not is_drill and found.origin is not None:
        click.echo(
            "\nOnce this broker is running, any broker that still has the old metadata log shuts down "
            "when it contacts this broker. This can stop an entire cluster.\nTo rehearse, always use "
            "--drill."
        )


def _describe_tiers(tiers: recovered.Outcome) -> None:
    if tiers.problem:
        risk = (
            ""
            if tiers.is_tiered
            else " Topics that were created or tiered after the last entry in this metadata log cannot be "
            "listed. To check for them, "
            "provide the bucket's credentials and pass `--bucket URL`."
        )
        click.echo(f"\nThe bucket cannot be used: {printable(tiers.problem)}.{risk}")
    if not (tiers.newest and (tiers.is_tiered or tiers.is_asked)):
        return
    click.echo("\nTiered records:")
    for url, number in tiers.newest.items():
        click.echo(
            f"- {printable(url)} " + (f"ends with point {number}." if number else "has no restore point.")
        )
    if not tiers.is_asked:
        click.echo(
            "- If the brokers have used another kbroker.bucket.url more recently, specify that URL with --bucket."
        )
    _list(
        "Recovered from the newest restore point, along with the retention configs of these topics",
        tiers.taken,
    )
    _list(
        "These topics were deleted after the last entry in this metadata log, so their records may "
        "be missing from the bucket. Delete these topics again",
        tiers.deleted,
    )
    _list(
        "Tiering was disabled for these topics after the last entry in this metadata log, so the "
        "offsets of their newer records will be reused. To get those records, use `kbroker "
        "backup restore URL --topic TOPIC --as NAME`",
        tiers.switched_off,
        topics_max=None,
    )
    if tiers.conflict:
        click.echo(f"- Conflict: {printable(tiers.conflict)}.")
    _list_unsealed(tiers.unsealed)


def _list_unsealed(unsealed: list[recovered.Unsealed]) -> None:
    if unsealed:
        click.echo(
            "- These records were backed up, but not yet tiered. Unless a surviving replica has them, "
            "their offsets are skipped.\n  To restore them into new topics, start the cluster and run "
            "the commands below with -b or --profile:"
        )
    for (url, point, topic), ranges in groupby(unsealed, lambda each: (each.url, each.point, each.tp.topic)):
        for each in ranges:
            click.echo(f"    {printable(str(each.tp))}: offsets {each.offsets[0]}-{each.offsets[-1]}")
        click.echo(f"      {_restore_command(url, point, topic, is_copy=True)}")


def _describe_restores(outcome: recovered.Outcome, recovered_topics: Container[str]) -> None:
    """Print the data that remains only in the backup after a recovery, with the commands that restore it."""
    if outcome.restore_from is None:
        return
    url, point = outcome.restore_from
    click.echo(f"\nNot recovered from restore point {point} in {printable(url)}:")
    if outcome.unknown:
        click.echo(
            "- These topics or added partitions exist only in the backup. Once the cluster is running, restore them with\n"
            "  the commands below. Add -b or --profile to select the cluster, and --offsets to restore group offsets."
        )
    for topic, count in sorted(Counter(tp.topic for tp in outcome.unknown).items()):
        click.echo(_topic_line(topic, count))
        click.echo(f"      {_restore_command(url, point, topic, is_copy=topic in recovered_topics)}")
    click.echo(
        "- Untiered topics keep only the records that a surviving replica has. To get newer records "
        "from the backup, run\n"
        f"  `{_restore_command(url, point, 'TOPIC', is_copy=True)}`\n"
        "  for each topic before the restore point expires or you delete its prefix."
    )


def _restore_command(url: str, point: int, topic: str, *, is_copy: bool) -> str:
    words = [url, "--topic", topic, "--point", str(point)]
    if is_copy:
        words += ["--as", restored_name(topic)]
    return f"kbroker backup restore {printable(shlex.join(words))}"


def _list(what: str, partitions: list[TopicPartition], topics_max: int | None = TOPICS_LISTED_MAX) -> None:
    counts = sorted(Counter(tp.topic for tp in partitions).items())
    if counts:
        click.echo(f"- {what}:")
    listed = counts[:topics_max]
    for topic, count in listed:
        click.echo(_topic_line(topic, count))
    if len(counts) > len(listed):
        click.echo(f"    and {len(counts) - len(listed)} more")


def _topic_line(topic: str, partition_count: int) -> str:
    return f"    {printable(topic)}: {partition_count} partition{'s' if partition_count > 1 else ''}"
