"""Simulated clusters with a tiered topic "t", whose segments hold three records of `numbered`."""

from contextlib import contextmanager

from kbroker.admin.tier_metrics import tier_metrics
from kbroker.bucket.archive.store import ArchiveStore
from kbroker.cluster.archive import Archive
from kbroker.protocol.messages.own import DescribeTiersRequest
from tests.sim.backups import accept_loss, backed_up, write
from tests.sim.client import records_in

TIERED = {
    "remote.storage.enable": "true",
    "local.retention.bytes": "1",
    "retention.ms": "-1",
    "internal.segment.bytes": "600",
}


def tiered(size=1, options=None, configs=None, **topic):
    return backed_up(size, options, config=TIERED | (configs or {}), **topic)


def numbered(end, first=0):
    return [b"%100d" % number for number in range(first, end)]


def partition_of(sim, topic="t", partition=0):
    """Return the partition at its leader."""
    return sim.leader_of(topic, partition).node.partitions.hosted(topic, partition)


def archive_of(sim, topic="t", partition=0):
    state = sim.newest.state
    key = state.topics[topic].id, partition
    return state.archives.get(key) or Archive(*key)


def tiers(sim):
    response = sim.wait(sim.client.ask(sim.leader_of("t", 0), DescribeTiersRequest(topics=None)))
    return response.topics[0].partitions[0]


def offloaded(sim, *values, topic="t", partition=0):
    """Write records, and wait until the leader's disk has only its last segment."""
    write(sim, *values, topic=topic, partition=partition)
    sim.until(lambda: len(partition_of(sim, topic, partition).log.segments) == 1, what="an offloaded log")


@contextmanager
def two_replicas(options=None):
    configs = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
    with tiered(5, options, configs=configs, replicas=[[3, 4]]) as sim:
        write(sim, *numbered(2))
        sim.stop(sim[4])
        yield sim


def elect_uncleanly(sim, former, new):
    former.kill()
    sim.start(new)
    sim.until(lambda: new.node.partitions.hosted("t", 0).is_leader)


class _Objects:
    """The objects of a simulated store, without its faults and its counts."""

    url = "objects"

    def __init__(self, objects):
        self._objects = objects

    def get(self, name, at, size):
        return self._objects[name][at : at + size]

    get_view = get


def store_of(objects):
    return ArchiveStore(_Objects(objects), tuple, None)


def archived(sim, topic="t", partition=0):
    """Return the values of an archive, as the bucket has them."""
    store, archive = store_of(sim.store.objects), archive_of(sim, topic, partition)
    data = b"".join(map(store.read_block, store.blocks_of(archive)))
    return [each.value for each in records_in(data, archive.start)]


def metric(broker, name):
    page = b"".join(each for each in tier_metrics(broker.node.services) if isinstance(each, bytes)).decode()
    return sum(
        float(line.split()[1]) for line in page.splitlines() if line.startswith(f"kbroker_tiered_{name}")
    )


def lose_folder(sim):
    """Lose the log with its checkpoint, from which a start would know its end, and accept the loss."""
    sim.stop(sim[0])
    sim[0].remove("recovery-point-offset-checkpoint")
    sim[0].remove("t-0")
    sim.run(0.1)
    sim.start(sim[0])
    accept_loss(sim)
