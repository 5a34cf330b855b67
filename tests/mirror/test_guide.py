"""The commands under "A second attempt" in docs/second-migration.md, with three brokers as the target."""

import json
import re
import shlex

import pytest

from kbroker.testing import Cluster
from tests.support.mirrors import run, values
from tests.support.peers import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture
def new(tmp_path):
    with Cluster(3, kbroker_bucket_url=f"file://{tmp_path}/bucket", default_replication_factor=1) as cluster:
        yield cluster


def test_a_second_attempt_keeps_the_replication_factor_and_tiering(old, new, mirror, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    page = (ROOT / "docs/second-migration.md").read_text()
    section = page.partition("## A second attempt")[2].partition("\n##")[0]
    commands = re.findall(r"\$ kbroker ((?:topic|export|import) .*) --command-config (old|new)", section)
    for topic in "orders", "invoices", "earlier-stage":
        old.produce(old.create_topic(topic, 6, {"retention.ms": "86400000"}), "first", partition=0)
    mirror("promote")
    run(new, "config", "set", "topic", "earlier-stage", "retention.ms=-1")
    old.produce("orders", "second", partition=0)
    (tmp_path / re.search(r"kbroker export (\S+)", section)[1]).write_text("from an earlier attempt")
    assert '"A second attempt" in docs/second-migration.md' in mirror("promote", "--dry-run", code=1).stderr

    for command, side in commands:
        consent = ["--yes"] if command.startswith("topic delete") else []
        run(old if side == "old" else new, *shlex.split(command), *consent)
    mirror("promote", "--dry-run")
    mirror("promote")

    assert (["first", "second"], ["first"]) == (values(new, "orders"), values(new, "invoices"))
    for topic in "orders", "invoices":
        partitions = json.loads(run(new, "topic", "describe", topic, "-o", "json").stdout)["partitions"]
        assert [3] * 6 == [len(each["replicas"]) for each in partitions]
    assert "-1" == run(new, "config", "get", "topic", "earlier-stage", "retention.ms").stdout.strip()
    assert re.search(r"remote.storage.enable\W+true", run(new, "export", "-").stdout)
