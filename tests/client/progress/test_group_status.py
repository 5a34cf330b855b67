"""The verdicts on groups that are behind, stuck or healthy. Records are real, and the time between looks is virtual."""

import asyncio
import itertools
import time
import tracemalloc

import pytest
from confluent_kafka import Producer

from kbroker.client.admin.groups import describe_group, list_groups
from kbroker.client.admin.maintenance import delete_records
from kbroker.client.cluster import Cluster
from kbroker.client.connection import Address
from kbroker.client.progress.group_status import Doubt, group_statuses_of
from kbroker.client.progress.group_watch import GroupWatch, LagRate
from kbroker.client.progress.lag import Progress, lags_of, progress_of
from kbroker.client.progress.unread import Budget
from kbroker.testing import Broker, FaultyBroker
from tests.support.peers import Endpoint
from tests.support.raw_client import RawClient, address_of
from tests.support.raw_groups import Member, assignment, commit, join
from tests.support.raw_share import ACCEPT, Queue
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

LIMIT_S = 60
PATIENT, NO_READS = Budget(LIMIT_S, 1000), Budget(LIMIT_S, 0)
_numbers = itertools.count(1)


def ago(seconds):
    return int(1000 * (time.time() - seconds))


def cluster_of(broker):
    return Cluster([Address(*address_of(broker.bootstrap_servers))])


@pytest.fixture(scope="module")
def broker():
    with Broker({"log.cleaner.backoff.ms": 50}) as running:
        yield running


@pytest.fixture
def raw(broker):
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        yield client


@pytest.fixture
def name():
    """The name of a topic and of its group."""
    return f"standing-{next(_numbers)}"


@pytest.fixture
async def look(broker, name):
    """Observe the group at a virtual time."""
    watch = GroupWatch()
    async with cluster_of(broker) as cluster:

        async def look(at, budget=PATIENT):
            described = await describe_group(cluster, name)
            groups = [(described, await progress_of(cluster, described))]
            found = await group_statuses_of(
                cluster, groups, budget=budget, watches={name: watch}, clock=lambda: at
            )
            return found[name]

        yield look


async def statuses(look, *times, budget=PATIENT):
    return [(await look(at, budget)).status for at in times]


def in_transaction(broker, name, timestamp):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": name})
    producer.init_transactions(LIMIT_S)
    producer.begin_transaction()
    producer.produce(name, b"x", timestamp=timestamp)
    assert 0 == producer.flush(LIMIT_S)
    return producer


async def test_a_poison_record_makes_one_partition_behind_and_after_a_minute_stuck(broker, raw, name, look):
    broker.create_topic(name, 2)
    for partition in (0, 1):
        broker.produce(name, "good", "poison", partition=partition, timestamp=ago(300))
    member = join(raw, name)
    member.commit_all({(name, 0): 2, (name, 1): 1})

    assert ["behind", "behind", "stuck"] == await statuses(look, 0, 59, 60)
    found = await look(62)
    assert [((name, 1), 1)] == [(each.tp, each.unread.offset) for each in found.marked]
    assert found.age_ms >= 300_000

    member.commit_all({(name, 1): 2})
    assert ["ok"] == await statuses(look, 64)


async def test_offsets_in_a_topic_that_no_member_reads_are_never_stuck(broker, raw, name, look):
    broker.produce(f"{name}-old", "left", timestamp=ago(9000))
    broker.produce(name, "poison", timestamp=ago(300))
    member = join(raw, name, assignment(name, 1))
    member.commit_all({(f"{name}-old", 0): 0, (name, 0): 1})
    assert ["inactive"] * 3 == await statuses(look, 0, 60, 120)

    member.commit(name, 0)
    found = await look(122)
    assert (["behind", "inactive"], [f"{name}-old"]) == (
        [each.status for each in found.marked],
        found.leftover_topics,
    )
    assert 300_000 <= found.age_ms < 9_000_000

    with RawClient(address_of(broker.bootstrap_servers)) as other:
        newcomer = Member(other, name)
        newcomer.send_join(version=3)
        async with asyncio.timeout(LIMIT_S):
            while (found := await look(124)).described.group_state == "Stable":
                await asyncio.sleep(0.01)
    assert "behind" == found.status  # the time without a member does not count towards "stuck"


async def test_a_slow_consumer_is_behind_but_never_stuck(broker, raw, name, look):
    broker.produce(name, *"abcdefgh", timestamp=ago(300))
    member = join(raw, name)

    for offset in range(4):
        member.commit(name, offset)
        assert ["behind"] * 2 == await statuses(look, 55 * offset, 55 * offset + 50)


