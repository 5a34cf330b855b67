"""What clients are told of this machine. No name service is asked: each test brings its own."""

from __future__ import annotations

import socket
from threading import Event

import pytest

from kbroker.cli.serving.advertised import canonical_host_name, check_ports
from kbroker.config import Settings
from kbroker.observe import logs

LIMIT_S = 60


class Hosts:
    """A name service that knows what its /etc/hosts says, in lines of an address and its names."""

    def __init__(self, own, text=""):
        self.own = own
        self.lines = [line.split() for line in text.strip().splitlines()]

    def gethostname(self):
        return self.own

    def getaddrinfo(self, host, port, *, type):
        found = [(0, type, 0, "", (address, 0)) for address, *names in self.lines if host in names]
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return found

    def getnameinfo(self, address, flags):
        for known, name, *_ in self.lines:
            if known == address[0]:
                return name, "0"
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


class HostsWithoutReverse(Hosts):
    def getnameinfo(self, address, flags):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


@pytest.fixture
def said(monkeypatch, caplog):
    """`said()`: the log's lines, each as its level and text."""
    monkeypatch.setattr(logs, "_outlet", logs.to_logging)
    caplog.set_level("INFO")
    return lambda: [(record.levelname, record.getMessage()) for record in caplog.records]


@pytest.mark.parametrize(
    "own, hosts, canonical",
    [  # as Java's InetAddress.getLocalHost().getCanonicalHostName() answers with these in /etc/hosts
        (
            "kafka-0",
            "10.1.2.3 kafka-0.kafka.shop.svc.cluster.local kafka-0",
            "kafka-0.kafka.shop.svc.cluster.local",
        ),
        ("laptop", "127.0.1.1 laptop.example.com laptop", "laptop.example.com"),
        ("box", "::1 box\n10.0.0.5 box other", "box"),
        ("box", "10.0.0.5 first.example\n10.0.0.5 box", "first.example"),
        ("six", "fd00::5 six.example six", "six.example"),
    ],
)
def test_the_canonical_name_is_the_one_of_java(said, own, hosts, canonical):
    assert (canonical, []) == (canonical_host_name(Hosts(own, hosts)), said())


def test_an_address_without_a_reverse_name_is_its_own_canonical_name():
    assert "10.0.0.5" == canonical_host_name(HostsWithoutReverse("box", "10.0.0.5 box"))


def test_a_machine_that_has_no_address_is_told_by_its_short_name(said):
    assert "box" == canonical_host_name(Hosts("box"))

    [(level, line)] = said()
    assert ("WARNING", []) == (
        level,
        [w for w in ("host=box", "service not known", "cure=") if w not in line],
    )


def test_a_name_service_that_does_not_answer_holds_no_start(said):
    end = Event()

    class Hanging(Hosts):
        def getaddrinfo(self, host, port, *, type):
            assert end.wait(LIMIT_S)
            return super().getaddrinfo(host, port, type=type)

    try:
        assert "box" == canonical_host_name(Hanging("box", "10.0.0.5 box.example box"), seconds_max=0.01)
    finally:
        end.set()

    [(level, line)] = said()
    assert "WARNING" == level
    assert "no response within 0.01 s" in line


def test_a_canonical_name_of_localhost_is_a_warning(said):
    assert "localhost" == canonical_host_name(Hosts("vm", "127.0.0.1 localhost vm"))

    [(level, line)] = said()
    assert "WARNING" == level
    assert "cure=" in line


def ports_checked(listeners, advertised, *, in_container=False):
    given = {"listeners": listeners, "advertised.listeners": advertised}
    check_ports(Settings(given), Hosts("box"), lambda: in_container)


@pytest.mark.parametrize(
    "listeners, advertised, cure",
    [
        ("PLAINTEXT://localhost:9292", "PLAINTEXT://localhost:9092", "PLAINTEXT://localhost:9292"),
        ("PLAINTEXT://[::1]:9292", "PLAINTEXT://[::1]:9092", "PLAINTEXT://[::1]:9292"),
        ("PLAINTEXT://:9292", "PLAINTEXT://localhost:9092", "PLAINTEXT://localhost:9292"),
        ("PLAINTEXT://:9292", "PLAINTEXT://BOX:9092", "PLAINTEXT://BOX:9292"),
        ("PLAINTEXT://10.0.0.5:9292", "PLAINTEXT://10.0.0.5:9092", "PLAINTEXT://10.0.0.5:9292"),
        ("PLAINTEXT://localhost:0", "PLAINTEXT://localhost:9092", "remove advertised.listeners"),
    ],
)
def test_an_advertised_port_of_this_machine_where_nobody_listens_is_a_warning(
    said, listeners, advertised, cure
):
    ports_checked(listeners, advertised)

    [(level, line)] = said()
    assert "WARNING" == level
    assert f"told={advertised.partition('://')[2]}" in line
    assert cure in line


@pytest.mark.parametrize(
    "listeners, advertised",
    [
        pytest.param("PLAINTEXT://:9092", "PLAINTEXT://localhost:9092", id="the same port"),
        pytest.param("PLAINTEXT://localhost:0", "PLAINTEXT://localhost:0", id="any free port"),
        pytest.param("PLAINTEXT://:9092", "PLAINTEXT://kafka.example.com:443", id="a balancer"),
        pytest.param("PLAINTEXT://localhost:9092", "PLAINTEXT://box:9094", id="a proxy before the loopback"),
    ],
)
def test_an_advertised_port_that_leads_here_is_no_warning(said, listeners, advertised):
    ports_checked(listeners, advertised)

    assert [] == said()


def test_a_port_that_a_container_maps_is_told_without_a_warning(said):
    ports_checked("PLAINTEXT://:9092", "PLAINTEXT://localhost:29092", in_container=True)
    ports_checked("PLAINTEXT://localhost:9292", "PLAINTEXT://localhost:9092", in_container=True)

    [(mapped, line), (lost, _)] = said()
    assert ("INFO", "WARNING") == (mapped, lost)
    assert "told=localhost:29092 to=9092" in line
