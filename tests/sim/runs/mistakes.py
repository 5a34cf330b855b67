"""A random run in which an operator makes mistakes with a tiered cluster, and undoes each. It has the checks of `tiering`.

Each mistake lasts for some seconds, in an idle cluster or beside clients and faults. Two more promises hold:

kept    No leader offloads once `backup now` has shown a loss, or once the bucket has failed for three backup intervals.
        One broker's URL does not move the cluster.
undone  Afterwards `backup now` succeeds, no loss is noted, and all closed segments are sealed and leave the disks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random

from kbroker.bucket import layout
from kbroker.bucket.archive.manifest import Block
from kbroker.bucket.store import BucketError, BucketMissing, BucketRefused, BucketUnavailable
from kbroker.config.alter import DELETE, SET
from kbroker.config.options import ResourceType
from kbroker.errors import ErrorCode, KafkaError
from kbroker.protocol.messages import configs
from kbroker.protocol.messages.own import CreateRestorePointRequest, CreateRestorePointResponse
from kbroker.replication.partition import Partition
from tests.sim.broker import SimBroker
from tests.sim.checks.archives import Ledger, parts_of
from tests.sim.checks.points import point_numbers
from tests.sim.runs import tiering
from tests.sim.runs.run import Outcome
from tests.sim.runs.tiered_clients import KEPT, SWITCHED, WAIT_SECONDS_MAX, TieredStage, Writer
from tests.sim.runs.tiering import back_up_now, strike, verify, working
from tests.sim.world.bucket import URL, WRITES
from tests.sim.world.scheduler import require

FAULT_SECONDS = 1.5
MISTAKES_PER_RUN = 2
INTERVAL_SECONDS = 0.5
# Long enough for sealed records to be still local when a mistake begins.
LOCAL_SECONDS = 4.0
# The time in which a response of the bucket, or a committed entry, reaches a leader.
SLACK_SECONDS = 0.3
TIERED = {
    "remote.storage.enable": "true",
    "retention.ms": "-1",
    "local.retention.ms": str(int(LOCAL_SECONDS * 1000)),
    "internal.segment.bytes": "500",
}
SWITCHES = ("remote.storage.enable", "remote.log.copy.disable", "remote.log.delete.on.disable")


def run_seed(seed: int, *, show_log: bool = False, fault_seconds: float = FAULT_SECONDS) -> Outcome:
    return tiering.outcome_of(_Run(Random(f"mistakes {seed}"), fault_seconds), seed, show_log=show_log)


class _Run(tiering.Run):
    def play(self) -> None:
        random = self.random
        self.options |= {
            "kbroker.bucket.interval.ms": str(int(INTERVAL_SECONDS * 1000)),
            "kbroker.bucket.sweep.interval.ms": random.choice(("3000", "3600000")),
        }
        ledgers = {each: Ledger(each) for each in (KEPT, SWITCHED)}
        with self.cluster(random.choice((1, 3, 3)), URL, ledgers) as stage:
            sim, stage.has_switcher = stage.sim, False
            sim.start()
            _settle(stage)
            sim.wait(sim.client.create_topic(KEPT, 1, len(sim.brokers), config=TIERED))
            sim.wait(
                sim.client.create_topic(
                    SWITCHED, 1, len(sim.brokers), config=TIERED | {"local.retention.ms": "-2"}
                )
            )
            possible = [each for each in MISTAKES if len(sim.brokers) > 1 or each not in OF_CLUSTERS]
            possible += ["wrong URL"] * 2 * (len(sim.brokers) > 1)  # it has the most variants
            random.shuffle(possible)
            names = list(dict.fromkeys(possible))[:MISTAKES_PER_RUN]
            for name in sorted(names, key=lambda each: each != FOR_GOOD):  # while the disks have all records
                _write_and_seal(stage)
                sim.log.note("operator", f"mistake: {name}")
                MISTAKES[name](stage, partial(self._go_on_with, stage))
                sim.log.note("operator", f"undone: {name}")
                _check_undone(stage)
                self.counts[name] += 1

    def _go_on_with(self, stage: TieredStage, seconds: float) -> None:
        """Let time pass: idle, with clients, or with faults too."""
        end, kind = stage.sim.now + seconds, self.random.randrange(3)
        if kind:
            with working(stage):
                if kind == 2:
                    strike(stage, self.fault_seconds, of_bucket=False)
                stage.sim.run(min(seconds, 2))
        stage.sim.run(max(0, end - stage.sim.now))


GoOn = Callable[[float], None]


# -- the mistakes


def wrong_url(stage: TieredStage, go_on: GoOn) -> None:
    """Mistype the URL on some brokers or on all, and let one of those become the controller."""
    sim, url = stage.sim, stage.check.url
    typo = f"{url}-typo"
    mistyped = sim.random.sample(sim.brokers, sim.random.choice((1, 1, len(sim.brokers))))
    _restart_with(stage, typo, mistyped)
    for _ in range(3):
        if (controller := sim.controller()) not in mistyped:
            _restart_with(stage, url, [controller])
    stage.counts["controllers with a wrong URL"] += sim.controller() in mistyped
    if len(mistyped) == len(sim.brokers):
        stage.check.url = typo
        go_on(3)
    else:
        with working(stage):  # no faults: while the others are down, all live brokers agree
            sim.run(3)
        stored = sorted(
            name for name in sim.store.places[typo] if not name.endswith((".chunk", ".pack", ".index"))
        )
        require(sim.newest.state.backup.url == url and not stored, f"kept: one broker's URL has got {stored}")
    _restart_with(stage, url, mistyped)
    stage.check.url = url
    _delete_former(stage, typo)


def failing_bucket(error: type[BucketError], stage: TieredStage, go_on: GoOn) -> None:
    """Delete the bucket and get it back, revoke its keys, or cut the way to it."""

    def fail(broker: str, operation: str, name: str) -> None:
        raise error("the operator's mistake")

    stage.sim.store.on_request.insert(0, fail)
    _keep_records(stage, go_on, is_loss=error is BucketMissing)
    stage.sim.store.on_request.remove(fail)


def unmounted_folder(stage: TieredStage, go_on: GoOn) -> None:
    """Leave an empty mount point in place of the prefix. What is written there is hidden by the next mount."""
    sim, objects = stage.sim, stage.check.own_objects
    is_rebooted = sim.random.random() < 0.5
    sim.stop() if is_rebooted else sim.run(2 * INTERVAL_SECONDS)
    real = dict(objects)
    stage.check.away |= real
    objects.clear()
    sim.start()
    _keep_records(stage, go_on, is_loss=True)
    require(not objects, f"kept: the empty mount point has got {sorted(objects)}")
    objects |= real


def full_store(stage: TieredStage, go_on: GoOn) -> None:
    """Let the store refuse all writes. Its expired points must go, and the newest whole one must stay."""
    sim, objects = stage.sim, stage.check.own_objects

    def refuse(broker: str, operation: str, name: str) -> None:
        if operation in WRITES:
            raise BucketRefused("the store is full")

    def is_swept() -> bool:
        progress = sim.newest.state.backup
        return set(point_numbers(objects)) == {progress.whole, progress.newest}

    sim.store.on_request.insert(0, refuse)
    sim.wait((writer := Writer(stage, KEPT)).attempt(writer.step()))
    go_on(2)
    if int(sim[0].options["kbroker.bucket.sweep.interval.ms"]) < WAIT_SECONDS_MAX * 1000:
        sim.wait(stage.until(is_swept, "the sweep of a full store"), 2 * WAIT_SECONDS_MAX)
    require(not sim.newest.state.backup.lost_objects, "kept: a full store counts as a loss")
    stage.check.restored(sim.newest.state.backup.whole)
    sim.store.on_request.remove(refuse)


def one_missing_mount(stage: TieredStage, go_on: GoOn) -> None:
    """Take the bucket from the controller or from a leader. The status must name that broker."""
    sim = stage.sim
    odd = sim.random.choice((sim.controller(), sim.leader_of(KEPT)))

    def fail(broker: str, operation: str, name: str) -> None:
        if broker == odd.name:
            raise BucketMissing("the operator's mistake")

    def is_named() -> bool:
        controller = sim.controller_now()
        return bool(controller) and f"broker {odd.id}" in controller.node.services.backup.status.problem

    sim.store.on_request.insert(0, fail)
    sim.wait((writer := Writer(stage, KEPT)).attempt(writer.step()))
    sim.wait(stage.until(is_named, f"a status that names {odd}"), 2 * WAIT_SECONDS_MAX)
    go_on(LOCAL_SECONDS + 1)
    sim.store.on_request.remove(fail)


def late_volume(stage: TieredStage, go_on: GoOn) -> None:
    """Start the broker of an only replica without its volume. The topic has no leader until the volume is mounted."""
    sim, topic = stage.sim, "unreplicated"
    broker, values = (
        sim.random.choice(sim.brokers),
        [b"%100d" % each for each in range(sim.random.randint(1, 8))],
    )
    sim.wait(sim.client.create_topic(topic, replicas=[[broker.id]], config=TIERED))
    for value in values:
        sim.wait(sim.client.produce(topic, 0, value))
    sim.wait(back_up_now(stage), 2 * WAIT_SECONDS_MAX)
    sim.stop(broker)
    volume = broker.copy_disk()
    broker.wipe()
    sim.start(broker)
    _settle(stage)
    go_on(2)
    sim.wait(back_up_now(stage), 2 * WAIT_SECONDS_MAX)
    sim.stop(broker)
    sim.run(1)  # the other voters become current, before this one's journal is set back
    broker.restore(volume)
    sim.start(broker)
    _settle(stage)
    found = sim.wait(sim.client.values(topic))
    require(values == found, f"undone: the volume brings {len(found)} of {len(values)} records back")
    sim.wait(sim.client.delete_topic(topic))


def deleted_for_good(stage: TieredStage, go_on: GoOn) -> None:
    """Empty the prefix while the disks have all records, and go on under a new one as the status advises."""
    stage.sim.run(INTERVAL_SECONDS)
    require(_kept(stage).log.start == 0, "the run has offloaded too early")
    # If a restore point that was being written survived, the cluster would repair the prefix and offload again.
    while stage.check.own_objects:
        stage.check.away |= stage.check.own_objects
        stage.check.own_objects.clear()
        stage.sim.run(SLACK_SECONDS)
    _keep_records(stage, go_on, is_loss=True)
    stage.check.url += "-anew"
    _restart_with(stage, stage.check.url, stage.sim.brokers)


def damaged_copy(stage: TieredStage, go_on: GoOn) -> None:
    """Copy the prefix by hand with one wrong byte or without one object, and delete the former as the manual says."""
    sim, check, former = stage.sim, stage.check, stage.check.url
    archive = _kept(stage).tier.archive
    sim.stop()
    real, check.url = dict(check.own_objects), f"{former}-copy"
    check.own_objects.update(real)
    part = sim.random.choice([each for each in parts_of(check.objects, archive) if each.name in real])
    data = bytearray(check.own_objects.pop(part.name))
    check.away[part.name] = bytes(data)
    if sim.random.random() < 0.7:
        data[(part.at if isinstance(part, Block) else 0) + sim.random.randrange(part.size)] ^= 1
        check.own_objects[part.name] = bytes(data)
    for broker in sim.brokers:
        broker.options["kbroker.bucket.url"] = check.url
    sim.start()
    go_on(sim.random.uniform(0, 1))
    _delete_former(stage, former)


def configs_in_any_order(stage: TieredStage, go_on: GoOn) -> None:
    """Set and unset the switches of tiering. `ArchiveCheck` knows which of them may leave a topic out of a point."""
    sim, writer = stage.sim, Writer(stage, SWITCHED)
    for _ in range(8):
        names = sim.random.sample(SWITCHES, sim.random.choice((1, 1, 2)))
        _configure(
            stage, SWITCHED, {name: sim.random.choice(("true", "true", "false", None)) for name in names}
        )
        sim.wait(writer.attempt(writer.step()))
        sim.run(sim.random.uniform(0, 0.5))
        flags = {name for name, value in sim.newest.state.topic_config(SWITCHED).items() if value == "true"}
        if not (response := _ask(stage)).error_code:
            expected = [SWITCHED] * (flags == {"remote.log.copy.disable"})
            require(
                expected == response.left_out_topics,
                f"restorable: {response.left_out_topics} named for {flags}",
            )
            stage.counts["points that leave a topic out"] += len(expected)
    _configure(stage, SWITCHED, dict.fromkeys(SWITCHES) | {"remote.storage.enable": "true"})


FOR_GOOD = "prefix deleted for good"
OF_CLUSTERS = {"one broker's missing mount": one_missing_mount, "late data volume": late_volume}
MISTAKES: dict[str, Callable[[TieredStage, GoOn], None]] = {
    "wrong URL": wrong_url,
    "deleted bucket": partial(failing_bucket, BucketMissing),
    "revoked keys": partial(failing_bucket, BucketRefused),
    "unreachable bucket": partial(failing_bucket, BucketUnavailable),
    "unmounted folder": unmounted_folder,
    FOR_GOOD: deleted_for_good,
    "damaged copy": damaged_copy,
    "configs in any order": configs_in_any_order,
    "full store": full_store,
    **OF_CLUSTERS,
}
WORK = [
    *MISTAKES,
    "controllers with a wrong URL",
    "points that leave a topic out",
    "sealed records kept past their time",
]


# -- the checks


def _keep_records(stage: TieredStage, go_on: GoOn, *, is_loss: bool) -> None:
    """Run until the local retention of the sealed records is over, and check that they stay."""
    sim = stage.sim
    with _starts_frozen(stage, 3 * INTERVAL_SECONDS + SLACK_SECONDS):
        go_on(sim.random.choice((0, LOCAL_SECONDS + 1)))
        response = _ask(stage)
        require(response.error_code, "restorable: `backup now` succeeds without the bucket")
        if response.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
            is_noted = bool(sim.newest.state.backup.lost_objects)
            require(
                (is_loss and any(each.manifest for each in sim.newest.state.archives.values())) == is_noted,
                f"kept: a loss is {'' if is_noted else 'not '}noted: {response.error_message}",
            )
        with _starts_frozen(stage, SLACK_SECONDS if is_loss else 3 * INTERVAL_SECONDS + SLACK_SECONDS):
            go_on(LOCAL_SECONDS + 1)
    partition = _kept(stage)
    stage.counts["sealed records kept past their time"] += partition.log.start < partition.tier.archive.end


@contextmanager
def _starts_frozen(stage: TieredStage, after_seconds: float) -> Iterator[None]:
    """Check that from some time on, no local start rises above all earlier ones, except by a client's deletion."""
    sim, ledger = stage.sim, stage.ledgers[KEPT]
    frozen_at, highest = sim.now + after_seconds, 0

    def observe(broker: SimBroker) -> None:
        nonlocal highest
        if broker.opened and (partition := broker.node.partitions._by_name.get((KEPT, 0))) is not None:
            start = partition.log.start
            if sim.now < frozen_at:
                highest = max(highest, start)
            ledger.require(
                start <= max(highest, ledger.deletable),
                "kept",
                f"{broker} offloads up to {start} without the bucket",
            )

    for broker in sim.brokers:
        observe(broker)
        broker.observers.append(observe)
    yield
    for broker in sim.brokers:
        broker.observers.remove(observe)


