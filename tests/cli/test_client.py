"""`kbroker client list`."""

import subprocess
import threading
from contextlib import ExitStack, contextmanager

import pytest
from confluent_kafka import Producer

from kbroker.client.connection import Connection
from kbroker.client.monitoring import quota_proposals
from kbroker.protocol.messages.api_versions import ApiVersionsRequest
from kbroker.protocol.messages.metadata import MetadataRequest
from kbroker.protocol.messages.own import DescribeClientsRequest
from kbroker.server.handlers import clients
from kbroker.testing import Cluster
from tests.cli.conftest import LIMIT_S, on_terminal
from tests.support.acls import AUTHORIZER, PASSWORD
from tests.support.clients import require
from tests.support.inside import Broker
from tests.support.raw_client import RawClient, address_of, fetch_request, produce_request
from tests.support.storage import batch
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

LIST = ("client", "list", "--interval", "1")
BATCH = bytes(batch(b"x" * 100).view)
# Large enough that a client is proposed a byte rate. A limit of request time can be too high to throttle it, because
# the measured time includes any pause of the broker's process.
LARGE_RECORD = b"x" * 10_000
LARGE_BATCH = bytes(batch(LARGE_RECORD).view)
ODD_IDS = ["app", "-x", "=ls", "a b'c\"", "$(exit 1);`id`!!", "\x1b[2J\n\t\\n'!", "é\u202e<b>", "x" * 256]
UNNAMEABLE_IDS = [None, "", "*", "<default>", "nul\0", "y" * 257]


@pytest.fixture
def broker():
    with Broker(quota_window_num=2) as running:  # a burst of one second
        yield running


@pytest.fixture
def no_load_is_light(monkeypatch):
    monkeypatch.setattr(quota_proposals, "LIGHT_PERCENT", 0)


@contextmanager
def sending(broker, requests):
    """Repeat a request for each client id. Yield the ids that have been throttled."""
    throttled, stop = set(), threading.Event()

    def repeat(client, request):
        while not stop.wait(0.03) and client.client_id not in throttled:
            if client.ask(request, 12).throttle_time_ms:
                throttled.add(client.client_id)

    with ExitStack() as stack:
        for client_id, request in requests.items():
            client = stack.enter_context(RawClient(address_of(broker.bootstrap_servers), client_id=client_id))
            client.ask(request, 12)
            thread = threading.Thread(target=repeat, args=(client, request))
            thread.start()
            stack.callback(thread.join, LIMIT_S)
        stack.callback(stop.set)
        yield throttled


@contextmanager
def connected(broker, requests):
    """Send one request for each client id, and keep the connections open."""
    with ExitStack() as stack:
        for client_id, request in requests.items():
            client = stack.enter_context(RawClient(address_of(broker.bootstrap_servers), client_id=client_id))
            client.ask(request, 12)
        yield


def pasted(command, shell="bash"):
    """Return the arguments that a shell gives to kbroker."""
    script = f"kbroker() {{ printf '%s\\0' \"$@\"; }}\n{command}"
    program = require(shell, f"apt-get install {shell}")
    done = subprocess.run([program, "-c", script], capture_output=True, check=True, timeout=LIMIT_S)
    return done.stdout.decode().split("\0")[:-1]


def busy_rows(cli, *options):
    """Return the rows of a measurement in which every client has sent something."""

    def measure():
        rows = cli(*LIST, "-o", "json", *options).json["clients"]
        return all(row["requests_per_second"] for row in rows) and rows

    return eventually(measure, "all clients are busy")


