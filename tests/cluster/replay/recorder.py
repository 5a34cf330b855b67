"""Records metadata logs with the imported version of kbroker, into `data/VERSION.json.xz`.

    python -m tests.cluster.replay.recorder

To record with another checkout, run `PYTHONPATH=CHECKOUT:. python -P -m tests.cluster.replay.recorder`.

Most logs draw random commands on one subject. The commands are built from the current state, so most are accepted,
and some have a stale epoch or version. The scripted logs reach branches that depend on the stored feature level of a
registration. Tests replay the stored bytes, so changing this file affects no old recording.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import Any
from uuid import UUID

from msgspec.structs import replace

import kbroker
from kbroker.cluster import commands as c
from kbroker.cluster import features
from kbroker.cluster.archive import Archive, ObjectRef, Outcome, PointEnd, Seal, Trim
from kbroker.cluster.changes.entries import Entry as ChangeEntry
from kbroker.cluster.changes.entries import encode as encode_entry
from kbroker.cluster.names import GROUPS_TOPIC, SCHEMAS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from kbroker.cluster.state import ClusterState
from kbroker.config.alter import APPEND, DELETE, SET, SUBTRACT, ConfigOp
from kbroker.config.options import ResourceType
from kbroker.errors import KafkaError
from kbroker.model import Endpoint
from tests.cluster.replay.recording import Entry, Facts, changes, save

ENTRIES_PER_LOG = 300
BROKERS = range(4)
TOPIC, TOPIC_ID = "orders", UUID(int=1)
URLS = ("s3://bucket/a", "s3://bucket/b", "s3://bucket/c")
TIERED = {"remote.storage.enable": "true", "remote.log.delete.on.disable": "true"}
MIRRORED = {"kbroker.mirror.source": "following cluster topic"}
TOPIC_CONFIGS = (
    ConfigOp("retention.ms", SET, "1000"),
    ConfigOp("retention.ms", DELETE),
    ConfigOp("cleanup.policy", APPEND, "compact", "delete"),
    ConfigOp("cleanup.policy", SUBTRACT, "compact", "delete"),
    ConfigOp("remote.storage.enable", SET, "true"),
    ConfigOp("remote.storage.enable", SET, "false"),
    ConfigOp("kbroker.mirror.source", SET, "following cluster topic"),
    ConfigOp("kbroker.mirror.source", SET, "promoted cluster topic"),
)

Commands = Iterator[c.Command]


class Log:
    """A log that is being recorded. Its brokers register with one of the given feature levels."""

    def __init__(self, seed: str, levels: tuple[int, ...] = (features.LEVEL,)) -> None:
        self.random = Random(seed)
        self.levels = levels
        self.state = ClusterState()
        self.entries: list[Entry] = []
        self._facts: dict[str, Any] = {}

    def extend(self, commands: Iterable[c.Command]) -> None:
        """Append the commands that the cluster's feature level allows."""
        for command in commands:
            try:
                features.check(command, self.state.brokers.values())
            except KafkaError:
                continue
            self.append(command)

    def append(self, command: c.Command) -> None:
        """Append a command, whatever the cluster's feature level is."""
        encoded = c.encode(command)
        result, _ = self.state.apply(c.decode(encoded))
        facts = Facts(self.state, result).values
        self.entries.append(Entry(encoded, changes(self._facts, facts)))
        self._facts = facts

    def pick(self, *values: Any) -> Any:
        return self.random.choice(values)

    def chance(self, probability: float = 0.5) -> bool:
        return self.random.random() < probability

    def sometimes_stale(self, number: int) -> int:
        return number - self.chance(0.1)

    def epoch_of(self, broker: int) -> int:
        return self.state.brokers[broker].epoch if broker in self.state.brokers else 0

    def assignment(self) -> tuple[int, ...]:
        return tuple(self.random.sample(BROKERS, self.pick(1, 2, 3, 3, 3, 4)))

    def registration(self, broker: int, **fields: Any) -> c.RegisterBroker:
        usual = {
            "directory": UUID(int=broker),
            "incarnation": UUID(int=len(self.entries)),
            "endpoints": [Endpoint("PLAINTEXT", f"broker-{broker}", 9092, "PLAINTEXT")],
            "rack": f"rack-{broker % 3}",
            "feature_level": self.pick(*self.levels),
            "fenced": True,
            "session_ms": 3000,
        }
        return c.RegisterBroker(broker, **usual | fields)


