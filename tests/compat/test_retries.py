"""Stock share consumers outlast a failure by the pauses before their retries."""

import itertools
import time
from contextlib import ExitStack, suppress

import pytest

from kbroker.testing import Cluster
from tests.compat import registry
from tests.compat.driver import ClientFailed
from tests.compat.sharers import Sharers
from tests.support.long import long_except
from tests.support.peers import Endpoint
from tests.support.raw_share import TAKES_LETTERS, Queue, letters_to
from tests.support.waiting import eventually

RUNS = long_except(itertools.product(registry.names("share groups"), (False, True)), ("java", True))


@pytest.mark.parametrize(("client", "kills_leader"), RUNS, indirect=["client"])
def test_a_worker_that_fails_for_ten_seconds_finishes_all_jobs_without_a_dead_letter(
    client, peer_kind, kills_leader
):
    """The pauses are 1, 2, 4 and 8 seconds. Without them, five deliveries take a moment."""
    if peer_kind != "kbroker":
        pytest.skip("needs a cluster of its own, with pauses before retries")
    jobs = [f"job-{number}" for number in range(20)]
    few = {"offsets.topic.num.partitions": 1, "share.coordinator.state.topic.num.partitions": 1}
    with Cluster(3, config=few) as cluster, ExitStack() as stack:
        cluster.create_topic("dlq.jobs", config=TAKES_LETTERS)
        addresses = cluster.bootstrap_servers.split(",")
        at = Endpoint(addresses[0], replicas=3)
        queue = stack.enter_context(Queue(at, "jobs", retry_backoff_ms=1000, **letters_to("dlq.jobs")))
        queue.at = next(Endpoint(each) for each in addresses if each != queue.leader.servers)  # it stays
        sharers = stack.enter_context(Sharers(client, queue))
        sharers.join()
        cluster.produce("jobs", *jobs)

        def work(**verdicts):
            with suppress(ClientFailed):  # an acknowledgement that the killed leader has not answered
                sharers.poll(**verdicts)
            return max([count for _, count in sharers.got], default=0)

        fails = dict.fromkeys(jobs, "release")
        eventually(lambda: work(**fails))
        mended_at = time.monotonic() + 10
        eventually(lambda: work(**fails) >= 2)
        if kills_leader:
            cluster.kill(cluster.leader_of("jobs"))
        eventually(lambda: work(**fails) and time.monotonic() > mended_at)
        eventually(lambda: work() and cluster.lag("jobs", "jobs") == 0)

        assert [] == cluster.records("dlq.jobs")
