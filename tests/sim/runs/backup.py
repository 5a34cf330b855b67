"""The additions to a random run with a backup: its clients, the checks of each point, and the last sweep."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from random import Random
from unittest.mock import patch

from kbroker.bucket import layout, participant, planner, sender
from kbroker.bucket.methods import CollectOffsets
from kbroker.cluster.commands import AlterConfigs, ConfigChange
from kbroker.cluster.names import SHARE_STATE_TOPIC
from kbroker.config import ResourceType
from kbroker.config.alter import SET, ConfigOp
from kbroker.protocol.messages.own import CreateRestorePointRequest
from kbroker.replication import cleaner
from tests.sim.checks.points import (
    Saved,
    check_holds,
    check_log,
    committed_ends,
    garbage_in,
    point_in,
    point_numbers,
    reach_of,
)
from tests.sim.faults.kinds import BUCKET
from tests.sim.runs import sharers
from tests.sim.runs.admin import Moves, Topics
from tests.sim.runs.records import KEYS, CarelessProducer, IdempotentProducer
from tests.sim.runs.stage import REPLICATED, TABLE, PartitionWorkload, Stage, Workload
from tests.sim.runs.transactions import ACCOUNTS, LEDGER, Transactions
from tests.sim.world.bucket import URL
from tests.sim.world.scheduler import require

FAULT_SECONDS = 6.0
FOLLOWING = "following"
SWEEP_SECONDS_MAX = 60.0
WORK = [
    "whole points",
    "partial points",
    "points with open transactions",
    "points on request",
    "last points of a stop",
    "last points of a whole cluster",
    "objects swept",
    "indexes",
    "restores",
]


def with_bucket(kinds: Sequence[str] = ()) -> tuple[str, ...]:
    """Return these kinds of faults and those of the bucket, which then make about half of all."""
    # Only a missed tombstone tries rule B4, and in half of the cases the log is uploaded anew for another reason.
    faults = (*BUCKET, *["tombstone that the bucket misses"] * 2)
    return (*kinds, *faults * max(1, round(len(kinds) / len(faults))))


def options(random: Random) -> dict[str, str]:
    return {
        "kbroker.bucket.url": URL,
        "kbroker.bucket.interval.ms": random.choice(("400", "1000", "3000")),
        "kbroker.bucket.keep.ms": random.choice(("0", "2000", "8000")),
        "kbroker.bucket.sweep.interval.ms": random.choice(("1500", "4000")),
        "kbroker.bucket.stop.timeout.ms": "8000",
    }


def small_objects(random: Random) -> ExitStack:
    """Shrink the sizes, so that a few records make chunks, merges and indexes."""
    stack, rewritten = ExitStack(), random.choice((0, 0, 1 << 20))
    for module, name, value in (
        (planner, "CHUNK_BYTES_MAX", 600),
        (planner, "CHUNK_BYTES_MIN", random.choice((150, 500))),
        (planner, "PACKED_MAX", 2),
        (planner, "INDEX_EXTENTS", 2),
        (planner, "REWRITE_BYTES_MAX", rewritten),
        (
            planner,
            "COMPACTED_REWRITE_BYTES_MAX",
            rewritten,
        ),  # a log that is repacked often hides a wrong entry
        (sender, "PACK_BYTES_MAX", 800),
        (cleaner, "UPLOAD_WAIT_SECONDS", random.choice((0.1, 5))),
    ):
        stack.enter_context(patch.object(module, name, value))
    return stack


def late_offsets(delay: Callable[[int, CollectOffsets], float]) -> AbstractContextManager[object]:
    """Let leaders read their offsets `delay(broker, request)` seconds late."""
    collect = participant.BackupParticipant._collect_offsets

    def collect_late(own: participant.BackupParticipant, request: CollectOffsets, respond: object) -> None:
        if not (seconds := delay(own._context.settings.node_id, request)):
            return collect(own, request, respond)
        own._clock.call_at(own._clock.monotonic() + seconds, partial(collect, own, request, respond))

    return patch.object(participant.BackupParticipant, "_collect_offsets", collect_late)


def some_late_offsets(stage: Stage, random: Random) -> AbstractContextManager[object]:
    """In half of the runs, delay some leaders' offsets: transactions then end during a snapshot."""
    share = random.choice((0, 0.4))

    def delay(broker: int, request: CollectOffsets) -> float:
        if random.random() >= share:
            return 0
        stage.stir(0.05)
        return random.uniform(0, participant.HOLD_SECONDS / 2)

    return late_offsets(delay)


