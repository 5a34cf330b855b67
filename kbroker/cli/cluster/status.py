"""`kbroker cluster status` shows brokers, unhealthy partitions and reassignments, as tables or as a JSON document."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.cluster import status_tables as tables
from kbroker.cli.cluster.plans import summary
from kbroker.cli.common import Failure, Session, name_silent_brokers, remote
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import (
    Row,
    Table,
    heading,
    on_terminal,
    printable,
    prints,
    show,
)
from kbroker.client.commands import ClusterCommands
from kbroker.client.shell import shell_line

if TYPE_CHECKING:
    from kbroker.protocol.messages.own import TopicLoss

# The row limit on a terminal, for tables that list topics or partitions.
ROWS_MAX = 20
# On a terminal, if more than this many unhealthy partitions have the same cause, they are summarized in one line.
ALIKE_ROWS_MAX = 3


@click.command(cls=Command)
@remote
@prints(*tables.ALL)
async def status(session: Session) -> None:
    """Show the health of the cluster.

    The output covers brokers and their disks, unhealthy and lost partitions, rack awareness, reassignments, the
    backup, tiered storage, records that a config change has deleted, and brokers with a diverged metadata log. The
    exit status is 1 if a partition refuses reads or writes, if there is no controller, or if a broker is down
    and you may not describe all topics.

    \b
    Examples:
      kbroker cluster status
      kbroker cluster status -o json
    """
    from kbroker.client.admin.survey import survey
    from kbroker.client.monitoring.health import Health, moves_under_way
    from kbroker.client.monitoring.tier_health import borrowing, holds, stalls, tier_health
    from kbroker.config.tiering import ENCRYPTION_FIX

    async with session.cluster() as cluster:
        found = await survey(cluster, with_plan=True)
    name_silent_brokers(cluster)
    health, quorum = Health(found), found.quorum
    if health.unchecked:
        click.echo(printable(f"warning: {health.unchecked}"), err=True)
    tiering, borrowed = tier_health(found), borrowing(found)
    document: dict[str, Any] = {
        "ok": health.ok and not health.possible_outage,
        "cluster_id": cluster.cluster_id,
        "controller": found.controller,
        "voters": None if quorum.voters is None else sorted(quorum.voters),
        "partition_count": len(health.partitions),
        "brokers": [each._asdict() for each in health.brokers],
        "partitions": [each._asdict() for each in health.unhealthy],
        "fragile_topics": health.fragile_topics,
        "moves": moves_under_way(found),
        "plan": summary(found.plan),
        "survives_rack_loss": None if health.rack_risks is None else not health.rack_risks,
        "rack_risks": [each._asdict() for each in health.rack_risks or ()],
        "backup": None if health.backup is None else health.backup._asdict(),
        "left_out_topics": sorted({topic for each in found.backups for topic in each.left_out_topics}),
        "lineage": [each._asdict() for each in health.lineage],
        "other_histories": [each._asdict() for each in health.other_histories],
        "lost_partitions": [_loss_document(each, session.commands) for each in found.losses],
        "deleted_by_config": [
            {
                "topic": topic,
                "until_ms": until_ms,
                "restore_command": session.commands.line("trash restore", topic),
                "purge_command": session.commands.line("trash purge", topic),
            }
            for topic, until_ms in found.deleted_by_config.items()
        ],
        "demoted_brokers": [{"broker": id, "reason": reason} for id, reason in health.demotions],
        "above_share": [{"broker": id, "reason": reason} for id, reason in sorted(found.above_share.items())],
        "saturated_disks": [each._asdict() for each in health.saturated_disks],
        "tiering": None if tiering is None else tiering._asdict(),
        "tiering_stalls": [each._asdict() for each in stalls(found)],
        "tiering_holds": [each._asdict() for each in holds(found)],
        "borrowing": None if borrowed is None else borrowed._asdict(),
        "ignored_encryption": [
            {"broker": id, "reason": f"{reason}: {ENCRYPTION_FIX}"}
            for id, reason in health.ignored_encryption
        ],
    }
    if session.json:
        session.document(document)
    else:
        _show(document)
        _show_deleted_by_config(document["deleted_by_config"])
        _show_losses(document["lost_partitions"], session.commands)
    if not health.ok:
        raise Failure(health.verdict)
    if health.possible_outage:
        raise Failure(health.possible_outage)


def _loss_document(loss: TopicLoss, commands: ClusterCommands) -> dict[str, Any]:
    command = f"{loss.restore_command} {shell_line(commands.connection)}".rstrip()
    return {
        "topic": loss.topic,
        "partitions": loss.partitions,
        "broker": loss.broker_id,
        "offline": loss.is_offline,
        "backup": loss.backup,
        "restore_command": command if loss.restore_command else None,
    }


def _show(document: dict[str, Any]) -> None:
    plan, backup = document["plan"], document["backup"]
    is_planned = plan["balancing"] or plan["leaving"] or plan["partitions_left"]
    _section(tables.CLUSTER, [document])
    _section(tables.BROKERS, [each | {"disk_used": _disk_used(each)} for each in document["brokers"]])
    _section(tables.DEMOTED, document["demoted_brokers"])
    _section(tables.ABOVE_SHARE, document["above_share"])
    _section(tables.SATURATED, document["saturated_disks"])
    _show_unhealthy(document["partitions"])
    _section(tables.FRAGILE, [{"topic": each} for each in document["fragile_topics"]], rows_max=ROWS_MAX)
    _section(tables.RACKS, [] if document["survives_rack_loss"] is None else [document])
    _section(
        tables.RACK_RISKS,
        [each | {"reason_and_fix": f"{each['reason']}; {each['fix']}"} for each in document["rack_risks"]],
    )
    _section(tables.REASSIGNMENTS, document["moves"], rows_max=ROWS_MAX)
    _section(tables.PLAN, [plan] if is_planned else [])
    _section(tables.OBSTACLES, plan["obstacles"])
    _section(tables.BACKUP, [backup] if backup else [])
    _section(tables.LEFT_OUT, [{"topic": each} for each in document["left_out_topics"]], rows_max=ROWS_MAX)
    _section(tables.IGNORED_ENCRYPTION, document["ignored_encryption"])
    _section(tables.TIERING, [document["tiering"]] if document["tiering"] else [])
    _section(tables.TIERING_STALLS, document["tiering_stalls"], rows_max=ROWS_MAX)
    _section(tables.TIERING_HOLDS, document["tiering_holds"], rows_max=ROWS_MAX)
    _section(tables.BORROWING, [document["borrowing"]] if document["borrowing"] else [])
    _section(tables.LINEAGE, document["lineage"])
    _section(tables.OTHER_HISTORIES, document["other_histories"])


def _show_unhealthy(partitions: Sequence[Row]) -> None:
    """Print the unhealthy partitions. On a terminal, many partitions with the same cause are summarized in one line."""
    from kbroker.client.monitoring.health import some

    cause_of = itemgetter("condition", "reason")
    topics_by_cause = defaultdict(list)
    for each in partitions if on_terminal() else ():
        topics_by_cause[cause_of(each)].append(each["topic"])
    folded = {cause: topics for cause, topics in topics_by_cause.items() if len(topics) > ALIKE_ROWS_MAX}
    _section(
        tables.UNHEALTHY, [each for each in partitions if cause_of(each) not in folded], rows_max=ROWS_MAX
    )
    for (condition, reason), topics in folded.items():
        names = some(list(dict.fromkeys(topics)))
        click.echo(printable(f"{condition}: {len(topics):,} partitions of {names}: {reason}"))
    if folded:
        heading("to list each partition, pipe the output or use -o json")
        click.echo()


def _show_deleted_by_config(topics: Sequence[Row]) -> None:
    """Print the topics that have lost records through a config. On a terminal, the first one's commands follow."""
    _section(tables.DELETED_BY_CONFIG, topics, rows_max=ROWS_MAX)
    if topics and on_terminal():
        click.echo(
            "If the change was a mistake, correct the config, and copy a topic's records from the trash:"
        )
        click.echo(f"  {printable(topics[0]['restore_command'])}")
        click.echo("If it was intended, this notice ends by itself, or when you make the deletion final:")
        click.echo(f"  {printable(topics[0]['purge_command'])}\n")


