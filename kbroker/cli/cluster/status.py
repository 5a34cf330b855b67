"""`kbroker cluster status`: brokers, unhealthy partitions and moves, as tables or as one document."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.cluster.plans import summary
from kbroker.cli.common import Failure, Session, name_silent_brokers, remote
from kbroker.cli.output import heading, on_terminal, printable, size_cell, table
from kbroker.cli.proposals import command_line, connection_words

if TYPE_CHECKING:
    from kbroker.client.health import BrokerHealth
    from kbroker.protocol.messages.own import TopicLoss

ROWS_MAX = 20  # of partitions and of moves, on a terminal


@click.command()
@remote
async def status(session: Session) -> None:
    """Show brokers, disks, unhealthy and lost partitions, racks that must not fail, moves, the backup, and other histories.

    Changes nothing. The exit code is 1 if a partition refuses reads or writes, or if there is no controller.
    """
    from kbroker.client.health import Health, moves_under_way
    from kbroker.client.survey import survey

    async with session.cluster() as cluster:
        found = await survey(cluster, with_plan=True)
    name_silent_brokers(cluster)
    health, quorum = Health(found), found.quorum
    document = {
        "ok": health.ok,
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
        "lineage": [each._asdict() for each in health.lineage],
        "other_histories": [each._asdict() for each in health.other_histories],
        "lost_partitions": list(map(_loss_document, found.losses)),
        "demoted_brokers": [{"broker": id, "reason": reason} for id, reason in health.demotions],
    }
    if session.json:
        session.document(document)
    else:
        _show(document, health.brokers)
    if not health.ok:
        raise Failure(health.verdict)


def _loss_document(loss: TopicLoss) -> dict[str, Any]:
    command = " ".join([loss.restore_command, *map(shlex.quote, connection_words())])
    return {
        "topic": loss.topic,
        "partitions": loss.partitions,
        "broker": loss.broker_id,
        "backup": loss.backup,
        "restore_command": command if loss.restore_command else None,
    }


def _show(document: dict[str, Any], brokers: Sequence[BrokerHealth]) -> None:
    whole = [document[key] for key in ("cluster_id", "controller", "voters", "partition_count")]
    _section("cluster", ["cluster", ">controller", "voters", ">partitions"], [whole])
    _section(
        "broker",
        [
            ">broker",
            "address",
            "rack",
            "state",
            "voter",
            ">replicas",
            ">leaders",
            ">logs",
            ">disk used",
            "may stop",
            "reason",
        ],
        [
            (*each[:7], size_cell(each.log_bytes), _share_used(each), each.may_stop, each.reason)
            for each in brokers
        ],
    )
    _section(
        "demoted",
        [">demoted broker", "reason"],
        [tuple(each.values()) for each in document["demoted_brokers"]],
    )
    _section(
        "partition",
        ["topic", ">partition", "condition", ">leader", "replicas", "in sync", ">needed", "reason"],
        [tuple(each.values()) for each in document["partitions"]],
        rows_max=ROWS_MAX,
    )
    _section(
        "fragile",
        ["topics that can lose no broker"],
        [[each] for each in document["fragile_topics"]],
        rows_max=ROWS_MAX,
    )
    if document["survives_rack_loss"] is not None:
        _section("racks", ["survives the loss of any one rack"], [[document["survives_rack_loss"]]])
    _section(
        "rack",
        ["rack at risk", "cause", "reason"],
        [
            (each["rack"], each["cause"], f"{each['reason']}; {each['fix']}")
            for each in document["rack_risks"]
        ],
    )
    _section(
        "move",
        ["moving topic", ">partition", "adding", "removing", ">left"],
        [
            tuple((each | {"bytes_left": size_cell(each["bytes_left"])}).values())
            for each in document["moves"]
        ],
        rows_max=ROWS_MAX,
    )
    plan = document["plan"]
    if plan["balancing"] or plan["leaving"] or plan["partitions_left"]:
        row = (plan["balancing"], plan["leaving"], plan["partitions_left"], size_cell(plan["bytes_left"]))
        _section("plan", ["balancing", "leaving", ">partitions to move", ">left"], [row])
    _section(
        "stuck",
        ["reason", ">partitions stuck", "such as"],
        [tuple(each.values()) for each in plan["obstacles"]],
    )
    if backup := document["backup"]:
        row = (backup["url"], backup["point"], backup["unsaved_seconds"], backup["problem"])
        _section("backup", ["backup", ">whole point", ">unsaved seconds", "reason"], [row])
    _section(
        "lineage",
        ["continued by", "time", "from cluster"],
        [(each["kind"], _time_text(each["time_ms"]), each["from_cluster"]) for each in document["lineage"]],
    )
    _section(
        "other-history",
        [">broker of another history", "cluster", "replaced", "met by", "reason"],
        [tuple(each.values()) for each in document["other_histories"]],
    )
    _show_losses(document["lost_partitions"])


def _show_losses(losses: list[dict[str, Any]]) -> None:
    """Print the lost partitions. On a terminal the commands follow the table, where they are not folded."""
    columns = ["topic", "lost partitions", ">broker", "backup"]
    rows = [tuple(each.values()) for each in losses]
    if not on_terminal():
        _section("lost", [*columns, "restore command"], rows)
    elif losses:
        _section("lost", columns, [row[:-1] for row in rows], rows_max=ROWS_MAX)
        click.echo("Their only replicas came back empty. Restore what you need, and then end the alert:")
        accept = command_line("cluster", "accept-loss", *connection_words())
        for command in filter(None, [*(row[-1] for row in rows[:ROWS_MAX]), accept]):
            click.echo(f"  {printable(command)}")


def _section(
    kind: str, columns: list[str], rows: Sequence[Sequence[Any]], *, rows_max: int | None = None
) -> None:
    """Print a table if it has rows. In a pipe, each row begins with `kind`, and none is left out."""
    if not on_terminal():
        table(["kind", *columns], [(kind, *row) for row in rows])
    elif rows:
        table(columns, rows[:rows_max], folding=("reason", "such as"))
        if rows_max is not None and len(rows) > rows_max:
            heading(f"and {len(rows) - rows_max} more; a pipe or -o json gets all")
        click.echo()


def _time_text(time_ms: int | None) -> str | None:
    return None if time_ms is None else f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"


def _share_used(broker: BrokerHealth) -> str | None:
    if not broker.disk_bytes or broker.disk_free_bytes is None:
        return None
    return f"{1 - broker.disk_free_bytes / broker.disk_bytes:.0%}"