class Following(PartitionWorkload):
    """A group that commits the end of its partition, and so is as close to being ahead of it as can be."""

    rest_seconds_max = 1.0

    async def step(self) -> None:
        broker = await self.client.leader(*self.tp)
        end = await self.client.produce(*self.tp, b"followed", key=KEYS[0], at=broker) + 1
        await self.client.commit(FOLLOWING, *self.tp, end, at=await self.client.coordinator(FOLLOWING))


class Tombstones(PartitionWorkload):
    """Deletes the keys of other producers."""

    async def step(self) -> None:
        broker = await self.client.leader(*self.tp)
        await self.client.produce(*self.tp, None, key=self.random.choice(KEYS), at=broker)


class AskedPoints(Workload):
    """Does what `kbroker backup now` does."""

    writes = False

    async def step(self) -> None:
        store, ends = self.stage.sim.store, committed_ends(self.stage.replicas.histories)
        before = max(point_numbers(store.all_stored), default=0)
        request = CreateRestorePointRequest(timeout_ms=2000)
        response = await self.client.call(
            request, at=self.stage.sim.controller_now() or self.client.any_broker()
        )
        require(response.point > before, f"no new point was made: {response.point}")
        check_holds(store.all_stored, response.point, ends)
        self.stage.counts["points on request"] += 1