def new_cluster(log: Log, configs: dict[str, str]) -> Commands:
    yield c.FormCluster("cluster")
    for broker in BROKERS:
        yield log.registration(broker)
        yield c.UnfenceBroker(broker, log.epoch_of(broker))
    yield c.CreateTopics([c.NewTopic(TOPIC, TOPIC_ID, [(0, 1, 2), (1, 2, 0), (2,)], configs)])


def restarts(log: Log) -> Commands:
    broker, key = log.pick(*BROKERS), (TOPIC_ID, log.pick(0, 1, 2))
    if broker in log.state.unfenced:
        yield c.FenceBroker(broker, log.sometimes_stale(log.epoch_of(broker)), log.chance(0.2))
    if log.chance(0.7):
        fields = log.pick(
            {},
            {"clean": False},
            {"clean": False, "fenced": False},
            {"lost": [key]},
            {"damaged": [key]},
            {"directory": UUID(int=99)},
            {"floors": [c.EpochFloor(*key, len(log.entries))]},
            {"min_insync_replicas": 1, "cordoned": True},
        )
        yield log.registration(broker, **fields)
        if log.chance():
            finding = log.pick(c.Finding.RECOVERED, c.Finding.INCOMPLETE, c.Finding.SURVIVED)
            reports = [
                c.ReplicaReport(TOPIC_ID, at, finding, log.pick(1, 2), log.pick(5, 9)) for at in (0, 1)
            ]
            yield c.ReportReplicas(broker, log.sometimes_stale(log.epoch_of(broker)), reports)
    if log.chance(0.8):
        yield c.UnfenceBroker(broker, log.sometimes_stale(log.epoch_of(broker)), log.pick(0, 9000))


def in_sync_sets(log: Log) -> Commands:
    for index, partition in enumerate(log.state.topics[TOPIC].partitions):
        if partition.leader < 0:
            key = (TOPIC_ID, index)
            for broker in partition.replicas if log.chance() else ():
                offer = c.ReplicaReport(*key, c.Finding.OFFERED, partition.leader_epoch, log.pick(0, 5, 9))
                yield c.ReportReplicas(broker, log.epoch_of(broker), [offer])
            yield log.pick(c.ElectLeaders([key], unclean=True), c.ElectUncleanly([key], log.chance()))
            continue
        isr = tuple(id for id in partition.replicas if log.chance(0.9 if id in log.state.unfenced else 0.3))
        joining = tuple((id, log.sometimes_stale(log.epoch_of(id))) for id in isr if id not in partition.isr)
        if isr != partition.isr or log.chance(0.2):
            change = c.InSyncChange(TOPIC_ID, index, log.sometimes_stale(partition.version), isr, joining)
            yield c.AlterInSync(partition.leader, [change])


def leaders_and_moves(log: Log) -> Commands:
    broker, key = log.pick(*BROKERS), (TOPIC_ID, log.pick(0, 1, 2))
    partition = log.state.topics[TOPIC].partitions[key[1]]
    epoch = log.sometimes_stale(partition.leader_epoch)
    resource = log.pick((ResourceType.TOPIC, TOPIC), (ResourceType.BROKER, log.pick("", "1")))
    minimum = ConfigOp("min.insync.replicas", log.pick(SET, DELETE), log.pick("1", "2", "3"))
    yield log.pick(
        c.ElectLeaders([key, (TOPIC_ID, 9)], unclean=log.chance(0.2)),
        c.MoveLeaders([broker]),
        c.HandOver([c.Successor(*key, epoch, broker)]),
        c.Reassign([c.NewReplicas(*key, log.assignment() if log.chance(0.7) else None)]),
        c.MoveReplicas([c.PlannedMove(*key, log.sometimes_stale(partition.version), log.assignment())]),
        c.NoteCrowded([key]),
        c.RaiseEpochs([c.EpochFloor(*key, epoch + log.pick(0, 2))]),
        c.RaiseTombstoneBounds([c.TombstoneBound(*key, epoch, log.pick(10, 20, 30)) for _ in range(2)]),
        c.AlterConfigs([c.ConfigChange(*resource, [minimum])]),
    )