def _check_undone(stage: TieredStage) -> None:
    def is_offloaded() -> bool:
        return partition.log.start == partition.log.end and not stage.sim.newest.state.backup.lost_objects

    _settle(stage)
    partition = _kept(stage)
    stage.sim.wait(stage.until(is_offloaded, "the end of the stall (undone)"), 2 * WAIT_SECONDS_MAX)
    verify(stage)


# -- the operator's steps


def _kept(stage: TieredStage) -> Partition:
    stage.sim.until(lambda: stage.sim.newest and stage.sim.leader_of(KEPT), what="a leader")
    return stage.sim.leader_of(KEPT).node.partitions.hosted(KEPT, 0)


def _settle(stage: TieredStage) -> None:
    stage.sim.wait(stage.until(stage.is_settled, "a settled cluster"), 2 * WAIT_SECONDS_MAX)


def _write_and_seal(stage: TieredStage) -> None:
    writer = Writer(stage, KEPT)
    for _ in range(stage.sim.random.randint(8, 14)):
        stage.sim.wait(writer.attempt(writer.step()))
    stage.sim.wait(back_up_now(stage), 2 * WAIT_SECONDS_MAX)


def _ask(stage: TieredStage) -> CreateRestorePointResponse:
    """Run `kbroker backup now` once."""
    stage.sim.client.forget_routes()
    try:
        return stage.sim.wait(
            stage.sim.client.ask(stage.sim.controller(), CreateRestorePointRequest(timeout_ms=1000))
        )
    except KafkaError as error:
        return CreateRestorePointResponse(error_code=error.code)


