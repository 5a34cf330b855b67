"""kafka-groups: list groups of all types."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence

from kbroker.cli.common import Failure
from kbroker.cli.kafka_tools.connecting import client_parser, run
from kbroker.cli.kafka_tools.flags import choose, given, one_of
from kbroker.cli.kafka_tools.tables import print_table
from kbroker.client.admin import groups
from kbroker.client.cluster import Cluster

TYPES = {name: name for name in ("classic", "consumer", "share", "streams")}
KINDS = ("--consumer", "--share", "--streams")  # none of these flags can be combined with another filter


def main(args: Sequence[str]) -> None:
    parser = client_parser("kafka-groups", "List groups of all types.")
    parser.switch("--list", help="print each group with its type and protocol")
    parser.flag("--group-type", metavar="TYPE", help=f"only groups of this type: {', '.join(TYPES)}")
    parser.flag("--protocol", help="only groups with this protocol type")
    parser.switch("--consumer", help="only consumer groups, including classic groups")
    parser.switch("--share", help="only share groups")
    parser.switch("--streams", help="only streams groups")
    flags = parser.read(args)
    one_of(flags, "--list")
    filters = given(flags, *KINDS, "--group-type", "--protocol")
    if len(filters) > 1 and filters[0] in KINDS:
        raise Failure(f"{filters[0]} cannot be combined with other filters. Remove {filters[1]}")
    if flags.group_type is not None:
        flags.group_type = choose("--group-type", flags.group_type.lower(), TYPES)
    run(flags, _list)


async def _list(cluster: Cluster, flags: Namespace) -> None:
    found = await groups.list_all_groups(cluster)
    kind = "share" if flags.share else "streams" if flags.streams else flags.group_type
    rows = [
        {"GROUP": each.group_id, "TYPE": each.group_type.capitalize(), "PROTOCOL": each.protocol_type}
        for each in found
        if kind in (None, each.group_type.lower())
        and flags.protocol in (None, each.protocol_type)
        and (not flags.consumer or groups.is_of_consumers(each))
    ]
    width = max([20, *(len(row["GROUP"]) for row in rows)])
    print_table({"GROUP": width, "TYPE": width, "PROTOCOL": 0}, rows)
