"""Every page beside a broker that keeps its connections open and does not answer.

No test measures a time. Each takes away the limits that it is not about, so a page that waits for one of those never comes.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from kbroker.console.app import PAGES
from kbroker.testing import Cluster, FaultyBroker
from tests.support.console import LIMIT_S, PATIENT, Visitor, commit, console
from tests.support.long import long_except

pytestmark = pytest.mark.slow

NEVER_S = 10 * LIMIT_S
ONLY_SHORT_WAITS = {
    "console.app:PAGE_SECONDS_MAX": NEVER_S,
    "console.clusters:CONNECT_SECONDS": NEVER_S,
    "client.connection:CONNECT_SECONDS_MAX": NEVER_S,
    "client.connection:RESPONSE_SECONDS_MAX": NEVER_S,
}
PATHS = [path.format(name="orders", partition=0, offset=0, reset="1") for path, *_ in PAGES]
PATHS[PATHS.index("/topics/orders/outcomes")] += "?at=0:0"  # without a record, the page asks for no offsets
GROUP_PATHS = {"/groups/orders", "/groups/orders/reset", "/groups/orders/resend", "/groups/orders/delete"}
# The pages that Metadata alone answers, and those that ask no broker.
WITHOUT_OTHER_REQUESTS = {
    "/login",
    "/logout",
    "/new-topic",
    "/topics/orders/produce",
    "/topics/orders/add-partitions",
    "/topics/orders/delete",
    "/topics/orders/schemas",
    "/groups/orders/resets/1",
    "/schemas",
    "/schemas/orders",
    "/schemas/orders/difference",
    "/schema-ids/orders",
}


def fill(brokers):
    """Create the topic and the group `orders`, with one unread record."""
    brokers.create_topic("orders", 3)
    producer = Producer({"bootstrap.servers": brokers.bootstrap_servers})
    producer.produce("orders", b"order 1", partition=0)
    assert 0 == producer.flush(LIMIT_S)
    commit(brokers.bootstrap_servers, "orders", "orders", 0)


def every_page(visitor):
    with ThreadPoolExecutor(len(PATHS)) as threads:
        return dict(zip(PATHS, threads.map(visitor.get, PATHS), strict=True))


def failed_with(words, pages):
    return {path for path, page in pages.items() if page.status == 503 and words in page.text}


@pytest.mark.parametrize("is_controller", long_except([False, True], False), ids=["broker", "controller"])
def test_every_page_ends_after_short_waits_for_a_frozen_leader_and_coordinator(is_controller):
    with Cluster(
        3, {"broker.session.timeout.ms": 1000 * NEVER_S, "offsets.topic.num.partitions": 3}
    ) as cluster:
        fill(cluster)
        frozen = cluster.controller() if is_controller else (cluster.controller() + 1) % 3
        cluster.move_leader("orders", to=frozen)
        cluster.move_coordinator("orders", to=frozen)
        servers = ",".join(cluster[(frozen + step) % 3].bootstrap_servers for step in range(3))
        with console(servers, limits=ONLY_SHORT_WAITS) as running:
            visitor = Visitor.with_link(running.link)
            visitor.get("/")  # one page finds connections that are open
            cluster.pause(frozen)

            pages = every_page(visitor)

        cluster.kill()

    assert {200, 303, 404, 503} >= {page.status for page in pages.values()}
    if not is_controller:  # a new controller may move the group
        assert GROUP_PATHS <= failed_with("did not respond within", pages)


def test_the_limit_of_a_page_ends_the_wait_for_a_broker_that_answers_only_metadata():
    with (
        FaultyBroker() as broker,
        console(broker.bootstrap_servers, limits=PATIENT | {"console.app:PAGE_SECONDS_MAX": 1}) as running,
    ):
        fill(broker)
        for api in (
            "DescribeAcls",
            "DescribeChanges",
            "DescribeConfigs",
            "DescribeLogDirs",
            "DescribeTrash",
            "DescribeUserScramCredentials",
            "FindCoordinator",
            "ListGroups",
            "ListOffsets",
        ):
            broker.delay(api, NEVER_S, times=None, optional=True)

        pages = every_page(Visitor.with_link(running.link))

    assert set(PATHS) - WITHOUT_OTHER_REQUESTS <= failed_with("did not respond within 1 s", pages)
