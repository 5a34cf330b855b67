"""The list of changes and the audit log during a rolling upgrade and a downgrade, next to real earlier releases."""

import json

import pytest

from kbroker.protocol.messages.changes import DescribeChangesRequest
from tests.faults.releases import LAST_RELEASE, VERSION_0_23_1, VERSION_0_24_1, VersionedCluster, home_of
from tests.support.changes import row, setting
from tests.support.long import long_except
from tests.support.raw_client import RawClient, error_codes
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]

THROTTLED = "leader.replication.throttled.replicas"
LARGE = ",".join(["0:0"] * 7000)


def ask(broker, request):
    with RawClient(("127.0.0.1", broker.port())) as client:
        return client.ask(request, request.VALID[1])


def change(broker, name, value):
    eventually(lambda: any(error_codes(ask(broker, setting("t", {name: value})))), equals=False)


def force_snapshots(broker):
    for number in range(45):
        change(broker, THROTTLED, f"{LARGE},{number}:1")


def retentions(broker):
    """Return the old brokers, and the new value of each recorded change of the retention, oldest first."""
    response = ask(broker, DescribeChangesRequest(topic="t"))
    values = [value for each in reversed(response.entries) for value in row(each)[3:]]
    return response.old_brokers, [value[-1] for value in values if value[1] == "retention.ms"]


@pytest.mark.parametrize("commit", long_except([LAST_RELEASE, VERSION_0_24_1, VERSION_0_23_1], LAST_RELEASE))
def test_a_mixed_cluster_audits_each_change_once_and_records_only_while_all_brokers_are_new(
    new_cluster, tmp_path, commit
):
    audit = tmp_path / "audit.jsonl"
    cluster = new_cluster(3, kind=VersionedCluster, kbroker_audit_log=str(audit))
    cluster.home = home_of(commit)
    first, second, third = cluster.start().brokers
    cluster.create_topic("t")

    cluster.home = None
    cluster.restart(first.id)
    change(second, "retention.ms", "1000001")
    change(first, "retention.ms", "1000002")
    assert ([second.id, third.id], []) == retentions(first)

    for broker in second, third:
        cluster.restart(broker.id)
    change(first, "retention.ms", "1000003")
    force_snapshots(first)  # the older version will have to read both a list and an origin
    change(first, "retention.ms", "1000004")
    assert [([], ["1000003", "1000004"])] * 3 == [retentions(each) for each in cluster.brokers]

    cluster.home = home_of(commit)
    cluster.restart(third.id)
    change(first, "retention.ms", "1000005")
    change(third, "retention.ms", "1000006")
    force_snapshots(third)
    assert ([third.id], ["1000003", "1000004"]) == retentions(first)

    cluster.home = None
    cluster.restart(third.id)
    change(third, "retention.ms", "1000007")
    assert ([], ["1000007"]) == retentions(third)
    assert ([], ["1000003", "1000004", "1000007"]) == retentions(first)
    assert 1 == len({ask(each, DescribeChangesRequest()).complete_since_ms for each in cluster.brokers})

    lines = [json.loads(line) for line in audit.read_text().splitlines() if '"retention.ms"' in line]
    changed = [line for line in lines if line["audit"] == "changed"]
    assert [f"100000{number}" for number in range(1, 8)] == [
        line["details"]["set"]["retention.ms"] for line in changed
    ]
    assert [f"100000{number}" for number in (1, 2, 3, 4, 6)] == [
        line["values"][0]["old"] for line in changed if "values" in line
    ]
