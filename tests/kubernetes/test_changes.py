"""Resizing, refused upgrades and maintenance, by Helm alone and as docs/kubernetes-changes.md says."""

from __future__ import annotations

import json

import pytest

from tests.kubernetes.chart import ANY_DISK, ONE, SASL, commands
from tests.kubernetes.cluster import LIMIT_S, CommandFailed, eventually
from tests.kubernetes.release import POD, PODS
from tests.kubernetes.traffic import nothing_lost_and_no_error, values_for_traffic

pytestmark = pytest.mark.timeout(3 * LIMIT_S)

QUICK = "drainSeconds=0"
NEW_OPTION = r"overrideConfiguration.log\.retention\.hours=1"


def status(release):
    return json.loads(release.kbroker("cluster", "status", "--output=json"))


def assert_balanced_over(release, count):
    brokers = eventually(
        f"{count} registered brokers", lambda: len(found := status(release)["brokers"]) == count and found
    )
    replicas = [each["replicas"] for each in brokers]
    assert ({"serving"}, True) == ({each["state"] for each in brokers}, max(replicas) - min(replicas) <= 1), (
        brokers
    )
    assert [] == json.loads(release.kbroker("cluster", "balance", "--dry-run", "--output=json"))["moves"]


def fill(release, topic="orders"):
    records = [str(number) for number in range(200)]
    release.kbroker("topic", "create", topic, "--partitions=8")
    release.kbroker("produce", topic, "-K:", stdin="".join(f"{each}:{each}\n" for each in records))
    return sorted(records)


def read(release, topic="orders"):
    return sorted(release.kbroker("consume", topic, "--stop-at-end", "-f", r"%s\n").split())


def test_a_new_broker_is_filled_and_a_leaving_one_emptied_unless_its_replicas_have_no_place(release):
    release.install(ANY_DISK, QUICK)
    records, before = fill(release), release.containers()

    release.upgrade("replicaCount=4")
    assert_balanced_over(release, 4)

    release.kbroker("topic", "create", "wide", "--replication-factor=4")
    with pytest.raises(CommandFailed, match=r"broker 3 cannot be emptied: .*wide-0"):
        release.upgrade("replicaCount=3")
    assert 4 == len(release.containers())
    release.kbroker("topic", "delete", "wide")

    release.upgrade("replicaCount=3")
    assert_balanced_over(release, 3)
    assert records == read(release)
    assert before.items() <= release.containers().items()


@pytest.mark.long
def test_three_five_and_three_brokers_lose_nothing_and_fail_no_send_where_dns_is_cached(
    local_cluster, release
):
    with local_cluster.cached_dns():
        release.install(ANY_DISK, *values_for_traffic(local_cluster))
        records = fill(release)

        with nothing_lost_and_no_error(release, settings=["enable.idempotence=true"]) as loads:
            for count in (5, 3):
                release.upgrade(f"replicaCount={count}")
                assert_balanced_over(release, count)
                for load in loads:
                    load.wait_for_traffic()

        values = read(release, "load")
        assert len(set(values)) == len(values)
        assert records == read(release)


@pytest.mark.long
def test_an_abandoned_removal_is_taken_back_and_rollbacks_resize_a_cluster_with_logins(release):
    def brokers():
        return [
            (each["state"], each["replicas"])
            for each in json.loads(release.as_admin("cluster", "status", "-ojson"))["brokers"]
        ]

    topic = "provisioning.topics[0].name=orders,provisioning.topics[0].partitions=4"
    release.install(ANY_DISK, QUICK, SASL, "auth.authorization=true,replicaCount=4", topic)
    release.as_admin(
        "produce", "orders", "-K:", stdin="".join(f"{key}:{'x' * 50_000}\n" for key in range(200))
    )
    release.as_admin("config", "set", "broker", "", "kbroker.move.bytes.per.second=1024")

    with pytest.raises(CommandFailed, match="timed out"):
        release.type("helm upgrade kbroker helm/kbroker --reuse-values --set replicaCount=3 --timeout 20s")
    eventually("the removal", lambda: "leaving" == brokers()[3][0])
    release.upgrade("replicaCount=4,resizing.waitSeconds=1")
    assert ["serving"] * 4 == [state for state, _ in brokers()]

    release.as_admin("config", "set", "broker", "", "kbroker.move.bytes.per.second=20000000")
    release.upgrade("replicaCount=3")
    eventually("three brokers", lambda: [("serving", 4)] * 3 == brokers())
    release.helm("rollback", "kbroker", "--wait")
    eventually("four brokers", lambda: [("serving", 3)] * 4 == brokers())
    release.helm("rollback", "kbroker", "--wait")
    eventually("three brokers", lambda: [("serving", 4)] * 3 == brokers())
    assert 200 == len(release.as_admin("consume", "orders", "--stop-at-end", "-f", r"%k\n").split())