async def test_a_replay_of_old_event_times_is_behind_only_until_it_is_seen_to_keep_up(
    broker, raw, name, look
):
    member, seen = join(raw, name), []
    for step in range(5):
        broker.produce(name, "event", timestamp=ago(365 * 86_400))
        member.commit(name, step)
        seen += await statuses(look, 30 * step)

    assert ["behind", "ok", "ok", "ok", "ok"] == seen
    assert ["stuck"] == await statuses(look, 180)


async def test_a_consumer_that_idles_between_rare_records_is_not_stuck(broker, raw, name, look):
    broker.produce(name, "first")
    join(raw, name).commit(name, 1)
    assert ["ok"] * 3 == await statuses(look, 0, 50, 100)

    broker.produce(name, "second", timestamp=ago(-30))

    assert ["ok"] * 2 == await statuses(look, 150, 180)


async def test_a_batch_job_is_inactive_between_runs_and_not_stuck_when_it_starts(broker, raw, name, look):
    broker.produce(name, "a", "b", timestamp=ago(3000))
    first_run = join(raw, name)
    first_run.commit(name, 1)
    assert ["behind"] == await statuses(look, 0)
    first_run.leave()
    assert ["inactive"] * 3 == await statuses(look, 30, 60, 90)

    second_run = join(raw, name)
    assert ["behind"] == await statuses(look, 100)
    second_run.leave()
    join(raw, name)

    assert ["behind", "stuck"] == await statuses(look, 1000, 2000)  # only the last two looks share a member


async def test_a_group_that_commits_without_members_is_ok_while_its_records_are_new(broker, raw, name, look):
    broker.produce(name, "a", "b", timestamp=ago(-30))
    commit(raw, name, {(name, 0): 1})

    assert ["ok"] == await statuses(look, 0)


async def test_an_open_transaction_blocks_a_group_until_it_is_aborted(broker, raw, name, look):
    broker.create_topic(name)
    producer = in_transaction(broker, name, ago(300))
    join(raw, name).commit(name, 0)
    assert ["behind", "stuck"] == await statuses(look, 0, 60)

    producer.abort_transaction(LIMIT_S)

    async with asyncio.timeout(LIMIT_S):
        while (found := await look(62)).status != "ok":
            await asyncio.sleep(0.01)
    assert (0, 2) == (found.lag, found.partitions[0].progress.lag)


async def test_a_marker_as_the_only_unread_offset_is_never_behind(broker, raw, name, look):
    broker.create_topic(name)
    in_transaction(broker, name, ago(300)).commit_transaction(LIMIT_S)
    eventually(lambda: broker.records(name, isolation="read_committed"), "the marker is written")
    join(raw, name).commit(name, 1)

    assert {None, "ok"} >= set(await statuses(look, 0, 60, 120, budget=NO_READS))
    found = await look(180)
    assert ("ok", 0, 0, 1) == (found.status, found.lag, found.age_ms, found.partitions[0].progress.lag)

    broker.produce(name, "new", timestamp=ago(-30))
    assert ["ok"] == await statuses(look, 182)


async def test_without_its_next_record_a_group_whose_offset_stands_still_is_only_behind(
    broker, raw, name, look
):
    broker.produce(name, "a", "b", timestamp=ago(300))
    join(raw, name).commit(name, 0)

    assert [None, None, "behind"] == await statuses(look, 0, 59, 60, budget=NO_READS)


