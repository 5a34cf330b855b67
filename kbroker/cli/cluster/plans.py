"""Formats the controller's reassignment plan as JSON, tables and progress lines. Sends no requests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.terminal.output import (
    JSON,
    NUMBER,
    SIZE,
    TERMINAL,
    Column,
    Table,
    on_terminal,
    show,
)
from kbroker.text.sizes import size_text

if TYPE_CHECKING:
    from kbroker.protocol.messages.own import DescribeMovesResponse, Obstacle

MOVES = Table(
    "With --dry-run, one row for each partition to move. The JSON document also has `balancing`, `leaving`, "
    "`partitions_left`, `bytes_left` and `obstacles`.",
    Column("topic", "topic", "The topic's name."),
    Column("partition", "partition", "The partition's number.", NUMBER),
    Column("replicas", "from", "The brokers that currently host the partition's replicas."),
    Column("target", "to", "The brokers that will host the replicas after the move."),
    Column("bytes_left", "copies", "Bytes to copy.", SIZE),
    under="moves",
)
LOADS = Table(
    "With --dry-run, one row for each broker.",
    Column("id", "broker", "The broker's id.", NUMBER, (TERMINAL, JSON)),
    Column("replicas", "replicas", "The broker's current replica count.", NUMBER, (TERMINAL, JSON)),
    Column("replicas_after", "then", "The broker's replica count after the moves.", NUMBER, (TERMINAL, JSON)),
    Column(
        "preferred_leaders",
        "preferred leaders",
        "The number of partitions for which the broker is currently the preferred leader.",
        NUMBER,
        (TERMINAL, JSON),
    ),
    Column(
        "preferred_leaders_after",
        "then",
        "The number of partitions for which the broker will be the preferred leader after the moves.",
        NUMBER,
        (TERMINAL, JSON),
    ),
    Column(
        "deleted_bytes",
        "deletes",
        "The size in bytes of the oldest records that the broker will delete to free space.",
        SIZE,
        (JSON,),
    ),
    under="brokers",
)


def summary(plan: DescribeMovesResponse) -> dict[str, Any]:
    """Return the JSON fields for the requested operations, the remaining moves, and the reasons why moves are blocked."""
    return {
        "balancing": plan.balancing,
        "leaving": plan.leaving,
        "partitions_left": plan.partitions_left,
        "bytes_left": plan.bytes_left,
        "obstacles": [
            {"reason": each.reason, "partition_count": each.partition_count, "partitions": each.partitions}
            for each in plan.obstacles
        ],
    }


def document(plan: DescribeMovesResponse) -> dict[str, Any]:
    """Return the plan as a JSON document: the `summary` fields, each broker's replica counts, and the partition moves."""
    return summary(plan) | {
        "brokers": [
            {
                "id": each.broker_id,
                "replicas": each.replicas,
                "replicas_after": each.replicas_after,
                "preferred_leaders": each.preferred_leaders,
                "preferred_leaders_after": each.preferred_leaders_after,
                "deleted_bytes": each.deleted_bytes,
            }
            for each in plan.brokers
        ],
        "moves": [
            {
                "topic": each.topic,
                "partition": each.partition,
                "replicas": each.replicas,
                "target": each.target,
                "bytes_left": each.bytes_left,
            }
            for each in plan.moves
        ],
    }


def show_dry_run(plan: DescribeMovesResponse) -> None:
    """Print the planned moves and, on a terminal, each broker's replica counts. Totals and warnings go to stderr."""
    rows = document(plan)
    if plan.moves:
        show(MOVES, rows["moves"])
    if on_terminal():
        click.echo()
        show(LOADS, rows["brokers"])
    for each in plan.obstacles:
        click.echo(obstacle_line(each), err=True)
    if warning := deletions(plan):
        click.echo(warning, err=True)
    click.echo(f"nothing has been changed yet. The plan would move {amount(plan)}", err=True)


def deletions(plan: DescribeMovesResponse) -> str:
    """Return a warning about the brokers that will delete records to free space for the moves, or "" if none will."""
    amounts = [
        f"about {size_text(each.deleted_bytes)} on broker {each.broker_id}"
        for each in plan.brokers
        if each.deleted_bytes
    ]
    if not amounts:
        return ""
    return (
        "no broker has enough free space, so some brokers will delete their oldest records from all "
        "replicas, even if the records have not been consumed (kbroker.retention.disk.percent). A "
        "broker treats newly copied replicas as recent data, so it deletes from the partitions that "
        "it already hosts. Records are deleted as soon as they are eligible for deletion. Expected "
        "deletions: "
        f"{', '.join(amounts)}"
    )


def amount(plan: DescribeMovesResponse) -> str:
    """Return the remaining bytes and partitions to move, as text."""
    return f"{size_text(plan.bytes_left)} in {plan.partitions_left} partition(s)"


def obstacle_line(obstacle: Obstacle) -> str:
    """Return a line that says why moves are blocked, and lists the first few affected partitions."""
    more = obstacle.partition_count - len(obstacle.partitions)
    names = ", ".join(obstacle.partitions) + (f" and {more} more" if more else "")
    return f"{names}: {obstacle.reason}" if names else obstacle.reason
