"""The controller's plan as JSON, as tables and as lines of progress. Sends no requests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.output import (
    JSON,
    NUMBER,
    SIZE,
    TERMINAL,
    Column,
    Table,
    on_terminal,
    show,
)
from kbroker.sizes import size_text

if TYPE_CHECKING:
    from kbroker.protocol.messages.own import DescribeMovesResponse, Obstacle

MOVES = Table(
    "With --dry-run, one row for each partition to move. The JSON document also has `balancing`, `leaving`, "
    "`partitions_left`, `bytes_left` and `obstacles`.",
    Column("topic", "topic", "The topic's name."),
    Column("partition", "partition", "The partition's number.", NUMBER),
    Column("replicas", "from", "The brokers that have its replicas now."),
    Column("target", "to", "The brokers that will have them."),
    Column("bytes_left", "copies", "Bytes to copy.", SIZE),
    under="moves",
)
LOADS = Table(
    "With --dry-run, one row for each broker.",
    Column("id", "broker", "The broker's id.", NUMBER, (TERMINAL, JSON)),
    Column("replicas", "replicas", "Its replicas now.", NUMBER, (TERMINAL, JSON)),
    Column("replicas_after", "then", "Its replicas after the moves.", NUMBER, (TERMINAL, JSON)),
    Column(
        "preferred_leaders",
        "preferred leaders",
        "The partitions that prefer it as leader now.",
        NUMBER,
        (TERMINAL, JSON),
    ),
    Column("preferred_leaders_after", "then", "Those after the moves.", NUMBER, (TERMINAL, JSON)),
    Column("deleted_bytes", "deletes", "Bytes of its oldest records that go to make room.", SIZE, (JSON,)),
    under="brokers",
)


def summary(plan: DescribeMovesResponse) -> dict[str, Any]:
    """Return what is asked for, what is left, and what holds it up."""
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
    """Return the summary with the brokers' loads and the moves."""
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
    """Print a row for each move; for a person also the brokers' loads. Totals and obstacles go to stderr."""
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
    click.echo(f"nothing is changed yet; to move: {amount(plan)}", err=True)


def deletions(plan: DescribeMovesResponse) -> str:
    """Return which brokers delete records to make room for the moves, or ""."""
    amounts = [
        f"broker {each.broker_id} about {size_text(each.deleted_bytes)}"
        for each in plan.brokers
        if each.deleted_bytes
    ]
    if not amounts:
        return ""
    return (
        "no broker has enough free room, so some delete their oldest records, read or not, and on all replicas "
        "(kbroker.retention.disk.percent). New copies count as young, so the partitions that these brokers already "
        f"have bear the loss, as soon as their records may go: {', '.join(amounts)}"
    )


def amount(plan: DescribeMovesResponse) -> str:
    """Return what is left to move."""
    return f"{size_text(plan.bytes_left)} in {plan.partitions_left} partition(s)"


def obstacle_line(obstacle: Obstacle) -> str:
    """Return an obstacle with its first partitions."""
    more = obstacle.partition_count - len(obstacle.partitions)
    names = ", ".join(obstacle.partitions) + (f" and {more} more" if more else "")
    return f"{names}: {obstacle.reason}" if names else obstacle.reason