def break_first_pod(release):
    """Keep it from starting until its volume `extra` gets another secret."""
    release.kubectl("delete", "secret", "first")
    release.kubectl("delete", "pod", POD)


def extra_volume(release, secret):
    release.kubectl("create", "secret", "generic", secret)
    values = release.folder / ("mended.yaml" if secret != "first" else "values.yaml")
    volumes = {"extraVolumes": [{"name": "extra", "secret": {"secretName": secret}}]}
    values.write_text(json.dumps(volumes | {"extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}]}))
    return values


@pytest.mark.long
def test_an_upgrade_beside_a_broken_pod_is_refused_and_the_manuals_steps_mend_it(release):
    release.install(QUICK, extra_volume(release, "first"))
    records = fill(release)
    break_first_pod(release)
    before = release.containers()

    with pytest.raises(
        CommandFailed, match="stopping broker 2 while broker 0 is down would leave the voters without"
    ):
        release.upgrade(extra_volume(release, "second"))
    release.upgrade("networkPolicy.enabled=false", wait=False)  # restarts no pod
    assert before == release.containers()

    release.type(commands("OnDelete"))
    assert records == read(release)
    assert set() == before.items() & release.containers().items()


@pytest.mark.long
def test_force_lets_an_upgrade_stop_a_second_broker(release):
    release.install(QUICK, extra_volume(release, "first"))
    break_first_pod(release)
    before = release.containers()[PODS[2]]

    release.upgrade(NEW_OPTION, "forceUpgrade=true", wait=False)

    eventually("a restart", lambda: before != release.containers().get(PODS[2]))
    assert "forceUpgrade is true" in release.helm("get", "notes", "kbroker")


@pytest.mark.long
def test_a_growth_that_fails_under_atomic_leaves_three_serving_brokers(release):
    release.install(ONE, QUICK, ANY_DISK)
    records = fill(release)
    wrong = r"replicaCount=3,provisioning.topics[0].name=a,provisioning.topics[0].config.retention\.hours=1"

    with pytest.raises(CommandFailed, match="this cluster has 3 voters"):
        release.type(f"helm upgrade kbroker helm/kbroker --reuse-values --atomic --set '{wrong}'")
    assert (records, 3) == (read(release), len(status(release)["brokers"]))

    release.type(commands("pending-rollback"))
    release.upgrade("replicaCount=3")
    assert_balanced_over(release, 3)


@pytest.mark.long
def test_another_name_for_running_brokers_is_refused(release):
    release.install(ONE)

    with pytest.raises(CommandFailed, match="set fullnameOverride=kbroker"):
        release.upgrade("fullnameOverride=other")


@pytest.mark.long
def test_one_volume_of_three_is_recovered_in_maintenance(release):
    release.install(QUICK)
    records = fill(release)
    release.kubectl("delete", *(f"{kind}{pod}" for pod in PODS[1:] for kind in ("pvc/data-", "pod/")))
    eventually("the cure in the log", lambda: "kbroker recover" in release.logs())

    for step in ("maintenance.enabled=true", "kbroker recover", "maintenance.enabled=false"):
        release.type(commands(step))

    assert records == read(release)
    assert status(release)["ok"]


@pytest.mark.long
def test_three_brokers_are_copied_in_maintenance_and_restored_into_a_new_release(release):
    release.install(QUICK)
    records = fill(release)
    for step in ("maintenance.enabled=true", "tar -c"):
        release.type(commands(step))
    release.helm("uninstall", "kbroker", "--wait")
    release.kubectl("delete", "pvc", "--all")
    release.install(QUICK)

    for step in ("maintenance.enabled=true", "tar -x", "maintenance.enabled=false"):
        release.type(commands(step))

    assert records == read(release)
    assert [] == status(release)["partitions"]
