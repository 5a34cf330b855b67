"""Backups to a real S3 server, and restores of brokers that run as processes.

KBROKER_FAILOVER_KILLS says how often the long test kills (50), KBROKER_FAULT_SEED which brokers and when.
"""

import os
import random
import time

import pytest
from confluent_kafka import KafkaException, Producer

from kbroker.bucket import layout
from kbroker.errors import StartError
from tests.faults.buckets import bucket_of, kbroker, wait_for_point
from tests.faults.clusters import WAIT_SECONDS, eventually, metadata, partition_of, values
from tests.faults.commands import run_command
from tests.faults.stock_copier import GROUP, INPUT, OUTPUT, PARTITIONS, Copier, Source
from tests.support.bucket_contract import check_contract
from tests.support.inside import Broker
from tests.support.points import HandMade, batch_at
from tests.support.s3_server import BUCKET, s3_server

pytestmark = [pytest.mark.faults, pytest.mark.timeout(1200)]  # the first run installs the server

KILLS = int(os.environ.get("KBROKER_FAILOVER_KILLS", "50"))
SEED = int(os.environ.get("KBROKER_FAULT_SEED", "1"))
OFTEN = {"kbroker_bucket_interval_ms": 1000, "transaction_state_log_num_partitions": 3}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as (_, environment):
        yield environment


@pytest.fixture
def url(server, monkeypatch, tmp_path):
    """A prefix of this test's own. Processes that the test starts have the keys."""
    for name, value in server.items():
        monkeypatch.setenv(name, value)
    return f"s3://{BUCKET}/{tmp_path.name}"


def committed(cluster, topic):
    return [cluster.records(topic, each, isolation="read_committed") for each in range(PARTITIONS)]


def values_of(partitions):
    return [[record.value for record in each] for each in partitions]


def test_the_server_keeps_the_promises_of_a_bucket_and_passes_the_probe(url):
    check_contract(bucket_of(url))

    assert {"ok"} == {line.split("\t")[0] for line in kbroker("doctor", "--bucket", url).splitlines()}


def test_a_wrong_key_bucket_or_prefix_is_named_without_the_key(url, tmp_path):
    start = ("start", "--port", 0, "--data-dir", tmp_path / "data", "--restore")

    refused = kbroker(*start, url, code=1, AWS_SECRET_ACCESS_KEY="mistyped-secret")

    assert 'access is denied (SignatureDoesNotMatch, "The request signature' in refused
    assert '"): check AWS_ACCESS_KEY_ID' in refused
    assert "mistyped-secret" not in refused
    assert "there is no bucket nowhere" in kbroker(*start, "s3://nowhere/prod", code=1)
    assert f"{url} has no restore point" in kbroker(*start, url, code=1)


@pytest.mark.parametrize("kills", [2, pytest.param(KILLS, marks=pytest.mark.long)])
def test_a_copier_goes_on_exactly_once_after_its_cluster_was_lost_under_load(new_cluster, url, kills):
    chance = random.Random(SEED)
    lost = new_cluster(3, kbroker_bucket_url=url, **OFTEN).start()
    for topic in (INPUT, OUTPUT):
        lost.create_topic(topic, PARTITIONS)
    with Source(lost.bootstrap_servers) as source, Copier(lost.bootstrap_servers) as copier:

        def wait_for_commits():
            count = copier.commits + 3
            eventually(
                lambda: copier.commits >= count, "the copier commits", explain=lambda: (source, copier)
            )

        for number in range(kills):
            wait_for_commits()
            time.sleep(chance.uniform(0, 1))
            lost.kill(chance.randrange(3) if number % 2 else lost.controller())
            time.sleep(chance.uniform(0, 1))
            lost.start()
        wait_for_commits()
        promised = committed(lost, INPUT)
        wait_for_point(url)
        lost.kill()
    assert "is whole and matches its checksums" in kbroker("backup", "verify", url)
    source_before = sorted(bucket_of(url).list())

    cluster = new_cluster(3, kbroker_restore_url=url, kbroker_bucket_url=f"{url}-next", **OFTEN)
    cluster.start(wait=False)
    eventually(lambda: "restore begins" in cluster[1].log(), "the restore begins")
    cluster.kill(1)
    cluster.start()

    eventually(
        lambda: (
            "Ongoing" not in (listed := run_command("transaction", "list", "-b", cluster.bootstrap_servers))
            and "Prepare" not in listed
        ),
        "open transactions end",
    )
    inputs, offsets = committed(cluster, INPUT), cluster.committed_offsets(GROUP)
    numbers = values_of(inputs)
    assert promised == [records[: len(before)] for records, before in zip(inputs, promised, strict=True)]
    assert [numbers[0]] * PARTITIONS == numbers, "a transaction is torn"
    assert all(int(each) % 3 for each in numbers[0]), "an aborted transaction shows"
    assert all(offsets[INPUT, at] <= records[-1].offset + 1 for at, records in enumerate(inputs))
    copied = [
        [each for each in records if each.offset < offsets[INPUT, at]] for at, records in enumerate(inputs)
    ]
    assert values_of(copied) == values_of(committed(cluster, OUTPUT))

    with Source(cluster.bootstrap_servers) as source:
        eventually(lambda: source.commits >= 3, "the source goes on")
    numbers = values_of(committed(cluster, INPUT))
    with Copier(cluster.bootstrap_servers):
        eventually(
            lambda: sum(map(len, committed(cluster, OUTPUT))) >= sum(map(len, numbers)), "all is copied"
        )
    assert numbers == values_of(committed(cluster, OUTPUT))
    assert source_before == sorted(bucket_of(url).list())


