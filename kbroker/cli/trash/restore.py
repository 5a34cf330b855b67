"""The steps of `kbroker trash restore`, and its output. Each step can be repeated after an interruption.

A restore checks all that it can before it changes anything: the permissions, the ACLs of the new name, the copies, the
saved offsets and the disk space. It then creates a locked topic, commits the groups' offsets, fills it and unlocks it.
Unless --allow-partial was passed, a topic is unlocked only if it is complete. The entry stays in the trash.

Several topics are restored one after another. A group's running reset fails while the group reads a second locked topic.
But the age of their records is checked first, and if one topic would mostly expire again, none is restored.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple
from uuid import UUID

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.common import Failure, Session
from kbroker.cli.restore import expiry, rights
from kbroker.cli.restore import offsets as group_offsets
from kbroker.cli.restore import target as targets
from kbroker.cli.restore.goal import Goal, notice
from kbroker.cli.terminal.output import printable
from kbroker.cli.terminal.questions import Question
from kbroker.cli.trash import choice, copying, sampling
from kbroker.cli.trash.copying import Copied, Missing
from kbroker.cli.trash.exposure import require_same_protection
from kbroker.cli.trash.interim import Interims, Moved
from kbroker.client.admin.log_dirs import disk_use
from kbroker.client.cluster import Cluster
from kbroker.client.commands import ClusterCommands
from kbroker.client.monitoring.health import some
from kbroker.client.producing.topic_writer import TopicWriter
from kbroker.client.tasks import in_portions
from kbroker.client.trash.deletions import restore_command
from kbroker.client.trash.entries import Entry, Trash, trash_of
from kbroker.client.trash.offsets import SavedOffsets, saved_offsets
from kbroker.cluster.names import restored_name
from kbroker.config.topic_state import trash_mark, trashed_id
from kbroker.config.topics import RETENTION_SUSPENDED
from kbroker.errors import KafkaError
from kbroker.model import uuid_text
from kbroker.security.acls import Operation
from kbroker.text.sizes import counted, size_text
from kbroker.text.times import time_text

_NO_OFFSETS = SavedOffsets({}, {}, [])


class Options(NamedTuple):
    """The command-line options of `kbroker trash restore`."""

    entry_id: UUID | None
    target: str | None
    offsets: bool
    replace: bool
    allow_partial: bool
    suspend_retention: bool

    def command(self, commands: ClusterCommands, names: list[str]) -> str:
        """Return the command line that restores the topics `names` with these options."""
        flags = {
            "--no-offsets": not self.offsets,
            "--replace": self.replace,
            "--allow-partial": self.allow_partial,
            "--suspend-retention": self.suspend_retention,
        }
        words = [*(("--as", self.target) if self.target else ()), *filter(flags.get, flags)]
        return restore_command(commands, *names, topic_id=self.entry_id, options=words)


async def run(session: Session, names: list[str], options: Options) -> None:
    """Restore topics, and print each result. A topic that fails does not keep the others from being restored."""
    results: list[dict[str, Any]] = []
    failed: list[str] = []

    @contextmanager
    def attempt(name: str) -> Iterator[None]:
        try:
            yield
        except (Failure, KafkaError) as error:
            if len(names) == 1:
                raise
            failed.append(name)
            text = error.format_message() if isinstance(error, Failure) else printable(say(error))
            click.echo(f"{printable(name)} is not restored: {text}", err=True)

    async with session.cluster() as cluster:
        trash = await trash_of(cluster, names)
        deleted = [each.id for name in names for each in trash.entries[name] if each.is_deleted]
        saved = await saved_offsets(cluster, deleted) if options.offsets and deleted else {}
        ready, expiring = {}, {}
        for name in names:
            with attempt(name):
                restore = await _prepared(session, cluster, trash, saved, name, options)
                if problem := await restore.expiry_problem():
                    expiring[name] = problem
                else:
                    ready[name] = restore
        if expiring:
            raise _expiry_refusal(expiring, list(ready), options, session.commands)
        try:
            for name, restore in ready.items():
                with attempt(name):
                    lines, result = await restore.run(replace=options.replace)
                    results.append(result)
                    if not session.json:
                        session.done(lines, None)
        finally:
            if session.json and results:
                session.document({"topics": results})
    if any(each["changed"] and each["kind"] == "topic" for each in results):
        notice(
            "the trash does not keep the state of share groups, or any ACLs, users and schemas that were deleted "
            "with a topic"
        )
    if failed:
        raise Failure(f"{len(failed):,} of {len(names):,} topics were not restored: {some(failed)}")


def _expiry_refusal(
    problems: dict[str, str], others: list[str], options: Options, commands: ClusterCommands
) -> Failure:
    """Return the error for the topics in `problems`. Its advice does not suspend the retention of the `others`."""
    first, *further = problems
    lines = [f"{problems[first]}. Nothing was changed."]
    if further:
        lines.append(f"  The records of {some(further)} would mostly expire too.")
    lines += [
        "  To keep the records, restore them with retention suspended:",
        f"    {options._replace(suspend_retention=True).command(commands, list(problems))}",
    ]
    if others:
        lines += ["  To restore the other topics:", f"    {options.command(commands, others)}"]
    return Failure("\n".join(lines))


async def _prepared(
    session: Session,
    cluster: Cluster,
    trash: Trash,
    saved: dict[UUID, SavedOffsets],
    topic: str,
    options: Options,
) -> _Restore:
    """Choose a topic's entry, and check the permissions for its restore. Changes nothing."""

    def goal_of(target: str, *, offsets: bool) -> Goal:
        return Goal(
            topic=topic,
            target=target,
            offsets=offsets,
            suspend_retention=options.suspend_retention,
            allow_partial=options.allow_partial,
            commands=session.commands,
            user=session.settings.sasl.user if session.settings.sasl else "",
        )

    if not trash.entries[topic]:
        # The ACLs may hide the topic.
        await rights.require_for_start(cluster, goal_of(options.target or topic, offsets=True), source=topic)
    entry = await choice.chosen(cluster, topic, trash.entries[topic], options.entry_id, options.target)
    goal = goal_of(options.target or choice.default_name(entry), offsets=options.offsets and entry.is_deleted)
    if goal.target == entry.name and not entry.is_deleted:
        raise Failure(
            f"{entry.name} exists, so its deleted records can be restored only as a copy. Omit --as, or pass "
            "another name"
        )
    offsets = saved.get(entry.id, _NO_OFFSETS)
    await rights.require_for_start(cluster, goal, groups=offsets.groups, source=entry.name)
    return _Restore(session, cluster, trash, entry, offsets, goal)


