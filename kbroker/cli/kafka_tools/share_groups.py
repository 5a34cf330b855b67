"""kafka-share-groups lists, describes and deletes share groups, and resets and deletes their start offsets.

Like Kafka's tool, it prints a broker error as "Error: ..." on stdout.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence

from kbroker.cli.advice.fixes import say
from kbroker.cli.common import Failure
from kbroker.cli.kafka_tools import group_offsets
from kbroker.cli.kafka_tools.connecting import client_parser, run
from kbroker.cli.kafka_tools.consumer_groups import (
    Row,
    assignment_text,
    check_flags,
    coordinator_text,
    delete_groups,
)
from kbroker.cli.kafka_tools.flags import Parser, choose, number, one_of, warn
from kbroker.cli.kafka_tools.tables import print_table
from kbroker.cli.terminal.output import printable
from kbroker.client.admin import groups, share_offsets
from kbroker.client.admin.group_kinds import SHARE, Description
from kbroker.client.cluster import Cluster
from kbroker.client.tasks import each_result, in_portions
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.groups import ListedGroup

STATES = {name.lower(): name for name in ("Stable", "Empty", "Dead")}

# Each table maps a column heading to the column's minimum width. The epoch columns are printed only with --verbose.
OFFSET_COLUMNS = {"GROUP": 15, "TOPIC": 15, "PARTITION": 10, "LEADER-EPOCH": 13, "START-OFFSET": 13, "LAG": 0}
MEMBER_COLUMNS = {
    "GROUP": 15,
    "CONSUMER-ID": 15,
    "HOST": 15,
    "CLIENT-ID": 15,
    "#PARTITIONS": 12,
    "MEMBER-EPOCH": 13,
    "ASSIGNMENT": 0,
}
STATE_COLUMNS = {
    "GROUP": 15,
    "COORDINATOR (ID)": 25,
    "STATE": 15,
    "GROUP-EPOCH": 12,
    "ASSIGNMENT-EPOCH": 17,
    "#MEMBERS": 0,
}


def main(args: Sequence[str]) -> None:
    actions = {
        "--list": _list,
        "--describe": _describe,
        "--delete": _delete,
        "--reset-offsets": _reset,
        "--delete-offsets": _delete_offsets,
    }
    flags = _parser().read(args)
    action = one_of(flags, *actions)
    check_flags(flags, action, ("--state",))

    async def act(cluster: Cluster, flags: Namespace) -> None:
        try:
            if flags.all_groups:
                flags.group = [each.group_id for each in await _share_groups(cluster)]
            await actions[action](cluster, flags)
        except KafkaError as error:
            print(f"\nError: Executing share group command failed due to {printable(say(error))}")
            raise Failure("the command has failed") from None

    run(flags, act, wait_ms=flags.timeout)


def _parser() -> Parser:
    parser = client_parser(
        "kafka-share-groups", "List, describe and delete share groups, and reset their offsets."
    )
    parser.switch("--list", help="print the names of share groups")
    parser.switch("--describe", help="print start offsets and lag")
    parser.switch("--delete", help="delete groups without members")
    parser.flag("--group", action="append", default=[], help="repeatable")
    parser.switch("--all-groups", help="apply to all groups, instead of --group")
    parser.switch("--offsets", help="describe offsets (default)")
    parser.switch("--members", help="describe members")
    parser.flag(
        "--state",
        nargs="?",
        const="",
        help="with --describe, show the group state. With --list, filter by these states",
    )
    parser.switch("--verbose", help="describe epochs too")
    parser.flag("--timeout", type=number(0), metavar="MS", help="the maximum time to wait for a broker")
    group_offsets.declare(parser)
    return parser


async def _share_groups(cluster: Cluster) -> list[ListedGroup]:
    return [each for each in await groups.list_all_groups(cluster) if each.group_type.lower() == SHARE]


async def _share_group(cluster: Cluster, name: str) -> Description:
    group = await groups.describe_group(cluster, name)
    if group.kind != SHARE:
        raise KafkaError(
            ErrorCode.GROUP_ID_NOT_FOUND, f"group {name!r} is not a share group. Use kafka-consumer-groups"
        )
    return group


async def _list(cluster: Cluster, flags: Namespace) -> None:
    found = await _share_groups(cluster)
    if flags.state is None:
        for each in found:
            print(printable(each.group_id))
        return
    wanted = {choose("--state", word.strip(), STATES) for word in flags.state.lower().split(",") if word}
    rows = [{"GROUP": each.group_id, "STATE": each.group_state} for each in found]
    print_table({"GROUP": 15, "STATE": 0}, [row for row in rows if not wanted or row["STATE"] in wanted])


async def _describe(cluster: Cluster, flags: Namespace) -> None:
    views = {
        "--offsets": (OFFSET_COLUMNS, _offset_rows, "no offset information"),
        "--members": (MEMBER_COLUMNS, _member_rows, "no members"),
        "--state": (STATE_COLUMNS, _state_rows, ""),
    }
    columns, rows_of, nothing = views[one_of(flags, *views, default="--offsets")]
    shown = {name: width for name, width in columns.items() if flags.verbose or not name.endswith("-EPOCH")}

    async def describe(name: str) -> list[Row]:
        return [{"GROUP": name, **row} for row in await rows_of(cluster, await _share_group(cluster, name))]

    async for name, rows in each_result(describe, sorted(set(flags.group))):
        if rows:
            print()
            print_table(shown, rows)
        else:
            warn(f"Share group '{name}' has {nothing}.")


async def _offset_rows(cluster: Cluster, group: Description) -> list[Row]:
    starts = await share_offsets.start_offsets(cluster, group.group_id)
    return [
        {
            "TOPIC": topic,
            "PARTITION": partition,
            "LEADER-EPOCH": None if start.offset is None else start.leader_epoch,
            "START-OFFSET": start.offset,
            "LAG": start.lag,
        }
        for (topic, partition), start in sorted(starts.items())
    ]


async def _member_rows(cluster: Cluster, group: Description) -> list[Row]:
    return [
        {
            "CONSUMER-ID": member.member_id,
            "HOST": member.client_host,
            "CLIENT-ID": member.client_id,
            "#PARTITIONS": len(member.assigned),
            "MEMBER-EPOCH": member.epoch,
            "ASSIGNMENT": assignment_text(member.assigned) or None,
        }
        for member in group.members
    ]


async def _state_rows(cluster: Cluster, group: Description) -> list[Row]:
    return [
        {
            "COORDINATOR (ID)": await coordinator_text(cluster, group.group_id),
            "STATE": group.group_state,
            "GROUP-EPOCH": group.epoch,
            "ASSIGNMENT-EPOCH": group.target_epoch,
            "#MEMBERS": len(group.members),
        }
    ]


async def _delete(cluster: Cluster, flags: Namespace) -> None:
    await in_portions(lambda name: _share_group(cluster, name), flags.group)
    await delete_groups(cluster, flags, SHARE)


async def _reset(cluster: Cluster, flags: Namespace) -> None:
    await group_offsets.reset(cluster, flags, share_offsets.set_start_offsets)


async def _delete_offsets(cluster: Cluster, flags: Namespace) -> None:
    async for _, errors in each_result(
        lambda group: share_offsets.delete_start_offsets(cluster, group, flags.topic), flags.group
    ):
        rows = [
            {"TOPIC": topic, "STATUS": f"Error: {say(error)}" if error else "Successful"}
            for topic, error in sorted(errors.items())
        ]
        print()
        print_table({"TOPIC": 15, "STATUS": 0}, rows)
