"""The `kbroker cluster balance` and `kbroker cluster remove` commands.

The controller plans and runs the reassignments. These commands only submit the request and show its progress.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import click

from kbroker.cli.cluster import plans
from kbroker.cli.common import Failure, Session, remote, yes_option
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import (
    printable,
    prints,
)

if TYPE_CHECKING:
    from kbroker.protocol.messages.own import DescribeMovesResponse

F = TypeVar("F", bound=Callable[..., Any])

_OPTIONS = (
    click.option("--dry-run", is_flag=True, help="Preview the reassignments without starting them."),
    click.option(
        "--cancel",
        is_flag=True,
        help="Cancel the operation. Running reassignments are reverted, and completed reassignments are kept.",
    ),
    click.option(
        "--no-wait", is_flag=True, help="Return immediately. `kbroker cluster status` shows the progress."
    ),
    click.option(
        "--timeout",
        type=click.IntRange(1, 10**9),
        metavar="SECONDS",
        help="Stop waiting after this time, and exit with status 1. The reassignments continue.",
    ),
)


def _options(command: F) -> F:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


@click.command(cls=Command)
@_options
@remote
@prints(plans.MOVES, plans.LOADS)
async def balance(session: Session, dry_run: bool, cancel: bool, no_wait: bool, timeout: int | None) -> None:
    """Rebalance replicas and leaders across brokers and racks.

    The controller reassigns the partitions, throttled by kbroker.move.bytes.per.second. It continues after Ctrl-C.

    \b
    Examples:
      kbroker cluster balance --dry-run
      kbroker cluster balance
    """
    from kbroker.cli.cluster.waiting import Report, wait_for_moves
    from kbroker.client.admin.backups import missing_url_warnings
    from kbroker.client.admin.moves import alter_moves, describe_moves

    _check_options(dry_run=dry_run, cancel=cancel, no_wait=no_wait, timeout=timeout)
    async with session.cluster() as cluster:
        if not cancel:
            for warning in await missing_url_warnings(cluster):
                click.echo(printable(f"warning: {warning}"), err=True)
            # Make the client forget which brokers did not respond to `missing_url_warnings`, because one of them may
            # become the controller.
            await cluster.refresh()
        if dry_run:
            return _show_dry_run(session, await describe_moves(cluster, balance=True, include_moves=True))
        await alter_moves(cluster, balance=True, cancel=cancel)
        if cancel or no_wait:
            words = "the balance is cancelled" if cancel else "the balance has begun"
            return session.done(words, plans.document(await describe_moves(cluster)))
        report = Report()
        await wait_for_moves(cluster, lambda plan: not plan.balancing, timeout, report)
        # Full disks or a cancellation can end a balance early, so request a dry run to learn which moves remain.
        plan = await describe_moves(cluster, balance=True)
    report.show_obstacles(plan)
    counts = ", ".join(f"{each.replicas} on broker {each.broker_id}" for each in plan.brokers)
    return session.done(f"the balance has ended; replicas: {counts}", plans.document(plan))


@click.command(cls=Command)
@click.argument("brokers", nargs=-1, required=True, metavar="ID...", type=click.IntRange(0, (1 << 31) - 1))
@_options
@click.option("--if-exists", is_flag=True, help="Ignore brokers that are not registered.")
@yes_option
@remote
@prints(plans.MOVES, plans.LOADS)
async def remove(
    session: Session,
    brokers: Sequence[int],
    dry_run: bool,
    cancel: bool,
    no_wait: bool,
    timeout: int | None,
    if_exists: bool,
) -> None:
    """Decommission brokers.

    The controller moves their replicas and their votes in the controller quorum to other brokers, and continues
    after Ctrl-C. It unregisters each broker once the broker is empty and has stopped.

    If no broker has enough free space for a replica, a broker that has kbroker.retention.disk.percent set deletes
    the oldest records of the partitions that it already hosts. The records are deleted from all replicas. The
    command prints a warning first, and asks for confirmation on a terminal.

    \b
    Examples:
      kbroker cluster remove 3
      kbroker cluster remove 3 --cancel
    """
    from kbroker.cli.cluster.waiting import wait_for_moves
    from kbroker.client.admin.moves import alter_moves, describe_moves

    _check_options(dry_run=dry_run, cancel=cancel, no_wait=no_wait, timeout=timeout)
    brokers = sorted(set(brokers))
    async with session.cluster() as cluster:
        if if_exists:
            plan = await describe_moves(cluster)
            brokers = [each.broker_id for each in plan.brokers if each.broker_id in brokers]
            if not brokers:
                return session.done("none of these brokers is registered", plans.document(plan))
        if dry_run:
            return _show_dry_run(session, await describe_moves(cluster, remove=brokers, include_moves=True))
        if not cancel and (warning := plans.deletions(await describe_moves(cluster, remove=brokers))):
            click.echo(warning, err=True)
            session.confirm(f"remove broker {', '.join(map(str, brokers))}, and delete those records?")
        await alter_moves(cluster, remove=brokers, cancel=cancel)
        if cancel or no_wait:
            plan = await describe_moves(cluster)
            words = "stays in the cluster" if cancel else "is being emptied"
        else:
            plan = await wait_for_moves(cluster, partial(_are_empty, brokers), timeout)
            words = "is empty, and is unregistered once it has stopped"
    return session.done([f"broker {id} {words}" for id in brokers], plans.document(plan))


def _are_empty(brokers: Sequence[int], plan: DescribeMovesResponse) -> bool:
    """Return whether none of `brokers` still hosts a replica or is a voter in the controller quorum.

    Raises Failure if a broker is no longer being removed, because it could then be assigned replicas again.
    """
    loads = [each for each in plan.brokers if each.broker_id in brokers]
    for each in loads:
        if each.broker_id not in plan.leaving:
            raise Failure(
                f"broker {each.broker_id} remains in the cluster, because its removal was cancelled or it "
                "was restarted"
            )
    return not any(each.replicas or each.is_voter for each in loads)


def _check_options(*, dry_run: bool, cancel: bool, no_wait: bool, timeout: int | None) -> None:
    if dry_run and cancel:
        raise click.UsageError("specify either --dry-run or --cancel, not both")
    if no_wait and timeout:
        raise click.UsageError("specify either --no-wait or --timeout, not both")


def _show_dry_run(session: Session, plan: DescribeMovesResponse) -> None:
    if session.json:
        session.document(plans.document(plan))
    else:
        plans.show_dry_run(plan)