def _show_losses(losses: Sequence[Row], commands: ClusterCommands) -> None:
    """Print the lost partitions. On a terminal, restore commands go below the table so that they are not wrapped."""
    _section(tables.LOSSES, losses, rows_max=ROWS_MAX)
    if losses and on_terminal():
        click.echo(
            "The only replica of each of these partitions was empty when its broker restarted. If the files still "
            "exist, restart the broker with its volume mounted or the folders put back. Otherwise, restore what "
            "you need, and then accept the loss:"
        )
        accept = commands.line("cluster accept-loss")
        for command in filter(None, [*(each["restore_command"] for each in losses[:ROWS_MAX]), accept]):
            click.echo(f"  {printable(command)}")
        if any(each["restore_command"] and not each["offline"] for each in losses):
            click.echo(
                "Restore points expire, so restore within kbroker.bucket.keep.ms (one day by "
                "default) of the loss."
            )


def _section(table: Table, rows: Sequence[Row], *, rows_max: int | None = None) -> None:
    """Print a table unless it is empty. `rows_max` limits the rows only on a terminal."""
    if not on_terminal():
        show(table, rows)
    elif rows:
        show(table, rows[:rows_max])
        if rows_max is not None and len(rows) > rows_max:
            heading(f"and {len(rows) - rows_max} more. To list them all, pipe the output or use -o json")
        click.echo()


def _disk_used(broker: Row) -> str | None:
    if not broker["disk_bytes"] or broker["disk_free_bytes"] is None:
        return None
    return f"{1 - broker['disk_free_bytes'] / broker['disk_bytes']:.0%}"
