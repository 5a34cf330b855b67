"""`kbroker cluster status`: brokers, suffering partitions and moves, as tables or as one document."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.cluster.plans import summary
from kbroker.cli.common import Failure, Session, name_silent_brokers, remote
from kbroker.cli.output import heading, on_terminal, size_cell, table

if TYPE_CHECKING:
    from kbroker.client.health import BrokerHealth, Health
    from kbroker.client.survey import Survey

ROWS_MAX = 20  # of partitions and of moves, on a terminal


@click.command()
@remote
async def status(session: Session) -> None:
    """Show brokers, their disks, partitions that suffer, and moves.

    Changes nothing. The exit code is 1 if a partition refuses reads or writes, or if there is no controller.
    """
    from kbroker.client.health import Condition, Health
    from kbroker.client.survey import survey

    async with session.cluster() as cluster:
        found = await survey(cluster, with_plan=True)
    name_silent_brokers(cluster)
    health, quorum = Health(found), found.quorum
    suffering = [each for each in health.partitions if each.condition != Condition.HEALTHY]
    suffering.sort(key=lambda each: list(Condition).index(each.condition))
    document = {
        "ok": health.ok,
        "cluster_id": cluster.cluster_id,
        "controller": cluster.controller_id
        if quorum.leader is None and quorum.has_majority
        else quorum.leader,
        "voters": None if quorum.voters is None else sorted(quorum.voters),
        "partition_count": len(health.partitions),
        "brokers": [each._asdict() for each in health.brokers],
        "partitions": [each._asdict() for each in suffering],
        "fragile_topics": health.fragile_topics,
        "moves": _moves(found),
        "plan": summary(found.plan),
    }
    if session.json:
        session.document(document)
    else:
        _show(document, health.brokers)
    if not health.ok:
        raise Failure(_verdict(health))


def _moves(found: Survey) -> list[dict[str, Any]]:
    moves = []
    for place, move in sorted(found.moves.items()):
        sizes = {node: disk.sizes.get(place, 0) for node, disk in found.disks.items()}
        size = max(sizes.values(), default=None)
        left = (
            None if size is None else sum(max(size - sizes.get(each, 0), 0) for each in move.adding_replicas)
        )
        moves.append(
            {
                "topic": place[0],
                "partition": place[1],
                "adding": move.adding_replicas,
                "removing": move.removing_replicas,
                "bytes_left": left,
            }
        )
    return moves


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


def _share_used(broker: BrokerHealth) -> str | None:
    if not broker.disk_bytes or broker.disk_free_bytes is None:
        return None
    return f"{1 - broker.disk_free_bytes / broker.disk_bytes:.0%}"


def _verdict(health: Health) -> str:
    from kbroker.client.health import some

    refusing = [each.name for each in health.partitions if each.refuses]
    if refusing:
        return f"reads or writes are refused by {some(refusing)}"
    return "there is no controller: start the missing voters"