def test_each_pasted_proposal_throttles_its_client(cli, broker, topic, nobody, monkeypatch, no_load_is_light):
    monkeypatch.setenv("KBROKER_BOOTSTRAP", nobody)
    cli("produce", topic, "--partition", 1, "-b", broker.bootstrap_servers, stdin=LARGE_RECORD + b"\n")
    requests = dict.fromkeys(ODD_IDS, produce_request(topic, LARGE_BATCH, acks=1))
    requests |= {"reader": fetch_request(topic, partition=1), "curious": MetadataRequest(topics=None)}
    with sending(broker, requests) as throttled:
        rows = busy_rows(cli, "-b", broker.bootstrap_servers)
        assert (set(), set(requests)) == (throttled, {row["client_id"] for row in rows})

        for row in rows:
            assert row["quota_command"].isprintable()
            assert pasted(row["quota_command"]) == pasted(row["quota_command"], "zsh")
            cli(*pasted(row["quota_command"]))

        eventually(lambda: set(throttled), "all are throttled", equals=set(requests))


def test_a_client_id_that_no_command_can_name_is_throttled_by_the_default(cli, broker, topic):
    requests = dict.fromkeys(UNNAMEABLE_IDS, produce_request(topic, LARGE_BATCH, acks=1))
    with sending(broker, requests) as throttled:
        rows = {row["client_id"]: row for row in busy_rows(cli)}
        assert {"", "*", "<default>", "nul\0", "y" * 256 + "…"} == rows.keys()
        for row in rows.values():
            assert ["--user", "ANONYMOUS", "--default-client-id"] == pasted(row["quota_command"])[2:5]
            assert "limits each client id" in row["quota_note"]

        cli(*pasted(rows["*"]["quota_command"]))

        eventually(lambda: set(throttled), "all are throttled", equals=set(UNNAMEABLE_IDS))


def test_a_terminal_gets_names_as_text_and_the_command_for_the_first_row(broker, topic, process):
    with connected(broker, dict.fromkeys(["\x1b[2Jbusy", "other"], MetadataRequest(topics=[]))):
        shown = on_terminal(process, *LIST, "--client-id", "\x1b[2Jbusy").decode()

    assert "kbroker quota set --user ANONYMOUS --client-id $'\\033[2Jbusy' " in shown
    assert (True, False, False) == ("\\x1b[2Jbusy" in shown, "\x1b[2J" in shown, "other" in shown)


def test_a_client_is_found_by_its_principal_and_its_long_id_and_a_miss_says_so(cli, broker):
    with sending(broker, dict.fromkeys(["y" * 300, "app"], MetadataRequest(topics=[]))):
        found = cli(*LIST, "-o", "json", "--user", "User:ANONYMOUS", "--client-id", "y" * 300)
        missed = cli(*LIST, "--client-id", "ap")

    assert ["y" * 256 + "…"] == [row["client_id"] for row in found.json["clients"]]
    assert ("", True) == (missed.out, "no client has exactly that name" in missed.err)


def test_every_byte_of_large_fetches_is_counted_however_it_is_sent(broker):
    topic = broker.create_topic("large", config={"segment.bytes": 4 << 20})
    with RawClient(address_of(broker.bootstrap_servers)) as client:
        total = 0
        requests = [produce_request(topic, bytes(batch(b"x" * 500_000).view))] * 12
        requests += [fetch_request(topic, offset, partition_max_bytes=3 << 20) for offset in (0, 8, 11)]
        for request in requests:
            client.send(request, 12)
            total += 4 + len(client.receive_frame())

        counted = broker.call(lambda node: [each.responses.sent_bytes for each in node.connections])

    assert total > 5_000_000
    assert total in counted


def test_a_list_that_a_limit_has_cut_says_so_and_ends_with_1(cli, broker, monkeypatch):
    monkeypatch.setattr(clients, "CLIENTS_MAX", 1)
    with sending(broker, dict.fromkeys("abc", MetadataRequest(topics=[]))):
        done = cli(*LIST, code=1)

    assert 1 == len(done.rows)
    assert "busiest clients, and omits 2" in done.err
    assert "open connections only" in done.err


def test_a_topic_selects_its_writers_and_readers_and_a_mistyped_one_is_an_error(cli, broker, topic):
    requests = {"writer": produce_request(topic, BATCH), "reader": fetch_request(topic)}
    with connected(broker, requests | {"other": fetch_request(broker.create_topic("other"))}):
        done = cli(*LIST, "--topic", topic)

    assert [["reader", "-", topic, "-"], ["writer", topic, "-", "-"]] == [
        [row[1], *row[13:]] for row in done.rows
    ]
    assert "last 10 minutes" in done.err
    assert "mistyped" in cli(*LIST, "--topic", "mistyped", code=1).err