def repairs(log: Log) -> Commands:
    index = log.pick(0, 1, 2)
    partition = log.state.topics[TOPIC].partitions[index]
    damaged = log.pick(*partition.replicas)
    for finding in (c.Finding.DAMAGED, c.Finding.WHOLE, c.Finding.READY, c.Finding.EMPTIED):
        if log.chance(0.8):
            broker = partition.leader if finding is c.Finding.WHOLE else damaged
            report = c.ReplicaReport(TOPIC_ID, index, finding, log.sometimes_stale(partition.leader_epoch), 9)
            yield c.ReportReplicas(broker, log.epoch_of(broker), [report])


def membership(log: Log) -> Commands:
    broker = log.pick(2, 3, 3)  # broker 3 has no replicas, so its removal can finish
    epoch = log.sometimes_stale(log.epoch_of(broker))
    commands = [
        c.FenceBroker(broker, epoch),
        c.SetDemotion(broker, epoch, log.pick("slow disk", ""), log.pick(1, 2)),
        c.SetLeaving([broker], log.chance(0.8)),
        c.FinishRemoval(broker, epoch),
        c.RemoveOutdated({broker: epoch}),
        c.UnregisterBroker(broker),
        c.KeepVoters(log.pick(3, 5)),
        c.WishVote(broker, log.chance()),
        c.BeginBalance(),
        c.EndBalance(log.random.randint(0, log.state.intents.balances_begun)),
    ]
    if broker not in log.state.brokers and log.chance(0.8):
        yield log.registration(broker)
    else:
        yield from log.random.sample(commands, 4)


def topics(log: Log) -> Commands:
    name = log.pick("a.b", "a_b", GROUPS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC)
    topic, new_id = log.state.topics.get(name), UUID(int=len(log.entries))
    id, count = (topic.id, len(topic.partitions)) if topic else (new_id, 0)
    yield log.pick(
        c.CreateTopics(
            [
                c.NewTopic(
                    name,
                    new_id,
                    [log.assignment()],
                    log.pick({}, TIERED, MIRRORED),
                    log.pick(None, True, False),
                )
            ]
        ),
        c.Reassign([c.NewReplicas(id, 0, log.assignment())]),
        c.AdoptTopics(0, [c.AdoptedTopic(name, new_id, [4], {"retention.ms": "5"})]),
        c.CreatePartitions([c.MorePartitions(id, log.sometimes_stale(count), [log.assignment()])]),
        c.DeleteTopics([id]),
        c.DeleteTopics([id], time_ms=len(log.entries), keep_ms=log.pick(0, 1000, 1000)),
        c.DeleteTopics(
            [], purged=list(log.state.trashed)[:1], purged_records=[c.RecordPurge(id, (log.pick(3, 7),))]
        ),
        c.DeleteTopics([], purged_groups=[c.GroupPurge(log.pick(b"a", b"b") * 16, log.pick(3, 7))]),
        log.pick(c.EnableTransactions(), c.EnableShareGroups()),
    )
    yield c.AlterConfigs(
        [c.ConfigChange(ResourceType.TOPIC, name, [log.pick(*TOPIC_CONFIGS)], log.chance(0.2))]
    )


