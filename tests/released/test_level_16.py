"""A killed cluster of version 0.12.0 with all that feature level 16 stores, its backup, and a drill of it.

Broker 2 is demoted, and has lost the only replicas of `lost` and `accepted`. `following` and `promoted` are a mirror's
copies from the broker in `source`. The folder `entries` has that state in Raft entries, and `snapshot` in snapshots.

python -m tests.released.against 581a0119 --write test_level_16    writes the archive
"""

from __future__ import annotations

import shlex
import shutil
import time
from contextlib import contextmanager

import pytest

from kbroker import testing
from tests.released import archives
from tests.released.cluster_contents import retried
from tests.released.commands import Commands, has
from tests.released.contents import METADATA
from tests.released.served import Served
from tests.released.wire import LIMIT_S, Wire
from tests.released.written import Writer
from tests.released.written_by_three import take_snapshot

pytestmark = pytest.mark.slow

NAME = "12/level-16/killed"
DEMOTED = 2
VALUES = ["first", "second"]
MIRRORED = ("following", "promoted")
CONFIGS = [
    ("broker 0", "kbroker.retention.disk.percent", "95"),
    ("group jobs", "kbroker.share.record.limit.enable", "true"),
]
FOR_EVER = ("--set", "log.retention.ms=-1")


def cluster_in(data, **config):
    return testing.Cluster(3, data_dir=data, kbroker_demotion_enable=True, log_retention_ms=-1, **config)


def status(run, *fields):
    document = retried(lambda: run.json("cluster status -o json"))
    return {field: document[field] for field in fields}


def values(cluster, topic):
    return [each.value.decode() for each in cluster.records(topic)]


@contextmanager
def source_in(folder):
    """Serve the mirror's source. Yield its command line, and the option that names it."""
    with Served(folder / "source", *FOR_EVER) as source:
        properties = folder / "source.properties"
        properties.write_text(f"bootstrap.servers={source.address}\n")
        yield Commands(source.address), f"--from {shlex.quote(str(properties))}"


@contextmanager
def without_the_demoted(data):
    """Start brokers 0 and 1, and wait until broker 2 is fenced. A new registration would end its demotion."""
    cluster = cluster_in(data)

    def is_fenced():
        with Wire(cluster[0].bootstrap_servers) as wire:
            assert {0, 1} == {each.node_id for each in wire.ask(METADATA, 12, topics=[]).brokers}

    try:
        cluster.start(0, 1)
        retried(is_fenced)
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.parametrize("form", ["entries", "snapshot"])
def test_a_cluster_keeps_its_demotion_losses_and_configs_and_its_mirror_goes_on(tmp_path, form):
    _, expected = archives.unpack(NAME, tmp_path)

    with source_in(tmp_path) as (at_source, from_source), without_the_demoted(tmp_path / form) as cluster:
        run = Commands(cluster[0].bootstrap_servers)
        found = run.json("cluster status -o json", status=1)  # the only replicas are offline
        assert has(expected["status"], found), found

        cluster.start(DEMOTED)
        for resource, name, value in CONFIGS:
            assert value == run.json(f"config get {resource} --all -o json")[name]["value"]
        assert [VALUES, VALUES, []] == [values(cluster, each) for each in (*MIRRORED, "lost")]

        at_source("produce following", "mirrored\n")
        run(f"mirror follow --once --topic following {from_source}")
        run("produce promoted", "own\n")

        assert [[*VALUES, "mirrored"], [*VALUES, "own"]] == [values(cluster, each) for each in MIRRORED]


def test_the_restore_point_that_a_loss_names_has_the_lost_records(tmp_path):
    _, expected = archives.unpack(NAME, tmp_path)
    url = (tmp_path / "bucket").as_uri()
    [loss] = expected["status"]["lost_partitions"]
    command = loss["restore_command"].removeprefix("kbroker ").replace(expected["url"], url)

    with Served(tmp_path / "new", *FOR_EVER) as broker:
        run = Commands(broker.address)
        run(command)

        assert VALUES == run("consume lost-restored -e").split()


def test_a_drill_keeps_its_lineage_and_writes_no_backup(tmp_path):
    _, expected = archives.unpack(NAME, tmp_path)
    bucket = tmp_path / "empty"
    bucket.mkdir()

    with cluster_in(tmp_path / "drill", kbroker_bucket_url=bucket.as_uri()) as cluster:

        def has_refused():
            assert any("this cluster is a drill" in each.log() for each in cluster.brokers)

        [fork] = status(Commands(cluster.bootstrap_servers), "lineage")["lineage"]
        assert has({"kind": "drill", "from_cluster": expected["status"]["cluster_id"]}, fork), fork
        assert VALUES == values(cluster, "promoted")
        retried(has_refused)

    assert [] == list(bucket.iterdir())


def write(folder):
    data, url = folder / "snapshot", (folder / "bucket").as_uri()
    (folder / "bucket").mkdir()
    with cluster_in(data, kbroker_bucket_url=url, kbroker_move_disk_percent_max=100) as cluster:
        run = Commands(cluster.bootstrap_servers)
        cluster.create_topic("empty", replication_factor=3)
        for resource, name, value in CONFIGS:
            run(f"config set {resource} {name}={value}")
        mirror(run, folder)
        lose_partitions(run, cluster, data)
        demote(cluster)
        stored = status(run, "cluster_id", "demoted_brokers", "lost_partitions")
        cluster.pause()  # a copy of paused brokers has what a kill would leave
        shutil.copytree(data, folder / "entries")
        cluster.resume()
        with Wire(cluster[0].bootstrap_servers) as wire:
            take_snapshot(Writer(wire), data / "broker-0/cluster/raft.journal")
        assert stored == status(run, *stored)
        cluster.kill()
    drill = shutil.copytree(folder / "entries/broker-0", folder / "drill/broker-0")
    Commands()(f"recover --data-dir {drill} --drill --yes")
    for reserve in folder.glob("**/*.reserve*"):
        reserve.unlink()  # random bytes, which each start makes anew
    return {"status": stored, "url": url}


def mirror(run, folder):
    with source_in(folder) as (at_source, from_source):
        for topic in MIRRORED:
            at_source(f"produce {topic}", "\n".join(VALUES))
        run(f"mirror follow --once --topic following -r 3 {from_source}")
        run(f"mirror copy --topic promoted -r 3 {from_source}")


def lose_partitions(run, cluster, data):
    for topic in "lost", "accepted":
        cluster.create_topic(topic, replication_factor=1)
        if cluster.leader_of(topic) != DEMOTED:
            cluster.move_leader(topic, to=DEMOTED)
        run(f"produce {topic}", "\n".join(VALUES))
    run("backup now")
    cluster.stop(DEMOTED)
    shutil.rmtree(data / f"broker-{DEMOTED}")
    cluster.start(DEMOTED)
    run("cluster accept-loss accepted")


def demote(cluster):
    deadline = time.monotonic() + LIMIT_S
    while not any("slow broker demoted" in each.log() for each in cluster.brokers):
        assert time.monotonic() < deadline, "no demotion"
        cluster.pause(DEMOTED)
        time.sleep(1.5)
        cluster.resume(DEMOTED)
        time.sleep(0.3)


if __name__ == "__main__":
    brokers = [f"{form}/broker-{id}" for form in ("entries", "snapshot") for id in range(3)]
    archives.keep_folder(archives.FOLDER / f"{NAME}.tar.xz", write, [*brokers, "drill", "source", "bucket"])