def _restart_with(stage: TieredStage, url: str, brokers: list[SimBroker]) -> None:
    for broker in brokers:
        stage.sim.stop(broker)
        broker.options["kbroker.bucket.url"] = url
        stage.sim.start(broker)
        _settle(stage)


def _delete_former(stage: TieredStage, url: str) -> None:
    stage.sim.wait(back_up_now(stage), 2 * WAIT_SECONDS_MAX)
    stage.sim.log.note("operator", f"{url} is deleted")
    former = stage.sim.store.places[url]
    stage.sim.store.lost |= {name: data for name, data in former.items() if layout.data_number(name)}
    former.clear()


def _configure(stage: TieredStage, topic: str, values: dict[str, str | None]) -> None:
    """Change configs, unless the broker refuses that."""
    changes = [
        configs.IncrementalAlterableConfig(name=name, config_operation=SET if value else DELETE, value=value)
        for name, value in values.items()
    ]
    resource = configs.IncrementalAlterConfigsResource(
        resource_type=ResourceType.TOPIC, resource_name=topic, configs=changes
    )
    request = configs.IncrementalAlterConfigsRequest(resources=[resource])
    stage.sim.log.note("operator", f"{topic}: {values}")
    try:
        stage.sim.wait(stage.sim.client.call(request, lambda response: response.responses[0]))
    except KafkaError as error:
        require(error.code == ErrorCode.INVALID_CONFIG, f"a change of configs fails: {error}")