class _Restore:
    """Runs the steps of one topic's restore, once its entry has been chosen."""

    def __init__(
        self, session: Session, cluster: Cluster, trash: Trash, entry: Entry, saved: SavedOffsets, goal: Goal
    ) -> None:
        self._session = session
        self._cluster = cluster
        self._trash = trash
        # Under its own name, a topic comes back as it was. Records that it had deleted before return only in a copy.
        self._entry = entry.without_early_records() if goal.target == entry.name else entry
        self._early_offsets = sum(each.log_start - each.start for each in entry.parts)
        self._saved = saved
        self._goal = goal
        self._interims = Interims(cluster, goal, len(entry.parts))

    @property
    def _suspends_retention(self) -> bool:
        # Without the topic's own retention, the default retention might delete its records.
        return self._goal.suspend_retention or self._entry.has_early_records or self._entry.configs is None

    async def expiry_problem(self) -> str | None:
        """Return why the restore must be refused, if its records would mostly expire again. Changes nothing."""
        cluster, entry, name = self._cluster, self._entry, self._goal.target
        if self._suspends_retention:
            return None
        there = await targets.find(cluster, name)
        if self._is_resumed(there):
            return None
        configs = await expiry.predicted_configs(cluster, name, entry.configs or {}, exists=there is not None)
        is_expiring = expiry.expired_before_ms(configs) and await sampling.has_mostly_expired(
            cluster, entry, configs
        )
        if not is_expiring or await choice.is_restored(cluster, entry, there):
            return None
        return expiry.problem(entry.name, configs)

    def _is_resumed(self, there: TopicWriter | None) -> bool:
        return there is not None and trashed_id(there.mark) == self._entry.id

    async def run(self, *, replace: bool) -> tuple[list[str], dict[str, Any]]:
        """Restore the topic, and return the result as lines and as a JSON document."""
        cluster, entry, goal = self._cluster, self._entry, self._goal
        there = await targets.find(cluster, goal.target)
        if await choice.is_restored(cluster, entry, there):
            said = f"{goal.target} has the records from the trash already: nothing is changed, and no offsets are set"
            return [said], {"topic": goal.target, "changed": False}
        is_resumed = self._is_resumed(there)
        await require_same_protection(cluster, entry.name, goal.target)
        known = self._missing_in_advance(is_resumed=is_resumed)
        if there is None or is_resumed:
            self._recall_replaced()
        if there is None or not is_resumed:
            there = await self._create(there, replace=replace)
        else:
            self._announce("resuming the restore of")
        with targets.filling(goal):
            # Commit before the copy. A consumer that finds the topic without offsets keeps asking for the end offset, and
            # librdkafka may still apply the answer after the reset.
            await in_portions(self._commit, list(self._saved.groups))
            moved = await self._interims.unlock()
            if self._suspends_retention:
                await targets.alter(cluster, goal.target, {RETENTION_SUSPENDED: "true"})
            copied = await copying.copy(cluster, entry, there, goal)
            if goal.target == entry.name:
                epochs = (each.epoch for each in self._trash.entries[entry.name])
                await targets.raise_epochs(cluster, copied.target, max(epochs) + 1)
            configs = await targets.configs_of(cluster, goal.target)
            await copied.target.open_to_clients(cluster)
        # The leaders have named the lost ranges again, so keep only the other findings.
        missing = [each for each in known if each.last is None] + copied.missing + self._interims.missing
        return self._lines(copied, missing, moved, configs), self._document(copied, missing, moved, configs)

    def _announce(self, verb: str) -> None:
        entry = self._entry
        notice(
            f"{verb} {'' if entry.is_deleted else 'the records of '}{entry.name} ({uuid_text(entry.id)}), deleted at "
            f"{time_text(entry.deleted_ms)}: {counted(len(entry.parts), 'partition')}, {size_text(entry.size_bytes)}"
        )

    def _missing_in_advance(self, *, is_resumed: bool) -> list[Missing]:
        """Return what is known to be missing before the copy. Raises Failure unless the user accepts that."""
        entry, goal = self._entry, self._goal
        missing, cures = copying.known_gaps(entry, is_resumed=is_resumed), [copying.cure_for(entry)]
        if entry.configs is None:
            text = (
                f"the configs are missing, because you are not authorized to describe those of {entry.name}"
            )
            missing.append(Missing("configs", text))
            grant = rights.command_to_grant(goal, Operation.DESCRIBE_CONFIGS, entry.name)
            cures.append(
                f"For the configs, ask an administrator to {goal.commands.administrator_steps} `{grant}`."
            )
        if self._saved.missing:
            missing += [
                Missing("offsets", f"group offsets may be missing: {why}") for why in self._saved.missing
            ]
            cures.append("To restore the topic without any group offsets, pass --no-offsets.")
        copying.accept(missing, goal, " ".join(filter(None, cures)))
        return missing

    def _recall_replaced(self) -> None:
        """Find the topics that an interrupted run of this restore has replaced."""
        entry = self._entry
        for each in self._trash.entries[entry.name] if self._goal.target == entry.name else ():
            if choice.was_replaced(each) and each.deleted_ms > entry.deleted_ms and each.offsets:
                self._interims.add(each.without_early_records())

    async def _create(self, there: TopicWriter | None, *, replace: bool) -> TopicWriter:
        cluster, entry, goal = self._cluster, self._entry, self._goal
        # Only the original name is worth replacing a topic for. Any other name can be chosen differently.
        may_replace = replace and goal.target == entry.name
        if there is not None and not there.mark and any(ends := await targets.ends_of(cluster, there)):
            if not may_replace:
                raise await self._refusal(there, ends)
            await self._interims.check(there)
        mark = trash_mark(entry.id, may_drop_source=await self._needs_space_of_source())
        self._announce("restoring")
        blueprint = copying.blueprint_of(entry, goal.target, mark)
        return await targets.create(
            cluster, blueprint, goal, self._refusal, self._interims.save if may_replace else None
        )

    async def _refusal(self, there: TopicWriter, ends: list[int]) -> Failure:
        entry, goal = self._entry, self._goal
        flags = [
            *["--no-offsets"] * (entry.is_deleted and not goal.offsets),
            *["--allow-partial"] * goal.allow_partial,
            *["--suspend-retention"] * goal.suspend_retention,
        ]

        def command(*options: str) -> str:
            return f"    {restore_command(goal.commands, entry.name, topic_id=entry.id, options=[*options, *flags])}"

        beside = restored_name(entry.name, 0 if there.name == entry.name else entry.deleted_ms // 1000)
        lines = [f"the topic {there.name} exists and has been written to. Nothing was changed."]
        if len(ends) >= len(entry.parts) and all(
            end >= part.end for end, part in zip(ends, entry.parts, strict=False)
        ):
            lines.append("  If you have already restored this topic, nothing is left to do.")
        if there.name == entry.name:
            lines += [
                "  To move its records to an interim topic, and restore the deleted topic in its place:"
            ]
            lines.append(command("--replace"))
        return Failure("\n".join([*lines, "  To restore under another name:", command("--as", beside)]))

    async def _needs_space_of_source(self) -> bool:
        """Return whether a broker must drop the copied segments from its trash, once the user has agreed to that.

        Raises Failure if the topic does not fit even then.
        """
        entry, room = self._entry, self._trash.room_bytes
        sizes = [each.size_bytes for each in entry.parts]
        if not entry.is_deleted:
            indexes = list(range(len(sizes)))
            disks = (await disk_use(self._cluster, or_nothing=True, topics={entry.name: indexes})).values()
            for at in indexes:
                sizes[at] += max((each.sizes.get((entry.name, at), 0) for each in disks), default=0)
        needed: Counter[int] = Counter()
        freed: Counter[int] = Counter()
        for part, size in zip(entry.parts, sizes, strict=True):
            needed.update({node: size for node in part.replicas if node in room})
            freed.update({each.broker: each.size_bytes for each in part.copies if entry.is_deleted})
        short = [node for node in sorted(needed) if needed[node] > room[node]]
        for node in short:
            if needed[node] > room[node] + freed[node]:
                raise Failure(
                    f"{self._goal.target} needs {size_text(needed[node])} on broker {node}, which has room for "
                    f"{size_text(room[node] + freed[node])}. Nothing was changed. Free disk space there, and run the "
                    "command again"
                )
        if short:
            self._session.confirm(
                f"remove each segment of {entry.name} from the trash once it is copied, because broker {short[0]} has "
                "no room for both, so that this restore cannot be repeated?",
                Question.ALWAYS,
            )
        for node, size in needed.items():  # the next topic of this command has less room
            room[node] = max(room[node] - size, 0)
        return bool(short)

    async def _commit(self, group: str) -> None:
        saved, parts = self._saved.groups[group], self._entry.parts
        await group_offsets.commit(
            self._cluster,
            group,
            self._goal.target,
            group_offsets.capped(
                {at: each.offset for at, each in saved.items()}, [each.end for each in parts]
            ),
            {at: each.metadata for at, each in saved.items()},
            starts=[each.log_start for each in parts],
            alternative="Alternatively, pass --no-offsets",
        )

    def _lines(
        self, copied: Copied, missing: list[Missing], moved: list[Moved], configs: dict[str, str]
    ) -> list[str]:
        entry, goal, name = self._entry, self._goal, self._goal.target
        count = counted(sum(copied.ends) - sum(copied.starts), "offset")
        lines = [f"restored {name} with {count} in {counted(len(entry.parts), 'partition')}"]
        if entry.is_deleted and entry.has_early_records:
            lines[0] += f", including {counted(self._early_offsets, 'offset')} that it had deleted early"
        if missing:
            lines += [f"{name} is incomplete:", *(f"  {each.text}" for each in missing)]
        if not entry.is_deleted:
            lines.append(
                f"{name} has the deleted records of {entry.name}, and also those that {entry.name} still has"
            )
        if goal.offsets:
            lines.append(f"groups with restored offsets: {', '.join(sorted(self._saved.groups)) or 'none'}")
        for group, offsets in sorted(self._saved.undecided.items()):
            listed = ", ".join(f"{offset} in partition {at}" for at, offset in sorted(offsets.items()))
            lines.append(
                f"group {group} has its offsets from before a transaction that was open, and that had sent {listed}"
            )
        if configs.get(RETENTION_SUSPENDED) == "true":
            lines.append(targets.suspension_line(goal))
            if entry.has_early_records:
                lines.append(
                    f"before that, correct the retention of {name}, or the records are deleted again"
                )
        elif copied.oldest_ms is not None and copied.oldest_ms < expiry.expired_before_ms(configs):
            lines.append(expiry.warning("some records", configs, goal))
        if self._early_offsets and not entry.has_early_records:
            options = ("--as", restored_name(name), "--no-offsets")
            lines += [
                f"the trash also has {counted(self._early_offsets, 'offset')} that {name} had deleted early. To restore "
                "them in a copy, run:",
                f"    {restore_command(goal.commands, name, topic_id=entry.id, options=options)}",
            ]
        for each in moved:
            lines += [
                f"the records that were written after the deletion are now in {each.name} "
                f"({counted(each.offsets, 'offset')}), and consumers may not have read them. To send them to {name} "
                f"again, run this command once, and then delete {each.name}:",
                f"    {each.command}",
            ]
        return lines

    def _document(
        self, copied: Copied, missing: list[Missing], moved: list[Moved], configs: dict[str, str]
    ) -> dict[str, Any]:
        return {
            "topic": copied.target.name,
            "changed": True,
            "kind": "topic" if self._entry.is_deleted else "records",
            "topic_id": uuid_text(copied.target.id),
            "former_topic_id": uuid_text(self._entry.id),
            "partitions": [
                {"partition": at, "start": start, "end": end}
                for at, (start, end) in enumerate(zip(copied.starts, copied.ends, strict=True))
            ],
            "groups": sorted(self._saved.groups),
            "undecided_offsets": self._saved.undecided,
            "missing": [each._asdict() for each in missing],
            "moved": [
                {"topic": each.name, "offsets": each.offsets, "command": each.command} for each in moved
            ],
            "retention_suspended": configs.get(RETENTION_SUSPENDED) == "true",
        }
