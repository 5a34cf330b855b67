"""A random run with the trash: operators delete topics and records, and restore or purge them with the real commands."""

from __future__ import annotations

import asyncio
import itertools
import re
import traceback
from collections.abc import Callable
from random import Random
from typing import Any

from kbroker.cli.trash import purge, restore
from kbroker.cluster.names import restored_name
from kbroker.config.topic_state import RESTORE_SOURCE
from kbroker.errors import KafkaError
from kbroker.protocol.messages.trash import ReadTrashRequest
from tests.sim.checks.cluster_log import checking_raft_messages
from tests.sim.client import EARLIEST
from tests.sim.cluster import SimCluster
from tests.sim.commands import Command, Subcommand, running_commands
from tests.sim.faults.kinds import GROUPS as FAULT_GROUPS
from tests.sim.faults.schedule import lone_fault, overlapping_faults
from tests.sim.kept_topics import files_with
from tests.sim.runs.run import HEAL_SECONDS_MAX, Outcome, until_settled
from tests.sim.runs.trash_topics import CONFIG, GROUPS, PARTITIONS, Doomed, TrashStage
from tests.sim.transactional import read_committed
from tests.sim.world.scheduler import require

FAULT_SECONDS = 6.0
OPERATORS = 2
SHAPES = [(3, 3), (3, 3), (3, 3), (4, 3)]
OPTIONS = {
    "broker.session.timeout.ms": "2000",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "1",
    "log.initial.task.delay.ms": "500",
    "log.flush.offset.checkpoint.interval.ms": "2000",
    "log.retention.check.interval.ms": "500",
    "kbroker.scrub.interval.ms": "3000",
    "kbroker.scrub.bytes.per.second": "100000000",
}
KINDS = tuple(
    kind
    for group, kinds in FAULT_GROUPS.items()
    for kind in kinds
    if group != "voters" and kind not in ("missed tombstone", "new address")
)
# A broker may lose its trash through these faults.
HARMFUL = (
    *FAULT_GROUPS["losses"],
    *FAULT_GROUPS["damage"],
    *("failing fsync", "failing write", "full disk", "0 bytes free", "power cut after a failed fsync"),
)
# A restore of two partitions sends about this many requests.
REQUESTS_MAX = 70
# The longest time for which a running broker keeps purged files.
PURGE_SECONDS = 5.0
WORK = [
    "deleted topics restored",
    "deletions without all replicas in sync",
    "restores under the original name",
    "restores after DeleteRecords",
    "restores after a shortened retention",
    "copies of existing topics",
    "restores under faults",
    "restores that had to succeed",
    "restores refused",
    "restores resumed",
    "commands killed",
    "commands interrupted",
    "offsets restored",
    "committed transactions restored",
    "aborted transactions restored",
    "open transactions named",
    "topics purged",
    "records purged",
    "purges while a broker was down",
    "trash files damaged",
]


def run_seed(seed: int, *, show_log: bool = False, fault_seconds: float = FAULT_SECONDS) -> Outcome:
    random = Random(f"trash {seed}")
    size, voters = random.choice(SHAPES)
    options = OPTIONS | {
        "kbroker.journal.bytes": str(random.choice((24, 64, 256)) << 10),
        "log.segment.delete.delay.ms": random.choice(("100", "1000", "60000")),
    }
    sim, failure, details = SimCluster(size, seed=seed, voters=voters, options=options), None, ""
    with sim, running_commands(sim), checking_raft_messages(sim):
        sim.network.latency = (0.0001, random.choice((0.0005, 0.002, 0.02)))
        stage = TrashStage(sim)
        try:
            _play(stage, fault_seconds)
        except Exception as error:
            failure, details = f"{type(error).__name__}: {error}", traceback.format_exc()
        if show_log:
            print(sim.log, details, sep="\n")
    counts = stage.counts
    for name in [name for name in counts if name.startswith("damaged ") and "trash" in name]:
        counts["trash files damaged"] += counts.pop(name)
    counts["restores resumed"] = sum(line.text.startswith("resuming the restore") for line in sim.log.lines)
    return Outcome(seed, sim.now, sim.scheduler.steps, counts, sim.network.digest.hexdigest(), failure)