def test_users_and_acls_come_back_on_one_broker_and_old_producers_are_fenced(new_cluster, url, tmp_path):
    lost = new_cluster(
        3,
        kbroker_bucket_url=url,
        authorizer_class_name="StandardAuthorizer",
        super_users="User:ANONYMOUS",
        **OFTEN,
    ).start()
    at = ("-b", lost.bootstrap_servers)
    lost.create_topic("t", 2, {"min.insync.replicas": 2, "cleanup.policy": "compact"})
    (tmp_path / "password").write_text("anne-secret-1")
    run_command("user", "create", "anne", "--password-file", tmp_path / "password", *at)
    run_command("acl", "allow", "anne", "produce", "--topic", "t", *at)
    producer = Producer(
        {"bootstrap.servers": lost.bootstrap_servers, "transactional.id": "old", "log_level": 0}
    )
    producer.init_transactions(WAIT_SECONDS)
    producer.begin_transaction()
    producer.produce("t", b"first half", key=b"a", partition=0)
    producer.flush(WAIT_SECONDS)
    lost.produce("t", b"behind it", key=b"b", partition=0)
    run_command(
        "backup", "now", *at
    )  # the last point may have all of this already, and then no other follows
    producer.produce("t", b"second half", key=b"a", partition=0)
    producer.flush(WAIT_SECONDS)
    shown = [run_command(*each, *at) for each in (("user", "list"), ("acl", "list"))]
    lost.kill()

    port = lost[0].port()
    options = {
        "kbroker_restore_url": url,
        "authorizer_class_name": "StandardAuthorizer",
        "super_users": "User:ANONYMOUS",
    }
    with Broker(port=port, **options) as broker:
        at = ("-b", broker.bootstrap_servers)
        assert shown == [run_command(*each, *at) for each in (("user", "list"), ("acl", "list"))]
        with pytest.raises(KafkaException, match="FENCED"):
            producer.commit_transaction(WAIT_SECONDS)
        broker.produce("t", b"new", key=b"c", partition=0)
        found = broker.wait_for_records("t", 2, isolation="read_committed")
        assert [b"behind it", b"new"] == [each.value for each in found]


def test_five_brokers_share_a_restore_that_goes_on_after_a_missing_object_and_a_lost_disk(
    new_cluster, tmp_path
):
    backup = HandMade(tmp_path / "backup", partitions=5)
    entries = [backup.entry(batch_at(10), batch_at(11), partition=each, start=10) for each in range(5)]
    backup.point(*entries)
    name = entries[0].extents[1].name
    hidden = (backup.folder / name).rename(tmp_path / "hidden")
    cluster = new_cluster(
        5,
        voters=3,
        kbroker_restore_url=backup.url,
        kbroker_cluster_founding_brokers=5,
        # A broker that filled its logs in the first attempt may start after the restore, and asks for no election.
        leader_imbalance_check_interval_seconds=2,
    )

    with pytest.raises(StartError, match=f"{name} is missing"):
        cluster.start()
    cluster[2].data_dir.rename(tmp_path / "lost disk")
    hidden.rename(backup.folder / name)
    cluster.start()

    assert [b"10", b"11"] * 5 == values(cluster, "t")
    eventually(
        lambda: 5 == len({partition_of(cluster[0], "t", each).leader_id for each in range(5)}), "all lead"
    )
    [topic] = [each for each in metadata(cluster[0]).topics if each.name == "t"]
    for each in topic.partitions:
        segments = [
            cluster[id].data_dir / f"t-{each.partition_index}" / f"{10:020}.log" for id in each.replica_nodes
        ]
        assert [batch_at(10) + batch_at(11)] * 3 == [path.read_bytes() for path in segments]
    backup.bucket.delete([layout.point_name(1)])
    cluster.restart()
    assert [b"10", b"11"] * 5 == values(cluster, "t")


def test_a_broker_with_the_flag_does_not_join_a_cluster_in_use(cluster, tmp_path):
    backup = HandMade(tmp_path / "backup")
    backup.point()

    with pytest.raises(StartError, match="is already in use, and --restore does not replace existing data"):
        cluster.add_broker({"kbroker.restore.url": backup.url})
