"""Sources that differ from a plain Kafka, and patterns that were written for MirrorMaker."""

import pytest

from kbroker.client.errors import ClientError
from kbroker.errors import ErrorCode
from kbroker.mirror import copier, rereading
from kbroker.mirror.partition import PartitionCopy
from kbroker.protocol.messages import APIS
from tests.support.inside import Broker
from tests.support.mirrors import (
    COMPACTED,
    Mirrors,
    commit,
    compact_away,
    consumer,
    join,
    run,
    states,
    values,
)
from tests.support.other_source import OtherSource
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


def latest(broker):
    return {each.key: each.value for each in broker.records("t")}


@pytest.fixture
def table(old, monkeypatch):
    """Give the source an idle compacted topic with gaps, which takes many fetches."""
    monkeypatch.setattr(copier, "FETCH_BYTES_MAX", 200)
    monkeypatch.setattr(rereading, "READ_BYTES", 200)
    old.create_topic("t", config=COMPACTED | {"delete.retention.ms": 0})
    for number in range(24):
        old.produce("t", f"value {number}", key=f"key {number // 2}")
    old.produce("t", "x" * 200, key="last")
    eventually(lambda: len(old.records("t")), equals=13)


def test_a_compacted_topic_whose_tombstones_expire_at_once_is_copied(old, new, mirror, table):
    mirror("promote")

    assert latest(old) == latest(new)


def test_a_second_reading_that_is_interrupted_is_made_by_the_next_mirror(
    old, new, mirror, table, monkeypatch
):
    async def fail(self):
        raise ClientError("interrupted")

    with monkeypatch.context() as patched:
        patched.setattr(PartitionCopy, "reread", fail)
        with pytest.raises(ExceptionGroup):
            mirror("follow", "--once")
    assert ", because no mirror has checked for them yet" in run(new, "mirror", "status").stdout
    old.produce("t", None, key="key 0")
    compact_away(old, b"key 0")

    assert "has dropped offset 1" in mirror("promote", code=1).stderr


def test_an_interrupted_second_reading_is_resumed_although_no_new_gap_requires_it(
    old, mirror, table, monkeypatch
):
    async def fail(self):
        raise ClientError("interrupted")

    with monkeypatch.context() as patched:
        patched.setattr(PartitionCopy, "reread", fail)
        with pytest.raises(ExceptionGroup):
            mirror("follow", "--once")
    old.produce("t", None, key="key 0")
    compact_away(old, b"key 0")
    run(old, "topic", "alter", "t", "--config", "delete.retention.ms=86400000")

    assert "has dropped offset 1" in mirror("promote", code=1).stderr


def test_redpandas_endless_retention_of_tombstones_is_endless_in_the_copy_too(old, new, mirror, table):
    def endless(request, response):
        for each in (config for result in response.results for config in result.configs):
            each.value = "-1" if each.name == "delete.retention.ms" else each.value

    with OtherSource(old, DescribeConfigsRequest=endless) as source:
        mirror.origin = source.bootstrap_servers
        mirror("promote")

    assert latest(old) == latest(new)
    assert "delete.retention.ms=3153600000000" in run(new, "topic", "describe", "t").stdout


def test_tiered_records_that_come_only_to_a_fetch_that_waits_are_copied(old, new, mirror):
    def remote(request, response):
        for each in (part for topic in response.responses for part in topic.partitions):
            each.records = each.records if request.max_wait_ms >= 500 else None

    old.produce("t", "a", "b")
    with OtherSource(old, FetchRequest=remote) as source:
        mirror.origin = source.bootstrap_servers
        mirror("promote")

    assert ["a", "b"] == values(new)


def offering(**newest):
    """Return a change of ApiVersions that offers no later versions of these APIs."""

    def change(request, response):
        for each in response.api_keys:
            each.max_version = newest.get(APIS[each.api_key][1], each.max_version)

    return change