def _play(stage: TrashStage, fault_seconds: float) -> None:
    sim, cases = stage.sim, []
    sim.start()
    sim.wait(until_settled(stage), HEAL_SECONDS_MAX)
    numbers = itertools.count()

    async def operate() -> None:
        while not stage.over:
            cases.append(case := Case(stage, f"t{next(numbers)}"))
            await case.make_mistake()
            # Some entries just stay in the trash, and meet all later faults there.
            while not (stage.over or case.is_closed or sim.random.random() < 0.2):
                await stage.rest(0.5)
                await case.attempt()

    async def finish_all() -> None:
        await asyncio.gather(*(each.finish() for each in cases))

    operators = [stage.spawn(operate()) for _ in range(OPERATORS)]
    sim.run(sim.random.uniform(0, 1))
    faults = stage.spawn(overlapping_faults(stage, KINDS, fault_seconds))
    sim.run(fault_seconds)
    stage.over = True
    stage.stir(0)
    for fault in (faults, *stage.faults):
        sim.wait(fault, 2 * HEAL_SECONDS_MAX)
    sim.log.note("-", "all faults are over")
    for work in (stage.spawn(until_settled(stage)), *operators):
        sim.wait(work, HEAL_SECONDS_MAX)
    for step in (lambda: until_settled(stage), finish_all, lambda: until_settled(stage)):
        sim.wait(step(), 2 * HEAL_SECONDS_MAX)
    stage.replicas.check_whole_logs()
    for case in cases:
        sim.wait(case.verify(), HEAL_SECONDS_MAX)


