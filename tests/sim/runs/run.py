"""One random run: a cluster and its clients under faults, then healed and verified. The seed decides everything."""

from __future__ import annotations

import asyncio
import errno
import re
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle, product
from random import Random
from unittest.mock import patch

from kbroker.cluster.changes import stored
from kbroker.cluster.controller import voter_keeper
from kbroker.cluster.names import GROUPS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.cluster.raft import log as raft_log
from kbroker.cluster.state import Topic
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages.own import AlterMovesRequest
from kbroker.replication.follower import lag_trend
from kbroker.replication.leader import slowdown
from kbroker.share import state_shard
from kbroker.storage.journal import files, live_entries, segment_syncs
from kbroker.storage.pacing import admission, pace
from tests.sim.broker import SimBroker
from tests.sim.checks.cluster_log import checking_raft_messages
from tests.sim.checks.demotions import short_periods
from tests.sim.cluster import SimCluster
from tests.sim.faults.kinds import ALL, LOST_TOMBSTONE, PAGE_CACHE, STAYING, without_fsync
from tests.sim.faults.schedule import lone_fault, overlapping_faults, staying_fault
from tests.sim.faults.voters import give_only_a_seed
from tests.sim.runs import backup, consumers, idle, resets, sharers
from tests.sim.runs.added_partitions import LatestConsumer
from tests.sim.runs.admin import Balances, Moves, Quotas, Topics
from tests.sim.runs.groups import Commits, Member
from tests.sim.runs.jobs import Jobs
from tests.sim.runs.liveness import SESSION_SECONDS
from tests.sim.runs.records import CarelessProducer, IdempotentProducer, Reader
from tests.sim.runs.repairs import is_complete
from tests.sim.runs.restore import check_restore
from tests.sim.runs.sessions import SessionConsumer
from tests.sim.runs.stage import REPLICATED, Stage, Workload
from tests.sim.runs.transactions import ACCOUNTS, LEDGER, Transactions
from tests.sim.world.scheduler import Violation, require
from tests.support.transactions import tiny_pages

FAULT_SECONDS = 12.0
# Of the runs with three brokers, so many spend the first half of that time on one fault that stays.
STAYING_SHARE = 0.35
# The shares of all runs that have fsync turned off, that end with an idle period, and that reset running groups.
UNSYNCED_SHARE = 0.2
IDLE_SHARE = 0.3
RESETS_SHARE = 0.5
HEAL_SECONDS_MAX = 90.0
# Brokers, and how many of them found the cluster.
SHAPES = [(3, 3), (3, 3), (3, 3), (3, 3), (4, 3), (4, 3), (5, 3), (5, 5)]
# Sessions end, and checkpoints, compaction, scrubbing and deletion happen, within a run.
OPTIONS = {
    "broker.session.timeout.ms": "2000",
    "offsets.topic.num.partitions": "2",
    "transaction.state.log.num.partitions": "2",
    **consumers.OPTIONS,
    **sharers.OPTIONS,
    "log.initial.task.delay.ms": "500",
    "log.flush.offset.checkpoint.interval.ms": "2000",
    "log.retention.check.interval.ms": "3000",
    "log.cleaner.backoff.ms": "1000",
    "kbroker.scrub.interval.ms": "3000",
    "kbroker.scrub.bytes.per.second": "100000000",
    "log.segment.delete.delay.ms": "500",
    "log.index.interval.bytes": "200",
    # An only replica that loses its disk while it moves needs an unclean election, and random runs have none.
    "kbroker.balance.excluded.topics": ",".join(["single", *(f"passing{number}" for number in range(500))]),
}
COMPACTED = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "100",
    "min.cleanable.dirty.ratio": "0.01",
    "internal.segment.bytes": "400",
}
# Partitions, replicas and config, by topic.
TOPICS = {
    "events": (2, 3, {"internal.segment.bytes": "1000", "retention.ms": str(2 * 3_600_000)}),
    "table": (1, 3, COMPACTED),
    "ledger": (1, 3, {"internal.segment.bytes": "1000"}),
    "accounts": (1, 3, COMPACTED),
    "single": (1, 1, {}),
}
# Things that are counted by the beginning of their log lines.
LOGGED = {
    "snapshots installed": "snapshot of the cluster log received",
    "voters promoted": "voter added",
    "voters demoted": "voter removed",
    "brokers fenced": "broker fenced",
    "stops that waited for consumers": "waiting for consumers to find",
    "brokers demoted": "slow broker demoted",
    "diverged logs truncated": "log truncated",
    "slow followers taken out": "slow follower",
    "producers slowed": "producers are slowed",
    "moves planned": "replicas are moved",
    "replicas moved away": "replica removed",
    "absent replicas copied anew": "replica is copied anew",
    "replicas repaired": "replica repaired",
    "logs compacted": "log compacted",
}
# No fault of a run loses a coordinator's record or a marker.
LEFT_OPEN = "transaction without a coordinator"
# Only a broker with a damaged file may log these.
DAMAGE_FOUND = [
    "segment is missing",
    "log damaged",
    "Raft journal is damaged",
    "its file is damaged",
    "committed records put aside: the leader",
]
WORK = [
    "records acknowledged",
    "records consumed",
    "reads at followers",
    "records read in fetch sessions",
    "partitions refused in fetch sessions",
    "deletions acknowledged",
    "offsets committed",
    "groups joined",
    "partitions assigned by a coordinator",
    "records consumed in added partitions",
    "shared records accepted",
    "shared records delivered again",
    "committed records acquired",
    "partitions added under a share group",
    "jobs delivered again",
    "dead letters",
    *(f"transactions that {end}" for end in ("commit", "abort", "die", "time out")),
    "topics created and configured",
    "topics deleted",
    "quotas set",
    "reassignments",
    "preferred leaders elected",
    "controllers replaced",
    "faults during a change of voters",
    *LOGGED,
]
UNSYNCED_WORK = ["runs without fsync", *PAGE_CACHE]


