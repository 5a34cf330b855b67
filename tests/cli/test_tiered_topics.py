"""`kbroker backup restore` and `kbroker apply` with tiered topics. tests/sim has faults and small disks."""

import asyncio
import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from kbroker.bucket import layout
from kbroker.bucket.archive.store import ArchiveStore
from kbroker.bucket.store import BucketUnavailable
from kbroker.cli.restore import expiry, target, tiering
from kbroker.client.admin.topics_and_configs import offsets_at
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.cluster import snapshot
from kbroker.observe import logs
from kbroker.testing.external import ExternalBroker
from kbroker.text.times import time_text
from tests.support.acls import AUTHORIZER
from tests.support.inside import Broker
from tests.support.mirrors import run, values
from tests.support.tiered_broker import TIERED, TIERED_SMALL, await_offloaded, offload, with_bucket
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

VALUES = [f"{each:100}" for each in range(1, 8)]


def newest_point(folder):
    path = max(folder.glob("points/*.point"))
    return path, layout.decode_point(f"points/{path.name}", path.read_bytes())


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    """The bucket of a topic that starts within a batch. After `offloaded_at` it stops sealing, and gets one record."""
    folder = tmp_path_factory.mktemp("bucket")
    with with_bucket(folder, {"log.retention.ms": -1}) as broker:
        broker.create_topic(
            "t", 1, {name: value for name, value in TIERED_SMALL.items() if name != "retention.ms"}
        )
        broker.produce("t", "deleted", VALUES[0])
        for value in VALUES[1:]:
            broker.produce("t", value)
        await_offloaded(broker)
        run(broker, "topic", "delete-records", "t", "--before", 1, "--partition", 0)
        run(broker, "backup", "now")
        offloaded_at = time_text(newest_point(folder)[1].summary.time_ms)
        run(broker, "config", "set", "topic", "t", "local.retention.ms=-1", "remote.log.copy.disable=true")
        broker.produce("t", "local")
        run(broker, "backup", "now")
    return SimpleNamespace(folder=folder, offloaded_at=offloaded_at)


def restore(broker, folder, *words, code=0):
    return run(broker, "backup", "restore", f"file://{folder}", "--topic", "t", *words, code=code)


def overrides(broker):
    return broker.call(lambda node: node.cluster.state.topic_config("t"))


def test_a_topic_gets_its_archive_its_local_records_and_its_configs_despite_other_defaults(saved, tmp_path):
    with with_bucket(tmp_path, {"log.cleanup.policy": "compact", "log.retention.ms": 1000}) as broker:
        restore(broker, saved.folder)

        assert [*VALUES, "local"] == values(broker)
        former = {"cleanup.policy": "delete", "local.retention.ms": "-1", "remote.log.copy.disable": "true"}
        assert TIERED_SMALL | former == overrides(broker)


def test_a_topic_whose_archive_has_expired_is_refused(saved, tmp_path, monkeypatch):
    monkeypatch.setattr(expiry, "expired_before_ms", lambda configs: 2**62)
    with with_bucket(tmp_path) as broker:
        said = restore(broker, saved.folder, "--at", saved.offloaded_at, code=1).stderr

        assert ("most records of t" in said, []) == (True, broker.topics())


def test_a_broker_that_rejects_the_tiering_gets_no_records_for_its_disks(saved, monkeypatch):
    monkeypatch.setattr(tiering, "lacks_bucket", AsyncMock(return_value=False))
    with Broker() as broker:
        said = restore(broker, saved.folder, code=1).stderr

        assert ("cannot tier it" in said, "--untiered" in said) == (True, True)
        assert 0 == broker.call(lambda node: node.partitions.hosted("t", 0).log.end)


def test_a_topic_without_local_records_is_restored_by_time_and_only_once(saved, tmp_path):
    with with_bucket(tmp_path) as broker:
        restore(broker, saved.folder, "--at", saved.offloaded_at)
        await_offloaded(broker)

        assert "nothing is changed" in restore(broker, saved.folder, "--at", saved.offloaded_at).stdout
        assert (VALUES, 8) == (values(broker), broker.produce("t", "new")[0].offset)


def test_a_restored_topic_is_not_taken_for_another_while_its_bucket_is_down(saved, tmp_path, monkeypatch):
    def fail(store, block):
        raise BucketUnavailable("down")

    monkeypatch.setattr(target, "REMOTE_SECONDS_MAX", 0)
    with with_bucket(tmp_path) as broker:
        restore(broker, saved.folder, "--at", saved.offloaded_at)
        await_offloaded(broker)
        monkeypatch.setattr(ArchiveStore, "read_block", fail)

        again = restore(broker, saved.folder, "--at", saved.offloaded_at, code=1)

        assert "t may already be restored" in again.stderr


