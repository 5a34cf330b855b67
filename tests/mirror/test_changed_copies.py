"""Configs and partitions that a user sets at the target, and that differ from the source's."""

import pytest

from tests.support.mirrors import run
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import commit, committed, join

pytestmark = pytest.mark.slow


def test_each_replaced_config_is_named_once_with_both_values(old, new, mirror):
    old.produce("t", "a")
    new.create_topic(
        "t", config={"cleanup.policy": "compact", "segment.ms": 7_000_000, "min.insync.replicas": 1}
    )

    for command in ["status", "--check"], ["promote", "--dry-run"], ["follow", "--once"]:
        lines = mirror(*command).stderr.split("the mirror replaces ")[1:]

        assert [
            "cleanup.policy=compact of t with delete",
            "retention.ms=604800000 of t with -1",
            "segment.ms=7000000 of t with the default",
        ] == [each.partition(",")[0] for each in lines]
    assert "replaces" not in mirror("follow", "--once").stderr
    run(new, "topic", "alter", "t", "--config", "retention.ms=90d")
    assert mirror("promote").stderr.startswith(
        "warning: the mirror replaces retention.ms=7776000000 of t with -1"
    )


def test_the_status_notices_another_number_of_partitions(old, new, mirror):
    old.produce("t", "a")
    mirror("follow", "--once")
    run(new, "topic", "alter", "t", "--partitions", 2)

    for command in ["status", "--check"], ["promote"]:
        assert "it has 2 partitions, and its source has 1" in mirror(*command, code=1).stderr
    assert "or force its promotion" in mirror.status()["t"]["reason"]
    assert "it has 2 partitions, and its source has 1" in mirror("follow", "--once").stderr
    run(old, "topic", "alter", "t", "--partitions", 3)
    assert "has 2 of its source's 3 partitions" in mirror("status", "--check").stderr
    mirror("promote")


def test_the_offset_0_that_the_target_commits_in_an_added_partition_does_not_block_the_promotion(
    old, new, mirror
):
    old.produce("t", "a")
    with (
        RawClient(address_of(old.bootstrap_servers)) as source,
        RawClient(address_of(new.bootstrap_servers)) as target,
    ):
        commit(source, "billing", {("t", 0): 1})
        assert 0 == join(target, "billing").leave()
        mirror("follow", "--once")
        run(old, "topic", "alter", "t", "--partitions", 2)
        mirror("follow", "--once")

        assert {("t", 0): 1, ("t", 1): 0} == committed(target, "billing")
    mirror("promote")


@pytest.mark.parametrize("is_promoted", [False, True])
@pytest.mark.parametrize(
    ("command", "adds_partitions"),
    [
        ("topic alter t -c retention.ms=90d -c min.insync.replicas=1 --partitions 2", True),
        ("config set topic t retention.ms=90d", False),
        ("apply kafka.yaml --allow-delete", True),
    ],
)
def test_a_command_that_changes_a_copy_warns_until_the_promotion(
    old, new, mirror, tmp_path, monkeypatch, command, adds_partitions, is_promoted
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "kafka.yaml").write_text("topics: [{name: t, partitions: 2, configs: {retention.ms: 90d}}]")
    old.create_topic("t")
    mirror(*["promote"] if is_promoted else ["follow", "--once"])

    said = run(new, *command.split(), "--yes").stderr

    assert (0 if is_promoted else 1 + adds_partitions) == said.count("warning: Topic t is a mirror's copy")
    assert is_promoted != ("retention.ms=7776000000 with the source's value (the copy had -1)" in said)


def test_a_refused_deletion_of_records_says_that_the_topic_is_a_copy(old, new, mirror):
    old.produce("t", "a")
    mirror("follow", "--once")

    refusal = run(new, "topic", "delete-records", "t", "--before", "end", "--yes", code=1).stderr

    assert "Error: t is a mirror's read-only copy" in refusal