@dataclass(frozen=True)
class Outcome:
    seed: int
    seconds: float  # simulated
    steps: int
    counts: Counter[str]
    digest: str  # of all bytes on the network: equal runs have equal ones
    failure: str | None


def run_seed(
    seed: int,
    *,
    kinds: Sequence[str] = ALL,
    fault_seconds: float = FAULT_SECONDS,
    staying_share: float = STAYING_SHARE,
    show_log: bool = False,
    with_backup: bool = False,
    unsynced_share: float = UNSYNCED_SHARE,
    idle_share: float = IDLE_SHARE,
    resets_share: float = RESETS_SHARE,
) -> Outcome:
    random = Random(f"shape {seed}")
    is_unsynced = (
        not with_backup and has_mode(seed, "unsynced", unsynced_share) and bool(without_fsync(kinds))
    )
    idles = not with_backup and has_mode(seed, "idle", idle_share)
    has_resets = not with_backup and has_mode(seed, "resets", resets_share)
    if is_unsynced:
        kinds = without_fsync(kinds)
    size, voters = random.choice(SHAPES[:5] if with_backup else SHAPES)
    stays = random.random() < staying_share and size == 3 and any(kind in STAYING for kind in kinds)
    options = OPTIONS | {"kbroker.replica.absence.max.ms": random.choice(("500", "86400000"))}
    options["kbroker.journal.bytes"] = str(random.choice((24, 64, 256)) << 10)
    options["kbroker.journal.async.io"] = "false" if seed % 5 == 4 else "true"
    options["kbroker.stop.notice.ms"] = Random(f"notice {seed}").choice(("0", "500", "2000"))
    if stays:
        options["broker.session.timeout.ms"] = f"{SESSION_SECONDS * 1000:.0f}"
    if with_backup:
        options |= backup.options(random)
    if is_unsynced:
        # A follower that is copied anew for its absence could not show that it has lost a tombstone.
        options |= {"kbroker.fsync.before.ack": "false", "kbroker.replica.absence.max.ms": "86400000"}
    if idles:
        options |= idle.OPTIONS
    failure = details = to_restore = None
    with (
        SimCluster(size, seed=seed, voters=voters, options=options, named=True) as sim,
        checking_raft_messages(sim),
        _scaled_down(seed, random),
        backup.small_objects(random) if with_backup else nullcontext(),
        idle.short_fetch_sessions() if idles else nullcontext(),
        resets.short_timeouts(Random(f"reset timeouts {seed}")),
    ):
        for broker in sim.brokers[voters:]:
            if random.random() < 0.7:
                give_only_a_seed(broker, sim[random.randrange(broker.id)])
        for broker in sim.brokers:
            broker.disk.async_refusals = cycle([None] * (seed % 7 + 1) + [errno.EAGAIN])
        sim.network.latency = (0.0001, random.choice((0.0005, 0.002, 0.02)))
        sim.network.window_bytes = random.choice((300, 1 << 20, 1 << 20))
        stage = Stage(sim)
        try:
            if with_backup:
                check = backup.BackupCheck(stage)
                with backup.some_late_offsets(stage, random):
                    _play(stage, check.workloads(), kinds, fault_seconds, stays=stays)
                to_restore = check.finish()
            else:
                workloads = _workloads(stage, seed)
                if has_resets:
                    workloads += resets.workloads_of(stage, Random(f"reset groups {seed}"))
                _play(stage, workloads, kinds, fault_seconds, stays=stays)
                _verify(stage, workloads)
                if idles:
                    _verify(stage, idle.pass_days(stage, workloads, Random(f"days {seed}")))
        except Exception as error:
            failure, details = f"{type(error).__name__}: {error}", traceback.format_exc()
        if show_log:
            print(sim.log, *_described(stage), details or "", sep="\n")
        stage.counts["controllers replaced"] = max(0, len(stage.states.controllers) - 1)
        stage.counts["runs without fsync"] = int(is_unsynced)
        for name, event in LOGGED.items():
            stage.counts[name] = sum(line.text.startswith(event) for line in sim.log.lines)
    if to_restore is not None:
        try:
            check_restore(*to_restore, options, seed, failing=0.1 * (seed % 2), show_log=show_log)
            stage.counts["restores"] += 1
        except Exception as error:
            failure = f"{type(error).__name__}: {error}"
    return Outcome(seed, sim.now, sim.scheduler.steps, stage.counts, sim.network.digest.hexdigest(), failure)


