"""A live tail during an unclean leader election, which truncates a log below the tail's position."""

import html
import re

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from kbroker.testing import Cluster
from tests.support.console import LIMIT_S, PATIENT, Visitor, console
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

REGROWN, SHORTER, INTACT = range(3)


def next_step(tail):
    return html.unescape(re.search(r'data-next="([^"]*)"', tail.body.decode())[1])


def create_topic(cluster):
    """Broker 0 leads each partition. Only the partition INTACT has its other replica on broker 2."""
    config = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
    topic = NewTopic("t", 3, replica_assignment=[[0, 1], [0, 1], [0, 2]], config=config)
    with AdminClient({"bootstrap.servers": cluster.bootstrap_servers}) as admin:
        admin.create_topics([topic])["t"].result(LIMIT_S)
    eventually(lambda: "t" in cluster.topics())


def test_a_tail_says_where_a_log_was_truncated_and_shows_the_records_that_replaced_the_lost_ones():
    limits = PATIENT | {"console.clusters:SHORT_WAIT_SECONDS": 1, "console.pages.records:SEARCH_SECONDS": 30}
    with Cluster(3) as cluster, console(cluster[2].bootstrap_servers, limits=limits) as running:
        visitor = Visitor.with_link(running.link)
        create_topic(cluster)
        for partition in range(3):
            cluster.produce("t", b"replicated", partition=partition)
        cluster.stop(1)
        for partition in range(3):
            cluster.produce("t", b"late", b"late", b"late", partition=partition)
        before = eventually(
            lambda: visitor.get("/topics/t", live=1), such_that=lambda p: len(p.offsets) == 12
        )
        cluster.stop(0)
        # This step has to remember the epochs of the partitions that have no leader.
        without_leaders = eventually(
            lambda: visitor.get(next_step(before)),
            such_that=lambda page: "are not shown" in page.text,
        )
        cluster.start(1)
        for partition, count in ((REGROWN, 5), (SHORTER, 1), (INTACT, 1)):
            cluster.produce("t", *[b"new-%d" % partition] * count, partition=partition)

        steps = [
            eventually(
                lambda each=each: visitor.get(next_step(each)),
                such_that=lambda page: page.status == 200 and "not shown" not in page.text,
            )
            for each in (before, without_leaders)
        ]
        later = visitor.get(next_step(steps[-1]))

    for step in steps:
        assert [1, 1, 2, 3, 4, 4, 5] == sorted(step.offsets)
        assert [("1", "0"), ("1", "1")] == re.findall(
            r"truncated to offset (\d+) in partition (\d+)", step.text
        )
        assert "may be missing" not in step.text
    assert ([], False, False) == (
        later.offsets,
        "truncated" in later.text,
        "truncated" in without_leaders.text,
    )
