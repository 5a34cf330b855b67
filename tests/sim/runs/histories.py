"""A random run in which a cluster is recovered or restored, and the old disks return: in any order, and under partitions.

The rules are in `spec/lineage.py`. A machine keeps its address, so a broker that takes a lost id runs on a further machine.
With an even seed the topic is tiered, and a recovery must keep all that was sealed (rules T10 and T11).
"""

from __future__ import annotations

import re
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import combinations
from random import Random

from kbroker.cluster.commands import ElectUncleanly
from kbroker.cluster.condition import SOUND
from kbroker.cluster.raft import format
from kbroker.protocol.messages.own import CreateRestorePointRequest
from tests.sim.broker import PORT, SimBroker
from tests.sim.checks.meetings import TOPIC, Ack, MeetingCheck, log_id_of
from tests.sim.checks.points import point_in, point_numbers
from tests.sim.cluster import SimCluster
from tests.sim.runs.run import Outcome
from tests.sim.world.bucket import URL
from tests.sim.world.scheduler import Violation, require

OPTIONS = {"broker.session.timeout.ms": "2000", "kbroker.bucket.interval.ms": "500"}
PARTITIONS = 3
# Two records fill a segment.
TIERED = {"remote.storage.enable": "true", "local.retention.bytes": "1", "internal.segment.bytes": "150"}
SETTLE_SECONDS_MAX = 90.0
# On a whole network, a broker has called all that it knows within this time.
MEETING_SECONDS = 4.0
WORK = [
    "recoveries",
    "second recoveries",
    "rival recoveries",
    "restores",
    "restores after a second loss",
    "brokers that ran on during a recovery",
    "records acknowledged before the sides met",
    "brokers stopped by a recovery",
    "old disks that joined again",
    "sealed records that were recovered",
    "recoveries of a state that lacks seals",
    "former prefixes deleted",
]