def has_mode(seed: int, mode: str, share: float) -> bool:
    """Tell whether a seed is among the `share` of all runs that have a mode. Each mode has its own random stream."""
    return Random(f"{mode} {seed}").random() < share


@contextmanager
def _scaled_down(seed: int, random: Random) -> Iterator[None]:
    """Lower the broker's fixed limits and periods, so that a short run with few records reaches them."""
    with (
        short_periods(),
        patch.object(raft_log, "JOURNAL_BYTES_MAX", random.choice((0, 0, 4096))),
        patch.object(state_shard, "PRUNE_RECORDS", 10),
        patch.multiple(
            stored, BYTES_MAX=(size := (4000, 1 << 20)[seed // 2 % 2]), _BYTES_AFTER_DROP=size - 500
        ),
        patch.object(voter_keeper, "AWAY_SECONDS", random.choice((0.5, 2))),
        # scaled down as the journal is, so that retirements have many steps and long pauses
        patch.object(pace, "STEP_BYTES", (32 << 10, 100 << 10)[seed % 2]),
        patch.object(pace, "BYTES_PER_SECOND_MIN", 1 << 20),
        patch.multiple(
            segment_syncs, BACKLOG_BYTES_MAX=1 << 10, BACKLOG_GROUPS_MAX=0, SEARCH_BYTES_PER_SEGMENT=1
        ),
        patch.object(live_entries, "RETIRED_BYTES_MIN", 0 if seed % 3 else live_entries.RETIRED_BYTES_MIN),
        patch.object(files, "UNCACHED_BYTES_MIN", 500),
        # in half of the runs a few batches fill the admission
        patch.object(admission, "LIMIT_BYTES_MIN", 200 if seed % 4 < 2 else admission.LIMIT_BYTES_MIN),
        patch.object(admission, "BACKLOG_SECONDS", 0.001 if seed % 4 == 0 else admission.BACKLOG_SECONDS),
        # producers are slowed for a follower, and it gives up, within one fault
        patch.multiple(slowdown, SAMPLE_SECONDS=0.1, SAMPLES=3, ASKED_SECONDS=0.3),
        patch.multiple(lag_trend, SAMPLE_SECONDS=0.1, REST_SECONDS=2.0),
        patch.object(slowdown, "PRODUCERS_FRACTION_MIN", 1e-9),  # these few records are below the real floor
        tiny_pages(1 + seed % 3, recent=seed // 8 % 2) if seed // 4 % 2 else nullcontext(),
    ):
        yield


def _play(
    stage: Stage, workloads: list[Workload], kinds: Sequence[str], fault_seconds: float, *, stays: bool
) -> None:
    """Run the workloads under faults, and let the cluster heal."""
    sim = stage.sim
    for broker in sim.brokers:
        broker.start()
    working = stage.spawn(_work(stage, workloads))
    if stays:
        sim.wait(_with_three_replicas(stage, partial(staying_fault, stage, kinds)), HEAL_SECONDS_MAX)
        fault_seconds /= 2
    elif LOST_TOMBSTONE in kinds:  # alone, because a new leader would copy the follower again anyway
        sim.wait(_with_three_replicas(stage, partial(lone_fault, stage, LOST_TOMBSTONE)), HEAL_SECONDS_MAX)
        fault_seconds *= 0.75
    else:  # some faults meet a cluster that is forming
        sim.run(sim.random.uniform(0, sim.random.choice((0.05, 2, 2, 2))))
    sim.wait(overlapping_faults(stage, kinds, fault_seconds), fault_seconds + 2 * HEAL_SECONDS_MAX)
    sim.log.note("-", "all faults are over")
    stage.over = True
    stage.stir(0)
    sim.wait(until_settled(stage), HEAL_SECONDS_MAX)
    sim.wait(working, HEAL_SECONDS_MAX)
    sim.wait(until_settled(stage), HEAL_SECONDS_MAX)


def _verify(stage: Stage, workloads: list[Workload]) -> None:
    sim = stage.sim
    for verifying in [stage.spawn(each.verify()) for each in workloads]:
        sim.wait(verifying, HEAL_SECONDS_MAX)
    sim.wait(until_settled(stage), HEAL_SECONDS_MAX)
    stage.replicas.check_whole_logs()
    for broker in sim.brokers:
        room = broker.node.directory.admission
        sim.until(
            lambda room=room: not (room.backlog_bytes or room.is_full), what=f"an empty backlog of {broker}"
        )
    require(
        not any(broker.lines(LEFT_OPEN) for broker in sim.brokers),
        "a live transaction was ended by its leader",
    )
    for broker in sim.others(*stage.repairs.ever_damaged):
        for line in _damage_found(broker):
            raise Violation(f"whole log taken for a damaged one: {broker}: {line}")


def _damage_found(broker: SimBroker) -> list[str]:
    """Return a broker's lines about damage, but for logs that it dropped while a full disk took no new segment."""
    dropped = broker.lines("log dropped") if broker.lines("log directory full") else []
    emptied = [f"{word} " for line in dropped for word in line.split() if word.startswith("partition=")]
    lines = [line for event in DAMAGE_FOUND for line in broker.lines(event)]
    if not broker.syncs_records:
        # Without fsync, startup trusts the page cache (decision 0034), so a file whose fsync failed can really be damaged.
        failed = re.findall(r"sync failed: '(.*?)'", "\n".join(broker.lines("log directory failed")))
        lines = [line for line in lines if not any(path in line for path in failed)]
    return [
        line for line in lines if not ("is missing records" in line and any(each in line for each in emptied))
    ]


async def _with_three_replicas(stage: Stage, fault: Callable[[], Awaitable[None]]) -> None:
    """Run a single fault, once the replicated topics have their replicas and some records."""
    stage.keeps_replicas = True
    await asyncio.sleep(stage.sim.random.uniform(0.5, 2))
    internal = (GROUPS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC)
    while not _is_settled(stage) or not all(
        _has_three_replicas(stage.states.state.topics.get(name)) for name in internal
    ):
        await asyncio.sleep(0.1)
    await fault()
    stage.keeps_replicas = False


def _has_three_replicas(topic: Topic | None) -> bool:
    return topic is not None and all(len(each.isr) == 3 for each in topic.partitions)


def _workloads(stage: Stage, seed: int) -> list[Workload]:
    owners: dict[tuple[int, int], str] = {}
    choose = stage.sim.random.choice
    return [
        IdempotentProducer(stage, "events", 0),
        IdempotentProducer(stage, "events", 1, deleting_share=0.4),
        IdempotentProducer(stage, "table", 0),
        IdempotentProducer(stage, "single", 0),
        CarelessProducer(stage, *choose(REPLICATED)),
        Reader(stage, *choose(REPLICATED)),
        Commits(stage, "events"),
        Member(stage, "first", "events", 2, owners),
        Member(stage, "second", "events", 2, owners),
        consumers.Consumer(stage, "third", {"events": 2, "table": 1}),
        consumers.Bystander(stage, "fourth", {"events": 2, "table": 1}),
        LatestConsumer(stage),
        *sharers.sharers_of(stage),
        sharers.CommittedSharer(stage, Random(f"auditor {seed}")),
        SessionConsumer(stage, Random(f"sessions {seed}")),
        Jobs(stage),
        Transactions(stage, version=1),
        Transactions(stage, version=2),
        Topics(stage),
        Quotas(stage),
        Moves(
            stage,
            [
                *REPLICATED,
                LEDGER,
                ACCOUNTS,
                *product((GROUPS_TOPIC, TRANSACTIONS_TOPIC), (0, 1)),
                (SHARE_STATE_TOPIC, 0),
            ],
        ),
        Balances(stage),
    ]


async def _work(stage: Stage, workloads: list[Workload]) -> None:
    client = stage.sim.client
    for name, (partitions, replicas, config) in TOPICS.items():
        while name not in stage.states.state.topics:
            try:
                await client.create_topic(name, partitions, replicas, config=config, at=client.any_broker())
            except KafkaError as error:
                expected = (ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_REPLICATION_FACTOR)
                require(error.code.retriable or error.code in expected, f"topic refused: {error}")
                await asyncio.sleep(0.1)
    await asyncio.gather(*(each.run() for each in workloads))


async def until_settled(stage: Stage) -> None:
    end = stage.sim.now + HEAL_SECONDS_MAX - 1
    while not _is_settled(stage):
        if stage.sim.now > end:
            damaged = {broker: broker.damaged for broker in stage.repairs.unfinished()}
            raise Violation(f"no progress: the cluster does not settle; not repaired: {damaged}")
        await stage.repairs.add_missing_replicas()
        await stage.repairs.accept_losses()
        if leaving := stage.states.state.intents.leaving:  # the operator's own cancellation met a fault
            with suppress(KafkaError):
                await stage.sim.client.ask_controller(AlterMovesRequest(remove=list(leaving), cancel=True))
        await asyncio.sleep(0.1)


def _is_settled(stage: Stage) -> bool:
    """Return whether all brokers serve with the newest state, and each replica is in sync and shows all records."""
    state, histories = stage.states.state, stage.replicas.histories
    for broker in stage.sim.brokers:
        require(broker.running, f"ended by itself: {broker}: {broker.error}")
    for broker in stage.sim.brokers:
        if (
            not is_complete(broker)
            or broker.id not in state.unfenced
            or broker.applied_index < stage.states.index
            or broker.voters != stage.states.voters
        ):
            return False
    for topic, index, view in state.partitions():
        if view.leader < 0 or view.reassignment:
            return False
        history = histories.get((topic.name, index))
        for id in view.replicas if history and history.end and not history.forfeited else ():
            replica = stage.sim[id].node.partitions.if_open(topic.name, index)
            if replica is None or not history.end == replica.high_watermark == replica.log.end:
                return False
    has_work = stage.repairs.unfinished() or state.intents.balancing or state.intents.leaving
    return not has_work and len(stage.states.voters) >= 3


def _described(stage: Stage) -> list[str]:
    """Return the state of each partition and of its replicas, for the end of a log."""
    lines = []
    for topic, index, view in stage.states.state.partitions():
        lines.append(f"{topic.name}-{index}: {view}")
        for broker in stage.sim.brokers:
            if replica := broker.opened and broker.node.partitions.if_open(topic.name, index):
                log = replica.log
                lines.append(
                    f"  {broker}: epoch={replica.leader_epoch} start={log.start} watermark={replica.high_watermark} "
                    f"flushed={log.flushed} end={log.end}"
                )
    return lines
