"""IP addresses in one spelling, and the option that names some: `max.connections.per.ip.overrides`.

Asks no name service; localhost is both loopbacks.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

LOOPBACKS = ("127.0.0.1", "::1")


def plain(address: str) -> str:
    """The one spelling of an address that has many; ValueError: it is none.

    A socket of both families calls 10.0.0.5 ::ffff:10.0.0.5. A zone (fe80::1%eth0) is this machine's affair: it goes.
    """
    from ipaddress import ip_address  # 0.3 MB, which most brokers do not need

    ip = ip_address(address)
    return str(getattr(ip, "ipv4_mapped", None) or ip).partition("%")[0]


def plain_peer(address: str) -> str:
    """Return `plain` of an address as a socket gives it, which is valid and short already."""
    address = address.partition("%")[0]
    return address.removeprefix("::ffff:") if "." in address else address


def plain_host(host: str) -> str:
    """An IPv6 address in its one spelling, with its zone where it has one; anything else as it is."""
    if ":" not in host:
        return host
    address, percent, zone = host.partition("%")
    try:
        return plain(address) + percent + zone
    except ValueError:
        return host


def check_per_ip(text: str) -> str | None:
    """Why a list of limits by address is refused."""
    try:
        per_ip(text)
    except ValueError as error:
        return str(error)
    return None


@lru_cache(maxsize=8)  # asked for each new connection
def per_ip(text: str) -> Mapping[str, int]:
    """Parse the limits by address, in the spelling of sockets; ValueError says what is wrong."""
    found: dict[str, int] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        host, separator, number = part.rpartition(":")
        if not (separator and number.isascii() and number.isdigit() and len(number) < 10):
            raise ValueError(f"{part} is not in the format address:number")
        for address in LOOPBACKS if host.lower() == "localhost" else (_address(host),):
            found[address] = int(number)
    return found


def _address(host: str) -> str:
    try:
        return plain(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        raise ValueError(f"{host} is not an IP address, and host names are not resolved") from None
