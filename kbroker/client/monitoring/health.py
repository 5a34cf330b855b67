"""Evaluates a `Survey` without I/O: which partitions are unhealthy, and which brokers and racks can safely be lost."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection
from enum import StrEnum
from functools import cached_property
from typing import Any, NamedTuple

from kbroker.client.admin.survey import MinInSync, Survey
from kbroker.client.monitoring.tier_health import differing_urls, missing_bucket
from kbroker.config.tiering import ignored_encryption_text
from kbroker.cooperative import run_now
from kbroker.protocol.messages.metadata import MetadataResponsePartition
from kbroker.protocol.messages.own import Saturation
from kbroker.racks import Copies, Risk, rack_risks
from kbroker.text.sizes import counted

NO_MAJORITY_CURE = (
    "start the missing voters. If their disks are lost, `kbroker recover` forms a cluster from the remaining "
    "brokers (docs/lost-majority.md)"
)
_FORK_KINDS = {1: "recovery", 2: "restore", 3: "drill"}
_UNCHECKED_QUORUM = "the voters and disks cannot be checked without DESCRIBE on the cluster"
_REPLACED = (
    "it has a metadata log from before `kbroker recover` was run. Stop this broker. If a broker with the "
    "same id has since been started on a new disk, do not use the old disk again. Otherwise remove the "
    "folder `cluster` from its data directory"
)
_RIVAL = (
    "its metadata log has diverged, so the cluster has split into two sets of brokers that may both accept "
    "writes. Choose the set to keep, and start the other brokers on empty data directories"
)


class Condition(StrEnum):
    """The availability of a partition, from worst to best."""

    OFFLINE = "offline"
    REFUSES_WRITES = "refuses-writes"
    UNDER_REPLICATED = "under-replicated"
    HEALTHY = "healthy"


class PartitionHealth(NamedTuple):
    """The health of one partition. `in_sync` includes only brokers that respond."""

    topic: str
    partition: int
    condition: Condition
    leader: int | None
    replicas: list[int]
    in_sync: list[int]
    min_in_sync: int
    reason: str | None

    @property
    def name(self) -> str:
        """The partition's name, as TOPIC-INDEX."""
        return f"{self.topic}-{self.partition}"

    @property
    def refuses(self) -> bool:
        """Whether the partition rejects reads, or writes with acks=all."""
        return self.condition in (Condition.OFFLINE, Condition.REFUSES_WRITES)


class BrokerHealth(NamedTuple):
    """The health of one broker. Unknown values are None."""

    id: int
    address: str | None
    rack: str | None
    state: str  # serving, cordoned, leaving, silent or down
    voter: bool | None
    replicas: int
    leaders: int
    log_bytes: int | None
    disk_bytes: int | None
    disk_free_bytes: int | None
    may_stop: bool
    reason: str | None  # why the broker cannot safely be stopped


class BackupHealth(NamedTuple):
    """The state of the cluster's backup to a bucket."""

    url: str
    point: int | None  # the number of the newest complete restore point
    point_time_ms: int | None
    unsaved_seconds: int  # the restore point contains every change older than this
    problem: str | None


class Ancestry(NamedTuple):
    """A recovery or restore in the cluster's history."""

    kind: str
    time_ms: int | None
    from_cluster: str


class Outsider(NamedTuple):
    """A running broker whose metadata log has diverged from this cluster's."""

    broker: int
    cluster_id: str
    replaced: bool  # whether a recovery of this cluster superseded the broker's metadata log
    met_by: list[int]
    reason: str


class SaturatedDisk(NamedTuple):
    """A disk that receives records faster than it can write them, and the producers and leaders that it delays."""

    broker: int
    seconds: int
    bytes_per_second: int
    waiting_producers: int
    waiting_leaders: list[int]
    slowed_for: list[int]
    reason: str


def _saturated_disk(broker: int, found: Saturation) -> SaturatedDisk:
    waiting = [counted(found.producers, "producer connection")] if found.producers else []
    if found.leaders:
        noun = "leaders" if found.leaders[1:] else "leader"
        waiting.append(f"the records from {noun} {', '.join(map(str, found.leaders))}")
    parts = [f"it is delaying {' and '.join(waiting) or 'records'}"]
    parts += [f"producers are slowed until broker {each} has caught up" for each in found.slowed_for]
    hint = (
        "Find the heaviest clients with `kbroker client list` and set quotas, or add brokers or faster disks"
    )
    reason = f"{'; '.join(parts)}. {hint}"
    return SaturatedDisk(
        broker,
        found.seconds,
        found.bytes_per_second,
        found.producers,
        found.leaders,
        found.slowed_for,
        reason,
    )


