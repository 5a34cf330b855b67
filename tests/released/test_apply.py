"""The first promise, for pipelines: their files, flags and exit statuses of `apply`, and the output of `export`."""

from __future__ import annotations

import json

import pytest

from tests.released.commands import Commands, has
from tests.released.served import Served

pytestmark = pytest.mark.slow

FILE = """\
prefixes: [shop.]
topics:
  - {name: shop.orders, partitions: 2, configs: {retention.ms: 7d}}
  - {name: shop.old}
groups:
  - {name: shop.jobs, configs: {share.auto.offset.reset: earliest}}
users:
  - {name: shop.web, password_env: WEB_PASSWORD}
acls:
  - {principal: "User:shop.web", operations: [produce], topic: shop.orders}
quotas:
  - {entity: {user: shop.web}, limits: {producer_byte_rate: 1MiB}}
"""
EXPORT = """\
{
  "format": 1,
  "topics": [
    {"name": "shop.old", "partitions": 1, "replication_factor": 1, \
"inherited": {"cleanup.policy": "delete", "delete.retention.ms": "86400000", \
"max.compaction.lag.ms": "9223372036854775807", "min.compaction.lag.ms": "0", "retention.bytes": "-1", \
"retention.ms": "604800000"}},
    {"name": "shop.orders", "partitions": 2, "replication_factor": 1, "configs": {"retention.ms": "604800000"}, \
"inherited": {"cleanup.policy": "delete", "delete.retention.ms": "86400000", \
"max.compaction.lag.ms": "9223372036854775807", "min.compaction.lag.ms": "0", "retention.bytes": "-1"}}
  ],
  "acls": [
    {"principal": "User:shop.web", "host": "*", "permission": "ALLOW", "operation": "WRITE", \
"resource_type": "TOPIC", "pattern": "LITERAL", "resource": "shop.orders"}
  ],
  "quotas": [
    {"entity": {"user": "shop.web"}, "limits": {"producer_byte_rate": 1048576.0}}
  ],
  "users": [
    "shop.web"
  ],
  "groups": [
    {"name": "shop.jobs", "configs": {"share.auto.offset.reset": "earliest"}}
  ]
}
"""


@pytest.fixture
def run(tmp_path):
    """Verbs for a broker with ACLs. The variable of the password ends with a newline, as many secrets do."""
    authorizer = "--set=authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    with Served(tmp_path / "data", authorizer, "--set=super.users=User:ANONYMOUS") as served:
        yield Commands(served.address, WEB_PASSWORD="a secret\n")


def test_a_pipeline_checks_applies_and_exports(run, tmp_path):
    (file := tmp_path / "my kafka.yaml").write_text(FILE)

    planned = run.json(f"apply '{file}' --check -o json", status=1)
    rows = run.rows(f"apply '{file}'", 6)

    quota = {"action": "create", "type": "quota", "name": "user shop.web", "before": {}, "needs": None}
    assert has({"applied": False, "remaining": [], "losses": []}, planned)
    assert has(quota | {"values": {"producer_byte_rate": "1048576"}}, planned["changes"][-1])
    assert ["acl", "user", "group", "topic", "topic", "quota"] == [row[1] for row in rows]
    assert ["create", "topic", "shop.old", "partitions=1 replication_factor=1", "-", "-"] == rows[4]
    assert EXPORT == run("export")
    assert "" == run("apply - --check", EXPORT)
    assert has({"topics": 2, "acls": 1}, run.json(f"export {tmp_path}/all.yaml -o json"))
    assert json.loads(EXPORT) == json.loads((tmp_path / "all.yaml").read_text())


def test_a_pipeline_adds_partitions_and_prunes_every_principals_acls_without_a_question(run):
    others = "acls: [{principal: User:pay, operations: read, topic: shop.orders, group: pay}]"
    run("apply -", FILE)
    run("apply -", others)
    changed = FILE.replace("partitions: 2", "partitions: 3").replace("  - {name: shop.old}\n", "")

    run("apply - --prune", changed, status=1)
    done = run.json("apply - --prune --allow-delete -o json", changed)

    assert [
        ("alter", "shop.orders", None),
        ("delete", "shop.old", "--allow-delete"),
        ("delete", "ALLOW User:pay from * READ on LITERAL TOPIC shop.orders", None),
    ] == [(each["action"], each["name"], each["needs"]) for each in done["changes"]]
    assert (True, [["shop.orders", "3"]]) == (done["applied"], run.rows("topic list", 2))
