"""A share group with read_committed, while the log keeps almost no aborted transaction in memory."""

from contextlib import ExitStack

import pytest

from kbroker.testing import Broker
from tests.support.peers import Endpoint
from tests.support.raw_share import Queue
from tests.support.transactions import Writer, tiny_pages
from tests.support.waiting import eventually


@pytest.mark.slow
def test_a_worker_gets_only_the_committed_records_between_more_aborts_than_the_cache_holds():
    def transact(node):
        writer = Writer(node.partitions.get("jobs", 0).log)
        writer.send(1), writer.abort(1)
        committed = writer.send(1)
        return committed, writer.commit(1)

    with tiny_pages(), Broker() as broker, ExitStack() as stack:
        partitions = broker.call(lambda node: node.partitions)  # the broker moves into this process
        queue = Queue(Endpoint(broker.bootstrap_servers), "jobs", isolation_level="read_committed")
        stack.enter_context(queue)
        log, expected = broker.call(lambda _: partitions.get("jobs", 0).log), []
        for _ in range(30):
            committed, marker = broker.call(transact)
            expected.append((committed, committed, 1))
            eventually(lambda marker=marker: log.flushed > marker)
        assert len(log.transactions.pages) > 10

        worker, acquired = queue.worker(), []
        while not acquired or acquired[-1] < expected[-1]:
            acquired += worker.take()

        assert expected == acquired
