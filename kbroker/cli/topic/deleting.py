"""The steps of `kbroker topic delete`, and the purge that it shares with `topic delete-records`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.common import Failure, Session
from kbroker.cli.config import warn
from kbroker.cli.terminal.output import printable
from kbroker.cli.terminal.questions import is_asking
from kbroker.cli.trash.hints import print_undo
from kbroker.client.admin import backups, topic_changes
from kbroker.client.cluster import Cluster
from kbroker.client.errors import ApiMissing, ClientError, OutcomeUnknown, error_of
from kbroker.client.preview import deletions
from kbroker.client.preview.consequences import try_lookup
from kbroker.client.trash import purging, undo
from kbroker.client.trash.entries import NoTrash, trash_of
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import uuid_text
from kbroker.protocol.messages.metadata import MetadataResponseTopic

# How long a deletion waits for a restore point.
RESTORE_POINT_SECONDS = 5.0
_MISSING = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)

Errors = dict[str, KafkaError | None]


class Purge(NamedTuple):
    """A deleted topic, or with `starts` an existing topic's records below these offsets."""

    topic: MetadataResponseTopic  # as it was before the deletion
    starts: Sequence[int] = ()

    @property
    def id(self) -> UUID:
        """The topic id."""
        return UUID(bytes=bytes(self.topic.topic_id))

    def command(self, session: Session) -> str:
        """Return the command that makes this purge."""
        return session.commands.line(
            "trash purge", self.topic.name or "", options=("--id", uuid_text(self.id))
        )


async def run(session: Session, names: Sequence[str], *, if_exists: bool, purge: bool) -> None:
    """Delete topics, and print the result. Raises Failure if a topic was not deleted or not purged."""
    session.settings.changes.require_writable()
    names = list(dict.fromkeys(names))
    async with session.cluster() as cluster:
        errors: Errors = {}
        # A prompt and a purge both concern the very topics that were described. A script deletes by name.
        described = None
        if is_asking(yes=session.yes) or purge:
            described, errors = await _describe(session, cluster, names)
            names = [each.name or "" for each in described]
        forecast = undo.Forecast({}, []) if purge else await undo.forecast_topics(cluster, names)
        if names:
            warn(forecast.warnings)
            verb = "permanently delete" if purge else "delete"
            session.confirm(f"{verb} {', '.join(names)} and all records in {'them' if names[1:] else 'it'}?")
            if not (purge or forecast.is_disk_full) and (forecast.outlooks or forecast.warnings):
                await _try_restore_point(cluster)
            errors |= await _delete(session, cluster, names, described, purge=purge)
        deleted = [name for name, error in errors.items() if error is None]
        if deleted or session.json:
            session.done(f"deleted {', '.join(deleted)}", {"deleted": deleted})
        failed = [
            f"{name}: {say(error)}"
            for name, error in errors.items()
            if error is not None and not (if_exists and error.code in _MISSING)
        ]
        if purge:
            purges = {each.name or "": Purge(each) for each in described or ()}
            failed += await make_final(session, cluster, {name: purges[name] for name in deleted})
        else:
            print_undo(forecast, await undo.undo_topics(cluster, forecast, deleted, session.commands))
    if failed:
        raise Failure(printable("; ".join(failed)))


async def _describe(
    session: Session, cluster: Cluster, names: list[str]
) -> tuple[list[MetadataResponseTopic], Errors]:
    """Return the topics that can be deleted, and each name's obstacle or None. Tell a person what would be lost."""
    found = {each.name: each for each in (await cluster.metadata(names)).topics}
    errors = {name: error_of(found[name]) for name in names}
    if asks := is_asking(yes=session.yes):
        errors |= await deletions.check_topic_deletion(cluster, names)
    topics = [found[name] for name in names if errors[name] is None]
    if asks and topics:
        warn(await deletions.topic_deletion_warnings(cluster, topics))
    return topics, errors


async def _try_restore_point(cluster: Cluster) -> None:
    """Save the records that were written since the last restore point, if the user may. Never raises an error."""
    if not await try_lookup(cluster, backups.may_create_point(cluster), deletions.LOOKUP_SECONDS):
        return
    try:
        point = await backups.create_point(cluster, RESTORE_POINT_SECONDS)
    except (KafkaError, ClientError) as error:
        warn(
            [f"deleting without a new restore point, so the backup may miss the newest records: {say(error)}"]
        )
    else:
        click.echo(f"created restore point {point.number} before the deletion", err=True)


async def _delete(
    session: Session,
    cluster: Cluster,
    names: list[str],
    described: list[MetadataResponseTopic] | None,
    *,
    purge: bool,
) -> Errors:
    """Delete the topics. With `purge`, print the purge command of each topic whose outcome stays unknown."""
    if described is None:
        return await topic_changes.delete_topics(cluster, names)
    doubtful = described
    try:
        errors = await topic_changes.delete_described_topics(cluster, described)
        doubtful = [each for each in described if isinstance(errors[each.name or ""], OutcomeUnknown)]
        return errors
    finally:
        if purge and doubtful:
            _print_purges(
                session, "if the deletion has taken effect, purge it with", list(map(Purge, doubtful))
            )


async def make_final(session: Session, cluster: Cluster, purges: Mapping[str, Purge]) -> list[str]:
    """Purge deletions by topic name, and print what remains. Return the reasons for which the command must fail."""
    if not purges:
        return []
    left, errors = list(purges.values()), []
    try:
        results = await purging.purge(cluster, {each.id: each.starts for each in left})
        left = [each for each in left if results[each.id] is not None]
        errors = [say(error) for error in results.values() if error is not None]
    except ApiMissing:  # the trash keeps nothing while any broker is without one
        left = []
    except (KafkaError, ClientError) as error:
        errors = [say(error)]
    finally:
        if left:
            _print_purges(session, "to finish the purge, run", left)
    if left:
        topics = deletions.named("topic", [each.topic.name or "" for each in left])
        return [f"the deletion succeeded, but the purge of {topics} did not: {errors[0]}"]
    click.echo("this deletion is final, and is not in the trash", err=True)
    remains = await try_lookup(cluster, _remains(session, cluster, purges), cluster.short_wait_seconds)
    for sentence in ["warning: could not check where other copies remain"] if remains is None else remains:
        click.echo(printable(sentence), err=True)
    return []


async def _remains(session: Session, cluster: Cluster, purges: Mapping[str, Purge]) -> list[str]:
    replicas = {
        node for each in purges.values() for part in each.topic.partitions for node in part.replica_nodes
    }
    sentences = await purging.remains(
        cluster,
        has_records=any(each.starts for each in purges.values()),
        absent=sorted(replicas - cluster.brokers.keys()),
    )
    try:
        by_name = (await trash_of(cluster, list(purges))).entries
    except NoTrash:
        return sentences
    # An entry stays after its restore. It is not purged unasked, because it may also be the only copy of another topic.
    if earlier := [
        name
        for name, entries in by_name.items()
        if any(each.is_restorable and each.id != purges[name].id for each in entries)
    ]:
        sentences.append(
            f"warning: the trash still has an earlier deletion of {deletions.named('topic', earlier)}, which may "
            f"have the same records. Remove it with `{session.commands.line('trash purge', *earlier)}`"
        )
    return sentences


def _print_purges(session: Session, words: str, purges: Sequence[Purge]) -> None:
    click.echo(f"{words}:", err=True)
    for each in purges:
        click.echo(f"    {printable(each.command(session))}", err=True)