def run_seed(seed: int, *, show_log: bool = False, may_tier: bool = True) -> Outcome:
    random = Random(f"histories {seed}")
    story = random.choice([_Run.recoveries] * 4 + [_Run.rivals, _Run.restores])
    size, voters = (
        random.choice([(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]) if story is _Run.recoveries else (3, 3)
    )
    is_tiered = may_tier and seed % 2 == 0
    options = OPTIONS | ({"kbroker.bucket.url": URL} if is_tiered else {})
    if story is _Run.restores:
        options |= {"kbroker.bucket.url": URL} | random.choice(({}, {"kbroker.cluster.id": "configured"}))
    failure = details = None
    with SimCluster(size, seed=seed, voters=voters, options=options) as sim:
        run = _Run(sim, is_tiered=is_tiered)
        try:
            with run.check.watching_handshakes():
                run.begin()
                story(run)
        except Exception as error:
            failure, details = f"{type(error).__name__}: {error}", traceback.format_exc()
        if show_log:
            print(
                sim.log, *(line for side in run.sides for line in side.described()), details or "", sep="\n"
            )
    return Outcome(seed, sim.now, sim.scheduler.steps, run.counts, sim.network.digest.hexdigest(), failure)


class _Side:
    """The machines that the operator means to run one history on."""

    def __init__(self, log_id: int, machines: Sequence[SimBroker]) -> None:
        self.log_id = log_id
        self.machines = list(machines)
        self.inherited: list[Ack] = []  # the sealed records of the histories that it was recovered from

    @property
    def is_settled(self) -> bool:
        """Whether all brokers serve this history, three or more vote, and all replicas are in sync."""
        if not all(each.serving and log_id_of(each) == self.log_id for each in self.machines):
            return False
        return all(
            len(each.state.unfenced) == len(self.machines)
            and len(each.node.cluster.committed_voters) >= 3
            and TOPIC in each.state.topics
            and all(view.leader >= 0 and len(view.isr) == 3 for view in each.state.topics[TOPIC].partitions)
            for each in self.machines
        )

    def described(self) -> list[str]:
        """Return each partition as the brokers see it, for the end of a log."""
        topics = {each: each.state.topics.get(TOPIC) for each in self.machines if each.opened}
        return [
            f"{machine} with id {machine.node_id}: {TOPIC}-{index} {view}"
            for machine, topic in topics.items()
            for index, view in enumerate(topic.partitions if topic else ())
        ]


class _Run:
    def __init__(self, sim: SimCluster, *, is_tiered: bool) -> None:
        self.sim, self.random, self.is_tiered = sim, sim.random, is_tiered
        self.check = MeetingCheck(sim)
        self.counts: Counter[str] = Counter()
        self.sides: list[_Side] = []
        self.old: list[SimBroker] = []  # machines that were given up, with their disks
        # Never lost, so that all histories know its address. It has a replica of each partition.
        self.anchor = self.random.choice(sim.brokers)

    def begin(self) -> None:
        sim, others = self.sim, [each.id for each in self.sim.others(self.anchor)]
        sim.network.latency = (0.0001, self.random.choice((0.0005, 0.02)))
        sim.start()
        replicas = [[*self.random.sample(others, 2), self.anchor.id] for _ in range(PARTITIONS)]
        replicas = [self.random.sample(each, 3) for each in replicas]
        sim.wait(sim.client.create_topic(TOPIC, replicas=replicas, config=TIERED if self.is_tiered else None))
        self.sides = [_Side(log_id_of(sim[0]), sim.brokers)]
        for machine in sim.brokers:
            self.check.write_to(machine)
        self._settle()
        sim.run(self.random.uniform(0.3, 1))
        if self.is_tiered:
            self._until(lambda: self.anchor.state.archives, "a seal")

    # -- the stories

    def recoveries(self) -> None:
        """Recover once or twice. In the end some old disks take their places again, without the folder `cluster`."""
        for name in ("recoveries", "second recoveries")[: self.random.choice((1, 1, 2))]:
            [side] = self.sides
            voters = self.anchor.node.cluster.committed_voters
            candidates = [
                each for each in side.machines if each.node_id in voters and each is not self.anchor
            ]
            lost = self.random.sample(candidates, len(voters) // 2 + 1)
            survivors = [each for each in side.machines if each not in lost]
            self._give_up(lost, survivors)
            self.sides = [self._recover(self.random.choice(survivors), side, survivors)]
            self.counts[name] += 1
            self._storm()
        self._meet()
        [side] = self.sides
        for old in self.random.sample(self.old, self.random.randrange(3)):
            self._swap(side, old)
        self._verify()

    def rivals(self) -> None:
        """Recover two directories. Each gets two empty brokers, and the third disk returns to both."""
        [side] = self.sides
        lost = self.random.choice(self.sim.others(self.anchor))
        survivors = self.sim.others(lost)
        self._give_up([lost], survivors)
        self.sides = [self._recover(each, side, [each]) for each in survivors]
        self.counts["rival recoveries"] += 1
        self._storm()
        self._meet()
        self._verify()

    def restores(self) -> None:
        """Restore beside two old disks, at the address of the third. Then lose the restored disks, and keep the flags."""
        sim, [source] = self.sim, self.sides
        kept = self._saved(source, URL)
        reused = self.random.choice(sim.brokers)
        for machine in source.machines:
            machine.kill()
        reused.wipe()
        self.old = sim.others(reused)
        machines = [reused, *(self._new_machine(each.node_id, {}) for each in self.old)]
        listed = ",".join(f"{each.node_id}@{each.ip}:{PORT}" for each in machines)
        flags = {
            "kbroker.cluster.voters": listed,
            "kbroker.restore.url": URL,
            "kbroker.bucket.url": f"{URL}-2",
        }
        restored = self._restore(machines, flags)
        self.counts["restores"] += 1
        self._storm()
        self._both_go_on(source, reused)
        kept += self._saved(restored, f"{URL}-2")
        if self.random.random() < 0.7:
            for machine in (*self.old, *machines):
                machine.kill()
            for machine in machines:
                machine.wipe()
            self._restore(machines, {})
            self.counts["restores after a second loss"] += 1
        self._verify(kept)

    # -- the operator

    def _give_up(self, lost: Sequence[SimBroker], survivors: Sequence[SimBroker]) -> None:
        """Stop the survivors. The lost machines are off, or run on out of reach."""
        if self.is_tiered and self.random.random() < 0.5:  # the others may seal what these never learn of
            self.sim.stop(*survivors[: len(lost)])
            self.sim.run(1.5)
        if self.random.random() < 0.3:
            self.sim.isolate(*lost)
            self.counts["brokers that ran on during a recovery"] += len(lost)
        else:
            for machine in lost:
                self.random.choice((machine.kill, machine.power_cut))()
        for machine in (each for each in survivors if each.running):
            self.random.choice((machine.kill, machine.stop))()
        self.sim.until(lambda: not any(each.running for each in survivors), what="the stop of the survivors")
        self.old += lost

    def _recover(self, chosen: SimBroker, former: _Side, survivors: Sequence[SimBroker]) -> _Side:
        chosen.recover()
        log_id = format.read(chosen.read("cluster/raft.journal"), "").origin.log_id
        self.check.note_recovery(former.log_id, log_id)
        for machine in survivors:
            if machine is not chosen and self.random.random() < 0.8:  # else the step is forgotten
                machine.remove("cluster")
        seed = {"kbroker.cluster.voters": "", "kbroker.cluster.seed": f"{chosen.ip}:{PORT}"}
        empty = [self._new_machine(each.node_id, seed) for each in former.machines if each not in survivors]
        side = _Side(log_id, [*survivors, *empty])
        if self.is_tiered:
            sealed = self._sealed_acks(former, former.machines)
            side.inherited = former.inherited + sealed
            self.counts["sealed records that were recovered"] += len(sealed)
            self.counts["recoveries of a state that lacks seals"] += sealed != self._sealed_acks(
                former, [chosen]
            )
            for machine in side.machines:
                machine.options["kbroker.bucket.url"] = f"{URL}-{log_id}"
        return side

    def _sealed_acks(self, side: _Side, machines: Sequence[SimBroker]) -> list[Ack]:
        """Return the records of a history that one of these machines has known as sealed."""
        archives = [each for machine in machines for each in machine.state.archives.values()]
        return [
            ack
            for ack in self.check.acks_of(side.log_id)
            if any(each.partition == ack.partition and ack.offset < each.end for each in archives)
        ]

    def _new_machine(self, node_id: int, options: dict[str, str]) -> SimBroker:
        machine = self.sim.add_broker({"node.id": str(node_id)} | options)
        self.check.write_to(machine)
        return machine

    def _restore(self, machines: Sequence[SimBroker], flags: dict[str, str]) -> _Side:
        """Start empty machines. If one ends and names other flags, start all with those."""
        for machine in machines:
            machine.options |= flags
            machine.start()
        self.sim.until(
            lambda: all(each.serving for each in machines) or any(each.error for each in machines),
            what="the restore",
        )
        errors = " ".join(str(each.error) for each in machines)
        if named := re.search(r"--restore (\S+) --set kbroker.bucket.url=(\S+)", errors):
            for machine in machines:
                machine.kill()
                machine.options |= {"kbroker.restore.url": named[1], "kbroker.bucket.url": named[2]}
        self.sim.start(*machines)
        self.sides = [_Side(log_id_of(machines[0]), machines)]
        self._settle()
        return self.sides[0]

    def _saved(self, side: _Side, url: str) -> list[Ack]:
        """Wait until a whole point holds the records that a history has acknowledged so far, and return those."""
        self.sim.until(lambda: self.check.acks_of(side.log_id), what="a record")
        acks, now_ms, objects = self.check.acks_of(side.log_id), self.sim.client.now_ms, self.sim.store.places

        def is_saved() -> bool:
            summary = point_numbers(objects.get(url, ())) and point_in(objects[url]).summary
            return bool(summary) and summary.is_whole and summary.time_ms > now_ms

        self._until(is_saved, "a whole point")
        return acks

    def _tend(self) -> None:
        """Start the machines that are meant to run, after the cure that their error names."""
        for side in self.sides:
            for machine in side.machines:
                if not machine.running:
                    self._cure(side, machine)
                    machine.start()
            self._elect_uncleanly(side)

    def _elect_uncleanly(self, side: _Side) -> None:
        """Give a leader to the partitions whose in-sync replicas were all lost before the recovery."""
        if not all(each.serving and log_id_of(each) == side.log_id for each in side.machines):
            return
        machine, written = side.machines[0], {each.partition for each in self.check.acks_of(side.log_id)}
        topic = machine.state.topics[TOPIC]
        for index, view in enumerate(topic.partitions):
            if not view.isr and index not in written and len((view.condition or SOUND).offered) == 3:
                election = ElectUncleanly([(topic.id, index)], False)
                machine.process.inside(partial(machine.node.cluster.propose, election, lambda *_: None))

    def _cure(self, side: _Side, machine: SimBroker) -> None:
        if machine.error is None:
            return
        require(log_id_of(machine) != side.log_id, f"later history ended: {machine}: {machine.error}")
        # It has kept the old log, or has joined old brokers before it reached the recovered one.
        if log_id_of(machine) and re.search("[Rr]emove that folder|come from a recovery", str(machine.error)):
            machine.remove("cluster")

    def _swap(self, side: _Side, old: SimBroker) -> None:
        """Let an old disk take the place of the machine that has its id."""
        [present] = [each for each in side.machines if each.node_id == old.node_id]
        self.sim.stop(present)
        old.remove("cluster")
        old.options |= {"kbroker.cluster.voters": "", "kbroker.cluster.seed": f"{self.anchor.ip}:{PORT}"}
        if self.is_tiered:
            old.options["kbroker.bucket.url"] = present.options["kbroker.bucket.url"]
        side.machines[side.machines.index(present)] = old
        self.sim.start(old)
        self._settle()
        self.counts["old disks that joined again"] += 1

    # -- time

    def _storm(self) -> None:
        """Start all machines in any order, among partitions and crashes. Then let the later histories settle."""
        sim, random = self.sim, self.random
        meant = [machine for side in self.sides for machine in side.machines]
        for _ in range(random.randrange(4, 16)):
            step = random.choice(
                ("old", "old", "all old", "new", "new", "partition", "partition", "crash", "heal")
            )
            stopped = [each for each in self.old if not each.running]
            if step in ("old", "all old"):
                for machine in stopped if step == "all old" else random.sample(stopped, min(1, len(stopped))):
                    machine.start()
            elif step == "new":
                self._tend()
            elif step == "partition":
                sim.heal()
                sim.partition(self.old, meant) if random.random() < 0.6 else self._cut_at_random()
            elif step == "crash" and (victim := random.choice(self.old * 2 + meant)).running:
                random.choice((victim.kill, victim.power_cut))()
            elif step == "heal":
                sim.heal()
            sim.run(random.uniform(0, random.choice((0.05, 1, 2))))
        sim.heal()
        if random.random() < 0.5:
            sim.partition(self.old, meant)
        self._settle()

    def _cut_at_random(self) -> None:
        for one, other in combinations(self.sim.brokers, 2):
            if self.random.random() < 0.4:
                self.sim.partition([one], [other])

    def _settle(self) -> None:
        self._until(
            lambda: self._tend() or all(side.is_settled for side in self.sides), "the cluster to settle"
        )

    def _until(self, holds: Callable[[], bool], what: str) -> None:
        end = self.sim.now + SETTLE_SECONDS_MAX
        while not holds():
            if self.sim.now > end:
                raise Violation(f"no progress: waited for {what}")
            self.sim.run(0.2)

    def _start_old(self) -> None:
        for machine in self.old:
            if not machine.running:
                machine.start()

    # -- checks

    def _meet(self) -> None:
        """Start all old disks, at first out of reach. On a whole network they must end, and name the cure."""
        sim, check = self.sim, self.check
        sim.partition(self.old, sim.others(*self.old))
        self._start_old()
        sim.run(self.random.choice((0, 3)))
        sim.heal()
        check.all_met_at = sim.now + MEETING_SECONDS
        sim.run(MEETING_SECONDS + 1.5)
        self._tend()
        check.check_late_acks()
        self._start_old()  # one may have ended for another reason
        self._until(lambda: not any(each.running for each in self.old), "the end of the old brokers")
        for machine in self.old:
            require(
                "`kbroker recover` has replaced" in str(machine.error), f"no cure: {machine}: {machine.error}"
            )
        self.counts["brokers stopped by a recovery"] += len(self.old)
        early = [each for each in check.acks if each.machine in self.old and each.offset >= self._first(each)]
        self.counts["records acknowledged before the sides met"] += len(early)

    def _first(self, ack: Ack) -> float:
        """Return the first offset that a later history has acknowledged in the partition of `ack`."""
        later = self.check.replaced_by.get(ack.log_id, ())
        offsets = (each.offset for each in self.check.acks if each.log_id in later and each[1] == ack[1])
        return min(offsets, default=float("inf"))

    def _both_go_on(self, source: _Side, met: SimBroker) -> None:
        """Require that the source of a restore takes writes beside it, and that each side reports the other."""
        self.sim.heal()
        self._start_old()
        self.sim.run(MEETING_SECONDS)
        for machine in (*self.old, met):
            require(machine.serving, f"stopped by a restore: {machine}: {machine.error}")
            require(machine.node.membership.sightings(), f"other history not reported: {machine}")
        before = len(self.check.acks_of(source.log_id))
        # The wiped broker may have been the last in its in-sync sets.
        if any(each.leader >= 0 for each in self.old[0].state.topics[TOPIC].partitions):
            self._until(lambda: len(self.check.acks_of(source.log_id)) > before, "a record of the source")

    def _verify(self, kept: Sequence[Ack] = ()) -> None:
        self._settle()
        for side in self.sides:
            self.sim.until(lambda side=side: self.check.acks_of(side.log_id), what="a record")
        self.check.writes = False
        self.sim.run(2)
        self._settle()
        self.check.check_late_acks()
        if self.is_tiered:
            self._delete_former_prefixes()
        for side in self.sides:
            self.check.check_records(side.log_id, side.machines, [*kept, *side.inherited])

    def _delete_former_prefixes(self) -> None:
        """Wait until `kbroker backup now` succeeds in each history, and delete all other prefixes."""
        sim, request = self.sim, CreateRestorePointRequest(timeout_ms=5000)

        def is_backed_up(side: _Side) -> bool:
            controllers = [each for each in side.machines if each.node.cluster.leader == each.node_id]
            return any(not sim.wait(sim.client.ask(each, request)).error_code for each in controllers)

        sim.client.disconnect()
        self._until(lambda: all(map(is_backed_up, self.sides)), "a point that borrows nothing")
        for url in sim.store.places.keys() - {
            side.machines[0].options["kbroker.bucket.url"] for side in self.sides
        }:
            sim.store.places[url].clear()
            self.counts["former prefixes deleted"] += 1