def clients(log: Log) -> Commands:
    user, salt = log.pick("ann", "bob"), log.random.randbytes(3)
    credential = log.pick(None, c.ScramCredential(salt, 4096, b"stored", b"server"))
    acls = [c.Acl(2, TOPIC, 3, f"User:{user}", host, 3, 3) for host in ("*", "192.0.2.0/24")]
    quota = {log.pick("producer_byte_rate", "consumer_byte_rate"): log.pick(None, 1000.0, 2000.0)}
    yield log.pick(
        c.AlterScramUsers([c.ScramChange(user, {log.pick(1, 2): credential})], salt),
        c.AlterAcls([log.pick(*acls)], [log.pick(*acls)]),
        c.AlterQuotas([c.QuotaChange((("user", log.pick(user, None)),), quota)]),
        c.AllocateProducerIds(0, 1000),
        log.pick(c.EnableNetworkAcls(), c.FormCluster("other"), c.UseLevel(log.pick(8, 13))),
    )


def backups(log: Log) -> Commands:
    backup, now, key = log.state.backup, len(log.entries), (TOPIC_ID, log.pick(0, 1))
    epoch = log.sometimes_stale(log.state.topics[TOPIC].partitions[key[1]].leader_epoch)
    url = backup.url or URLS[0]
    if log.chance(0.3):
        number, token = log.sometimes_stale(backup.newest + 1), log.random.randbytes(3)
        archive = Archive(*key, end=now, end_position=100 * now, manifest=ObjectRef(f"manifest-{now}", 80, 7))
        yield c.BeginPoint(number, token, url, is_first=not backup.newest)
        yield c.AdoptPoint(
            number, token if log.chance(0.9) else b"other", now, log.chance(0.7), (Seal(epoch, archive),)
        )
    url = url if log.chance(0.8) else log.pick(*URLS)
    floor = backup.newest + log.pick(-6, -3, 1)
    outcomes = log.pick((), (Outcome(now, log.chance()),))
    tiering = ConfigOp("remote.storage.enable", SET, log.pick("true", "true", "false"))
    yield log.pick(
        c.ChangePrefix(
            log.pick(*URLS), log.sometimes_stale(backup.newest), 0, log.chance(), log.chance(), log.chance()
        ),
        c.SweepPoints(url, floor, floor - 1, now),
        c.TrimArchives([Trim(*key, epoch, log.random.randint(0, now), log.pick(0, now))]),
        c.NotePointEnds([PointEnd(*key, now + log.pick(-10, 30), log.chance(0.3), now, outcomes)]),
        c.NoteLostObjects(url, now, (c.Loss(*key, 0, now),)),
        c.EndBorrowing(url, log.state.former_urls[log.chance(0.3) :]),
        c.NoteLostPartitions([c.LostPartition(TOPIC_ID, 2, 2, url, backup.newest, log.chance(), now)]),
        c.NoteOfflineLosses(
            [
                c.OfflineLoss(
                    c.LostPartition(*key, 2, url, backup.newest, True, now), log.pick(None, UUID(int=9))
                )
            ]
        ),
        c.EndOfflineLosses([key]),
        log.pick(
            c.AcceptLoss([TOPIC_ID]), c.AlterConfigs([c.ConfigChange(ResourceType.TOPIC, TOPIC, [tiering])])
        ),
    )


def restore(log: Log, source: ClusterState) -> Commands:
    """Restore a cluster from a damaged backup, while one broker gets a new disk."""
    point = c.Restore(URLS[0], "2h", 7, b"token", 1, 1000, dict.fromkeys(BROKERS, c.NOT_RESTORED))
    yield c.FormCluster("restored")
    yield from map(log.registration, BROKERS)
    yield c.EnableTiering()
    yield c.BeginRestore(point, source.snapshot())
    yield c.ReportRestored(0, log.epoch_of(0))
    yield c.BeginRestore(point, source.snapshot())
    yield c.NoteLosses([c.Loss(TOPIC_ID, 0, 10, 20)])
    yield c.ReportRestored(1, log.epoch_of(1))
    yield log.registration(1, directory=UUID(int=99))
    for broker in (*BROKERS, *BROKERS):
        yield c.ReportRestored(broker, log.epoch_of(broker), losses=1)
        yield c.UnfenceBroker(broker, log.epoch_of(broker))
    for number in range(1, 7):  # more losses of one partition than the state keeps
        yield c.NoteLostPartitions([c.LostPartition(TOPIC_ID, 2, 2, "s3://bucket/old", number, True, number)])
    yield c.DeleteTopics([TOPIC_ID])


