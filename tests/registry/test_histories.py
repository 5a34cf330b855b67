"""Ids after a restore or a recovery of the brokers: those that the lost cluster may have given out are skipped."""

import asyncio
import time

import pytest
from click.testing import CliRunner

from kbroker.bucket.opening import open_bucket
from kbroker.bucket.restore import points
from kbroker.bucket.store import BucketRefused
from kbroker.cli import main
from kbroker.client.connection import Connection
from kbroker.config.bucket_url import parse_bucket_url
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.own import DescribeHistoryRequest, DescribeHistoryResponse, HistoryFork
from kbroker.testing import Broker, Cluster
from kbroker.text.times import time_text
from tests.registry.instances import instances
from tests.support.registry import record
from tests.support.waiting import eventually


async def register(broker, *names):
    """Start a registry, and return the id that each name gets for a schema of its own."""
    async with instances(broker) as start:
        instance = await start()
        return [(await instance.add(name, record(name)))[1] for name in names]


def backed_up(url, **options):
    return Broker(kbroker_bucket_url=url, kbroker_bucket_interval_ms=100, **options)


def point_time(broker, url):
    """Wait for a point that holds all so far, and return its time for `--at`."""
    bucket, now_ms = open_bucket(parse_bucket_url(url)), time.time() * 1000

    def newest_ms():
        broker.produce("changes", "1")
        return points.choose(bucket, None).summary.time_ms

    return time_text(eventually(newest_ms, such_that=now_ms.__lt__, despite=BucketRefused))


@pytest.mark.parametrize("kept", [["a"], []], ids=["with the topic", "before the topic"])
async def test_a_restore_to_an_earlier_time_gives_no_later_id_to_another_schema(tmp_path, kept):
    url = (tmp_path / "backup").as_uri()
    with backed_up(url) as lost:
        if kept:
            await register(lost, *kept)
        earlier = point_time(lost, url)
        assert [len(kept) + 1] == await register(lost, "lost")

    with Broker(kbroker_restore_url=url, kbroker_restore_at=earlier) as restored:
        first = len(kept) + 100_001
        assert [*[1] * len(kept), first, first + 1] == await register(restored, *kept, "b", "c")
        assert [first + 2] == await register(restored, "d")


async def test_each_restore_skips_even_if_its_point_knows_no_id_of_the_one_before(tmp_path):
    first, second = (tmp_path / "1").as_uri(), (tmp_path / "2").as_uri()
    with backed_up(first) as broker:
        await register(broker, "a")
        point_time(broker, first)
    with backed_up(second, kbroker_restore_url=first) as broker:
        earlier = point_time(broker, second)
        assert [100_002] == await register(broker, "b")

    with Broker(kbroker_restore_url=second, kbroker_restore_at=earlier) as broker:
        assert [200_002] == await register(broker, "c")


@pytest.mark.slow
async def test_an_error_response_is_not_taken_for_a_cluster_that_was_never_restored(monkeypatch):
    responses = [
        DescribeHistoryResponse(error_code=ErrorCode.REQUEST_TIMED_OUT),
        DescribeHistoryResponse(forks=[HistoryFork(history_id=1)]),
    ]

    async def failing_once(connection, request, ask=Connection.ask, **options):
        if isinstance(request, DescribeHistoryRequest):
            return responses.pop(0)
        return await ask(connection, request, **options)

    with Broker() as broker:
        monkeypatch.setattr(Connection, "ask", failing_once)
        assert [100_001] == await register(broker, "a")


@pytest.mark.slow
async def test_ids_are_skipped_after_a_recovery(tmp_path):
    with Cluster(3, data_dir=tmp_path) as cluster:
        assert [1] == await register(cluster, "a")
        cluster.kill()
        directory = tmp_path / "broker-0"
        words = ["recover", "--data-dir", str(directory), "--yes"]
        assert 0 == (await asyncio.to_thread(CliRunner().invoke, main, words)).exit_code

    with Broker(data_dir=directory, node_id=0) as recovered:
        assert [1, 100_002] == await register(recovered, "a", "b")
