"""A release with a real S3 server: wrong keys, and the manual's restore after each of two losses."""

from __future__ import annotations

import json

import pytest

from tests.kubernetes.chart import ANY_DISK, CHART, commands
from tests.kubernetes.cluster import LIMIT_S, CommandFailed
from tests.kubernetes.release import PODS
from tests.kubernetes.steps import QUICK, assert_balanced_over, failure_message, fill, read
from tests.support.s3_server import BUCKET, s3_server

pytestmark = [pytest.mark.timeout(6 * LIMIT_S), pytest.mark.long]

URL = f"s3://{BUCKET}/prod"
RARE_POINTS = r"overrideConfiguration.kbroker\.bucket\.interval\.ms=3600000"


@pytest.fixture
def keys(local_cluster, tmp_path_factory):
    """The variables that lead a pod to the server."""
    with (
        s3_server(tmp_path_factory.mktemp("s3")) as server,
        local_cluster.relay(server.environment["AWS_ENDPOINT_URL"].removeprefix("http://")) as address,
    ):
        yield server.environment | {"AWS_ENDPOINT_URL": f"http://{address}"}


def put_secret(release, variables):
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "keys"}, "stringData": variables}
    release.kubectl("apply", "--filename=-", stdin=json.dumps(secret))


def restore(release, source, target):
    """Type the manual's commands, which end with `helm test`."""
    findings = release.type(f"FROM={URL}-{source} TO={URL}-{target}\n{commands('bucket.restoreFrom')}")
    assert f"in {URL}-{target}" in findings.partition("ok\tbackup\t")[2]


def test_wrong_keys_fail_helm_test_and_a_release_that_is_restored_twice_grows_to_five(release, keys):
    put_secret(release, keys | {"AWS_SECRET_ACCESS_KEY": "wrong"})
    release.install(ANY_DISK, RARE_POINTS, f"bucket.url={URL}-1,bucket.existingSecret=keys")
    notes = release.helm("get", "notes", "kbroker")
    assert (True, False) == ("is not verified" in notes, "terminationGracePeriodSeconds" in notes)
    short = ["--reuse-values", "--set=terminationGracePeriodSeconds=20", "--dry-run=server"]
    assert "Raise terminationGracePeriodSeconds to 32" in release.helm("upgrade", "kbroker", CHART, *short)
    with pytest.raises(CommandFailed, match=r"failed\tbackup\t.*\t.*bucket.existingSecret"):
        release.test()
    put_secret(release, keys)
    release.type("kubectl rollout restart statefulset/kbroker; kubectl rollout status statefulset/kbroker")
    assert "ok\tbackup\tnew whole point" in release.test()
    first, secrets = (
        fill(release, "first"),
        release.secrets(),
    )  # only the last point of the uninstall has these

    with pytest.raises(CommandFailed, match="delete its claims"):
        release.upgrade(f"bucket.restoreFrom={URL}-1,bucket.url={URL}-2")
    release.helm("uninstall", "kbroker", "--wait", "--cascade=foreground")
    values = f"bucket.restoreFrom={URL}-1,bucket.url={URL}-2,bucket.existingSecret=keys"
    release.install(QUICK, ANY_DISK, values, wait=False)
    assert "delete the claims" in failure_message(release)
    restore(release, 1, 2)
    assert (first, secrets) == (read(release, "first"), release.secrets())

    second = fill(release, "second")
    release.kbroker("backup", "now")
    release.kubectl("delete", *(f"{kind}{pod}" for pod in PODS for kind in ("pvc/data-", "pod/")))
    assert f"--restore {URL}-2" in failure_message(release)
    restore(release, 2, 3)

    before = release.containers()
    with pytest.raises(CommandFailed, match="hour is not a Kafka or kbroker option"):
        release.upgrade(r"overrideConfiguration.log\.retention\.hour=72", wait=False)
    release.type(commands("replicaCount=6").replace("=6", "=5"))
    assert_balanced_over(release, 5)
    assert (first, second) == (read(release, "first"), read(release, "second"))
    assert before.items() < release.containers().items()
    assert {"0"} == set(release.kubectl("get", "pods", "--output=jsonpath={..restartCount}").split())
    assert "ok\tbackup\tnew whole point" in release.test()
