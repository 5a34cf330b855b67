"""The subcommands `kbroker trash list`, `restore` and `purge`. Their implementations are imported lazily."""

from __future__ import annotations

from uuid import UUID

import click

from kbroker.cli.common import Session, name_silent_brokers, refuse_dashes, remote, yes_option
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import NUMBER, SIZE, Column, Table, prints
from kbroker.cluster.names import check_topic_name
from kbroker.errors import KafkaError
from kbroker.model import uuid_of, uuid_text

ENTRIES = Table(
    "One row for each deleted topic, and for each topic whose records were deleted early, newest first. "
    "The deleted groups follow.",
    Column("topic", "name", "The topic's name, or the group id."),
    Column("kind", "deleted", "`topic`, `records` or `group`."),
    Column("time", "at", "When the topic, the group or the first records were deleted."),
    Column("until", "kept until", "When the entry expires. A filling disk removes it earlier."),
    Column("offsets", "offsets", "The number of deleted offsets, or of a group's committed offsets.", NUMBER),
    Column("bytes", "size", "The size in the trash, counting each partition once.", SIZE),
    Column("missing", "incomplete", "The partitions of which the running brokers have no complete copy."),
    Column("id", "id", "The entry's id, for --id. For a topic, this is its topic id."),
)


def _complete_entries(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    from kbroker.cli.completion import trashed_topics_of

    return trashed_topics_of(ctx.params, incomplete)


def _entry_id(ctx: click.Context, param: click.Parameter, text: str | None) -> UUID | None:
    try:
        return None if text is None else uuid_of(text)
    except ValueError:
        raise click.BadParameter("expected an id as shown by `kbroker trash list`") from None


def _new_name(ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    try:
        if name is not None:
            check_topic_name(name)
    except KafkaError as error:
        raise click.BadParameter(error.message or "") from None
    return name


def _require_one(topics: tuple[str, ...], option: str, value: object) -> None:
    if value is not None and len(set(topics)) > 1:
        raise click.UsageError(f"{option} can be used with only one name")


topics_argument = click.argument(
    "topics",
    nargs=-1,
    required=True,
    metavar="TOPIC...",
    shell_complete=_complete_entries,
    callback=refuse_dashes,
)
id_option = click.option(
    "--id", "entry_id", metavar="ID", callback=_entry_id, help="Choose between entries with the same name."
)
group_option = click.option(
    "--group", "of_groups", is_flag=True, help="The names are deleted groups, and not topics."
)


@click.group(cls=Group)
def trash() -> None:
    """List, restore and purge deleted topics, records and groups.

    Brokers usually keep a deleted topic for a day, and also the records that a topic has deleted early. A filling disk
    empties the trash, so it does not replace a backup. docs/deleted-topic.md has the steps.
    """


@trash.command("list")
@prints(ENTRIES)
@remote
async def list_(session: Session) -> None:
    """List what can be restored.

    \b
    Examples:
      kbroker trash list
    """
    from kbroker.client.trash.listing import trash_rows
    from kbroker.text.times import time_text

    async with session.cluster() as cluster:
        found = await trash_rows(cluster)
        name_silent_brokers(cluster)
    rows = (
        {
            "topic": each.name,
            "kind": each.kind,
            "time": time_text(each.deleted_ms),
            "until": time_text(each.until_ms) if each.until_ms else None,
            "offsets": each.offsets,
            "bytes": each.size_bytes,
            "missing": each.incomplete,
            "id": uuid_text(each.id),
        }
        for each in found
    )
    session.show(ENTRIES, rows)


@trash.command()
@topics_argument
@group_option
@id_option
@click.option(
    "--as",
    "target",
    metavar="NAME",
    callback=_new_name,
    help="Restore under this name [default: TOPIC, or TOPIC-restored for the records of an existing topic].",
)
@click.option(
    "--replace",
    is_flag=True,
    help="If TOPIC exists again and has records, move those records to TOPIC-interim first. With --group, "
    "overwrite the offsets of a group that exists again.",
)
@click.option("--no-offsets", is_flag=True, help="Do not restore the groups' committed offsets.")
@click.option(
    "--allow-partial",
    is_flag=True,
    help="Finish even if records, configs or offsets are missing, and name what is missing.",
)
@click.option(
    "--suspend-retention",
    is_flag=True,
    help="Suspend retention on the restored topic, so that old records are kept. Required if most records "
    "have expired.",
)
@yes_option
@remote
async def restore(
    session: Session,
    topics: tuple[str, ...],
    entry_id: UUID | None,
    target: str | None,
    no_offsets: bool,
    of_groups: bool,
    **flags: bool,
) -> None:
    """Restore deleted topics, or copy topics with the records that they deleted early.

    A deleted topic comes back with its offsets, its configs and its groups' offsets, and its clients can keep running.
    After an interruption, run the same command again. The trash does not keep tiered topics, internal topics, compacted
    values or the state of share groups.

    \b
    Examples:
      kbroker trash restore orders payments
      kbroker trash restore orders --replace
      kbroker trash restore orders --as orders-old --no-offsets
      kbroker trash restore --group billing
    """
    _require_one(topics, "--id", entry_id)
    _require_one(topics, "--as", target)
    names = list(dict.fromkeys(topics))
    if of_groups:
        from kbroker.cli.trash import groups

        if target or no_offsets or flags["suspend_retention"]:
            raise click.UsageError("--as, --no-offsets and --suspend-retention cannot be used with --group")
        await groups.restore(
            session, names, entry_id, replace=flags["replace"], allow_partial=flags["allow_partial"]
        )
    else:
        from kbroker.cli.trash.restore import Options, run

        await run(session, names, Options(entry_id, target, not no_offsets, **flags))


@trash.command()
@topics_argument
@group_option
@id_option
@yes_option
@remote
async def purge(session: Session, topics: tuple[str, ...], entry_id: UUID | None, of_groups: bool) -> None:
    """Remove deleted topics, records or groups from the trash, so that they cannot be restored.

    The records that an existing topic still has are not affected. A broker that is not running removes its copy when it
    starts.

    \b
    Examples:
      kbroker trash purge orders
      kbroker trash purge --group billing
    """
    from kbroker.cli.trash import groups
    from kbroker.cli.trash.purge import run

    _require_one(topics, "--id", entry_id)
    await (groups.purge if of_groups else run)(session, list(dict.fromkeys(topics)), entry_id)
