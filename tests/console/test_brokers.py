"""A broker's pages."""

import re

import pytest

from kbroker.testing import Broker, Cluster
from tests.support import inside
from tests.support.console import Visitor, commit, console
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


def test_the_overview_leads_to_a_broker_with_its_listeners_partitions_and_configs(
    broker, visitor, topic, send
):
    send(b"x" * 100_000)
    path = re.search(r'href="(/brokers/\d+)"', visitor.get("/").body.decode())[1]

    page = visitor.get(path, sort="-size")
    configs = visitor.get(page.link("Configs")).text

    assert re.search(r"Listeners \w+://", page.text)
    assert f"Address {broker.bootstrap_servers} " in page.text
    assert f"{topic}-0 healthy leader" in page.text
    assert configs.index(" 11000000 ") < configs.index(" default ")


def test_a_broker_that_does_not_exist_is_not_found(visitor):
    missing = visitor.get("/brokers/77")

    assert (404, True) == (missing.status, "There is no broker '77'" in missing.text)


def test_a_broker_that_is_down_shows_its_partitions_and_why_it_has_no_configs():
    with Cluster(3) as cluster:
        cluster.create_topic("orders")
        down = (cluster.controller() + 1) % 3
        cluster.stop(down)
        with console(cluster[(down + 1) % 3].bootstrap_servers) as running:
            visitor = Visitor.with_link(running.link)

            eventually(
                lambda: "orders-0 under-replicated follower" in visitor.get(f"/brokers/{down}").text,
                "the page has the replica",
            )
            configs = visitor.get(f"/brokers/{down}/configs")

    assert (503, True) == (configs.status, f"The configs of broker {down} cannot be read" in configs.text)


def test_the_banner_links_to_a_broker_that_is_down_whose_page_lists_its_offline_partitions_first():
    with Cluster(3) as cluster:
        cluster.create_topic("copied")
        cluster.create_topic("single", 3, replication_factor=1)
        down = (cluster.controller() + 1) % 3
        cluster.stop(down)
        with console(cluster[(down + 1) % 3].bootstrap_servers) as running:
            visitor = Visitor.with_link(running.link)
            banner = f"Broker {down} is down. Reads or writes are refused by single-"
            overview = eventually(lambda: visitor.get("/"), such_that=lambda page: banner in page.text)
            page = visitor.get(overview.link(f"Broker {down}")).text

    assert "docs/" not in overview.text
    assert page.index("single-") < page.index("copied-0")
    assert re.search(r"refused by single-\d\. See the unhealthy partitions", overview.text)
    assert re.search(r"single-\d offline no leader", page)


def test_the_overview_names_a_lost_partition_and_both_ways_to_bring_it_back(tmp_path):
    with Broker(data_dir=tmp_path) as broker:
        broker.produce(broker.create_topic("ledger"), "lost")
    (tmp_path / "ledger-0").rename(tmp_path / "away")
    with Broker(data_dir=tmp_path) as broker, console(broker.bootstrap_servers) as running:
        text = Visitor.with_link(running.link).get("/").text

    for words in "ledger-0 offline", "the partition's folder put back", "kbroker cluster accept-loss":
        assert words in text


def test_the_overview_says_what_keeps_the_backup_from_a_whole_point(tmp_path):
    Broker(data_dir=tmp_path / "data").start().stop()  # a first startup next to restore points is refused
    (tmp_path / "<b>/points").mkdir(parents=True)
    (tmp_path / "<b>/points/000000000009.point").write_bytes(b"of somebody else")
    options = {"kbroker.bucket.url": f"file://{tmp_path}/<b>", "kbroker.bucket.interval.ms": 100}
    with Broker(options, data_dir=tmp_path / "data") as broker, console(broker.bootstrap_servers) as running:
        visitor = Visitor.with_link(running.link)

        eventually(lambda: b"000000000009.point is damaged" in visitor.get("/").body, "the cause")

        body = visitor.get("/").body
        assert b"there is no complete restore point yet" in body
        assert (True, False) == (b"&lt;b&gt;</code>" in body, b"<b>" in body)


def test_the_overview_names_a_demoted_broker_and_the_evidence():
    with inside.Broker() as broker, console(broker.bootstrap_servers) as running:
        visitor = Visitor.with_link(running.link)

        inside.demote(broker, "its flushes were slow")

        eventually(
            lambda: re.search(r"Broker \d+ is demoted.* Its flushes were slow", visitor.get("/").text),
            "the note",
        )


def test_the_overview_names_a_saturated_disk(monkeypatch):
    with inside.Broker() as broker, console(broker.bootstrap_servers) as running:
        inside.saturate(broker, monkeypatch)

        text = Visitor.with_link(running.link).get("/").text

        assert re.search(r"The disk of broker \d+ is saturated. It is delaying 2 producer connections", text)


def test_the_overview_names_a_rack_that_the_cluster_cannot_lose():
    racks = {id: {"broker.rack": rack} for id, rack in enumerate(["<a>", "<a>", "b"])}
    with Cluster(3, per_broker=racks) as cluster, console(cluster.bootstrap_servers) as running:
        page = Visitor.with_link(running.link).get("/")

        assert (
            b"Without rack &lt;a&gt; there would be no controller, because that rack has 2 of 3 voters."
            in page.body
        )
        cluster.kill()


def test_a_broker_lists_internal_partitions_last_and_retention_before_other_defaults(broker, visitor, topic):
    commit(broker.bootstrap_servers, "listing", topic, 0)
    path = re.search(r'href="(/brokers/\d+)"', visitor.get("/").body.decode())[1]

    partitions, configs = visitor.get(path).text, visitor.get(f"{path}/configs").text

    assert partitions.index(f"{topic}-0") < partitions.index("consumer_offsets-0 internal")
    assert configs.index("log.retention.bytes") < configs.index("log.flush.interval.messages")


def test_a_broker_shows_the_throttle_rates_while_they_are_not_set(visitor):
    path = re.search(r'href="(/brokers/\d+)"', visitor.get("/").body.decode())[1]

    configs = visitor.get(f"{path}/configs").text

    assert "leader.replication.throttled.rate" in configs
    assert "follower.replication.throttled.rate" in configs
