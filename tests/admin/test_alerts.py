"""Each alert is quiet for a healthy broker, and fires in a real Prometheus when the broker gets into its state."""

from __future__ import annotations

import errno
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer

from kbroker.cli import main
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.cluster import ElectLeadersRequest
from kbroker.protocol.messages.groups import LeaveGroupRequest
from kbroker.protocol.records import build_batch, record
from kbroker.storage.files.disk import RealDisk
from kbroker.testing import Cluster
from tests.admin.conftest import LIMIT_S, OPTIONS, connect, exchange, fetch, port_of, produce, tls_options
from tests.support import raw_groups, reloads
from tests.support.broker_process import BrokerProcess
from tests.support.inside import Broker, demote
from tests.support.peers import Endpoint
from tests.support.prometheus import RULES, scraping
from tests.support.raw_client import RawClient, fetch_request, produce_request
from tests.support.raw_share import REJECT, TAKES_LETTERS, Queue, letters_to
from tests.support.routing import coordinator_of, until_coordinated
from tests.support.tiered_broker import TIERED, block_points, lose, offload, tiering_options
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc, fdatasync and namespaces"),
]

LARGE = build_batch([record(bytes(700_000), key=b"key")])


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="module")
def unused_targets(tmp_path_factory):
    with scraping(len(RULES) + 8, tmp_path_factory.mktemp("prometheus")) as targets:
        yield targets


@pytest.fixture
def watched(stack, unused_targets):
    """Start a broker with the topic orders, and return it with a client and its Prometheus."""

    def start(options=None, **topic_config):
        prometheus = unused_targets.pop()
        broker = stack.enter_context(
            Broker(OPTIONS | {"kbroker.admin.port": prometheus.admin_port} | (options or {}))
        )
        client = stack.enter_context(connect(broker))
        client.create("orders", **topic_config)
        prometheus.wait_for_scrapes()
        return broker, client, prometheus

    return start


@pytest.fixture
def watched_process(stack, unused_targets, tmp_path):
    """Start `kbroker start`, and return it with its Prometheus."""

    def start(**more):
        prometheus = unused_targets.pop()
        broker = stack.enter_context(
            closing(BrokerProcess(tmp_path, kbroker_admin_port=str(prometheus.admin_port), **more))
        )
        broker.start()
        prometheus.wait_for_scrapes()
        return broker, prometheus

    return start


@pytest.fixture
def watched_cluster(stack, unused_targets):
    """Start three brokers, and return the cluster with a client and the Prometheus of each broker."""
    targets = [unused_targets.pop() for _ in range(3)]
    ports = {node: {"kbroker.admin.port": each.admin_port} for node, each in enumerate(targets)}
    cluster = stack.enter_context(Cluster(3, OPTIONS, per_broker=ports))
    clients = [stack.enter_context(RawClient(("127.0.0.1", each.port()))) for each in cluster.brokers]
    return cluster, clients, targets


def test_each_alert_has_a_test_here():
    assert {rule["alert"] for rule in RULES} == set(
        re.findall(r'fired\(\s*"(\w+)"', Path(__file__).read_text())
    )


def test_a_healthy_broker_raises_no_alert(watched, tmp_path):
    _, client, prometheus = watched(tls_options(tmp_path, datetime.now(UTC) + timedelta(days=15)))
    produce(client, "orders")
    fetch(client, "orders", 99)  # a client's own error
    raw_groups.commit(client, "billing", {("orders", 0): 2}, raw_groups.join(client, "billing"))
    raw_groups.commit(client, "without members", {("orders", 0): 0})
    prometheus.wait_for("count by (instance) (kbroker_group_lag) == 2")
    of_the_machine = {
        "KbrokerDiskAlmostFull",
        "KbrokerDiskFillingUp",
        "KbrokerFsyncSlow",
        "KbrokerEventLoopDelayed",
    }

    for alert in {rule["alert"] for rule in RULES} - of_the_machine:
        assert eventually(lambda alert=alert: prometheus.is_quiet(alert), f"{alert} is quiet")