class Case:
    """One topic, from its creation until its deletion has been undone or made final."""

    def __init__(self, stage: TrashStage, name: str) -> None:
        self._stage, self._sim, self._random = stage, stage.sim, stage.sim.random
        self._topic = Doomed(stage, name)
        self._target = name
        self._is_for_purge = self._random.random() < 0.3
        self._allows_partial = False
        self._result: dict[str, Any] | None = None  # of the restore that has succeeded
        self._purged_at: float | None = None

    @property
    def is_closed(self) -> bool:
        return self._result is not None or self._purged_at is not None

    async def make_mistake(self) -> None:
        topic, random = self._topic, self._random
        await topic.create()
        await topic.start_clients()
        await asyncio.sleep(random.uniform(0, 1))
        for lose in random.choice(
            ([], [], [topic.delete_records], [topic.delete_records] * 2, [topic.shorten_retention])
        ):
            await lose()
            await self._stage.rest(0.5)
        if any(topic.deleted_before) and random.random() < 0.6:
            await topic.stop_clients()
            self._target = restored_name(topic.name)
        else:
            await self._stage.rest(0.5)
            await topic.delete()
            self._target = random.choice((topic.name, f"{topic.name}-old"))

    async def attempt(self) -> str:
        """Run the restore or the purge once, and return its error."""
        return await (self._purge() if self._is_for_purge else self._restore())

    async def finish(self) -> None:
        """Restore or purge in the healed cluster. Only a fault that has destroyed the trash excuses a refusal."""
        if self.is_closed:
            return
        was_partial, error = self._allows_partial, await self.attempt()
        if error and self._allows_partial != was_partial:
            error = await self.attempt()
        if all(map(self._is_provable, self._topic.in_sync)) and not self._misses_only_uncommitted(error):
            require(not error, f"refused without a loss: {self._topic.name}: {error}")
            missing = (self._result or {}).get("missing", ())
            lost = [each for each in missing if each["kind"] != "transaction"]
            require(was_partial or not lost, f"missing without a loss: {self._topic.name}: {lost}")
            self._stage.counts["restores that had to succeed"] += not self._is_for_purge
        elif error and not self._is_for_purge:
            self._allows_partial = True
            await self.attempt()

    def _misses_only_uncommitted(self, error: str) -> bool:
        """Return whether a refusal names only records that were never committed, and so may have had a single copy."""
        found = [
            re.match(r"  partition (\d+): the offsets (\d+)-", line) for line in error.splitlines()[1:-1]
        ]
        return bool(found) and all(
            each and int(each[2]) >= self._topic.history(int(each[1])).end for each in found
        )

    def _is_provable(self, in_sync: set[int]) -> bool:
        """Return whether unharmed copies prove a partition's end. One that was found at startup needs a second."""
        unharmed = self._unharmed() & in_sync
        kept = [
            self._sim[id].node.services.directory.trash.deleted.topics.get(self._topic.id) for id in unharmed
        ]
        return len(unharmed) >= min(len(in_sync), 2) > 0 or any(
            each is None or not each.may_be_outdated for each in kept
        )

    def _unharmed(self) -> set[int]:
        """Return the brokers whose disks no fault has harmed since the topic was created."""
        topic, ended_at = self._topic, self._stage.fault_ended_at
        return {
            each.id
            for each in self._sim.others(*topic.harmed)
            if all(ended_at.get((kind, each), -1) < topic.created_at for kind in HARMFUL)
        }

    # -- the commands

    async def _run(self, subcommand: Subcommand, requests_max: int) -> Command:
        """Run a command. While the faults last, one of its requests may coincide with a fault, or be its last."""
        stage, chosen = self._stage, self._random.randint(1, requests_max)

        def strike() -> None:
            stage.faults.append(stage.spawn(lone_fault(stage, self._random.choice(KINDS))))

        def on_request(number: int) -> None:
            if number == chosen and not stage.over:
                mishap()

        command = Command(self._sim, f"cli {self._topic.name}", on_request)
        mishap: Callable[[], None] = self._random.choice(
            (command.kill, command.interrupt, strike, lambda: None)
        )
        await command.run(subcommand)
        if command.error in ("killed", "interrupted"):
            stage.counts[f"commands {command.error}"] += 1
        return command

    def _restoring(self, target: str, *, allow_partial: bool) -> Subcommand:
        topic = self._topic
        options = restore.Options(
            entry_id=None,
            target=target,
            offsets=True,
            replace=False,
            allow_partial=allow_partial,
            suspend_retention=topic.has_short_retention,
        )
        return lambda session: restore.run(session, [topic.name], options)

    async def _restore(self) -> str:
        counts = self._stage.counts
        if self._topic.exists:
            self._topic.note_in_sync()
        command = await self._run(
            self._restoring(self._target, allow_partial=self._allows_partial), REQUESTS_MAX
        )
        if command.error:
            counts["restores refused"] += "would be incomplete" in command.error
            self._allows_partial |= "a transaction that was open" in command.error
            return command.error
        [self._result] = command.document["topics"]
        counts["restores under faults"] += bool(self._stage.struck)
        return ""

    async def _purge(self) -> str:
        topic, stage = self._topic, self._stage
        command = await self._run(lambda session: purge.run(session, [topic.name], None), REQUESTS_MAX // 4)
        # An earlier attempt may have purged the topic, and then the command finds nothing.
        if command.error and (topic.exists or topic.id in stage.states.state.trashed):
            return command.error
        self._purged_at = self._sim.now
        stage.counts["records purged" if topic.exists else "topics purged"] += 1
        stage.counts["purges while a broker was down"] += not all(each.running for each in self._sim.brokers)
        await self._check_unreadable()
        return ""

    # -- the checks

    async def verify(self) -> None:
        if self._purged_at is not None:
            await self._verify_purge()
        elif self._result is not None:
            await self._verify_restore()

    async def _check_unreadable(self) -> None:
        """Check that no broker serves the first or the last purged record of a partition."""
        topic = self._topic

        async def check(broker) -> None:
            for at in PARTITIONS:
                end = topic.deleted_before[at] if topic.exists else topic.history(at).end
                for offset in (0, end - 1) if end else ():
                    request = ReadTrashRequest(topic_id=topic.id.bytes, partition=at, offset=offset)
                    try:
                        response = await topic.client.ask(broker, request)
                    except KafkaError:
                        return
                    require(
                        not response.records,
                        f"purged and restorable: {broker} serves {topic.name}-{at}@{offset}",
                    )

        await asyncio.gather(*map(check, self._sim.brokers))

    async def _verify_purge(self) -> None:
        topic, sim = self._topic, self._sim
        await self._check_unreadable()
        # Retention may have deleted further records since the purge.
        if not (topic.exists and topic.has_short_retention):
            command = await Command(sim, "cli").run(self._restoring("unpurged", allow_partial=True))
            require("the trash has nothing" in command.error, f"purged and restorable: {topic.name}")

        def files() -> list[str]:
            value = b"<%s " % topic.name.encode()
            if not topic.exists:
                # A broker with a harmed disk may put records aside, or delete them as it does without a trash.
                return [
                    f"{each}: {name}"
                    for each in sim.brokers
                    for name in files_with(each, value)
                    if not re.search("-(stray|delete)/", name) or each.id in self._unharmed()
                ]
            return [
                f"{each}: {name}"
                for each in sim.brokers
                for name in each.files(f"trash/records/{topic.id.hex}-*")
                for at, _, end in [map(int, re.findall(r"\d+", name.partition("-")[2])[:3])]
                if end <= topic.deleted_before[at]
            ]

        deadline = sim.now + PURGE_SECONDS
        while left := files():
            require(sim.now < deadline, f"purged and on disk: {left}")
            await asyncio.sleep(0.5)

    async def _verify_restore(self) -> None:
        topic, target, result, counts = self._topic, self._target, self._result, self._stage.counts
        configs = self._stage.states.state.topic_config(target)
        require(RESTORE_SOURCE not in configs, f"restored and locked: {target}")
        require(CONFIG.items() <= configs.items(), f"configs not restored: {target} has {configs}")
        if self._allows_partial and not result["changed"]:
            return  # the run that named what is missing was interrupted before it printed that
        missing = result.get("missing", [])
        require(self._allows_partial or not missing, f"incomplete without --allow-partial: {missing}")
        for at in PARTITIONS:
            await self._verify_records(at, [each for each in missing if each["partition"] in (at, None)])
        if not topic.exists and not any(each["kind"] == "offsets" for each in missing):
            await self._verify_offsets()
        counts["copies of existing topics" if topic.exists else "deleted topics restored"] += 1
        counts["restores under the original name"] += target == topic.name
        counts["open transactions named"] += any(each["kind"] == "transaction" for each in missing)
        if any(topic.deleted_before) and target != topic.name:
            counts[
                f"restores after {'a shortened retention' if topic.has_short_retention else 'DeleteRecords'}"
            ] += 1

    async def _verify_records(self, at: int, missing: list[dict[str, Any]]) -> None:
        topic, target = self._topic, self._target

        def is_named(kind: str, offset: int) -> bool:
            return any(
                each["kind"] == kind
                and (each["first"] or 0) <= offset
                and (each["last"] is None or offset <= each["last"])
                for each in missing
            )

        found = {each.offset: each for each in await topic.client.read(target, at)}
        start = await topic.client.list_offset(target, at, EARLIEST)
        visible = {each.offset for each in await read_committed(topic.client, target, at, start=start)}
        # Only a copy has the records that were deleted early, and an existing topic still has its other records.
        first = topic.start(at) if target == topic.name else 0
        for record in topic.history(at).records[first : topic.deleted_before[at] if topic.exists else None]:
            offset, there = record.offset, found.get(record.offset)
            if there is None and is_named("records", offset):
                continue
            # A marker that aborts an open transaction may follow the last record that was copied.
            if there != record and not is_named("records", offset):
                require(False, f"record not restored: {target}-{at} has {there} in place of {record}")
            if (has_committed := topic.outcomes.get(record.value)) is not None:
                require(
                    (offset in visible) == has_committed
                    or (has_committed and is_named("transaction", offset)),
                    f"transaction inverted: {target}-{at} {'hides' if has_committed else 'shows'} {record}",
                )
                self._stage.counts[
                    f"{'committed' if has_committed else 'aborted'} transactions restored"
                ] += 1

    async def _verify_offsets(self) -> None:
        topic, target, result = self._topic, self._target, self._result
        for group, at in itertools.product((*GROUPS, topic.transactions_group), PARTITIONS):
            allowed = topic.possible_offsets(group, at)
            # A transaction's offset may be named instead, if its marker had not reached the coordinator.
            undecided = result.get("undecided_offsets", {}).get(group, {}).get(at)
            if group == topic.transactions_group and (undecided in allowed or not result["changed"]):
                allowed += topic.commits[group, at].acknowledged[-2:]
            if result.get("missing"):
                allowed = [min(each, result["partitions"][at]["end"]) for each in allowed]
            found = await topic.client.committed(group, target, at)
            require(
                found in allowed, f"offset not restored: {group} has {found} in {target}-{at}, not {allowed}"
            )
            self._stage.counts["offsets restored"] += found >= 0