def grown_groups_topic(log: Log) -> Commands:
    """Add partitions to `__consumer_offsets`, and restart: first without a feature level, as 0.1 did, then with one."""
    yield c.FormCluster("cluster")
    yield log.registration(0, feature_level=0, fenced=False)
    yield c.CreateTopics([c.NewTopic(GROUPS_TOPIC, TOPIC_ID, [(0,), (0,)], {})])
    for count, level in enumerate((0, features.LEVEL), start=2):
        yield c.CreatePartitions([c.MorePartitions(TOPIC_ID, count, [(0,)])])
        yield log.registration(0, feature_level=level, fenced=False)


def outdated_brokers(log: Log) -> Commands:
    """Remove old brokers: one is fenced, one is running, and one has registered again since the proposal."""
    yield from new_cluster(log, {})
    for broker in (1, 2, 3):
        yield log.registration(broker, feature_level=features.MOVES)
    yield c.UnfenceBroker(2, log.epoch_of(2))
    yield c.RemoveOutdated({1: log.epoch_of(1), 2: log.epoch_of(2), 3: log.epoch_of(3) - 1})
    yield c.UnfenceBroker(1, log.epoch_of(1))
    yield c.SetLeaving([1], leaving=False)
    yield c.RemoveOutdated({3: log.epoch_of(3)})
    yield c.FinishRemoval(3, log.epoch_of(3))


def overtaken_first_uses(log: Log) -> Commands:
    """Enable transactions and share groups just after an older broker has registered, and again after its upgrade."""
    yield from new_cluster(log, {})
    for number, name in enumerate((TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC), start=2):
        yield c.CreateTopics([c.NewTopic(name, UUID(int=number), [(0, 1, 2)], {})])
    for level in (features.REPAIR, features.TRANSACTIONS, features.LEVEL):
        yield log.registration(3, feature_level=level)
        yield c.EnableTransactions()
        yield c.EnableShareGroups()


def trash(log: Log) -> Commands:
    """Delete topics that the trash keeps and topics that it does not keep, and purge topics, records and groups."""
    yield from new_cluster(log, {})
    kinds = {
        GROUPS_TOPIC: {},
        "marked": {"retention.ms": "5"},
        "pinned": {},
        "own-time": {"kbroker.trash.keep.ms": "5"},
        "no-time": {"kbroker.trash.keep.ms": "0"},
        "tiered": TIERED,
        "mirrored": MIRRORED,
        "replaced": {"kbroker.restore.source": "replaced"},
        "late": {},
    }
    ids = {name: UUID(int=number) for number, name in enumerate(kinds, start=2)}
    for name, configs in kinds.items():
        yield c.CreateTopics([c.NewTopic(name, ids[name], [(0, 1), (1, 2)], configs, follows_cluster=True)])
    yield c.CreateTopics([c.NewTopic(SCHEMAS_TOPIC, UUID(int=99), [(0,)], {}, follows_cluster=False)])
    yield c.Reassign([c.NewReplicas(ids["pinned"], 0, (0, 1)), c.NewReplicas(TOPIC_ID, 0, (1, 2, 3))])
    yield c.ReportReplicas(2, log.epoch_of(2), [c.ReplicaReport(TOPIC_ID, 1, c.Finding.DAMAGED, 0, 9)])
    for starts in ((7, 3), (5, 4, 2, 1)):
        yield c.DeleteTopics(
            [], purged_records=[c.RecordPurge(id, starts) for id in (TOPIC_ID, ids["tiered"])]
        )
    yield c.DeleteTopics([ids["own-time"]], time_ms=1, keep_ms=0)
    yield c.DeleteTopics([TOPIC_ID, *list(ids.values())[:-1]], time_ms=2, keep_ms=1000)
    yield c.DeleteTopics([], purged=[TOPIC_ID], purged_records=[c.RecordPurge(ids["marked"], (1,))])
    for digest, until_ms in ((b"a" * 16, 7), (b"b" * 16, 5), (b"a" * 16, 3)):
        yield c.DeleteTopics([], purged_groups=[c.GroupPurge(digest, until_ms)])
    yield log.registration(3, feature_level=features.STOP_NOTICE)
    yield c.DeleteTopics([ids["late"]], time_ms=3, keep_ms=1000)