@pytest.mark.parametrize("fetch", [4, 6])
def test_a_source_with_old_versions_of_fetch_and_metadata_is_copied(old, new, mirror, fetch):
    old.produce("t", "a", "b", "c")
    run(old, "topic", "delete-records", "t", "--before", 1)
    commit(old, "g", 2)
    with OtherSource(
        old, ApiVersionsRequest=offering(Fetch=fetch, Metadata=5, ListOffsets=2, ListGroups=1)
    ) as source:
        mirror.origin = source.bootstrap_servers
        mirror("promote")

    assert (["b", "c"], {("t", 0): 2}) == (values(new), new.committed_offsets("g"))


def test_status_names_a_source_whose_records_no_mirror_can_fetch(old, new, mirror):
    old.produce("t", "a")
    with OtherSource(old, ApiVersionsRequest=offering(Fetch=3)) as source:
        mirror.origin = source.bootstrap_servers
        mirror("follow", "--once", code=1)

        assert "too old" in mirror.status()["t"]["reason"]


def test_a_group_that_the_source_does_not_describe_is_judged_by_its_offsets(old, new, mirror):
    def hide(request, response):
        response.groups[0].error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED

    for topic in "t", "ours", "shared":
        old.produce(topic, "a")
    commit(old, "theirs", 1, "shared")
    with consumer(old, "theirs") as member, OtherSource(old, DescribeGroupsRequest=hide) as source:
        join(member)
        mirror.origin = source.bootstrap_servers

        mirror("promote", "-t", "ours")
        assert "the group theirs has members" in mirror("promote", "-t", "shared", code=1).stderr
        mirror("promote", "-t", "shared", "--exclude-group", "theirs")

    assert {} == new.committed_offsets("theirs")


def test_brokers_with_one_cluster_id_are_told_apart_and_none_stops_the_copy_of_another(tmp_path):
    options = {"kbroker.cluster.id": "5L6g3nShT-eMCtK--X86sw"}
    with Broker(options) as old, Broker(options) as other, Broker(options) as new, OtherSource(new) as itself:
        old.produce("t", "a")
        other.produce("t", "other")
        right, wrong, circular = (
            Mirrors(each.bootstrap_servers, new, tmp_path) for each in (old, other, itself)
        )

        right("follow", "--once")

        assert (
            f"the source is not the cluster at {old.bootstrap_servers}"
            in wrong("follow", "--once", code=1).stderr
        )
        assert "the same cluster" in circular("follow", "--once", code=1).stderr
        assert (["a"], {"t": "following"}) == (values(new), states(right))


def test_a_file_for_kcat_names_the_source(old, new, mirror, tmp_path):
    old.produce("t", "a")
    mirror.origin = tmp_path / "kcat.conf"
    mirror.origin.write_text(f"metadata.broker.list={old.bootstrap_servers}\n")

    assert {"t": "new"} == states(mirror)


def test_mirror_makers_patterns_work_or_are_refused_and_one_that_matches_nothing_is_named(old, new, mirror):
    for topic in "shop.orders", "shop.customers", "audit-log":
        old.produce(topic, "a")

    assert "regular expression" in mirror("copy", "--exclude", r".*\.customers", code=2).stderr
    assert "does not match audit-log" in mirror("copy", "--exclude", "audit.*", code=1).stderr
    assert [] == new.topics()
    said = mirror("copy", "--exclude", "shop.customers,audit*,typo", "--exclude-group", "nobody").stderr

    assert ["shop.orders"] == new.topics()
    assert "--exclude 'typo' matches nothing" in said
    assert "--exclude-group 'nobody' matches nothing" in said
    assert "no topic matches 'typo'" in mirror("status", "-t", "shop.orders,typo").stderr
    mirror("status", "-t", "shop.orders,typo", "--check", code=1)


def test_a_pattern_whose_topics_are_all_excluded_is_not_blamed_on_the_source_alone(old, mirror):
    old.produce("t", "a")

    assert "--exclude" not in mirror("promote", "-t", "typo", code=1).stderr
    assert "or it is excluded by --exclude" in mirror("promote", "-t", "t", "--exclude", "t*", code=1).stderr
