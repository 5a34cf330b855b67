"""Simulated clusters with a bucket, and the waits for their backups and sweeps."""

from contextlib import contextmanager

from kbroker.bucket import layout
from kbroker.protocol.messages.own import AcceptLossRequest, CreateRestorePointRequest, DescribeBackupRequest
from tests.sim.checks.points import Saved
from tests.sim.cluster import SimCluster
from tests.sim.world.bucket import URL

OPTIONS = {
    "kbroker.bucket.url": URL,
    "kbroker.bucket.interval.ms": "1000",
    "broker.session.timeout.ms": "2000",
    "transaction.state.log.num.partitions": "2",
    "log.initial.task.delay.ms": "500",
    "log.cleaner.backoff.ms": "300",
    "log.retention.check.interval.ms": "500",
    "log.segment.delete.delay.ms": "100",
}
SWEEPING = {"kbroker.bucket.sweep.interval.ms": "3000", "kbroker.bucket.keep.ms": "0"}
# No point is made but the first, and those that are asked for.
RARELY = {"kbroker.bucket.interval.ms": "3600000"}


@contextmanager
def backed_up(size=1, options=None, **topic):
    """Yield a cluster with the topic "t", whose first replica is on the last broker."""
    with SimCluster(size, voters=0 if size == 1 else size, options=OPTIONS | (options or {})) as sim:
        sim.start()
        sim.wait(sim.client.create_topic("t", **{"replicas": [list(range(size))[::-1]]} | topic))
        yield sim
        assert not [line.text for line in sim.log.lines if "Traceback" in line.text]


def write(sim, *values, topic="t", partition=0, key=None):
    for value in values:
        sim.wait(sim.client.produce(topic, partition, value, key=key))


def accept_loss(sim, *topics):
    """Do what `kbroker cluster accept-loss` does, and return the topics that had a loss."""
    return sim.wait(sim.client.ask_controller(AcceptLossRequest(topics=list(topics)))).topics


def start_on_used_prefix(sim, broker):
    """Start a single broker whose prefix another cluster uses. Its first startup has no bucket, or it would be refused."""
    broker.options["kbroker.bucket.url"] = ""
    sim.start(broker)
    sim.stop(broker)
    broker.options["kbroker.bucket.url"] = URL
    sim.start(broker)


def status(sim):
    return sim.wait(sim.client.ask(sim.controller(), DescribeBackupRequest()))


def saved(sim, objects=None):
    """Wait until a whole point has all changes so far, and return it."""
    since = sim.now

    def is_saved():
        controller = sim.controller_now()
        found = controller and controller.node.services.backup.status
        return found and found.is_controller and found.whole_point and found.unsaved_seconds < sim.now - since

    sim.until(is_saved, what="a whole point")
    return Saved(sim.store.objects if objects is None else objects)


def next_point(sim):
    sim.store.on_stored.append(lambda broker, name: stored.append(layout.point_number(name)))
    stored = []
    sim.until(lambda: any(stored), what="a point")
    return Saved(sim.store.objects)


def swept(sim):
    """Wait for two sweeps: the first may only replace the objects that the second deletes."""
    for _ in range(2):
        before = sim.newest.state.backup.swept_ms
        sim.until(lambda before=before: sim.newest.state.backup.swept_ms > max(before, 0))
    sim.run(1)


def ask(sim, broker=None, seconds=8):
    request = CreateRestorePointRequest(timeout_ms=seconds * 1000)
    return sim.wait(sim.client.ask(broker or sim.controller(), request))