def offline_losses(log: Log) -> Commands:
    """Lose an only replica three times: its files return, the loss is accepted, and its topic is deleted."""
    yield from new_cluster(log, {})
    key = (TOPIC_ID, 2)
    ends = (c.EndOfflineLosses([key]), c.AcceptLoss([TOPIC_ID]), c.DeleteTopics([TOPIC_ID], 1, 1000))
    for number, end in enumerate(ends, start=1):
        loss = c.LostPartition(*key, 2, URLS[0], number, True, number)
        yield c.NoteOfflineLosses([c.OfflineLoss(loss, UUID(int=2) if number == 1 else None)])
        yield log.registration(2, clean=False, lost=[key])
        yield c.UnfenceBroker(2, log.epoch_of(2))
        yield c.ElectLeaders([key], unclean=True)
        yield end


def with_origins(log: Log) -> Commands:
    """Draw administrative commands from two clients. Their times go back and forth by months."""
    for command in log.pick(topics, topics, clients, leaders_and_moves, membership)(log):
        time_ms = log.pick(1, 1, 1, 1, 100, 102) * 86_400_000 + len(log.entries)
        if isinstance(command, c.RegisterBroker):
            command = replace(command, time_ms=time_ms)
        elif hasattr(command, "origin"):
            cut = ChangeEntry("topic", TOPIC, "delete-records", [("log-start", "", 0, time_ms, time_ms + 1)])
            notes = [(time_ms, encode_entry(cut))] * log.chance(0.2)
            client = ("User:ann", "192.0.2.1", log.pick("a", "b"))
            command = replace(command, origin=c.Origin(time_ms, client, notes))
        yield command


def record() -> dict[str, list[Entry]]:
    logs: dict[str, Log] = {}

    def draw(name: str, *subjects: Callable[[Log], Commands], oldest: int = features.LEVEL) -> None:
        log = logs[name] = Log(name, (oldest, features.LEVEL))
        log.extend(new_cluster(log, TIERED if backups in subjects else {}))
        while len(log.entries) < ENTRIES_PER_LOG:
            log.extend(log.pick(*subjects)(log))

    replicas = (restarts, in_sync_sets, leaders_and_moves, leaders_and_moves, leaders_and_moves)
    for number in (1, 2):
        draw(f"replicas-{number}", *replicas)
        draw(f"repairs-{number}", *replicas, repairs, in_sync_sets)
    draw("mixed-versions", *replicas, oldest=features.REPLICATION)
    draw("membership", membership, membership, restarts)
    draw("topics", topics, topics, topics, topics, restarts)
    draw("clients", clients)
    draw("changes", with_origins)
    draw("backups", backups)
    logs["restore"] = Log("restore")
    logs["restore"].extend(restore(logs["restore"], logs["backups"].state))
    for script in (grown_groups_topic, outdated_brokers, overtaken_first_uses, trash, offline_losses):
        name = script.__name__.replace("_", "-")
        log = logs[name] = Log(name)
        for command in script(log):
            log.append(command)
    return {name: log.entries for name, log in logs.items()}


if __name__ == "__main__":
    save(kbroker.__version__, record())
    print(f"Recorded version {kbroker.__version__} from {kbroker.__file__}")