def test_a_broker_that_is_killed_again_and_again_is_down_and_restarting(watched_process):
    broker, prometheus = watched_process()
    for restarts in (1, 2, 3):
        eventually(lambda: not prometheus.query('ALERTS{alertname="KbrokerDown"}'), "the broker is up")
        broker.kill()
        assert "cannot scrape 127.0.0.1:" in prometheus.fired("KbrokerDown")
        broker.start()
        prometheus.wait_for(f"changes(process_start_time_seconds[5m]) >= {restarts}")

    assert "has restarted 3 times" in prometheus.fired("KbrokerRestarting")


def test_a_drained_broker_is_not_ready(watched):
    broker, _, prometheus = watched()

    exchange(port_of(broker), b"POST /drain HTTP/1.0\r\n\r\n")

    assert "is not ready" in prometheus.fired("KbrokerNotReady")


def test_a_full_disk_raises_alerts_that_end_when_space_is_freed(watched_process, tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    launcher = ("unshare", "-rm", "sh", "-c", 'mount -t tmpfs -o size=8m tmpfs "$0" && exec "$@"', str(disk))
    if not shutil.which("unshare") or subprocess.run([*launcher, "true"], timeout=LIMIT_S).returncode:
        pytest.skip("a small disk needs `unshare -rm`: allow user namespaces")
    broker, prometheus = watched_process(data=disk / "data", launcher=launcher)
    ballast = Path(f"/proc/{broker.pid}/root{disk}/ballast")
    assert prometheus.is_quiet("KbrokerDiskAlmostFull")
    with connect(broker) as client:
        client.create("orders")
        produce(client, "orders")
        ballast.write_bytes(bytes(4 << 20))
        assert "will be full in" in prometheus.fired("KbrokerDiskFillingUp")
        assert prometheus.is_quiet("KbrokerDiskAlmostFull")
        assert prometheus.query("0 < kbroker_log_dir_free_inodes < kbroker_log_dir_capacity_inodes")
        ballast.unlink()
        ballast.write_bytes(bytes(shutil.disk_usage(ballast.parent).free))

        assert ErrorCode.KAFKA_STORAGE_ERROR == produce(client, "orders", LARGE)

    assert "of its disk free" in prometheus.fired("KbrokerDiskAlmostFull")
    assert "out of disk space" in prometheus.fired("KbrokerWritesRefused")
    assert "Produce requests with KAFKA_STORAGE_ERROR" in prometheus.fired("KbrokerServerErrors")
    ballast.unlink()
    assert prometheus.wait_for("kbroker_log_dir_writable == 1")


def test_a_partition_that_cannot_be_opened_is_offline(watched):
    broker, client, prometheus = watched()
    broker.create_topic("broken")
    (broker.data_dir / "broken-0" / "partition.metadata").mkdir(parents=True)

    assert ErrorCode.KAFKA_STORAGE_ERROR == produce(client, "broken")
    assert "1 of its partitions" in prometheus.fired("KbrokerPartitionsOffline")


def overwrite_first_segment(broker, position):
    with min(broker.data_dir.glob("orders-0/*.log")).open("r+b") as segment:
        segment.seek(position)
        segment.write(b"\xff" * 20)


def test_a_damaged_log_raises_an_alert_that_ends_with_its_topic(watched):
    broker, client, prometheus = watched()
    for _ in range(100):  # the positions of the newest batches are known without reading
        produce(client, "orders", acks=1)
    produce(client, "orders")  # all are below the high watermark now
    overwrite_first_segment(broker, 0)

    [fetched] = client.ask(fetch_request("orders", 0), 12).responses[0].partitions
    assert (0, b"", 202) == (fetched.error_code, bytes(fetched.records), fetched.high_watermark)
    assert "1 of its partitions" in prometheus.fired("KbrokerLogDamaged")
    broker.delete_topic("orders")
    assert prometheus.wait_for("kbroker_damaged_partitions == 0")


def test_a_batch_with_a_wrong_checksum_stops_compaction(watched):
    broker, client, prometheus = watched(
        {"log.cleaner.backoff.ms": 50}, cleanup_policy="compact", segment_bytes=1 << 20
    )
    produce(client, "orders", LARGE)
    overwrite_first_segment(broker, 1000)

    produce(client, "orders", LARGE)

    assert "1 of its partitions" in prometheus.fired("KbrokerCompactionStopped")


def test_a_segment_that_cannot_be_deleted_raises_an_alert_until_it_is_deleted(watched, monkeypatch):
    _, client, prometheus = watched(
        {"log.retention.check.interval.ms": 50}, retention_bytes=1, segment_bytes=1 << 20
    )
    rename = RealDisk.rename

    def refuse_deletion(disk, old, new):
        if new.endswith(".deleted"):
            raise PermissionError(errno.EPERM, "Operation not permitted")
        rename(disk, old, new)

    with monkeypatch.context() as failing:
        failing.setattr(RealDisk, "rename", refuse_deletion)
        produce(client, "orders", LARGE)
        produce(client, "orders", LARGE)
        assert "The retention job keeps failing" in prometheus.fired("KbrokerBackgroundJobFailing")

    assert prometheus.wait_for('kbroker_background_job_failing{kind="retention"} == 0')


def test_a_slow_disk_raises_an_alert(watched, monkeypatch):
    _, client, prometheus = watched()
    with monkeypatch.context() as slow:
        slow.setattr(os, "fdatasync", lambda fd: time.sleep(0.6))
        produce(client, "orders")

    assert "for the disk" in prometheus.fired("KbrokerFsyncSlow")


def test_a_sync_that_does_not_return_raises_an_alert_until_it_does(watched, monkeypatch):
    _, client, prometheus = watched()
    responds = threading.Event()
    monkeypatch.setattr("kbroker.admin.scrape.HANG_SECONDS", 0.5)
    produce(client, "orders")
    monkeypatch.setattr(os, "fdatasync", lambda fd: responds.wait(LIMIT_S))
    try:
        client.send(produce_request("orders", LARGE), 9)

        assert "waiting more than 30 s for a disk sync" in prometheus.fired("KbrokerDiskHangs")
    finally:
        responds.set()
    assert prometheus.wait_for("kbroker_fsync_hanging == 0")


def test_a_broker_that_gets_no_cpu_has_a_delayed_event_loop(watched_process):
    broker, prometheus = watched_process()

    def starve():
        broker.send(signal.SIGSTOP)
        time.sleep(1)
        broker.send(signal.SIGCONT)
        time.sleep(0.3)
        return prometheus.query('ALERTS{alertname="KbrokerEventLoopDelayed"}')

    eventually(starve, "a delayed loop")

    assert "before they are read" in prometheus.fired("KbrokerEventLoopDelayed")


def test_a_broker_at_max_connections_raises_an_alert(watched):
    broker, _, prometheus = watched({"max.connections": 1})

    with connect(broker) as second:
        assert second.closed()

    assert "reached the max_connections" in prometheus.fired("KbrokerConnectionsRefused")


def test_a_certificate_that_ends_in_thirteen_days_raises_an_alert(watched, tmp_path):
    *_, prometheus = watched(tls_options(tmp_path, datetime.now(UTC) + timedelta(days=13)))

    assert "keystore of listener SSL" in prometheus.fired("KbrokerCertificateExpires")


def test_a_revocation_list_that_ends_in_five_hours_raises_its_own_alert(watched, tmp_path):
    trusted = {
        "ssl.client.auth": "required",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.certificates": reloads.ROOT.pem + reloads.crl(reloads.ROOT, hours=(-24, 5)),
    }

    *_, prometheus = watched(tls_options(tmp_path, datetime.now(UTC) + timedelta(days=99)) | trusted)

    assert "list of listener SSL" in prometheus.fired("KbrokerRevocationListExpires")
    assert prometheus.is_quiet("KbrokerCertificateExpires")


def test_a_group_with_lag_is_stalled_until_it_commits_and_its_name_stays_text(watched):
    _, client, prometheus = watched()
    group = 'grün"} 1\n{{ $value }}\\'
    produce(client, "orders")
    joined = raw_groups.join(client, group, topics=raw_groups.subscription("orders"))
    raw_groups.commit(client, group, {("orders", 0): 0}, joined)

    assert r'Group "grün\"} 1\n{{ $value }}\\" is stalled' in prometheus.fired("KbrokerConsumerStalled")
    raw_groups.commit(client, group, {("orders", 0): 1}, joined)
    assert group == prometheus.wait_for("kbroker_group_lag == 1")[0]["metric"]["group"]
    assert prometheus.is_quiet("KbrokerConsumerStalled")


def test_a_group_that_has_lost_its_member_is_gone_once_its_lag_grows(watched):
    _, client, prometheus = watched()
    produce(client, "orders")
    joined = raw_groups.join(client, "billing")
    raw_groups.commit(client, "billing", {("orders", 0): 0}, joined)
    raw_groups.commit(client, "abandoned", {("orders", 0): 0})
    prometheus.wait_for('kbroker_group_lag{group="billing"} and on (group) kbroker_group_members > 0')
    client.ask(LeaveGroupRequest(group_id="billing", member_id=joined.member_id), 1)
    prometheus.wait_for("count by (instance) (kbroker_group_members == 0) == 2")
    assert prometheus.is_quiet("KbrokerConsumerGone")

    produce(client, "orders")

    gone = prometheus.fired("KbrokerConsumerGone", of_cluster=True)
    assert gone.startswith('Group "billing" has a lag of ')
    assert gone.endswith(" in orders, and no member reads that topic.")
    assert [] == prometheus.query('ALERTS{group="abandoned"}')


def test_a_topic_that_the_members_no_longer_read_is_not_stalled_but_gone_once_its_lag_grows(watched):
    _, client, prometheus = watched()
    produce(client, "orders")
    joined = raw_groups.join(client, "moved", topics=raw_groups.subscription("orders"))
    raw_groups.commit(client, "moved", {("orders", 0): 0}, joined)
    prometheus.wait_for('kbroker_group_subscribed{group="moved",topic="orders"} == 1')
    assert not prometheus.is_quiet("KbrokerConsumerStalled")

    joined.join(metadata=raw_groups.OTHERS)
    joined.sync({joined.member_id: b""})

    prometheus.wait_for('kbroker_group_subscribed{group="moved",topic="orders"} == 0')
    assert prometheus.is_quiet("KbrokerConsumerStalled")
    produce(client, "orders")
    [gone] = [rule["expr"] for rule in RULES if rule["alert"] == "KbrokerConsumerGone"]
    assert prometheus.wait_for(f'({gone}) and on (group) kbroker_group_members{{group="moved"}}')
    # The alert has no instance, so it must end before another test of the same Prometheus looks for it.
    raw_groups.commit(client, "moved", {("orders", 0): 2}, joined)
    eventually(lambda: prometheus.is_quiet("KbrokerConsumerGone"))


def test_records_that_were_deleted_unread_raise_an_alert_until_the_group_is_reset(watched):
    broker, client, prometheus = watched()
    for topic in "orders", "app-orders-repartition":
        broker.produce(topic, *"abcde")
    raw_groups.commit(client, "late", {("orders", 0): 1})
    raw_groups.commit(client, "app", {("app-orders-repartition", 0): 1})

    def run(*arguments):
        assert 0 == CliRunner().invoke(main, [*arguments, "-b", broker.bootstrap_servers]).exit_code

    for topic in "app-orders-repartition", "orders":
        run("topic", "delete-records", topic, "--before", "end", "--yes")

    lost = prometheus.fired("KbrokerUnreadDeleted", of_cluster=True)
    assert 'Group "late" has lost up to 4 records of orders, which were deleted unread.' == lost
    run("group", "reset-offsets", "late", "--to", "beginning", "--execute")
    eventually(lambda: prometheus.is_quiet("KbrokerUnreadDeleted"))


def test_dead_letters_wait_until_their_topic_exists_and_then_name_their_group(watched):
    broker, _, prometheus = watched()
    with Queue(Endpoint(broker.bootstrap_servers), "jobs", **letters_to("dlq.jobs")) as queue:
        queue.produce(2)
        worker = queue.worker()
        worker.take()
        worker.acknowledge((0, 1, REJECT))

        assert '2 records of group "jobs" are waiting' in prometheus.fired("KbrokerDeadLettersWait")
        assert prometheus.is_quiet("KbrokerDeadLettersWritten")
        broker.create_topic("dlq.jobs", config=TAKES_LETTERS)
        prometheus.wait_for("kbroker_dead_letters_total == 2")
        assert prometheus.is_quiet("KbrokerDeadLettersWait")
        assert prometheus.query('kbroker_group_dead_letters_total{group="jobs"} == 2')
        assert 'Group "jobs" wrote its last' in prometheus.fired("KbrokerDeadLettersWritten", of_cluster=True)


def test_a_group_is_stalled_in_a_partition_of_another_broker_than_its_coordinator(watched_cluster):
    cluster, clients, targets = watched_cluster
    servers = cluster.bootstrap_servers.split(",")
    node = servers.index(coordinator_of(Endpoint(servers[0]), "billing").servers)
    clients[node - 1].create_led_here("elsewhere", 1, 1)
    produce(clients[node - 1], "elsewhere")
    joined = raw_groups.join(clients[node], "billing", topics=raw_groups.subscription("elsewhere"))
    raw_groups.commit(clients[node], "billing", {("elsewhere", 0): 0}, joined)

    assert "1 partitions of elsewhere" in targets[node].fired("KbrokerConsumerStalled")
    assert [] == targets[node].query("kbroker_group_lag")


def test_a_broker_that_stays_reports_the_loss_of_another_and_then_of_the_majority(watched_cluster):
    cluster, clients, [prometheus, *_] = watched_cluster
    clients[2].create_led_here("alone", 1, 1)
    clients[0].create_led_here("shared", 1, 3)
    cluster.create_topic("strict", 3, {"min.insync.replicas": 3}, replication_factor=3)
    produce(clients[0], "shared")
    prometheus.wait_for('kbroker_replicated_bytes_total{direction="out"} > 0')

    cluster.kill(2)
    assert "has an out-of-sync follower" in prometheus.fired("KbrokerUnderReplicated")
    assert "too few in-sync replicas" in prometheus.fired("KbrokerUnderMinIsr")
    prometheus.wait_for('kbroker_isr_changes_total{change="shrink"} > 0')
    assert "1 of the brokers" in prometheus.fired("KbrokerBrokersFenced")
    assert "1 of the cluster's partitions" in prometheus.fired("KbrokerPartitionsLeaderless")
    eventually(lambda: prometheus.is_quiet("KbrokerNoController"), "two brokers have a controller")
    cluster.kill(1)
    assert "majority" in prometheus.fired("KbrokerNoController")


def test_two_recovered_directories_report_each_other(watched_cluster):
    cluster, _, targets = watched_cluster
    cluster.kill(0, 1, 2)
    for id in 0, 1:
        recovered = CliRunner().invoke(main, ["recover", "--data-dir", str(cluster[id].data_dir), "--yes"])
        assert 0 == recovered.exit_code, recovered.output

    cluster.start(0, 1, wait=False)

    for id in 0, 1:
        assert "seen 1 of the brokers in a diverged copy" in targets[id].fired("KbrokerOtherHistory")
        status = ["cluster", "status", "-b", f"127.0.0.1:{cluster[id].port()}"]
        rows = [line.split("\t") for line in CliRunner().invoke(main, status).stdout.splitlines()]
        assert ["recovery"] == [row[1] for row in rows if row[0] == "lineage"]
        assert [(f"{1 - id}", f"{id}")] == [(row[1], row[4]) for row in rows if row[0] == "other-history"]


def test_records_that_an_unclean_leader_lacks_are_put_aside(watched_cluster):
    cluster, clients, targets = watched_cluster
    cluster.create_topic("orders", 1, {"unclean.leader.election.enable": "true"}, replication_factor=2)
    leader = cluster.leader_of("orders")
    assert ErrorCode.NONE == produce(clients[leader], "orders", acks=-1)
    [follower] = [id for id in range(3) if id != leader and (cluster[id].data_dir / "orders-0").exists()]
    cluster.stop(leader)
    cluster.stop(follower)
    shutil.rmtree(cluster[follower].data_dir / "orders-0")
    cluster.start(follower)
    with RawClient(("127.0.0.1", cluster[follower].port())) as client:
        client.ask(ElectLeadersRequest(election_type=1, topic_partitions=None), 2)
    assert follower == cluster.leader_of("orders")

    cluster.start(leader)

    assert "committed offsets that are missing" in targets[leader].fired("KbrokerRecordsPutAside")


def test_an_only_replica_that_comes_back_empty_is_named(watched_cluster):
    cluster, clients, targets = watched_cluster
    cluster.create_topic("ledger", 1, replication_factor=1)
    leader = cluster.leader_of("ledger")
    assert ErrorCode.NONE == produce(clients[leader], "ledger", acks=-1)
    cluster.stop(leader)
    shutil.rmtree(cluster[leader].data_dir / "ledger-0")

    cluster.start(leader)

    assert "ledger has lost the records in partitions 0." in targets[leader].fired("KbrokerPartitionsLost")


def test_a_cluster_in_two_racks_cannot_lose_the_larger_one(stack, unused_targets):
    prometheus = unused_targets.pop()
    options = {node: {"broker.rack": rack} for node, rack in enumerate("aab")}
    options[2]["kbroker.admin.port"] = prometheus.admin_port
    stack.enter_context(Cluster(3, OPTIONS, per_broker=options)).create_topic(
        "orders", 1, replication_factor=3
    )

    assert "would not survive losing rack a" in prometheus.fired("KbrokerRackAtRisk")
    at_risk = prometheus.wait_for("kbroker_rack_at_risk > 0 and on() count(kbroker_rack_at_risk > 0) == 2")
    assert {("a", "voters"), ("a", "crowded")} == {
        (each["metric"]["rack"], each["metric"]["cause"]) for each in at_risk
    }


def test_a_group_whose_leader_sends_no_assignment_keeps_rebalancing(watched):
    _, client, prometheus = watched()
    raw_groups.find(client, "billing")
    join = raw_groups.join_request("billing", session_timeout_ms=120_000, rebalance_timeout_ms=120_000)

    until_coordinated(lambda: client.ask(join, 3))

    assert 'Group "billing"' in prometheus.fired("KbrokerGroupRebalancing")


def test_an_old_open_transaction_raises_an_alert_until_it_ends(watched):
    broker, _, prometheus = watched()
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": "billing"})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce("orders", b"open", partition=0)
    assert 0 == producer.flush(LIMIT_S)
    prometheus.wait_for('kbroker_transactional_ids{state="Ongoing"} == 1')
    assert prometheus.is_quiet("KbrokerTransactionStuck")

    def age(node):
        left_open = node.services.transactions.left_open
        left_open.look()
        left_open._open_since = {key: since - 1000 for key, since in left_open._open_since.items()}

    broker.call(age)

    assert "behind an open transaction" in prometheus.fired("KbrokerTransactionStuck")
    producer.commit_transaction(LIMIT_S)
    prometheus.wait_for('kbroker_transactions_total{outcome="committed"} == 1')
    prometheus.wait_for("kbroker_oldest_open_transaction_seconds == 0")


def test_a_backup_that_can_neither_write_nor_sweep_raises_alerts(watched, tmp_path):
    folder = tmp_path / "bucket"
    folder.mkdir()
    options = {"kbroker.bucket.interval.ms": 200, "kbroker.bucket.sweep.interval.ms": 1000}
    broker, client, prometheus = watched(options | {"kbroker.bucket.url": f"file://{folder}"})
    eventually(lambda: broker.call(lambda node: node.cluster.state.backup.whole), "a whole point")
    for alert in ("KbrokerBackupBehind", "KbrokerBackupNotSwept"):
        assert eventually(lambda alert=alert: prometheus.is_quiet(alert), f"{alert} is quiet")

    block_points(folder)
    produce(client, "orders")

    assert "would lose the changes made in the last" in prometheus.fired("KbrokerBackupBehind")
    assert "The bucket keeps growing" in prometheus.fired("KbrokerBackupNotSwept")


def test_a_bucket_that_loses_tiered_records_and_then_takes_no_more_raises_alerts(watched, tmp_path):
    broker, client, prometheus = watched(
        tiering_options(tmp_path) | {"kbroker.bucket.sweep.interval.ms": 1000}
    )
    broker.create_topic("events", config=TIERED)
    offload(broker, "events", b"only in the bucket")
    prometheus.wait_for("kbroker_tiered_archived_bytes > 0 and kbroker_tiered_unsealed_bytes == 0")
    for alert in ("KbrokerTieringStalled", "KbrokerTieredReadsFail", "KbrokerTieredObjectsLost"):
        assert prometheus.is_quiet(alert)

    lose(tmp_path, b"only in the bucket")
    eventually(lambda: fetch(client, "events") == ErrorCode.KAFKA_STORAGE_ERROR, "a failed read")
    assert "cannot read tiered records" in prometheus.fired("KbrokerTieredReadsFail")
    assert "is missing 1 of the objects" in prometheus.fired("KbrokerTieredObjectsLost")
    block_points(tmp_path)
    broker.produce("events", b"only on the disk")
    assert "Segments of events cannot be offloaded" in prometheus.fired("KbrokerTieringStalled")
    assert prometheus.query('kbroker_partition_log_start_offset{topic="events"} == 0')


def test_half_a_million_producer_ids_raise_an_alert(watched):
    broker, client, prometheus = watched()
    batch = build_batch([record(b"x")], producer_id=0, producer_epoch=0, base_sequence=0)
    client.ask(produce_request("orders", batch), 9)

    def multiply(node):
        known = node.partitions.get("orders", 0).log.producers.producers
        known.update(dict.fromkeys(range(501_000), known[0]))

    broker.call(multiply)

    assert "is tracking 501k producer ids" in prometheus.fired("KbrokerManyProducerIds")


def test_a_demoted_broker_is_named_with_the_evidence_by_an_alert_and_by_the_status(watched):
    broker, _, prometheus = watched()

    demote(broker, "its flushes were slow")

    assert "because its flushes were slow" in prometheus.fired("KbrokerDemoted")
    status = CliRunner().invoke(main, ["cluster", "status", "-b", broker.bootstrap_servers])
    assert 0 == status.exit_code
    assert "\tits flushes were slow\n" in status.stdout


def test_records_that_a_config_has_deleted_raise_an_alert(watched):
    broker, client, prometheus = watched(
        {"kbroker.trash.keep.ms": 3_600_000, "log.retention.check.interval.ms": 100}
    )
    produce(client, "orders", build_batch([record(b"value", timestamp=int(time.time() * 1000))]))

    changing = ["topic", "alter", "orders", "-c", "retention.ms=1", "--yes", "-b", broker.bootstrap_servers]
    assert 0 == CliRunner().invoke(main, changing).exit_code

    assert "(topics: 1)" in prometheus.fired("KbrokerConfigDeletedRecords")


def test_timestamps_in_seconds_raise_an_alert_that_names_their_topic(watched):
    broker, client, prometheus = watched({"log.retention.check.interval.ms": 100})
    client.create("events", 3)
    broker.produce("orders", "ordinary")

    for partition in 0, 2:
        broker.produce("events", "value", partition=partition, timestamp=int(time.time()))

    expected = "Topic events has records whose timestamps were older than its retention when they arrived (partitions: 2)"
    eventually(lambda: expected in prometheus.fired("KbrokerRecordsArriveExpired", of_cluster=True))


def test_a_clock_that_jumps_raises_an_alert_until_it_is_corrected(watched, monkeypatch):
    broker, _, prometheus = watched()
    clock = broker.call(lambda node: node.services.clock)
    wall_ms = clock.wall_ms

    monkeypatch.setattr(clock, "wall_ms", lambda: wall_ms() + 2 * 86_400_000 + 500)

    assert " is 2d 0h 0m 0s ahead " in prometheus.fired("KbrokerClockJumped")
    monkeypatch.undo()
    eventually(lambda: prometheus.is_quiet("KbrokerClockJumped"))


def test_more_partitions_than_the_limit_of_series_raise_an_alert(watched):
    _, client, prometheus = watched({"kbroker.metrics.series.max": 2})

    client.create("more", 2)

    assert "some of its partitions" in prometheus.fired("KbrokerMetricsTruncated")
