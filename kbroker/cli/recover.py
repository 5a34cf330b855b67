"""`kbroker recover`: let a cluster go on from what one data directory holds, after saying what may be lost."""

from __future__ import annotations

import sys
import time
from collections import Counter
from pathlib import Path
from random import SystemRandom

import click

from kbroker.cli import GivenPath
from kbroker.cli.common import ask
from kbroker.cli.output import printable
from kbroker.cluster.journal import RAFT_JOURNAL
from kbroker.cluster.raft import recovery
from kbroker.cluster.raft.forming import brokers
from kbroker.errors import StartError
from kbroker.model import TopicPartition
from kbroker.node.startup import CLUSTER_FOLDER
from kbroker.seams import Disk
from kbroker.storage.files.disk import RealDisk
from kbroker.storage.files.failures import cure_of
from kbroker.storage.files.text_files import read_properties
from kbroker.storage.identity import LOCK_FILE, META_FILE

# Topics that are listed by name; the rest is counted.
TOPICS_LISTED_MAX = 20


@click.command()
@click.option(
    "--data-dir",
    type=GivenPath(path_type=Path, file_okay=False, exists=True),
    required=True,
    metavar="DIR",
    help="The data directory of a stopped broker.",
)
@click.option(
    "--dry-run", is_flag=True, help="Say what the directory holds and what may be lost; change nothing."
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def recover(data_dir: Path, dry_run: bool, yes: bool) -> None:
    """Let a cluster go on from one data directory when most voters' disks are gone.

    Stop all brokers first. The directory of any broker will do, with or without a vote. Take the one whose log ends
    in the highest term, and then at the highest entry: --dry-run shows both. While a majority of the voters has its
    disks this is not needed: start the others on empty directories. docs/lost-majority.md has all steps.
    """
    disk, path = RealDisk(), str(data_dir.absolute())
    try:
        if not disk.exists(f"{path}/{CLUSTER_FOLDER}/{RAFT_JOURNAL}"):
            raise StartError(
                f"{path} has no {CLUSTER_FOLDER}/{RAFT_JOURNAL}: name the data directory of a broker of a cluster "
                "(one that ran alone starts as it is)"
            )
        lock = disk.lock(f"{path}/{LOCK_FILE}")
        try:
            _recover(disk, path, dry_run=dry_run, yes=yes)
        finally:
            lock.release()
    except BlockingIOError as error:
        raise click.ClickException(f"{path} is in use by {error.strerror}: stop all brokers first") from None
    except OSError as error:
        raise click.ClickException(f"{path} was not recovered ({error}): {cure_of(error)}") from None
    except StartError as error:
        raise click.ClickException(str(error)) from None


def _recover(disk: Disk, path: str, *, dry_run: bool, yes: bool) -> None:
    folder, node_id = f"{path}/{CLUSTER_FOLDER}", _node_id(disk, path)
    found = recovery.plan(disk, folder, node_id)
    _describe(found, node_id)
    if dry_run:
        return
    if not yes:
        if not sys.stdin.isatty():
            raise click.ClickException("nothing was changed: add --yes to recover")
        ask("Let the cluster go on from this directory?")
    recovery.carry_out(disk, folder, found, SystemRandom(), time_ms=time.time_ns() // 1_000_000)
    click.echo(
        f"\nRecovered. The old log is kept as {CLUSTER_FOLDER}/{recovery.KEPT_JOURNAL}.\n"
        f"Remove the folder `{CLUSTER_FOLDER}` from the data directory of every other broker, and nothing else.\n"
        f"Then start broker {node_id}, and after it all other brokers: those whose disks are gone on empty directories.\n"
        "Each partition goes on from its latest log. Hold no unclean election before all brokers have started.\n"
        "Start no lost broker on its old disk: until it reaches a recovered broker, it may take writes.\n"
        f"With kbroker.cluster.voter.auto.enable=false, broker {node_id} stays the only voter until you add others."
    )


def _node_id(disk: Disk, path: str) -> int:
    try:
        values = read_properties(disk, f"{path}/{META_FILE}")
        return int(values.get("node.id") or values["broker.id"])
    except (FileNotFoundError, KeyError, ValueError) as error:
        raise StartError(f"{path}/{META_FILE} is missing or names no node.id: restore it") from error


def _describe(found: recovery.Recovery, node_id: int) -> None:
    click.echo(
        f"Broker {node_id} of cluster {printable(found.state.cluster_id)}; the voters were {brokers(found.voters)}.\n"
        f"Its log ends in term {found.term} at entry {found.index}. Topics: {len(found.state.topics)}.\n\n"
        "May be lost:\n"
        "- Changes after that entry: topics, configs, quotas, users and ACLs. Deleted ones come back."
    )
    _list("Partitions without a replica here, unless another disk has them", found.elsewhere)
    _list(
        "Unless another disk has them, the latest records where the replica here was not in sync",
        found.behind,
    )
    click.echo(
        "\nOnce this broker runs, every broker that has the present log stops when they meet, also a whole cluster.\n"
        "So rehearse on a copy only where it cannot reach the cluster."
    )


def _list(what: str, partitions: list[TopicPartition]) -> None:
    counts = sorted(Counter(tp.topic for tp in partitions).items())
    if counts:
        click.echo(f"- {what}:")
    for topic, count in counts[:TOPICS_LISTED_MAX]:
        click.echo(f"    {printable(topic)}: {count} partition{'s' if count > 1 else ''}")
    if len(counts) > TOPICS_LISTED_MAX:
        click.echo(f"    and {len(counts) - TOPICS_LISTED_MAX} more")