class BackupCheck:
    """Checks each point when it is stored, and each object when it is deleted."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._store = stage.sim.store
        self._transactions = [Transactions(stage, version=version) for version in (1, 2)]
        self._ends: dict[str, list[dict[tuple[str, int], int]]] = {}  # by broker, at its last two listings
        self._ends_of_points: dict[tuple[str, str], dict[tuple[str, int], int]] = {}
        self._reaches: dict[int, set[str]] = {}  # of the first point of each number
        self._saved_transactions: list[tuple[Transactions, list[int]]] = []
        self._store.on_request.append(partial(self._ending_the_run, self._requested))
        self._store.on_stored.append(partial(self._ending_the_run, self._stored))

    def workloads(self) -> list[Workload]:
        stage, random = self._stage, self._stage.sim.random
        random.choice(self._transactions).rest_seconds_max = 1.0
        return [
            IdempotentProducer(stage, "events", 1, deleting_share=0.1),
            IdempotentProducer(stage, *TABLE),
            CarelessProducer(stage, *random.choice(REPLICATED)),
            Following(stage, "events", 0),
            Tombstones(stage, *TABLE),
            *([AskedPoints(stage, "operator")] if random.random() < 0.5 else ()),
            *self._transactions,
            Topics(stage),
            Moves(stage, [*REPLICATED, LEDGER, ACCOUNTS]),
            *(sharers.sharers_of(stage) if random.random() < 0.25 else ()),
        ]

    def finish(self) -> tuple[dict[str, bytes], int]:
        """Let the healed cluster sweep all but its last point. Return the objects from before, and a whole point."""
        sim, store = self._stage.sim, self._store
        for workload, numbers in self._saved_transactions:
            require(
                numbers == workload.committed[: len(numbers)],
                f"a point has the wrong transactions: {numbers}",
            )
        before, floor = store.objects | store.lost, self._stage.states.state.backup.floor
        kept = [
            each
            for each in point_numbers(before)
            if each >= floor and point_in(before, each).summary.is_whole
        ]
        keep_nothing = ConfigChange(ResourceType.BROKER, "", [ConfigOp("kbroker.bucket.keep.ms", SET, "0")])
        sim.propose(sim.controller(), AlterConfigs([keep_nothing]))
        end = sim.now + SWEEP_SECONDS_MAX
        while (left := self._left_to_do()) is not None:
            require(sim.now < end, f"no progress: {left}")
            sim.run(1)
        return (
            (before, sim.random.choice(kept))
            if kept
            else (dict(store.objects), point_numbers(store.objects)[0])
        )

    def _left_to_do(self) -> str | None:
        objects, histories = self._store.objects, self._stage.replicas.histories
        numbers = point_numbers(objects)
        if self._store.late or len(numbers) != 1 or not point_in(objects).summary.is_whole:
            return f"the bucket has the points {numbers}, and should have one whole one"
        if lost := self._reaches[numbers[0]] - objects.keys():
            return f"lost objects are not replaced: {lost}"
        if garbage := garbage_in(objects):
            return f"garbage is left: {garbage}"
        behind = [
            tp
            for tp, log in Saved(objects).logs.items()
            if tp in histories and log.entry.end < histories[tp].end
        ]
        behind = [tp for tp in behind if not histories[tp].forfeited]
        return f"the last point is behind in {behind}" if behind else None

    def _ending_the_run(self, check: Callable[..., None], *arguments: str) -> None:
        """Run a check within a request. The broker would take its error for one of the bucket, and try again."""
        try:
            check(*arguments)
        except Exception as error:
            self._stage.sim.scheduler.fail(error)

    def _requested(self, broker: str, operation: str, name: str) -> None:
        if (operation, name) == ("list", layout.POINTS):
            ends = {tp: each.end for tp, each in self._stage.replicas.histories.items()}
            self._ends[broker] = [*self._ends.get(broker, [])[-1:], ends]
        elif operation == "create":  # the first backup lists again after its snapshot
            before_snapshot = self._ends[broker][-1 if point_numbers(self._store.objects) else 0]
            self._ends_of_points.setdefault((broker, name), before_snapshot)
        elif operation == "delete":
            state = self._stage.states.state
            for number, reach in self._reaches.items():
                is_kept = state.may_have_point(state.backup.url, number)
                require(
                    not (is_kept and name in reach), f"a kept point has lost an object: {number} needs {name}"
                )
            self._stage.counts["objects swept"] += 1

    def _stored(self, broker: str, name: str) -> None:
        number, counts = layout.point_number(name), self._stage.counts
        counts["indexes"] += name.endswith(".index")
        if number is None or number in self._reaches:  # stored late, after its number was swept
            return
        objects = self._store.objects | self._store.lost
        saved = Saved(objects, number)
        summary, self._reaches[number] = saved.point.summary, reach_of(objects, saved.point)
        self._stage.sim.log.note("bucket", f"point {number} of {broker}: {summary.flaw or 'whole'}")
        counts["whole points" if summary.is_whole else "partial points"] += 1
        for tp, log in saved.logs.items():
            history = self._stage.replicas.histories.get(tp)
            if history is not None and not log.entry.lack:
                check_log(log, history, f"point {number}", is_pruned=tp[0] == SHARE_STATE_TOPIC)
                end = self._ends_of_points[broker, name].get(tp, 0)
                history.require(
                    log.entry.end >= end, "record lost", f"point {number} ends at {log.entry.end}, not {end}"
                )
        if summary.is_whole and {LEDGER, ACCOUNTS} <= saved.logs.keys():
            self._check_consistency(saved)

    def _check_consistency(self, saved: Saved) -> None:
        offsets, point = saved.offsets(), f"point {saved.point.summary.number}"
        followed, end = offsets.get((FOLLOWING, "events", 0), 0), saved.logs["events", 0].entry.end
        require(followed <= end, f"a group is ahead of its log: at {followed} of {end} in {point}")
        self._stage.counts["points with open transactions"] += saved.has_open_transactions
        for workload in self._transactions:
            name = workload.client.name
            ledger, accounts = (
                [int(each.value) for each in saved.committed(*tp) if each.key == name.encode()]
                for tp in (LEDGER, ACCOUNTS)
            )
            offset = offsets.get((name, LEDGER[0], 0))
            require(
                ledger[::2] == ledger[1::2]
                and ledger[-1:] == accounts[-1:] == ([] if offset is None else [offset]),
                f"transaction torn: {point} has {ledger}, {accounts} and offset {offset} of {name}",
            )
            self._saved_transactions.append((workload, ledger[::2]))