class Health:
    """The health of a cluster, derived from one `Survey`."""

    def __init__(self, survey: Survey) -> None:
        self._survey = survey
        unfenced = {id for id, each in survey.members.items() if not each.fenced}
        self._up = unfenced - survey.silent - survey.stopping
        # A voter that is not registered as a broker counts as down. This does not apply to Apache Kafka, whose voters
        # may be dedicated controllers.
        voting_brokers = (survey.quorum.voters or ()) if survey.quorum.are_brokers else ()
        self._down = {*survey.members, *voting_brokers} - self._up
        # Sort internal topics last, because their 50 partitions would crowd the user's topics out of a table or a message.
        self.partitions = [
            self._partition(topic.name or "", each)
            for topic in sorted(survey.topics, key=lambda topic: topic.is_internal)
            for each in sorted(topic.partitions, key=lambda each: each.partition_index)
        ]
        self.brokers = self._brokers()

    @property
    def ok(self) -> bool:
        """Whether there is a controller, and every partition takes reads and writes."""
        return self._survey.quorum.has_majority and not any(each.refuses for each in self.partitions)

    @property
    def verdict(self) -> str:
        """The reason why the cluster is not `ok`, and the page of the manual that helps."""
        if self._survey.quorum.has_majority:
            return f"{self.failure}; see docs/broker-down.md"
        return f"{self.failure}, so {NO_MAJORITY_CURE}"

    @property
    def failure(self) -> str:
        """The reason why the cluster is not `ok`, with the offline partitions named first."""
        refusing = [each.name for each in self.unhealthy if each.refuses]
        reasons = [f"reads or writes are refused by {some(refusing)}"] if refusing else []
        if not self._survey.quorum.has_majority:
            reasons.append("there is no controller")
        return "; ".join(reasons)

    @property
    def unhealthy(self) -> list[PartitionHealth]:
        """The partitions that are not healthy, the worst first."""
        found = [each for each in self.partitions if each.condition != Condition.HEALTHY]
        return sorted(found, key=lambda each: list(Condition).index(each.condition))

    @property
    def unchecked(self) -> str | None:
        """A message about the checks that were skipped for missing permissions, or None if all checks ran."""
        gaps = [_UNCHECKED_QUORUM if self._survey.quorum.is_denied else None, self.unchecked_topics]
        return "; ".join(filter(None, gaps)) or None

    @property
    def unchecked_topics(self) -> str | None:
        """A message about the topics that missing permissions kept from being checked, or None."""
        return self._unchecked_topics([each.id for each in self.brokers])

    @property
    def possible_outage(self) -> str | None:
        """A message if a broker is down while topics are hidden from the user, whose partitions may be offline."""
        absent = [f"broker {each.id} is {each.state}" for each in self.brokers if each.id not in self._up]
        if not absent or not (self._survey.unseen_brokers or self._survey.hidden_topics):
            return None
        return (
            f"{some(absent)}, and topics that you may not describe can be offline. To check them, you need "
            "DESCRIBE on all topics"
        )

    @property
    def demotions(self) -> list[tuple[int, str]]:
        """The brokers that are too slow to lead, each with a message that gives the evidence and the fix."""
        return sorted(self._survey.demotions.items())

    @property
    def saturated_disks(self) -> list[SaturatedDisk]:
        """The brokers that delay writes because their disks are saturated."""
        return [_saturated_disk(*each) for each in sorted(self._survey.saturations.items())]

    @property
    def fragile_topics(self) -> list[str]:
        """The topics that reject writes as soon as one broker stops.

        Empty for a single broker, where that is unavoidable.
        """
        if len(self._survey.members) < 2:
            return []
        return sorted({each.topic for each in self.partitions if each.min_in_sync >= len(each.replicas)})

    @property
    def backup(self) -> BackupHealth | None:
        """The backup status, preferably as the controller reports it, or None if no broker has a bucket."""
        found = max(
            self._survey.backups, key=lambda each: (each.is_controller, each.unsaved_ms), default=None
        )
        if found is None:
            return None
        # A lost object counts as lost records only if no objects are still being copied from a former bucket prefix.
        has_lost = found.lost_objects and not found.former_urls
        effect = "tiered records are lost" if has_lost else "old objects are not deleted"
        problem = found.problem or (found.sweep_problem and f"{effect}: {found.sweep_problem}")
        if not found.is_controller:
            problem = (
                "no controller is creating restore points. The controller is missing or starting, or has no "
                "kbroker.bucket.url"
            )
        problem = differing_urls(self._survey) or problem
        point, time_ms = (found.point, found.point_time_ms) if found.point else (None, None)
        return BackupHealth(found.url or "", point, time_ms, -(-found.unsaved_ms // 1000), problem or None)

    @property
    def backup_failure(self) -> str | None:
        """Why no backup can succeed although a broker has a bucket, or None. Offline partitions are not a reason."""
        if not (urls := self._survey.bucket_urls):
            return None
        needed = {self._survey.controller, *(each.leader for each in self.partitions)}
        responding = (each.id for each in self.brokers if each.state not in ("down", "silent"))
        if lacking := [str(id) for id in responding if id in needed and id not in urls]:
            return f"some brokers have no bucket ({some(lacking)}). Set the same kbroker.bucket.url on all brokers"
        return differing_urls(self._survey) or next(
            (each.failure for each in self._survey.backups if each.failure), None
        )

    @property
    def missing_bucket(self) -> str | None:
        """A message about the brokers that have no bucket although topics are tiered, or None."""
        return missing_bucket(self._survey)

    @property
    def ignored_encryption(self) -> list[tuple[int, str]]:
        """The brokers that are configured to encrypt the bucket's objects, each with a message that this has no effect."""
        options = sorted(self._survey.ignored_encryption.items())
        return [(id, ignored_encryption_text(option)) for id, option in options]

    @property
    def lineage(self) -> list[Ancestry]:
        """The recoveries and restores in this cluster's history, the oldest first."""
        forks = max((each.forks for each in self._survey.histories.values()), key=len, default=[])
        return [
            Ancestry(
                _FORK_KINDS.get(each.kind, "unknown"),
                None if each.time_ms < 0 else each.time_ms,
                each.cluster_id,
            )
            for each in forks
        ]

    @property
    def other_histories(self) -> list[Outsider]:
        """The brokers with a diverged metadata log that this cluster's brokers have recently encountered."""
        met_by = defaultdict(list)
        for id, response in sorted(self._survey.histories.items()):
            for each in response.other_histories:
                met_by[each.broker_id, each.cluster_id, each.is_replaced].append(id)
        return [Outsider(*key, ids, _REPLACED if key[2] else _RIVAL) for key, ids in sorted(met_by.items())]

    @cached_property
    def rack_risks(self) -> list[Risk] | None:
        """The reasons why the cluster would not survive the loss of a rack; None with fewer than two racks.

        The result is also None without a controller, because the cluster is already unavailable.
        """
        if not self._survey.quorum.has_majority:
            return None
        members = self._survey.members
        work = rack_risks(
            {id: each.rack for id, each in members.items()},
            voters=self._survey.quorum.voters or (),
            down=self._down,
            partitions=(
                Copies(
                    each.topic, each.partition, tuple(each.replicas), tuple(each.in_sync), each.min_in_sync
                )
                for each in self.partitions
            ),
        )
        return run_now(work)

    def _partition(self, topic: str, part: MetadataResponsePartition) -> PartitionHealth:
        tp, leader = (topic, part.partition_index), part.leader_id
        move, refusal = self._survey.moves.get(tp), self._survey.refusals.get(tp)
        kept = [each for each in part.replica_nodes if move is None or each not in move.adding_replicas]
        in_sync = [each for each in part.isr_nodes if each in self._up]
        least = self._survey.min_in_sync.get(topic, MinInSync())
        # The default min.insync.replicas is a majority of the replicas. A topic reports the default of its first
        # partition, so compute it for each partition. An explicit value is capped at the replica count (KIP-966).
        needed = min(least.value, len(kept) if least.is_set else len(kept) // 2 + 1)
        missing = self._absences([each for each in kept if each not in in_sync])
        reason: str | None
        if leader in self._survey.silent:
            condition, reason = (
                Condition.OFFLINE,
                f"its leader, broker {leader}, does not respond. Other clients may still reach it",
            )
        elif leader not in self._up:
            why = refusal.reason if leader < 0 and refusal is not None else missing
            condition, reason = Condition.OFFLINE, f"no leader: {why or 'see the log of the controller'}"
        elif refusal is not None and refusal.refuses_reads:
            condition, reason = Condition.OFFLINE, refusal.reason
        elif len(in_sync) < needed:
            condition, reason = Condition.REFUSES_WRITES, f"acks=all needs {needed} in sync: {missing}"
        elif refusal is not None:
            condition, reason = Condition.REFUSES_WRITES, refusal.reason
        else:
            condition, reason = (
                (Condition.UNDER_REPLICATED, missing) if missing else (Condition.HEALTHY, None)
            )
        return PartitionHealth(
            *tp, condition, None if leader < 0 else leader, part.replica_nodes, in_sync, needed, reason
        )

    def _absences(self, brokers: list[int]) -> str:
        return ", ".join(
            f"broker {id} is {'not in sync' if id in self._up else self._state(id)}" for id in brokers
        )

    def _state(self, id: int) -> str:
        if id not in self._up:
            return "silent" if id in self._survey.silent else "down"
        if id in self._survey.plan.leaving:
            return "leaving"
        disk = self._survey.disks.get(id)
        return "cordoned" if disk is not None and disk.cordoned else "serving"

    def _brokers(self) -> list[BrokerHealth]:
        survey, voters = self._survey, self._survey.quorum.voters
        held = Counter(id for each in self.partitions for id in each.replicas)
        led = Counter(each.leader for each in self.partitions)
        needed_by = self._needed_by()
        brokers = []
        for id in sorted({*survey.members, *self._down, *held}):
            member, disk = survey.members.get(id), survey.disks.get(id)
            obstacle = self._obstacle_to_stop(id, needed_by[id])
            brokers.append(
                BrokerHealth(
                    id=id,
                    address=None if member is None else str(member.address),
                    rack=None if member is None else member.rack,
                    state=self._state(id),
                    voter=None if voters is None else id in voters,
                    replicas=held[id],
                    leaders=led[id],
                    log_bytes=None if disk is None else sum(disk.sizes.values()),
                    disk_bytes=None if disk is None else disk.total_bytes,
                    disk_free_bytes=None if disk is None else disk.free_bytes,
                    may_stop=obstacle is None,
                    reason=obstacle,
                )
            )
        return brokers

    def _needed_by(self) -> defaultdict[int, list[str]]:
        """Map each broker to the partitions whose ISR would fall below min.insync.replicas without that broker."""
        needed_by = defaultdict(list)
        for each in self.partitions:
            if len(each.in_sync) <= each.min_in_sync:
                for id in each.in_sync:
                    needed_by[id].append(each.name)
        return needed_by

    def _obstacle_to_stop(self, id: int, partitions: list[str]) -> str | None:
        if id not in self._up:
            return None
        voters = self._survey.quorum.voters or frozenset()
        running = len(voters - self._down)
        if id in voters and running - 1 <= len(voters) // 2:
            return "the voters would have no majority"
        if partitions:
            return f"{some(partitions)} would refuse writes"
        return _UNCHECKED_QUORUM if self._survey.quorum.is_denied else self._unchecked_topics([id])

    def _unchecked_topics(self, brokers: Collection[int]) -> str | None:
        """Return a message about the topics on these brokers that missing permissions keep from being checked, or None."""
        survey = self._survey
        topics = {topic for id, disk in survey.disks.items() if id in brokers for topic, _ in disk.sizes}
        if survey.quorum.is_denied:  # no broker has listed its topics
            topics = set(survey.min_in_sync)
        hidden = topics & survey.hidden_topics
        unread = {topic for topic in topics if survey.min_in_sync.get(topic, MinInSync()).is_denied}
        gaps = [
            f"{some(sorted(names))} cannot be checked without {right} on the {'topics' if len(names) > 1 else 'topic'}"
            for names, right in ((hidden, "DESCRIBE"), (unread, "DESCRIBE_CONFIGS"))
            if names
        ]
        if unseen := [str(id) for id in sorted(survey.unseen_brokers.intersection(brokers))]:
            gaps.append(
                f"{'brokers' if unseen[1:] else 'broker'} {some(unseen)} may hold topics that cannot be checked "
                "without DESCRIBE on all topics"
            )
        return "; ".join(gaps) or None


def moves_under_way(found: Survey) -> list[dict[str, Any]]:
    """Return each ongoing reassignment, with the bytes that its new replicas still have to copy."""
    moves = []
    for tp, move in sorted(found.moves.items()):
        sizes = {node: disk.sizes.get(tp, 0) for node, disk in found.disks.items()}
        size = max(sizes.values(), default=None)
        left = (
            None if size is None else sum(max(size - sizes.get(each, 0), 0) for each in move.adding_replicas)
        )
        moves.append(
            {
                "topic": tp[0],
                "partition": tp[1],
                "adding": move.adding_replicas,
                "removing": move.removing_replicas,
                "bytes_left": left,
            }
        )
    return moves


def some(names: list[str], shown: int = 3) -> str:
    """Join the first `shown` names, and append the number of the remaining names."""
    more = len(names) - shown
    return ", ".join(names[:shown]) + (f" and {more} more" if more > 0 else "")
