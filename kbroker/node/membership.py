"""`Membership`: a broker's place in a cluster of several: its links, its Raft log, its registration, its heartbeats.

`Node` calls the steps in order: `open_log`, `recover`, `unfence`, `end_transactions`, `watch_isolation`, `leave`, `close`.
A single broker has a `Standalone` in its place, and never imports this.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any
from uuid import UUID

from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.controller.seat import Seat
from kbroker.cluster.heartbeats import Heartbeats
from kbroker.cluster.isolation import Isolation
from kbroker.cluster.journal import RAFT_JOURNAL, is_local_file
from kbroker.cluster.log import Done
from kbroker.cluster.raft import recovery
from kbroker.cluster.raft.forming import brokers
from kbroker.cluster.raft.log import RaftLog
from kbroker.cluster.state import Broker, Change
from kbroker.config import Settings
from kbroker.errors import ErrorCode, KafkaError, StartError
from kbroker.model import NO_BROKER, Endpoint, TopicPartition
from kbroker.node import inspection, startup, waiting
from kbroker.node.changes import Changes
from kbroker.node.restoring import Restoring
from kbroker.node.usage import measure_usage
from kbroker.observe import logs
from kbroker.observe.health import Health
from kbroker.peers.calls import PeerCalls
from kbroker.peers.links import Links
from kbroker.replication.replicas import Replicas
from kbroker.replication.replicator import Replicator
from kbroker.seams import Clock, Disk, Net, Random, Threads
from kbroker.server.listeners import Listeners
from kbroker.server.services import Services
from kbroker.storage.directory import LogDirectory, Opened
from kbroker.storage.identity import UNKNOWN_EPOCH
from kbroker.turn import Turn

logger = logs.get_logger("cluster")

LINE_SECONDS = 5.0  # between two log lines of a broker that waits for a majority
# Longest wait of a new cluster's broker for the other voters, so that the first topic is spread over all of them.
OTHERS_SECONDS = 5.0
# A restored broker repeats its preferred leader election this long. Afterwards auto.leader.rebalance.enable takes over.
PREFERRED_SECONDS = 5.0
ELECT_AGAIN_SECONDS = 0.2
LEASE_SECONDS = 1.0  # longest wait for the first lease, without which groups are not served
# Longest wait of a stopping broker for its leaderships to move. Afterwards the controller sees that its process has ended.
LEAVE_SECONDS = 3.0
# Time that appended records get to be committed before their partitions move: a producer may send them twice otherwise.
COMMIT_SECONDS = 2.0
# Longest time that the first readiness waits for other brokers to connect. Caches of DNS keep an old address for 30 s.
REACHED_SECONDS = 40.0
# An empty file beside the journal: the directory of a member came without a log, and has not been judged yet.
LOG_REMOVED_FILE = "log.removed"


class Membership:
    """Everything that a broker of a cluster has beyond a single one."""

    log: RaftLog  # from `open_log` on
    seat: Seat
    _heartbeats: Heartbeats

    def __init__(
        self,
        settings: Settings,
        directory: LogDirectory,
        listeners: Listeners,
        health: Health,
        restoring: Restoring,
        *,
        net: Net,
        turn: Turn,
        clock: Clock,
        threads: Threads,
        disk: Disk,
        random: Random,
        on_expelled: Callable[[str], None],  # the broker has lost its place in the cluster, and must stop
    ) -> None:
        assert settings.cluster is not None
        self._settings = settings
        self._directory = directory
        self._listeners = listeners
        self._health = health
        self._restoring = restoring
        self._has_restored = False  # this process has filled its replicas from a backup
        self._endpoints = startup.advertised(settings, listeners.bound)
        self._turn = turn
        self._clock = clock
        self._threads = threads
        self._disk = disk
        self._random = random
        self._on_expelled = on_expelled
        self._incarnation = UUID(int=random.getrandbits(128))
        self._log_removed_path = f"{settings.log_dir}/{startup.CLUSTER_FOLDER}/{LOG_REMOVED_FILE}"
        self._registered = False
        self._replicator: Replicator | None = None
        self._isolation: Isolation | None = None
        self._ready = False
        self._closed = False
        # It was in all its in-sync sets once. Until then a rolling restart must not take the next broker away.
        self._caught_up = False
        self._unfenced_at = 0.0
        self._refusal: BaseException | None = None  # ends the start
        self._event = asyncio.Event()  # something that a start or a stop may wait for has happened
        self.links = Links(
            settings,
            voters=settings.cluster.voters,
            seeds=settings.cluster.seeds,
            incarnation=self._incarnation,
            cluster_id=None,  # the log names it
            endpoints=self._endpoints,
            registered=self._endpoints_of,
            members=lambda: self.log.state.brokers.keys(),
            listening_since=listeners.bound_at,
            net=net,
            turn=turn,
            clock=clock,
            threads=threads,
        )
        self.calls = PeerCalls(self.links, session=self._incarnation.bytes, clock=clock)
        self.links.on_rejected(lambda sentence: self._refuse(StartError(sentence)))
        self.links.on_disconnected(lambda peer: self._event.set())

    @property
    def registration(self) -> Broker | None:
        """This process's entry in the cluster's state."""
        broker = self.log.state.brokers.get(self._settings.node_id)
        return broker if broker is not None and broker.incarnation == self._incarnation else None

    def leased(self) -> bool:
        """Tell whether the controller has heard of this broker within the last session, and the broker follows its log."""
        return self._heartbeats.leased

    def why_not_ready(self) -> str | None:
        """Return the reason why the cluster keeps this broker from serving, or None."""
        if not self._registered:
            return f"the broker waits for the cluster: {self.log.waiting_for()}"
        if not self._ready:
            return None
        if not self.leased():
            return f"the broker has lost touch with the controller: {self.log.waiting_for()}"
        if self._settings.node_id not in self.log.state.unfenced:
            return "the broker is fenced"
        if not self._caught_up and (behind := self._partitions_behind()):
            return f"the broker catches up with the leaders of {behind} partitions"
        if not self._caught_up and (awaited := self._awaited_peers()):
            return f"{brokers(awaited)} cannot connect to this broker yet: check its inter-broker address and DNS"
        self._caught_up = True
        return None

    def _awaited_peers(self) -> list[int]:
        if self._replicator is None or self._clock.monotonic() > self._unfenced_at + REACHED_SECONDS:
            return []
        return self._replicator.not_reached_by()

    def _partitions_behind(self) -> int:
        own = self._settings.node_id
        return sum(
            own in each.replicas
            and own not in each.isr
            and own not in each.adding
            and each.leader != NO_BROKER
            for _, _, each in self.log.state.partitions()
        )

    # -- start

    def open_log(self, folder: str, opened: Opened) -> RaftLog:
        """Open the Raft log, which forms or joins the cluster once the links run."""
        has_log = any(name == RAFT_JOURNAL or is_local_file(name) for name in self._disk.list(folder))
        if opened.identity.cluster_id and not has_log:  # restored or recovered as the manual says
            self._disk.open(self._log_removed_path, create=True).close()
            self._disk.sync_dir(folder)
        self.log = RaftLog(
            folder,
            peers=self.links,
            disk=self._disk,
            threads=self._threads,
            clock=self._clock,
            random=self._random,
            cluster_id=opened.identity.cluster_id or None,
            may_form=has_log or not opened.partitions,
            witnesses=range(self._settings.kbroker_cluster_founding_brokers),
            on_joined=self._joined,
            on_refused=self._log_refused,
            on_failure=self._directory.health.fail,
        )
        self.seat = Seat(self.log, self.links, settings=self._settings, clock=self._clock)
        self._heartbeats = Heartbeats(
            self.log,
            self.links,
            self.seat,
            settings=self._settings,
            clock=self._clock,
            on_lease=self._event.set,
            writable=self._is_writable,
            unreached=lambda: [] if self._replicator is None else self._replicator.unreached(),
        )
        self.log.on_leader(lambda: self.links.set_leader(self.log.leader))
        self.log.on_voters(self.links.voters_changed)
        self.log.on_change(self._changed)
        return self.log

    async def recover(self, services: Services, opened: Opened, changes: Changes) -> None:
        """Serve peers, catch up and register; only then decide about folders, recover the logs and take roles."""
        self._health.depend_on(self.why_not_ready)
        self._listeners.serve_peers(self.links)
        self.links.start()
        self._replicator = Replicator(
            services.partitions,
            self.log,
            self.links,
            settings=self._settings,
            turn=self._turn,
            clock=self._clock,
            leased=self.leased,
        )
        after_recovery = await self._join(services, opened)
        if restored := await self._restoring.run(
            services, opened, self._propose, founders=len(self.links.voters)
        ):
            opened, self._has_restored = restored, True
        # Rule 10: earlier changes are history. An old deletion would take the folders of a newer topic of its name.
        changes.hold()
        changes.follow()
        changes.load_configs()
        await self._report_logs(services, opened, after_recovery=after_recovery)
        # Only now may a stop count as clean: the cluster has heard of the crash.
        self._directory.registered(self._epoch())
        await startup.open_partitions(services, opened.partitions)
        changes.release()

    async def _join(self, services: Services, opened: Opened) -> bool:
        """Catch up with the cluster's log and register, fenced. Waits for a majority for as long as it takes.

        Return whether this is the broker's first registration after `kbroker recover`.
        """
        await self._insist(self.log.barrier)
        startup.check_level(self.log.state)
        self._restoring.check(services, opened)
        await self._wait_for_recovered_broker()
        before = self.log.state.brokers.get(self._settings.node_id)
        self._judge_directory(opened, before)
        self._directory.begin_writing()
        # An only replica goes on behind its lost offsets. All others begin empty, and so does a later topic of the name.
        lost = sorted(tp for tp in opened.lost if self._replicas_of(tp) != (self._settings.node_id,))
        named = {(self.log.state.topics[tp.topic].id, tp.partition) for tp in lost if self._replicas_of(tp)}
        reports_logs = self.log.state.feature_level >= features.REPAIR  # then the report tells of a crash
        await self._register(
            clean=reports_logs or opened.clean_epoch != UNKNOWN_EPOCH, lost=named | opened.missing
        )
        self._directory.folders.forget_lost(lost, opened.missing)
        self._directory.folders.clear_nameless()
        return recovery.is_awaited(before)

    async def _wait_for_recovered_broker(self) -> None:
        """Let the broker that was recovered report its logs first: older copies must not be compared without it."""
        state, own = self.log.state, self._settings.node_id

        def may_register() -> bool:
            has_returned = own in state.brokers and not recovery.is_awaited(state.brokers[own])
            awaits = any(map(recovery.is_awaited, state.brokers.values()))
            return has_returned or not awaits or bool(state.unfenced) or self.log.leader == own

        while not await self._until(lambda: may_register() or bool(self._refusal), LINE_SECONDS):
            logger.warning(
                "waiting for the cluster", why="the recovered broker has not opened its partitions"
            )

    def _judge_directory(self, opened: Opened, before: Broker | None) -> None:
        """Give the directory a new id if it may lack records that the cluster has seen in it."""
        log_removed = self._disk.exists(self._log_removed_path)
        if before is None and opened.clean_epoch != UNKNOWN_EPOCH and self.log.state.brokers:
            logger.warning(
                "broker was removed from the cluster, and joins it again without its replicas",
                cure=f"to keep it out, stop it and run `kbroker cluster remove {self._settings.node_id}`",
            )
        elif before is not None and before.directory == self._directory.identity.directory_id:
            if recovery.is_awaited(before):  # its last registration may have been among the lost entries
                is_copy = UNKNOWN_EPOCH < opened.clean_epoch < before.epoch
            else:
                ran_on = opened.clean_epoch not in (UNKNOWN_EPOCH, before.epoch)
                is_copy = ran_on or log_removed or self.log.restored
            if is_copy:
                logger.warning(
                    "log directory is an older copy: it counts as a new one", directory=self._settings.log_dir
                )
                self._directory.renew_id()
        if log_removed:
            self._disk.remove(self._log_removed_path)
            self._disk.sync_dir(self._log_removed_path.rpartition("/")[0])

    async def _report_logs(self, services: Services, opened: Opened, *, after_recovery: bool) -> None:
        """Recover the replicated logs, and report those that may lack records."""
        damaged = await inspection.damaged_replicas(services, opened.partitions)
        if self.log.state.feature_level < features.REPAIR:
            return await self._give_up(damaged) if damaged else None
        crashed = after_recovery or (opened.clean_epoch == UNKNOWN_EPOCH and not self._has_restored)
        reports = inspection.reports(services, damaged, crashed=crashed, after_recovery=after_recovery)
        for at in range(0, len(reports), c.REPORTS_MAX):
            await self._propose(
                c.ReportReplicas(services.node_id, self._epoch(), reports[at : at + c.REPORTS_MAX])
            )
        for tp in damaged:
            self._directory.release_log(tp)  # `open_partitions` opens it again, and corrects its checkpoints

    async def _give_up(self, damaged: Mapping[TopicPartition, UUID]) -> None:
        """Leave the ISRs of damaged logs, and put their folders aside, in a cluster below the feature level REPAIR.

        Other members may report damage at the same time. The last one stays in the set, and keeps its folder.
        """
        named = [(topic_id, tp.partition) for tp, topic_id in damaged.items()]
        if self.log.state.feature_level >= features.DAMAGED_LOGS:
            await self._register(clean=False, damaged=named)
        else:
            topics = self.log.state.topics_by_id
            lost = [(id, at) for id, at in named if id in topics and len(topics[id].partitions[at].isr) > 1]
            await self._register(clean=False, lost=lost)
        for tp, topic_id in damaged.items():
            topic = self.log.state.topics.get(tp.topic)
            if (
                topic
                and topic.id == topic_id
                and self._settings.node_id in topic.partitions[tp.partition].isr
            ):
                logger.error("damaged log is served: no other replica is in sync", partition=str(tp))
                self._directory.release_log(tp)  # `open_partitions` opens it again
            else:
                self._directory.put_aside(
                    tp, "it lacks records that were flushed, and is fetched from its leader"
                )

    async def unfence(self, services: Services) -> None:
        """Begin to lead, in epochs above those of the recovered logs."""
        if floors := startup.epoch_floors(services):
            await self._propose(c.RaiseEpochs(floors))
        epoch = self._epoch()
        if self._replicator is not None:
            self._replicator.start(epoch)
        await self._propose(c.UnfenceBroker(self._settings.node_id, epoch))
        if self.log.state.is_restoring:
            raise StartError("other brokers have begun a restore: start this one again, with their --restore")
        self._ready, self._unfenced_at = True, self._clock.monotonic()
        self._heartbeats.registered(epoch, ready=True)
        self.seat.start(partial(measure_usage, services))
        await self._until(self.leased, LEASE_SECONDS)
        state, links = self.log.state, self.links
        if not state.topics or self._has_restored:
            await self._until(
                lambda: all(each in state.unfenced for each in links.voters if each in links.connected),
                OTHERS_SECONDS,
            )
        if self._has_restored:
            await self._lead_preferred()
        logger.info(
            "broker registered", cluster=state.cluster_id, broker=links.node_id, controller=self.log.leader
        )

    async def _lead_preferred(self) -> None:
        """Take over this broker's share of the restored partitions: the broker that was unfenced first leads all.

        That leader takes fenced followers out of the ISR. An election fails until this broker has joined it again.
        """
        end = self._clock.monotonic() + PREFERRED_SECONDS
        while (preferred := self._preferred_but_led_by_others()) and self._clock.monotonic() < end:
            await self._propose(c.ElectLeaders(preferred))
            if self._preferred_but_led_by_others():
                await self._until(lambda: bool(self._refusal), ELECT_AGAIN_SECONDS)

    def _preferred_but_led_by_others(self) -> list[tuple[UUID, int]]:
        own = self._settings.node_id
        return [
            (topic.id, at)
            for topic, at, each in self.log.state.partitions()
            if each.replicas[0] == own != each.leader
        ]

    async def end_transactions(self, services: Services) -> None:
        """Do nothing: other brokers may hold the states. `transactions.left_open` asks them while clients are served."""

    def watch_isolation(self, on_change: Callable[[bool], None]) -> None:
        """Call `on_change` when the broker is cut off from the cluster, and when that is over."""
        self._isolation = Isolation(
            self.links,
            self._clock,
            leased=self.leased,
            others_have_controller=self.seat.witnesses.see_controller,
            has_ended=self.links.refuses,
            on_change=on_change,
        )

    def _replicas_of(self, tp: TopicPartition) -> tuple[int, ...]:
        """Return a partition's replicas; none if it does not exist."""
        topic = self.log.state.topics.get(tp.topic)
        return (
            topic.partitions[tp.partition].replicas if topic and tp.partition < len(topic.partitions) else ()
        )

    async def _register(
        self, *, clean: bool, lost: Iterable[tuple[UUID, int]] = (), damaged: Iterable[tuple[UUID, int]] = ()
    ) -> None:
        settings = self._settings
        self._directory.registered(UNKNOWN_EPOCH)  # a stop may come before the outcome is known
        await self._propose(
            c.RegisterBroker(
                settings.node_id,
                directory=self._directory.identity.directory_id,
                incarnation=self._incarnation,
                endpoints=self._endpoints,
                rack=settings.broker_rack,
                feature_level=features.LEVEL,
                fenced=True,
                clean=clean,
                lost=sorted(lost),
                damaged=sorted(damaged),
                min_insync_replicas=settings.static_min_insync_replicas,
                cordoned=settings.static_cordoned,
            )
        )
        self._epoch()  # raises if another process has registered since
        self._registered = True

    def _epoch(self) -> int:
        if self.registration is None:
            raise StartError(self._why_expelled())
        return self.registration.epoch

    async def _propose(self, command: c.Command) -> None:
        await self._insist(partial(self.log.propose, command))

    async def _insist(self, ask: Callable[[Done], None]) -> None:
        """Ask the log until it has answered, and say meanwhile who is missing."""
        outcomes: list[BaseException | None] = []

        def done(result: Any, error: BaseException | None) -> None:
            outcomes.append(error)
            self._event.set()

        ask(done)
        line_at = self._clock.monotonic() + LINE_SECONDS
        while True:
            answered = await self._until(
                lambda: bool(outcomes or self._refusal), line_at - self._clock.monotonic()
            )
            if self._refusal is not None:
                raise self._refusal
            if not answered:
                logger.warning("waiting for the cluster", why=self.log.waiting_for())
                line_at = self._clock.monotonic() + LINE_SECONDS
            elif (error := outcomes.pop()) is None:
                return
            elif isinstance(error, KafkaError) and error.code == ErrorCode.REQUEST_TIMED_OUT:
                ask(done)
            else:
                raise error

    async def _until(self, there: Callable[[], bool], seconds_max: float) -> bool:
        """Wait until `there()`, or until the time is over. Return which it was."""
        over = False

        def end() -> None:
            nonlocal over
            over = True
            self._event.set()

        timer = self._clock.call_at(self._clock.monotonic() + seconds_max, end)
        try:
            while not (over or there()):
                self._event.clear()
                await self._event.wait()
        finally:
            timer.cancel()
        return there()

    # -- events

    def _endpoints_of(self, broker_id: int) -> Sequence[Endpoint]:
        broker = self.log.state.brokers.get(broker_id)
        return () if broker is None else broker.endpoints

    def _is_writable(self) -> bool:
        try:
            self._directory.health.check_writable()
        except KafkaError:
            return False
        return not self._directory.flusher.hangs(self._settings.broker_session_timeout_ms / 1000)

    def _joined(self, cluster_id: str) -> None:
        try:
            self._directory.join(cluster_id)
        except OSError as error:
            self._refuse(error)

    def _refuse(self, error: BaseException) -> None:
        self._refusal = self._refusal or error
        self._event.set()

    def _log_refused(self, error: StartError) -> None:
        """End the start or the broker: with a closed log it would serve an old state for ever."""
        self._refuse(error)
        if self._ready:
            self._expel(str(error))

    def _changed(self, change: Change) -> None:
        self._event.set()
        for broker in change.brokers_changed:
            if broker not in self.log.state.unfenced:
                self.calls.give_up(broker)
        if self._settings.node_id not in change.brokers_changed:
            return
        if self.registration is not None:
            self._heartbeats.registered(self.registration.epoch, ready=self._ready)
        elif self._registered:
            self._expel(self._why_expelled())

    def _expel(self, why: str) -> None:
        self._registered = False
        if self._replicator is not None:
            self._replicator.stop()
        self._on_expelled(why)

    def _why_expelled(self) -> str:
        node_id = self._settings.node_id
        if node_id in self.log.state.brokers:
            return (
                f"another process has registered as broker {node_id}: give each broker a node.id of its own"
            )
        return f"broker {node_id} was unregistered from the cluster: start it again to have it back"

    # -- stop

    async def leave(self, services: Services) -> None:
        """Hand the partitions and the lead of the log to other brokers, as far as a majority agrees. Then close."""
        await waiting.until(self._clock, partial(_all_committed, services.partitions), COMMIT_SECONDS)
        broker = self.registration
        if broker is not None:
            fence = c.FenceBroker(broker.id, broker.epoch, stopping=True)
            await self._while_majority(partial(self.log.propose, fence))
        await self._while_majority(self.log.hand_over)
        self.close()

    async def _while_majority(self, ask: Callable[[Callable[..., None]], None]) -> None:
        answers: list[object] = []

        def done(*answer: object) -> None:
            answers.append(answer)
            self._event.set()

        ask(done)
        await self._until(lambda: bool(answers) or not self._has_majority(), LEAVE_SECONDS)

    def _has_majority(self) -> bool:
        links = self.links
        return links.voters.is_majority([links.node_id, *links.connected])

    def close(self) -> None:
        """Stop replication, and close the log and the links. Idempotent."""
        if self._closed:
            return
        self._closed = True
        if self._replicator is not None:
            self._replicator.stop()
        if self._isolation is not None:
            self._isolation.stop()
        self._heartbeats.stop()
        self.calls.close()
        self.seat.stop()
        self.log.close()
        self.links.close()


def _all_committed(partitions: Replicas) -> bool:
    return all(each.high_watermark >= each.log.end for each in partitions if each.is_leader)
