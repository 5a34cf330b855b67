"""Listeners: from the texts of `listeners`, `advertised.listeners` and `listener.security.protocol.map` to Endpoints.

Pure: knows neither sockets nor where the texts came from.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence

from kbroker.config.addresses import plain_host
from kbroker.config.broker import PROTOCOLS
from kbroker.errors import StartError
from kbroker.model import Endpoint

_ADDRESS = re.compile(r"([^:/]+)://(?:\[([^\]]*)\]|([^:\[\]]*)):(-?\d{1,9})")
_LOOPBACK_V4 = re.compile(r"127(\.\d{1,3}){3}")
EVERY_ADDRESS = ("", "0.0.0.0", "::")
PREFIX = "listener.name."  # before "<listener>." and an option of that listener alone
_MECHANISMS = ("plain", "gssapi", "oauthbearer", "scram-sha-256", "scram-sha-512")


def split_option(name: str) -> tuple[str, str, str]:
    """Return the listener, the SASL mechanism and the option that a name consists of. The first two may be empty."""
    if not name.startswith(PREFIX):
        return "", "", name
    listener, _, rest = name.removeprefix(PREFIX).partition(".")
    mechanism, _, option = rest.partition(".")
    return (listener, mechanism, option) if mechanism in _MECHANISMS else (listener, "", rest)


def is_loopback(host: str) -> bool:
    """Whether an address to listen on is reached from this machine only."""
    return host == "localhost" or host == "::1" or _LOOPBACK_V4.fullmatch(host) is not None


def parse_protocol_map(text: str) -> dict[str, str]:
    """Security protocol of each listener name."""
    protocols = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        name, separator, protocol = (piece.strip() for piece in part.partition(":"))
        if not separator or protocol.upper() not in PROTOCOLS:
            raise StartError(
                f"listener.security.protocol.map: '{part}' is not in the format NAME:PROTOCOL, where "
                f"PROTOCOL is one of {', '.join(PROTOCOLS)}"
            )
        protocols[name.upper()] = protocol.upper()
    return protocols


def parse_listeners(
    texts: Sequence[str], protocols: Mapping[str, str], ignored: Sequence[str]
) -> tuple[Endpoint, ...]:
    """Endpoints to listen on; those named in `ignored` (Kafka's controllers') are left out."""
    without = {name.upper() for name in ignored}
    endpoints: list[Endpoint] = []
    for text in texts:
        name, host, port = _address("listeners", text)
        if name in without:
            continue
        endpoint = Endpoint(name, host, port, _protocol(name, protocols))
        _check_apart(endpoint, endpoints)
        endpoints.append(endpoint)
    if not endpoints:
        raise StartError(
            "listeners contains no listener for clients. Add one, for example listeners=PLAINTEXT://localhost:9092"
        )
    return tuple(endpoints)


def advertised(
    texts: Sequence[str] | None, listeners: Sequence[Endpoint], ignored: Sequence[str]
) -> tuple[Endpoint, ...]:
    """One endpoint per listener name, as clients are told: from `texts`, else where it listens. No host: this machine."""
    bound: dict[str, Endpoint] = {}
    for endpoint in listeners:
        bound.setdefault(endpoint.listener, endpoint)
    told = _parse_advertised(texts or (), bound, ignored)
    for name, endpoint in bound.items():
        if name not in told:
            host = "" if endpoint.host in EVERY_ADDRESS else endpoint.host
            told[name] = Endpoint(name, host, endpoint.port, endpoint.protocol)
    return tuple(told[name] for name in bound)


def named(endpoints: Sequence[Endpoint], host_name: Callable[[], str]) -> tuple[Endpoint, ...]:
    """The endpoints with this machine's name where they have no host. It is asked for once, and only then."""
    if all(endpoint.host for endpoint in endpoints):
        return tuple(endpoints)
    own = host_name()
    return tuple(Endpoint(at.listener, at.host or own, at.port, at.protocol) for at in endpoints)


def mistold(
    told: Sequence[Endpoint], listeners: Sequence[Endpoint], own: str
) -> list[tuple[Endpoint, Endpoint]]:
    """Endpoints that clients are told and find nothing at, each with the listener that was meant.

    The port is none of ours, and the host is this machine: by loopback, by the listener's address, or by `own`, its name.
    Another host is a proxy's, a balancer's or a router's, whose ports are its own.
    """
    ports = {endpoint.port for endpoint in listeners}
    bound = {endpoint.listener: endpoint for endpoint in reversed(listeners)}
    found = []
    for endpoint in told:
        at = bound[endpoint.listener]
        here = is_loopback(endpoint.host) or (
            endpoint.host.lower() in (at.host, own.lower()) and not is_loopback(at.host)
        )
        if here and endpoint.port and endpoint.port not in ports:
            found.append((endpoint, at))
    return found


def _parse_advertised(
    texts: Sequence[str], bound: Mapping[str, Endpoint], ignored: Sequence[str]
) -> dict[str, Endpoint]:
    without = {name.upper() for name in ignored}
    told: dict[str, Endpoint] = {}
    for text in texts:
        name, host, port = _address("advertised.listeners", text)
        if name in without:
            continue
        if name not in bound:
            raise StartError(
                f"advertised.listeners contains {name}, which is not defined in listeners. Add it to "
                "listeners"
            )
        if name in told:
            raise StartError(f"advertised.listeners contains {name} twice. Remove one of the entries")
        if host and host in EVERY_ADDRESS:  # no host at all stands for this machine's name, as in Kafka
            raise StartError(
                f"advertised.listeners: '{text}' is a wildcard address, which clients cannot connect to. "
                "Specify a host"
            )
        told[name] = Endpoint(name, host, port, bound[name].protocol)
    return told


def _address(option: str, text: str) -> tuple[str, str, int]:
    found = _ADDRESS.fullmatch(text.strip())
    if found is None:
        raise StartError(
            f"{option}: '{text}' is not in the format NAME://host:port, for example PLAINTEXT://localhost:9092"
        )
    name, v6, host, port = found.groups()
    if not 0 <= int(port) <= 65535:
        raise StartError(f"{option}: the port of '{text}' must be between 0 and 65535")
    return name.upper(), plain_host(v6) if v6 is not None else host, int(port)


def _protocol(name: str, protocols: Mapping[str, str]) -> str:
    protocol = protocols.get(name)
    if protocol is None:
        raise StartError(
            f"listener {name} has no security protocol. Add it to listener.security.protocol.map, for "
            f"example {name}:PLAINTEXT"
        )
    return protocol


def _check_apart(endpoint: Endpoint, before: Sequence[Endpoint]) -> None:
    """Two listeners have two ports and two names, but that one may stand for an IPv4 and an IPv6 address."""
    for other in before:
        both_families = (":" in other.host) != (":" in endpoint.host)
        if other.listener == endpoint.listener and not both_families:
            raise StartError(
                f"listeners contains {endpoint.listener} twice. Use a unique name for each listener"
            )
        if endpoint.port and other.port == endpoint.port and not both_families:
            raise StartError(
                f"listeners: {other.listener} and {endpoint.listener} both use port {endpoint.port}. Use a "
                "different port for each listener"
            )
