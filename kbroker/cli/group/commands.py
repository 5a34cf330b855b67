"""The `kbroker group` command, and its `list` and `delete` subcommands."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from kbroker.cli.arguments import complete_groups
from kbroker.cli.common import Failure, Session, name_silent_brokers, refuse_dashes, remote, yes_option
from kbroker.cli.config import warn
from kbroker.cli.group import describe, offset_changes, resend, time_lag
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import JSON, NUMBER, PIPE, Column, Format, Row, Table, printable, prints
from kbroker.cli.terminal.questions import is_asking
from kbroker.client.progress.lag import Lags, count_unknown, known_lag, lags_of
from kbroker.text.sizes import counted

if TYPE_CHECKING:
    from kbroker.client.cluster import Cluster
    from kbroker.client.progress.group_status import GroupStatus

GROUPS = Table(
    "One row for each group.",
    Column("group", "group", "The group id."),
    Column("state", "state", "The group's state, such as `Stable` or `Empty`."),
    Column("type", "type", "`classic`, `consumer`, `share` or `streams`."),
    Column(
        "protocol_type",
        "protocol",
        "The protocol type of the group's members, such as `consumer` or `connect`.",
    ),
    Column("members", "members", "The number of members in the group.", NUMBER),
    Column(
        "lag",
        "lag",
        "The group's total lag across the partitions whose lag is known. A terminal shows `>=` if the "
        "lag of some partitions is unknown.",
        Format(is_right=True, on_terminal=lambda lag, row: f">= {lag}" if row["unknown_partitions"] else lag),
    ),
    Column(
        "unknown_partitions",
        "unknown partitions",
        "The number of partitions whose lag is unknown, because nothing was committed or no leader responds.",
        NUMBER,
        (PIPE, JSON),
    ),
    *time_lag.columns("group"),
    color=time_lag.color_of,
)


@click.group(
    commands=[
        describe.describe,
        offset_changes.reset_offsets,
        offset_changes.delete_offsets,
        resend.resend,
    ],
    cls=Group,
)
def group() -> None:
    """List and describe consumer groups, reset their offsets, and delete them."""


@group.command("list")
@click.option("--state", help="List only groups in this state, such as Stable or Empty.")
@click.option(
    "--behind",
    "only_behind",
    is_flag=True,
    help="List only groups that are behind or inactive, which includes those that have lost records. Implies --time-lag.",
)
@time_lag.time_lag_option
@remote
@prints(GROUPS)
async def list_(session: Session, state: str | None, only_behind: bool, wants_time_lag: bool) -> None:
    """List consumer groups, share groups and streams groups, with their members and lag.

    On a terminal, the list also shows the age of each group's oldest unread record, and marks the groups that are a
    minute or more behind, or whose records were deleted unread. See docs/stuck-group.md to find out why a group is
    behind.

    Members and lag are unknown for a group that you are not authorized to describe. The lag excludes topics that
    you are not authorized to describe.

    \b
    Examples:
      kbroker group list
      kbroker group list --behind
      kbroker group list --state Empty
    """
    from kbroker.client.admin.groups import list_groups

    is_asked = wants_time_lag or only_behind
    has_time_lag = is_asked or session.is_for_people
    statuses: dict[str, GroupStatus] = {}
    async with session.cluster() as cluster:
        found = await list_groups(cluster)
        is_complete = not cluster.silent
        chosen = [each for each in found if state is None or each.group_state.lower() == state.lower()]
        lags = await lags_of(cluster, chosen)
        if has_time_lag:
            from kbroker.client.progress.group_status import group_statuses_of

            budget = time_lag.budget_of(is_asked=is_asked)
            statuses = await group_statuses_of(cluster, lags.found.values(), budget=budget)
    name_silent_brokers(cluster)
    if only_behind:
        chosen = [each for each in chosen if each.group_id in statuses and statuses[each.group_id].is_marked]
    rows = [
        {
            "group": each.group_id,
            "state": each.group_state or None,
            "type": each.group_type or None,
            "protocol_type": each.protocol_type or None,
            **_members_and_lag(each.group_id, lags),
            **time_lag.fields(statuses.get(each.group_id), is_for_people=session.is_for_people),
        }
        for each in chosen
    ]
    table = time_lag.without_unused(
        GROUPS, rows, has_time_lag=has_time_lag, is_for_people=session.is_for_people
    )
    session.show(table, rows)
    _name_unknown_lags(lags)
    if session.is_for_people:
        from kbroker.cli.group.hints import summarize_list

        summarize_list(statuses.values(), session.commands)
    time_lag.explain_unchecked_groups(statuses.values(), is_asked=is_asked)
    # The groups of an unresponsive broker are missing from the table altogether, so report that as a failure.
    if not is_complete:
        raise Failure(
            f"the list is incomplete. Check the brokers with `{session.commands.line('cluster status')}`"
        )


def _members_and_lag(group: str, lags: Lags) -> Row:
    if group not in lags.found:
        return {"members": None, "lag": None, "unknown_partitions": None}
    described, progress = lags.found[group]
    lag, unknown = known_lag(row.lag for row in progress), count_unknown(progress)
    return {"members": len(described.members), "lag": lag, "unknown_partitions": unknown}


def _name_unknown_lags(lags: Lags) -> None:
    """Explain on stderr why the members and lag of some groups are unknown, with one line for each cause."""
    from kbroker.cli.advice.fixes import say

    by_cause: dict[str, list[str]] = defaultdict(list)
    for name, error in sorted(lags.errors.items()):
        by_cause[say(error)].append(name)
    for cause, (first, *others) in by_cause.items():
        groups = f"{first} and {counted(len(others), 'other group')}" if others else first
        click.echo(printable(f"members and lag of {groups} are unknown: {cause}"), err=True)


@group.command()
@click.argument(
    "groups",
    nargs=-1,
    required=True,
    metavar="GROUP...",
    shell_complete=complete_groups,
    callback=refuse_dashes,
)
@yes_option
@remote
async def delete(session: Session, groups: tuple[str, ...]) -> None:
    """Delete inactive groups and their committed offsets.

    kbroker usually keeps the offsets in its trash for a day. The command then shows how to restore them.

    \b
    Examples:
      kbroker group delete billing
    """
    from kbroker.cli.advice.fixes import say
    from kbroker.client.admin.groups import delete_group
    from kbroker.client.tasks import in_portions, or_error
    from kbroker.client.trash.undo import group_restores
    from kbroker.errors import KafkaError

    async with session.cluster() as cluster:
        if is_asking(yes=session.yes):
            refusals = await _ask_to_delete(session, cluster, groups)
        else:
            session.confirm(_deletion_question(groups))
            refusals = {}
        names = [name for name in groups if name not in refusals]
        results = await in_portions(lambda name: or_error(delete_group(cluster, name)), names)
        deleted = [name for name, error in zip(names, results, strict=True) if not error]
        restores = await group_restores(cluster, deleted, session.commands)
    failed = [f"{name}: {why}" for name, why in refusals.items()]
    for name, result in zip(names, results, strict=True):
        if isinstance(result, KafkaError):
            failed.append(f"{name}: {say(result)}")
    if deleted or session.json:
        session.done(f"deleted {', '.join(deleted)}", {"deleted": deleted})
    for undo in restores:
        click.echo(printable(f"to undo this, run: {undo}"), err=True)
    if failed:
        raise Failure(printable("; ".join(failed)))


async def _ask_to_delete(session: Session, cluster: Cluster, names: Sequence[str]) -> dict[str, str]:
    """Describe the groups that can be deleted, and ask. Return the reason for each group that must not be deleted."""
    from kbroker.cli.advice.fixes import say
    from kbroker.client.preview.deletions import GroupDeletion, plan_group_deletion
    from kbroker.client.tasks import each_result, or_error
    from kbroker.errors import KafkaError

    refusals: dict[str, str] = {}

    async def plan() -> dict[str, GroupDeletion]:
        plans, left = {}, [name for name in names if name not in refusals]
        async for name, found in each_result(lambda name: or_error(plan_group_deletion(cluster, name)), left):
            if isinstance(found, KafkaError):
                refusals[name] = say(found)
            else:
                plans[name] = found
        return plans

    session.settings.changes.require_writable()
    if shown := await plan():
        warn(warning for each in shown.values() for warning in each.warnings)
        session.confirm(_deletion_question(list(shown)))
        for name, present in (await plan()).items():
            if present.offsets != shown[name].offsets:
                refusals[name] = (
                    "the group has committed other offsets since the question, so it was not deleted"
                )
    return refusals


def _deletion_question(names: Sequence[str]) -> str:
    return f"delete {', '.join(names)} with all committed offsets?"
