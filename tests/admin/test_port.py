from __future__ import annotations

import asyncio
import socket
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection, IncompleteRead
from itertools import repeat

import pytest

from kbroker.admin import port as module
from kbroker.admin import scrape
from kbroker.admin.http import Request
from kbroker.admin.pages import Pages
from kbroker.cooperative import PAUSE
from kbroker.errors import StartError
from kbroker.node import startup
from kbroker.observe.health import Health
from tests.admin.conftest import LIMIT_S, exchange, get, port_of
from tests.support.inside import Broker
from tests.support.peers import free_ports

HINT = "This port serves HTTP/1.1 without TLS\n"


def test_a_broker_that_serves_is_alive_and_ready(ask):
    assert (200, "alive\n") == ask("/livez")
    assert (200, "ready\n") == ask("/readyz")


def test_a_drained_broker_is_not_ready_and_goes_on_to_serve(broker, port, ask):
    assert (200, "draining\n") == exchange(
        port, b"POST /drain HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n"
    )

    assert (503, "not ready: the broker is draining\n") == ask("/readyz")
    assert (200, "alive\n") == ask("/livez")
    assert "orders" == broker.create_topic("orders")


@pytest.mark.skipif(sys.platform != "linux", reason="needs a second address on the loopback interface")
def test_a_client_at_another_address_cannot_drain(port, ask):
    with closing(HTTPConnection("127.0.0.1", port, LIMIT_S, source_address=("127.0.0.6", 0))) as other:
        other.request("POST", "/drain")
        with other.getresponse() as response:
            assert 403 == response.status

    assert (200, "ready\n") == ask("/readyz")


@pytest.mark.parametrize("address, status", [("::ffff:127.0.0.1", 200), ("::ffff:127.0.0.6", 403)])
def test_ipv4_clients_of_a_dual_stack_port_are_judged_by_their_ipv4_address(address, status):
    pages = Pages(Health(), lambda: iter(()))

    assert status == pages.respond(Request("POST", "/drain", frozenset()), address).status


@pytest.mark.parametrize(
    "header",
    [
        b"Origin: https://example.org",
        b"X-Forwarded-For: 192.0.2.1",
        b"X-Forwarded-Proto: https",
        b"X-Real-IP: 192.0.2.1",
        b"Forwarded: for=192.0.2.1",
        b"Via: 1.1 proxy",
    ],
)
def test_a_web_page_or_a_proxy_on_the_same_machine_cannot_drain(port, ask, header):
    request = b"POST /drain HTTP/1.1\r\nHost: localhost\r\n%b\r\n\r\n" % header

    assert 403 == exchange(port, request)[0]
    assert (200, "ready\n") == ask("/readyz")


@pytest.mark.parametrize(
    "request_line, status, response",
    [
        (
            b"GET / HTTP/1.0",
            404,
            "page not found. The available pages are /metrics, /livez, /readyz, /drain\n",
        ),
        (b"GET /drain HTTP/1.0", 405, "/drain accepts only POST\n"),
        (b"DELETE /metrics HTTP/1.0", 405, "/metrics accepts only GET, HEAD\n"),
        (b"GET /metrics", 400, f"illegal request line. {HINT}"),
        (b"\x16\x03\x01\x02\x00", 400, f"illegal request line. {HINT}"),
        (b"GET / HTTP/1.0\r\nno colon", 400, f"illegal header line. {HINT}"),
        (b"GET /livez HTTP/1.1", 400, f"Missing mandatory Host: header. {HINT}"),
        pytest.param(b"GET /" + b"a" * 20_000, 431, "the request headers exceed 8192 bytes\n", id="long"),
        (
            b"CONNECT a:1 HTTP/1.0",
            404,
            "page not found. The available pages are /metrics, /livez, /readyz, /drain\n",
        ),
        (b"HEAD /metrics?a=b HTTP/1.0", 200, ""),
    ],
)
def test_a_request_for_something_else_is_told_what_there_is(port, ask, request_line, status, response):
    assert (status, response) == exchange(port, request_line + b"\r\n\r\n")
    assert (200, "ready\n") == ask("/readyz")


def test_a_request_that_does_not_arrive_in_time_is_told_so(broker, port, monkeypatch):
    monkeypatch.setattr(module, "REQUEST_SECONDS_MAX", 0.0)

    assert (408, "the request did not arrive within 0 s\n") == exchange(port, b"GET /livez")


def test_idle_connections_do_not_keep_a_health_check_out(port):
    idle = [socket.create_connection(("localhost", port), LIMIT_S) for _ in range(module.CONNECTIONS_MAX + 3)]
    try:
        assert (200, "alive\n") == get(port, "/livez")
    finally:
        for client in idle:
            client.close()


def test_a_port_that_is_taken_stops_the_start(port):
    with pytest.raises(StartError, match=rf"^port {port} \(kbroker.admin.port\) is already in use\. "):
        Broker({"kbroker.admin.port": port}).start()


@pytest.mark.parametrize("host", ["192.0.2.1", "0.0..0"])
def test_a_host_that_is_not_here_stops_the_start(host):
    with pytest.raises(StartError, match=f"^kbroker.admin.host={host} is not an address of this machine "):
        Broker({"kbroker.admin.port": 0, "kbroker.admin.host": host}).start()


def test_a_broker_has_no_admin_port_unless_asked():
    with Broker() as broker:
        assert broker.call(lambda node: node.admin) is None


def test_a_broker_that_was_killed_lets_go_of_its_admin_port(broker, port):
    broker.kill()

    with Broker({"kbroker.admin.port": port}) as again:
        assert port == port_of(again)


def test_scrapes_in_progress_are_limited_and_keep_neither_clients_nor_health_checks_out(
    client, port, ask, monkeypatch
):
    monkeypatch.setattr(scrape, "broker_metrics", lambda sources: repeat(PAUSE))
    with ExitStack() as stack:
        for _ in range(module.SCRAPES_MAX):
            scraper = stack.enter_context(socket.create_connection(("localhost", port), LIMIT_S))
            scraper.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            assert b"HTTP/1.1 200" == scraper.recv(12)

        assert (503, "4 scrapes are already in progress. Try again later\n") == ask("/metrics")
        assert (200, "ready\n") == ask("/readyz")
        assert client.create("orders")


def test_a_scrape_that_fails_does_not_look_complete(port, monkeypatch, caplog):
    monkeypatch.setattr(scrape, "broker_metrics", lambda sources: 1 / 0)
    with closing(HTTPConnection("localhost", port, LIMIT_S)) as scraper:
        scraper.request("GET", "/metrics")
        with scraper.getresponse() as response, pytest.raises(IncompleteRead):
            response.read()

    assert "scrape failed" in caplog.text


def test_a_broker_that_recovers_its_logs_is_alive_and_not_ready(monkeypatch):
    [port] = free_ports(1)
    open_partitions, seen = startup.open_partitions, {}

    async def ask_first(*arguments):
        for path in ("/livez", "/readyz", "/metrics"):
            seen[path] = await asyncio.to_thread(get, port, path)
        await open_partitions(*arguments)

    monkeypatch.setattr(startup, "open_partitions", ask_first)
    Broker({"kbroker.admin.port": port}).start().stop()

    assert (200, "alive\n") == seen["/livez"]
    assert (503, "not ready: the broker is starting: its logs are not recovered yet\n") == seen["/readyz"]
    assert "\nkbroker_ready 0.0\n" in seen["/metrics"][1]
