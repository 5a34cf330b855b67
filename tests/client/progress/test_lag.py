"""Lists of groups and previews cost the groups' offsets plus the partitions, and agree with a single group's rows."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from kbroker.client.admin.groups import describe_group, list_groups
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address, Connection
from kbroker.client.preview.deletions import record_deletion_warnings, topic_deletion_warnings
from kbroker.client.progress import group_offsets, lag
from kbroker.client.progress.group_offsets import readers_of
from kbroker.client.progress.group_status import group_statuses_of
from kbroker.client.progress.unread import Budget
from kbroker.protocol.messages.groups import DescribeGroupsRequest
from kbroker.protocol.messages.offsets import OffsetFetchRequest
from kbroker.protocol.messages.topics import DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic
from kbroker.testing import Broker
from tests.support.console import Visitor, console
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import assignment, commit, join

pytestmark = pytest.mark.slow

PATIENT = Budget(60, 1000)
# Of the 40 partitions of `wide`, 0 to 29 had a record, and the records of 0, 1 and 20 to 29 were deleted.
PARTITIONS, WRITTEN, EMPTIED = 40, range(30), (0, 1, *range(20, 30))
STOPPED = {"first": [0], "middle": [2, 3], "last": [39], "nearly": range(19), "filled": range(2, 20)}


@pytest.fixture(scope="module")
def broker():
    with Broker() as running, RawClient(address_of(running.bootstrap_servers)) as raw:
        running.create_topic("wide", PARTITIONS)
        running.create_topic("narrow", 2)
        for partition in WRITTEN:
            running.produce("wide", "x", partition=partition)
        cuts = [DeleteRecordsPartition(partition_index=at, offset=1) for at in EMPTIED]
        raw.ask(DeleteRecordsRequest(topics=[DeleteRecordsTopic(name="wide", partitions=cuts)]), 2)
        for group, partitions in STOPPED.items():
            member = join(raw, group)
            assert 0 == member.commit_all({("wide", at): int(at in WRITTEN) for at in partitions})
            assert 0 == member.leave()
        assert 0 == join(raw, "running", assignment("wide", 3)).commit_all({("narrow", 1): 0})
        assert 0 == commit(raw, "manual", {("wide", 2): 1, ("narrow", 0): 0})
        yield running


@pytest.fixture
async def cluster(broker):
    async with Cluster([Address(*address_of(broker.bootstrap_servers))]) as connected:
        yield connected


@pytest.fixture
def exchanges(monkeypatch):
    """The requests that the client sends, each with its response."""
    seen, ask = [], Connection.ask

    async def recorded(self, request, **options):
        seen.append((request, response := await ask(self, request, **options)))
        return response

    monkeypatch.setattr(Connection, "ask", recorded)
    return seen


def summary(group):
    doubts = {
        doubt: (min(row.tp for row in rows), sum(row.partition_count for row in rows))
        for doubt, rows in group.doubts.items()
    }
    return (
        group.lag,
        group.unknown,
        group.status,
        group.is_unchecked,
        group.is_caught_up,
        group.topics,
        doubts,
    )


async def test_a_list_has_one_row_for_all_similar_partitions_without_an_offset(cluster):
    found = (await lag.lags_of(cluster, await list_groups(cluster))).found

    assert {
        "first": (2, 29),
        "middle": (3, 28),
        "last": (2, 30),
        "nearly": (20, 11),
        "filled": (19, 12),
        "running": (6, 40),
        "manual": (2, 0),
    } == {group: (len(rows), lag.count_unknown(rows)) for group, (_, rows) in found.items()}


@pytest.mark.parametrize("leaderless", [(), (0, 5, 6, 35)])
async def test_a_group_has_the_same_status_in_a_list_as_on_its_own(cluster, monkeypatch, leaderless):
    async def without_some(*arguments, known_offsets=lag.known_offsets):
        return {tp: end for tp, end in (await known_offsets(*arguments)).items() if tp[1] not in leaderless}

    monkeypatch.setattr(lag, "known_offsets", without_some)
    groups = (await lag.lags_of(cluster, await list_groups(cluster))).found

    listed = await group_statuses_of(cluster, groups.values(), budget=PATIENT)

    for name, (described, _) in groups.items():
        rows = await lag.progress_of(cluster, described)
        assert sorted({row.tp for row in rows}) == [row.tp for row in rows]
        assert {1} == {row.partition_count for row in rows}
        alone = await group_statuses_of(cluster, [(described, rows)], budget=PATIENT)
        assert summary(alone[name]) == summary(listed[name]), name
    assert (bool(leaderless), True) == (listed["filled"].is_unchecked, listed["nearly"].is_unchecked)


def test_the_console_counts_the_partitions_of_a_folded_row(broker):
    with console(broker.bootstrap_servers) as running:
        listing = Visitor.with_link(running.link).get("/groups").text

    assert "middle · In wide-4 and 15 more partitions, a partition has records" in listing
    assert "+ 28 partitions unknown" in listing


async def test_kafkas_tool_asks_only_about_a_groups_own_partitions(cluster, exchanges):
    await lag.own_progress_of(cluster, await describe_group(cluster, "first"))
    described = await describe_group(cluster, "middle")
    exchanges.clear()

    rows = await lag.own_progress_of(cluster, described)

    assert [(2, 0), (3, 0)] == [(row.partition, row.lag) for row in rows]
    assert ["OffsetFetchRequest", "ListOffsetsRequest"] == [type(each).__name__ for each, _ in exchanges]
    assert 2 == len(exchanges[-1][1].topics[0].partitions)


@pytest.mark.parametrize(
    ("topic", "readers", "entries"),
    [("narrow", {"running", "manual"}, 2 * 7), ("wide", {"running", "manual", *STOPPED}, 44)],
)
async def test_a_preview_names_few_partitions_and_otherwise_gets_only_existing_offsets(
    cluster, exchanges, topic, readers, entries
):
    found = await readers_of(cluster, await list_groups(cluster), [topic], None)

    assert (readers, True) == ({each.described.group_id for each in found.by_topic[topic]}, found.is_complete)
    [fetched] = [response for request, response in exchanges if isinstance(request, OffsetFetchRequest)]
    assert entries == sum(len(each.partitions) for group in fetched.groups for each in group.topics)
    assert [["running"]] == [each.groups for each, _ in exchanges if isinstance(each, DescribeGroupsRequest)]


@pytest.mark.parametrize(
    ("cuts", "behind"),
    [
        ({2: range(1), 19: range(0)}, "first, last, running"),
        ({2: range(1), 19: range(1)}, "first, last, middle, nearly, running"),
    ],
)
async def test_a_subscribing_group_has_not_read_the_partitions_in_which_it_has_no_offset(
    cluster, cuts, behind
):
    assert [f"some of these records have not been read by groups {behind}"] == await record_deletion_warnings(
        cluster, "wide", cuts
    )


async def test_only_a_group_with_an_offset_in_a_deleted_topic_is_said_to_lose_it(cluster):
    warnings = await topic_deletion_warnings(cluster, await cluster.topics(["wide", "narrow"]))

    assert [
        "the committed offsets of groups filled, first, last, manual, middle, nearly in wide will be deleted",
        "the committed offsets of groups manual, running in narrow will be deleted",
    ] == [each for each in warnings if "offsets" in each]


@pytest.mark.parametrize("is_batched", [True, False])
async def test_every_result_restarts_the_wait_for_a_coordinator(cluster, monkeypatch, is_batched):
    async def together(*arguments, ask=group_offsets._ask_together):
        return await ask(*arguments) if is_batched else ({}, {})

    restarts, reschedule = [], asyncio.Timeout.reschedule
    listed, cluster.short_wait_seconds = await list_groups(cluster), 3600

    def recorded(self, when):
        restarts.extend([when] * bool(when and when > asyncio.get_running_loop().time() + 3000))
        reschedule(self, when)

    monkeypatch.setattr(group_offsets, "_ask_together", together)
    monkeypatch.setattr(group_offsets, "GROUPS_AT_ONCE", 1)
    monkeypatch.setattr(asyncio.Timeout, "reschedule", recorded)

    found = await group_offsets.offsets_of_all(cluster, listed, None)

    assert {("wide", 2): 1, ("wide", 3): 1} == found["middle"].committed
    assert len(restarts) > len(listed)


@pytest.mark.parametrize(("seconds", "patience"), [(0.05, 60), (None, 0.05)])
async def test_a_preview_that_gives_up_is_incomplete_and_leaves_no_hung_connection(
    cluster, monkeypatch, seconds, patience
):
    listed, cluster.short_wait_seconds = await list_groups(cluster), patience
    monkeypatch.setattr(group_offsets, "_ask_together", lambda *_: asyncio.Event().wait())
    monkeypatch.setattr(cluster, "refresh", refresh := AsyncMock())

    assert ({"wide": []}, False) == await readers_of(cluster, listed, ["wide"], seconds)
    refresh.assert_awaited_once()


async def test_no_end_offset_is_requested_for_a_hidden_topic_or_for_partitions_that_no_group_reads(
    cluster, exchanges, monkeypatch
):
    async def hiding_wide(*arguments, look_up=lag._look_up_topics):
        counts, _ = await look_up(*arguments)
        return counts | {"wide": 0}, {"wide"}

    monkeypatch.setattr(lag, "_look_up_topics", hiding_wide)
    manual = [each for each in await list_groups(cluster) if each.group_id == "manual"]

    [(described, rows)] = (await lag.lags_of(cluster, manual)).found.values()

    assert [("narrow", 1)] == [(each.name, len(each.partitions)) for each in exchanges[-1][1].topics]
    assert [(0, False), (None, True)] == [(row.end, row.is_hidden) for row in rows]
    assert rows == await lag.own_progress_of(cluster, described)
