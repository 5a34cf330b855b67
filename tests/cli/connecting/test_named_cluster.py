"""Each connection is checked against the cluster that was named."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from kbroker.children.ports import reserve_port
from kbroker.cli import kafka_tools
from kbroker.client import cluster, connection
from kbroker.client.admin import topic_changes
from kbroker.client.connection import Address
from kbroker.client.errors import ClientError, OtherCluster
from kbroker.client.identity import NamedCluster, Successor
from kbroker.client.sasl import Credentials
from kbroker.protocol.messages.topics import CreateTopicsRequest
from kbroker.testing import Broker
from tests.cli.conftest import LIMIT_S
from tests.support.console import Visitor, console, hidden_fields
from tests.support.raw_client import address_of
from tests.support.registry import RegistryProcess, record
from tests.support.waiting import eventually

SASL = {
    "sasl.enabled.mechanisms": "PLAIN",
    "kbroker.sasl.users": "ann=secret",
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
}


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr(cluster, "PROBE_SECONDS", LIMIT_S)


@pytest.fixture(scope="module")
def misrouted(broker):
    """The address of a broker that advertises the address of `broker`, as behind `docker run -p 19092:9092`."""
    with reserve_port() as named, reserve_port() as own:
        at, own_at = (f"127.0.0.1:{each.getsockname()[1]}" for each in (named, own))
        options = {
            "listeners": f"OWN://{own_at},PLAINTEXT://{at}",
            "advertised.listeners": f"OWN://{own_at},PLAINTEXT://{broker.bootstrap_servers}",
            "listener.security.protocol.map": "OWN:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "inter.broker.listener.name": "OWN",
            "offsets.topic.num.partitions": 1,
        }
        with Broker(options) as running:
            for each in (broker, running):
                each.create_topic("in-both")
                each.produce("in-both", "kept")
            yield at


@pytest.mark.parametrize(
    "line",
    [
        "consume in-both -e",
        "consume in-both -e --group misrouted",
        "produce in-both",
        "topic describe in-both",
        "topic delete-records in-both --before end",
        "topic delete in-both",
        "group reset-offsets misrouted --topic in-both --to 0 --execute",
        "group list",
        "quota set --user misrouted producer_byte_rate=1000",
        "cluster status",
    ],
)
def test_an_advertised_address_of_another_cluster_is_refused(cli, broker, misrouted, line):
    done = cli(*line.split(), "-b", misrouted, stdin=b"lost\n", code=1)

    assert "advertised.listeners" in done.err
    assert "kept" not in done.out
    assert "kept\n" == cli("consume", "in-both", "-e").out
    assert "misrouted" not in cli("group", "list").out + cli("quota", "list").out


def test_kafkas_tools_refuse_it_too(broker, misrouted, capsys):
    assert 1 == kafka_tools.main(
        ["kafka-topics", "--bootstrap-server", misrouted, "--delete", "--topic", "in-both"]
    )

    assert "advertised.listeners" in capsys.readouterr().err
    assert "in-both" in broker.topics()


def test_the_doctor_names_it_and_sends_no_record(cli, misrouted):
    rows = cli("doctor", "-b", misrouted, "--topic", "in-both", code=1).rows

    assert ["failed", "broker 0: cluster"] == rows[-1][:2]
    assert "kept\n" == cli("consume", "in-both", "-e").out


@pytest.mark.parametrize("order", [1, -1])
def test_bootstrap_servers_of_two_clusters_change_neither(cli, broker, topic, order):
    with Broker() as other:
        other.create_topic(topic)
        servers = [broker.bootstrap_servers, other.bootstrap_servers][::order]

        done = cli("topic", "delete", topic, "-b", ",".join(servers), code=1)

        assert "the bootstrap servers belong to two clusters" in done.err
        assert (True, True) == (topic in broker.topics(), topic in other.topics())


def test_another_spelling_of_a_broker_and_a_dead_address_are_one_cluster(cli, broker, topic, nobody):
    port = broker.bootstrap_servers.split(":")[1]

    cli("topic", "delete", topic, "-b", f"{broker.bootstrap_servers},localhost:{port},{nobody}")


def client_of(broker, successor=Successor.NONE, **options):
    addresses = [Address(*address_of(broker.bootstrap_servers))]
    return cluster.Cluster(addresses, named=NamedCluster(addresses, successor), **options)


async def test_a_login_does_not_go_to_an_advertised_address_of_another_cluster(monkeypatch):
    logins, log_in = [], connection.Connection.log_in

    async def noting(self, sasl):
        logins.append(str(self.address))
        await log_in(self, sasl)

    monkeypatch.setattr(connection.Connection, "log_in", noting)
    with Broker(SASL) as other, reserve_port() as port:
        at = Address(*port.getsockname())
        options = {
            "listeners": f"SASL_PLAINTEXT://{at}",
            "advertised.listeners": f"SASL_PLAINTEXT://{other.bootstrap_servers}",
        }
        with Broker(SASL | options):
            async with cluster.Cluster([at], sasl=Credentials("PLAIN", "ann", "secret")) as client:
                with pytest.raises(OtherCluster, match=r"advertised\.listeners"):
                    await client.route(CreateTopicsRequest())

    assert [str(at)] == logins


async def test_a_broker_without_kip_1242_is_checked_after_the_login(monkeypatch):
    encode = connection.encode_request

    def in_an_unknown_version(request, version, *rest):
        first, *others = encode(request, version, *rest)
        is_new = (request.API_KEY, version) == (18, 5)
        return [first[:6] + b"\0\x63" + first[8:] if is_new else first, *others]

    monkeypatch.setattr(connection, "encode_request", in_an_unknown_version)
    with Broker(SASL) as other, reserve_port() as port:
        at = Address(*port.getsockname())
        options = {
            "listeners": f"SASL_PLAINTEXT://{at}",
            "advertised.listeners": f"SASL_PLAINTEXT://{other.bootstrap_servers}",
        }
        with Broker(SASL | options):
            async with cluster.Cluster([at], sasl=Credentials("PLAIN", "ann", "secret")) as client:
                with pytest.raises(OtherCluster, match="where another cluster"):
                    await client.route(CreateTopicsRequest())


async def test_listing_topics_takes_one_request(broker, monkeypatch):
    asked, ask = [], connection.Connection.ask

    async def noting(self, request, **options):
        asked.append(type(request).__name__)
        return await ask(self, request, **options)

    monkeypatch.setattr(connection.Connection, "ask", noting)
    async with client_of(broker) as client:
        await client.metadata(None)

    assert ["MetadataRequest"] == asked


@pytest.mark.parametrize(
    ("successor", "is_restored", "follows"),
    [
        (Successor.NONE, True, False),
        (Successor.RESTORED, False, False),
        (Successor.RESTORED, True, True),
        (Successor.ANY, False, True),
    ],
)
async def test_a_new_cluster_at_the_address_is_followed_only_if_it_may_succeed(
    cli, tmp_path, successor, is_restored, follows
):
    url = (tmp_path / "bucket").as_uri()
    with reserve_port() as held:
        port = held.getsockname()[1]
        with Broker(port=port, kbroker_bucket_url=url) as first:
            client = client_of(first, successor)
            await client.metadata([])
            await asyncio.to_thread(cli, "backup", "now", "-b", first.bootstrap_servers)
        with Broker(port=port, **({"kbroker_restore_url": url} if is_restored else {})) as second:
            async with contextlib.aclosing(client):
                await client.refresh()
                with (
                    contextlib.nullcontext()
                    if follows
                    else pytest.raises(ClientError, match="but now belongs to another")
                ):
                    await topic_changes.create_topic(client, "new", partitions=1, replicas=1, configs={})

            assert follows == ("new" in second.topics())


@pytest.mark.slow
def test_the_console_follows_a_new_cluster_and_asks_its_open_question_again():
    with reserve_port() as held:
        port = held.getsockname()[1]
        with console(f"127.0.0.1:{port}") as running:
            visitor = Visitor.with_link(running.link)
            with Broker(port=port, kbroker_cluster_id="first") as first:
                first.create_topic("orders")
                question = visitor.get("/topics/orders/delete")
                assert f"On cluster 127.0.0.1:{port}" in question.text
            with Broker(port=port, kbroker_cluster_id="second") as second:
                second.create_topic("orders")
                eventually(lambda: visitor.get("/topics").status, equals=200)

                question = visitor.post("/topics/orders/delete", confirmed="1", **hidden_fields(question))
                assert ["orders"] == second.topics()

                visitor.post("/topics/orders/delete", confirmed="1", **hidden_fields(question))
                assert [] == second.topics()


@pytest.mark.slow
def test_the_console_shows_no_record_of_another_cluster(misrouted):
    with console(misrouted) as running:
        page = Visitor.with_link(running.link).get("/topics/in-both")

    assert "advertised.listeners" in page.text
    assert "kept" not in page.text


@pytest.mark.parametrize("side", ["source", "target"])
def test_the_mirror_names_the_side_that_advertises_another_cluster(cli, broker, misrouted, side):
    with Broker() as third:
        third.create_topic("of-third")
        source, target = (misrouted, third.bootstrap_servers)[:: 1 if side == "source" else -1]

        done = cli("mirror", "copy", "--from", source, "-b", target, code=1)

    assert f"the {side}: broker 0 of cluster" in done.err
    assert "of-third" not in broker.topics()


@pytest.mark.slow
def test_a_registry_writes_no_schema_into_an_unrelated_cluster_at_its_address():
    with reserve_port() as held, contextlib.ExitStack() as stack:
        port = held.getsockname()[1]
        with Broker(port=port) as first:
            registry = stack.enter_context(RegistryProcess(first.bootstrap_servers))
            registry.api.register("orders-value", record("id"))
        with Broker(port=port) as second:
            eventually(registry.log, such_that=lambda log: "but now belongs to another cluster" in log)

            assert [] == second.topics()
