"""Backups to s3://, gs:// and az://, against emulators behind a proxy. Their installation takes too long for CI.

Google's side asks the proxy for a token, as under Workload Identity. The others sign with a key.
"""

import itertools
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from kbroker.bucket.store import Listed
from tests.faults.buckets import back_up_now, bucket_of, kbroker
from tests.faults.clusters import eventually, send, values
from tests.support.bucket_contract import check_contract
from tests.support.cloud_emulators import BUCKET, PAGE_OBJECTS, azurite, fake_gcs_server, seaweedfs
from tests.support.store_proxy import Response, StoreProxy, refusal

pytestmark = [pytest.mark.faults, pytest.mark.long, pytest.mark.timeout(1200)]  # the first run installs them

EMULATORS = {"s3": seaweedfs, "gs": fake_gcs_server, "az": azurite}
THROTTLED = {"s3": refusal(503, "SlowDown"), "gs": refusal(429, "SlowDown"), "az": refusal(503, "ServerBusy")}


@pytest.fixture(scope="module", params=EMULATORS)
def scheme(request):
    return request.param


@pytest.fixture(scope="module")
def emulator(scheme, tmp_path_factory):
    with EMULATORS[scheme](tmp_path_factory.mktemp(scheme)) as store:
        yield store


@pytest.fixture
def proxy(scheme, emulator, monkeypatch, tmp_path):
    with StoreProxy(emulator) as made:
        made.lead_to(monkeypatch, tmp_path, keys=scheme != "gs")
        yield made


@pytest.fixture
def url(scheme, proxy, tmp_path):
    """A prefix of this test's own."""
    return f"{scheme}://{BUCKET}/{tmp_path.name}"


def test_the_emulator_keeps_the_promises_of_a_bucket_and_passes_the_probe(scheme, url):
    check_contract(bucket_of(url))

    pages = [] if scheme == "az" else ["--bucket-pages"]  # Azurite takes minutes to delete 5,000 objects
    findings = kbroker("doctor", "--bucket", url, *pages).splitlines()

    assert [] == [line for line in findings if not line.startswith("ok")]
    assert "ok\tbucket suits\tthe backup and tiering" == findings[-1]
    assert [] == list(bucket_of(url).list("probes"))


def test_a_listing_has_all_its_pages_although_the_second_is_throttled(scheme, proxy, url):
    bucket = bucket_of(url)
    names = [f"data/{each:05}" for each in range(PAGE_OBJECTS[scheme] + 1)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(bucket.put, names, itertools.repeat(b"x")))
    proxy.requests.clear()
    proxy.faults += [proxy.store, THROTTLED[scheme]]

    assert [Listed(name, 1) for name in names] == sorted(bucket.list("data"))
    assert 3 == len(proxy.requests)


def test_requests_are_repeated_after_a_time_out_and_a_lost_response(proxy, url):
    bucket = bucket_of(url)

    proxy.faults.append(proxy.lose_response)
    assert bucket.create("points/1", b"ours")
    proxy.faults.append(proxy.hang)
    assert b"ours" == bucket.get("points/1")
    proxy.faults.append(proxy.lose_response)
    bucket.delete(["points/1"])

    assert [] == list(bucket.list())


def test_a_wrong_identity_and_a_missing_bucket_are_told_apart(scheme, proxy, url, monkeypatch, tmp_path):
    restore = ("start", "--port", 0, "--data-dir", tmp_path / "data", "--restore")
    commands = [("backup", "list"), restore, ("doctor", "--bucket")]

    for words in (
        commands[:2] if scheme == "s3" else commands
    ):  # SeaweedFS makes a bucket for the doctor's object
        text = kbroker(*words, f"{scheme}://nowhere/prod", code=1)
        assert "there is no bucket nowhere" in text

    proxy.token_fault = Response(404, b"Unable to generate access token")
    for name in ("AWS_SECRET_ACCESS_KEY", "AZURE_STORAGE_ACCOUNT_KEY"):
        monkeypatch.setenv(name, "bWlzdHlwZWQ=")
    for words in commands:
        text = kbroker(*words, url, code=1)
        assert ("the identity was refused" if scheme == "gs" else "access is denied") in text
        assert "bWlzdHlwZWQ" not in text


def test_a_lost_cluster_comes_back_from_a_store_that_throttles_and_loses_responses(
    scheme, proxy, url, new_cluster
):
    sound = [proxy.store] * 3
    proxy.faults += [*sound, THROTTLED[scheme], *sound, proxy.lose_response] * 10_000
    lost = new_cluster(3, kbroker_bucket_url=url, kbroker_bucket_interval_ms=1000).start()
    lost.create_topic("t", 3)
    written = [os.urandom(900_000) for _ in range(12)]  # chunks, and packs of several partitions
    for at, value in enumerate(written):
        send(lost, "t", value, partitions=(0, 1 + at % 2))
        if at % 6 == 5:
            kbroker("backup", "now", "-b", lost.bootstrap_servers)
    lost.kill()
    assert "is whole and matches its checksums" in kbroker("backup", "verify", url)

    cluster = new_cluster(
        3,
        kbroker_restore_url=url,
        kbroker_bucket_url=f"{url}-next",
        kbroker_bucket_interval_ms=1000,
    ).start()

    assert [written, written[::2], written[1::2]] == [values(cluster, "t", each) for each in range(3)]
    eventually(lambda: any(bucket_of(f"{url}-next").list("points")), "the new cluster has a backup")


def test_tiered_records_are_read_from_the_store_and_outlast_their_first_prefix(
    scheme, proxy, url, new_cluster
):
    sound = [proxy.store] * 5
    proxy.faults += [*sound, THROTTLED[scheme], *sound, proxy.lose_response] * 10_000
    lost = new_cluster(1, kbroker_bucket_url=url, kbroker_bucket_interval_ms=500).start()
    lost.create_topic(
        "t", 1, {"remote.storage.enable": "true", "local.retention.bytes": 1, "segment.bytes": 2 << 20}
    )
    written = [os.urandom(900_000) for _ in range(7)]  # a chunk has several blocks
    for value in written:
        send(lost, "t", value)
    eventually(lambda: [int(each.stem) for each in lost[0].data_dir.glob("t-0/*.log")], equals=[6])
    assert written == values(lost, "t")
    back_up_now(lost)
    lost.kill()

    cluster = new_cluster(1, kbroker_restore_url=url, kbroker_bucket_url=f"{url}-next").start()
    back_up_now(cluster)
    bucket_of(url).delete([each.name for each in bucket_of(url).list()])

    assert written == values(cluster, "t")
    assert "is whole and matches its checksums" in kbroker("backup", "verify", f"{url}-next")