async def test_the_age_in_a_compacted_topic_is_that_of_the_next_remaining_record(broker, raw, name, look):
    broker.create_topic(
        name, config={"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0}
    )
    broker.produce(name, "read", key="first", timestamp=ago(9000))
    broker.produce(name, *["replaced"] * 50, key="again", timestamp=ago(8000))
    broker.produce(name, "kept", key="again", timestamp=ago(300))
    broker.produce(name, "active", key="last")
    eventually(lambda: len(broker.records(name)) == 3, "the log is compacted")
    join(raw, name).commit(name, 1)

    [found] = (await look(0)).marked

    assert (51, 0, True) == (found.unread.offset, found.lost, 300_000 <= found.age_ms < 8_000_000)


async def delete_before(broker, topic, offset, partition=0):
    async with cluster_of(broker) as cluster:
        assert {partition: offset} == await delete_records(cluster, topic, {partition: offset})


@pytest.mark.parametrize("budget", [PATIENT, NO_READS], ids=["read", "not read"])
async def test_deleted_unread_offsets_are_lost_whether_or_not_records_remain(broker, raw, name, look, budget):
    broker.create_topic(name, 3)
    for partition, start in enumerate([1, 3, 105]):
        broker.produce(name, *"x" * 105, partition=partition, timestamp=ago(-30))
        await delete_before(broker, name, start, partition)
    member = join(raw, name)
    member.commit_all({(name, partition): 1 for partition in range(3)})

    found = await look(0, budget)

    assert [("ok", 104, 0), ("behind", 104, 2), ("behind", 104, 104)] == [
        (each.status, each.lag, each.lost) for each in found.partitions
    ]
    assert (106, None, [2, 1]) == (found.lost, found.age_ms, [each.tp[1] for each in found.marked])
    member.leave()
    assert ["inactive"] == await statuses(look, 2, budget=budget)


async def test_a_deleted_marker_is_no_loss_but_cannot_be_told_from_a_record(broker, raw, name, look):
    broker.create_topic(name)
    in_transaction(broker, name, ago(300)).commit_transaction(LIMIT_S)
    eventually(lambda: broker.records(name, isolation="read_committed"), "the marker is written")
    join(raw, name).commit(name, 1)
    await delete_before(broker, name, 2)

    for at in 0, 30:
        found = await look(at)
        assert (None, 0, [Doubt.DELETED]) == (found.status, found.lost, list(found.doubts))
        broker.produce(name, "new", timestamp=ago(-30))


async def test_records_that_are_committed_and_deleted_during_a_look_are_not_lost(broker, raw, name):
    broker.create_topic(name, 2)
    for partition in 0, 1:
        broker.produce(name, *"x" * 105, partition=partition)
    member = join(raw, name)
    member.commit_all({(name, 0): 0, (name, 1): 0})
    async with cluster_of(broker) as cluster:
        described = await describe_group(cluster, name)
        rows = await progress_of(cluster, described)
        member.commit_all({(name, 0): 105, (name, 1): 2})
        await delete_records(cluster, name, {0: 105, 1: 105})

        found = (await group_statuses_of(cluster, [(described, rows)], budget=PATIENT))[name]

    assert [("ok", 0), ("behind", 103)] == [(each.status, each.lost) for each in found.partitions]


async def test_only_its_own_application_loses_nothing_in_a_repartition_topic(broker, raw, name):
    topic, groups = f"{name}-counts-repartition", [name, f"other-{name}", f"kbroker-mirror.{name}"]
    broker.produce(topic, *"abc")
    await delete_before(broker, topic, 3)
    async with cluster_of(broker) as cluster:
        for group in groups:
            commit(raw, group, {(topic, 0): 0})
        lags = await lags_of(
            cluster, [each for each in await list_groups(cluster) if each.group_id in groups]
        )

        found = await group_statuses_of(cluster, lags.found.values(), budget=PATIENT)

    assert [("ok", 0), ("inactive", 3), ("ok", 0)] == [
        (found[each].status, found[each].lost) for each in groups
    ]


async def test_a_share_group_has_not_lost_the_records_that_it_had_finished(broker, name, look):
    with Queue(Endpoint(broker.bootstrap_servers), name) as queue:
        queue.produce(5)
        worker = queue.worker()
        worker.take()
        assert 0 == worker.acknowledge((2, 4, ACCEPT))
        eventually(queue.progress, equals=(0, 2))
        await delete_before(broker, name, 5)

        assert 2 == (await look(0)).lost


@pytest.mark.parametrize("fault", ["error", "delay"])
async def test_a_check_that_fails_keeps_the_loss_and_holds_up_no_later_request(fault):
    with FaultyBroker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("orders", *"abc")
        commit(raw, "billing", {("orders", 0): 0})
        await delete_before(broker, "orders", 3)
        getattr(broker, fault)(
            "DescribeConfigs", "UNKNOWN_SERVER_ERROR" if fault == "error" else 10 * LIMIT_S
        )
        async with cluster_of(broker) as cluster:
            lags = await lags_of(cluster, await list_groups(cluster))

            [found] = (await group_statuses_of(cluster, lags.found.values(), budget=Budget(4, 10))).values()

            async with asyncio.timeout(cluster.short_wait_seconds):
                assert [3] == [row.lag for row in await progress_of(cluster, found.described)]
    assert 3 == found.lost


async def test_groups_without_a_gap_cause_no_further_check():
    with FaultyBroker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("orders", *"abc")
        await delete_before(broker, "orders", 2)
        commit(raw, "stopped", {("orders", 0): 2})
        join(raw, "running").commit("orders", 2)
        async with cluster_of(broker) as cluster:
            lags = await lags_of(cluster, await list_groups(cluster))
            before = len(broker.requests())

            await group_statuses_of(cluster, lags.found.values(), budget=PATIENT)

        apis = [each.api for each in broker.requests()[before:]]
    assert ["Metadata", "ListOffsets", "ListOffsets", "Fetch"] == apis


async def test_a_share_group_is_stuck_only_if_it_processes_nothing(broker, name, look):
    with Queue(Endpoint(broker.bootstrap_servers), name) as queue:
        queue.produce(5, timestamp_ms=ago(300))
        worker = queue.worker()
        worker.take()
        assert ["behind", "stuck"] == await statuses(look, 0, 60)

        assert 0 == worker.acknowledge((1, 4, ACCEPT))  # the first record keeps the start offset at 0
        eventually(queue.progress, equals=(0, 1))
        assert ["behind"] == await statuses(look, 62)

        assert 0 == worker.acknowledge((0, 0, ACCEPT))
        eventually(queue.lag, equals=0)
        assert ["ok"] == await statuses(look, 64)


async def test_few_reads_find_the_blocked_group_among_200_that_lag_more():
    with FaultyBroker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("busy", *["old"] * 20, timestamp=ago(9000))
        broker.produce("busy", *["new"] * 500, timestamp=ago(-50))
        broker.produce("quiet", "poison", timestamp=ago(300))
        for number in range(199):
            if number < 10:
                commit(raw, f"abandoned-{number}", {("busy", 0): number})
            else:
                join(raw, f"healthy-{number}").commit("busy", 20 + number)
        join(raw, "zebra").commit("quiet", 0)
        async with cluster_of(broker) as cluster:
            lags = await lags_of(cluster, await list_groups(cluster))

            found = await group_statuses_of(cluster, lags.found.values(), budget=Budget(LIMIT_S, 3))

        assert 3 == len(broker.requests("Fetch"))
    assert ["zebra"] == [name for name, each in found.items() if each.status == "behind"]
    assert 189 == sum(each.status == "ok" and each.is_recent for each in found.values())
    assert 8 == sum(each.is_unchecked for each in found.values())


async def test_large_records_are_held_one_at_a_time_and_read_only_up_to_a_limit(broker, raw, name, look):
    broker.create_topic(name, 24)
    for partition in range(24):
        broker.produce(name, bytes(1_000_000), partition=partition, timestamp=ago(300))
    commit(raw, name, {(name, partition): 0 for partition in range(24)})

    tracemalloc.start()
    try:
        found = await look(0)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert peak_bytes < 5_000_000
    assert (17, 7) == (len(found.marked), sum(each.is_unchecked for each in found.partitions))


async def test_a_read_that_waits_leaves_time_for_the_next_one():
    with FaultyBroker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("slow", "a", "b", timestamp=ago(300))
        broker.produce("fast", "a", timestamp=ago(300))
        commit(raw, "billing", {("slow", 0): 0, ("fast", 0): 0})
        broker.delay("Fetch", 10 * LIMIT_S, topic="slow")
        async with cluster_of(broker) as cluster:
            lags = await lags_of(cluster, await list_groups(cluster))

            [found] = (await group_statuses_of(cluster, lags.found.values(), budget=Budget(4, 10))).values()

    assert [("fast", 0)] == [each.tp for each in found.marked]


async def test_a_read_that_never_returns_leaves_the_status_unknown_and_holds_up_no_later_request():
    with FaultyBroker() as broker, RawClient(address_of(broker.bootstrap_servers)) as raw:
        broker.produce("orders", "poison", timestamp=ago(300))
        join(raw, "billing").commit("orders", 0)
        broker.delay("Fetch", 10 * LIMIT_S, optional=True)
        async with cluster_of(broker) as cluster:
            lags = await lags_of(cluster, await list_groups(cluster))

            [found] = (await group_statuses_of(cluster, lags.found.values(), budget=Budget(0.3, 10))).values()

            assert [1] == [row.lag for row in await progress_of(cluster, found.described)]
    assert (None, None, 1, True) == (found.status, found.age_ms, found.lag, found.is_unchecked)


@pytest.mark.parametrize(
    ("written", "consumed", "expected"), [(100, 100, 0), (100, 150, -50), (100, 40, 60), (100, 0, 100)]
)
def test_the_rate_of_the_lag_ignores_its_rise_between_commits(written, consumed, expected):
    rate, rates = LagRate(), []
    for now in range(0, 200, 2):
        committed, end = consumed * (now - now % 30), 50_000 + written * now
        rates.append(rate.add(now, [Progress("t", 0, committed, end, end - committed, None, None, None)]))

    assert (None, {expected}) == (rates[0], set(rates[30:]))
