"""Stock share consumers take records as from a queue."""

from collections import Counter
from contextlib import ExitStack

import pytest

from tests.compat.driver import Record
from tests.compat.scenario import each_client
from tests.compat.sharers import Sharers
from tests.support.raw_share import Queue
from tests.support.waiting import eventually

pytestmark = each_client("share groups")


@pytest.fixture
def new_queue(peers, topic):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Queue(peers["shares"].get().plain, topic, **options))


def put(helper, queue, *values, **how):
    helper.produce(queue.at, queue.name, [Record(value=value.encode()) for value in values], **how)


def test_consumers_of_one_partition_each_get_other_records(client, helper, new_queue):
    queue, sent = new_queue(), []
    with Sharers(client, queue) as sharers:
        for _ in range(3):
            sharers.join()

        def work():
            values = [f"job-{len(sent) + number}" for number in range(40)]
            put(helper, queue, *values, tiny=True)
            sent.extend(values)
            sharers.poll()

        eventually(work, such_that=lambda _: len(sharers.served) == 3)
        sharers.work_until_done()

    assert Counter((value, 1) for value in sent) == Counter(sharers.got)


def test_a_released_record_comes_again_until_its_limit_and_a_rejected_one_never(client, helper, new_queue):
    queue = new_queue(delivery_count_limit=3)
    put(helper, queue, "good", "flaky", "bad", codec="zstd")
    with Sharers(client, queue) as sharers:
        sharers.join()
        sharers.work_until_done(flaky="release", bad="reject")

    assert [("bad", 1), ("flaky", 1), ("flaky", 2), ("flaky", 3), ("good", 1)] == sorted(sharers.got)


def test_a_consumer_gets_the_records_of_one_that_died_and_none_that_it_accepted(client, helper, new_queue):
    queue = new_queue()
    put(helper, queue, "done", "held")
    other = queue.worker()
    other.take()
    other.acknowledge((0, 0, 1))
    other.client.close()
    other.leave()

    with Sharers(client, queue) as sharers:
        sharers.join()
        sharers.work_until_done()

    assert [("held", 2)] == sharers.got
    eventually(lambda: queue.described().group_state, equals="Empty")


def test_a_group_that_reads_committed_gets_no_aborted_record(client, helper, new_queue):
    queue = new_queue(isolation_level="read_committed")
    producer = {"at": queue.at, "producer": queue.name}
    helper.call("txn_open", transactional_id=queue.name, timeout_ms=60_000, **producer)
    for value, commit in ("aborted", False), ("committed", True), ("aborted too", False):
        helper.call("txn_begin", **producer)
        helper.call("txn_send", topic=queue.name, values=[{"partition": 0, "value": value}], **producer)
        helper.call("txn_end", commit=commit, **producer)
    helper.call("txn_close", **producer)
    put(helper, queue, "plain")

    with Sharers(client, queue) as sharers:
        sharers.join()
        sharers.work_until_done()

    assert [("committed", 1), ("plain", 1)] == sharers.got