def test_a_reader_for_tests_and_a_repeated_restore_wait_for_their_quota(saved, tmp_path):
    with with_bucket(tmp_path, {"quota.window.num": 1}) as broker:
        restore(broker, saved.folder, "--at", saved.offloaded_at)
        await_offloaded(broker)
        run(broker, "quota", "set", "--default-user", "consumer_byte_rate=600")

        with ExternalBroker(broker.bootstrap_servers) as external:
            assert VALUES == [each.value.decode() for each in external.records("t")]
        assert "nothing is changed" in restore(broker, saved.folder, "--at", saved.offloaded_at).stdout
        assert broker.call(lambda node: node.services.quotas.throttle_seconds["consumer_byte_rate"])


def test_a_search_by_time_waits_for_the_debt_of_an_earlier_one(tmp_path, caplog, monkeypatch):
    async def search_each(address):
        async with Cluster([address], retry_seconds=0) as cluster:
            return [(await offsets_at(cluster, {("t", index): 1}))["t", index].offset for index in (0, 1)]

    monkeypatch.setattr(logs, "_outlet", logs.to_logging)
    with ThreadPoolExecutor(1) as pool, with_bucket(tmp_path, {"quota.window.num": 1}) as broker:
        broker.create_topic("t", 2, TIERED)
        for index in 0, 1:
            offload(broker, "t", VALUES[index], partition=index)
        run(broker, "quota", "set", "--default-user", "consumer_byte_rate=1")
        host, port = broker.bootstrap_servers.split(":")

        searches = pool.submit(asyncio.run, search_each(Address(host, int(port))))
        eventually(lambda: searches.done() or "waits for your consumer_byte_rate" in caplog.text)
        assert not searches.done(), searches.result()
        run(broker, "quota", "remove", "--default-user")

        assert [0, 0] == searches.result(60)


def test_a_cluster_that_forbids_tiering_restores_a_tiered_topic(saved, tmp_path):
    with with_bucket(tmp_path, {"remote.log.storage.system.enable": "false"}) as broker:
        restore(broker, saved.folder, "--at", saved.offloaded_at)
        await_offloaded(broker)

        assert VALUES == values(broker)


def test_a_cluster_without_a_bucket_takes_only_an_untiered_copy(saved):
    with Broker() as broker:
        assert "--untiered" in restore(broker, saved.folder, code=1).stderr
        assert {} == overrides(broker)

        restore(broker, saved.folder, "--untiered")

        assert [*VALUES, "local"] == values(broker)
        assert [] == [name for name in overrides(broker) if name.startswith("remote.")]


@pytest.fixture
def without_manifests(saved, tmp_path):
    return shutil.copytree(saved.folder, tmp_path / "copy", ignore=shutil.ignore_patterns("*.manifest"))


def test_a_lost_manifest_stops_a_restore_unless_it_may_be_partial(without_manifests):
    with Broker() as broker:
        assert "offsets 1-7 of t-0" in restore(broker, without_manifests, "--untiered", code=1).stderr

        done = restore(broker, without_manifests, "--untiered", "--allow-partial", "-o", "json")

        assert [(1, 7)] == [(each["first"], each["last"]) for each in json.loads(done.stdout)["missing"]]
        assert ["local"] == values(broker)


def test_borrowed_objects_are_read_from_the_former_prefix(saved, without_manifests):
    path, point = newest_point(without_manifests)
    state = replace(snapshot.decode(point.state), former_urls=(f"file://{saved.folder}",))
    path.write_bytes(layout.encode_point(replace(point, state=snapshot.encode(state))))
    with Broker() as broker:
        restore(broker, without_manifests, "--untiered")

        assert [*VALUES, "local"] == values(broker)


def test_a_file_with_a_tiered_topic_needs_a_bucket_except_for_development(tmp_path):
    file = tmp_path / "cluster.json"
    file.write_text(json.dumps({"topics": [{"name": "t", "configs": TIERED_SMALL}]}))
    with Broker() as broker:
        assert "Set kbroker.bucket.url" in run(broker, "apply", file, code=None).stderr

        assert "the cluster has no bucket" in run(broker, "apply", file, "--dev").stderr

        assert TIERED_SMALL.keys() - {"remote.storage.enable"} == overrides(broker).keys()


@pytest.mark.parametrize("has_bucket", [False, True])
def test_a_login_that_may_not_describe_the_cluster_skips_tiering_only_without_a_bucket(tmp_path, has_bucket):
    file = tmp_path / "cluster.json"
    file.write_text(json.dumps({"topics": [{"name": "t", "configs": TIERED_SMALL}]}))
    options = AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}
    with with_bucket(tmp_path / "bucket", options) if has_bucket else Broker(options) as broker:
        run(broker, "acl", "allow", "admin", "all", "--cluster", "--force")

        warnings = run(broker, "apply", file, "--dev").stderr

        assert has_bucket == ("remote.storage.enable" in overrides(broker))
        assert has_bucket != ("the cluster has no bucket" in warnings)