@pytest.mark.parametrize(
    "words", ["older than kbroker 0.21", "lists only some of the topics and groups of reader"]
)
def test_missing_topics_are_a_warning_and_with_a_topic_an_error(cli, broker, topic, monkeypatch, words):
    if "older" in words:
        version = Connection.version
        monkeypatch.setattr(
            Connection,
            "version",
            lambda self, api, **bounds: 0 if api is DescribeClientsRequest else version(self, api, **bounds),
        )
    else:
        monkeypatch.setattr(clients, "LISTED_USES_MAX", 0)
    with connected(broker, {"reader": fetch_request(topic)}):
        assert words in cli(*LIST).err
        assert words in cli(*LIST, "--topic", topic, code=1).err


def test_a_broker_without_the_api_is_too_old(cli, monkeypatch):
    offers = Connection.offers
    monkeypatch.setattr(
        Connection, "offers", lambda self, api: api is not DescribeClientsRequest and offers(self, api)
    )

    [gap] = cli(*LIST, "-o", "json", code=1).json["gaps"]

    assert "too old" in gap


def test_listing_needs_describe_on_the_cluster_and_quotas_need_more_and_a_stranger_has_no_user(
    cli, monkeypatch
):
    monkeypatch.setenv("KBROKER_PASSWORD", PASSWORD)
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "kbroker.sasl.users": f"admin={PASSWORD},anne={PASSWORD}",
        "super.users": "User:admin",
    }
    with Broker(config=AUTHORIZER | options) as guarded:
        login = ("-b", guarded.bootstrap_servers, "--sasl-mechanism", "PLAIN", "--sasl-user")
        assert "requires DESCRIBE on the cluster" in cli(*LIST, *login, "anne", code=1).err
        cli("acl", "allow", "anne", "describe", "--cluster", *login, "admin")
        cli("quota", "set", "--client-id", "raw", "producer_byte_rate=1000", *login, "admin")

        with RawClient(address_of(guarded.bootstrap_servers)) as stranger:
            stranger.ask(ApiVersionsRequest(), 0)
            [row] = cli(*LIST, "-o", "json", *login, "anne").json["clients"]
            [for_admin] = cli(*LIST, "-o", "json", *login, "admin").json["clients"]

    assert ({}, {"producer_byte_rate": 1000}) == (row["limits"], for_admin["limits"])
    assert (None, "raw", None) == (row["user"], row["client_id"], row["quota_command"])


def test_a_cluster_lists_neither_its_brokers_nor_the_command_and_names_a_silent_broker(cli):
    with Cluster(3) as cluster:
        cluster.create_topic("orders", 3)
        producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, "client.id": "shop"})
        for partition in range(3):
            producer.produce("orders", b"order", partition=partition)
        assert 0 == producer.flush(LIMIT_S)
        first, second, last = sorted(range(3), key=lambda node: node != cluster.controller())
        unadvertised = cluster[first].bootstrap_servers.replace("127.0.0.1", "localhost")

        rows = cli(*LIST, "-o", "json", "-b", unadvertised).json["clients"]
        # The fixture keeps the connections with which it created the topic.
        fixture, row = sorted(rows, key=lambda each: each["client_id"])
        assert "kbroker.testing" == fixture["client_id"]
        assert ("shop", "confluent-kafka-python", [0, 1, 2]) == (
            row["client_id"],
            row["software"],
            row["brokers"],
        )

        cluster.kill(last)
        done = cli(*LIST, "-o", "json", "-b", unadvertised, code=1)

    assert f"the clients of broker {last} could not be listed" in done.err
    others = [row for row in done.json["clients"] if row["client_id"] != fixture["client_id"]]
    assert [sorted([first, second])] == [row["brokers"] for row in others]
