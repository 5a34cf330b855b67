"""The host of an ACL: `*`, one IP address, or a network (KIP-1276). Reads networks in the spellings that Kafka accepts."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

IPV4_BITS, IPV6_BITS = 32, 128
KAFKA_MATCHES_FROM = 32  # the first Kafka `metadata.version` (Kafka 4.4) that matches networks in ACLs

_IPV4 = re.compile(r"(\d{1,3})\.(\d{1,3})\.(\d{1,3})\.(\d{1,3})", re.ASCII)
_LENGTHS = {IPV4_BITS: re.compile(r"[0-9]{1,2}"), IPV6_BITS: re.compile(r"[-+]?\d{1,64}")}
_LEADING_ZEROS = re.compile(r"(?<![0-9a-fA-F])0+(?=[0-9a-fA-F])")


class Network(NamedTuple):
    """An IP network: the addresses whose first `length` bits are `prefix`. `bits` is 32 for IPv4, and 128 for IPv6."""

    bits: int
    length: int
    prefix: int

    def widened(self, length: int) -> Network:
        """Return the enclosing network that has the shorter prefix `length`."""
        return Network(self.bits, length, self.prefix >> self.length - length)

    def contains(self, other: Network) -> bool:
        """Tell whether all addresses of `other` are in this network."""
        return self.length <= other.length and self == other.widened(self.length)


def names_network(host: str) -> bool:
    """Tell whether a host is meant as a network. It may be malformed."""
    return "/" in host


def network_of(host: str) -> Network | None:
    """Parse a host in CIDR notation. Return None if the host is not a network or is malformed.

    Bits after the prefix are ignored. Numbers with leading zeros are decimal, not octal.
    """
    text, _, length = host.partition("/")
    address = address_of(text) if length else None
    if address is None or not _LENGTHS[address.bits].fullmatch(length):
        return None
    return address.widened(int(length)) if 0 <= int(length) <= address.bits else None


def why_invalid(host: str) -> str | None:
    """Return why Kafka would reject a new ACL with this host, or None if the host is valid."""
    if not host:
        return "the host is empty. Use * for all hosts"
    if names_network(host) and network_of(host) is None:
        return (
            f"the host {host[:100]!r} is not a valid network. Use a form such as 192.0.2.0/24 or "
            "2001:db8::/32, and write IPv4 addresses without ::ffff:"
        )
    return None


def as_stored(host: str) -> str:
    """Convert a host that a user typed to the spelling that Apache Kafka matches.

    Raises ValueError if the host would match no client, or more clients than it appears to.
    """
    from ipaddress import ip_interface

    if host == "*":
        return host
    try:
        found = ip_interface(host)
    except ValueError:
        raise ValueError(
            f"{host!r}: expected an IP address, a network such as 192.0.2.0/24, or '*'. Host names are not supported"
        ) from None
    if not names_network(host):
        as_java_writes = ":".join(f"{int(found) >> at & 0xFFFF:x}" for at in range(112, -1, -16))
        return host if found.version == 4 else as_java_writes
    if why := why_invalid(str(found.network)):
        raise ValueError(f"{host!r}: {why}")
    if int(found) != int(found.network.network_address):
        raise ValueError(
            f"{host!r}: use {found.network} for the entire network, or {found.ip} for a single address"
        )
    return str(found.network)


@lru_cache(maxsize=1024)  # authorization decisions parse the same client addresses repeatedly
def _address_of(text: str) -> Network | None:
    if found := _IPV4.fullmatch(text):
        parts = [int(part) for part in found.groups()]
        return Network(IPV4_BITS, IPV4_BITS, int.from_bytes(parts)) if max(parts) <= 255 else None
    from ipaddress import IPv6Address  # imported lazily, as in `config.addresses.plain`

    if text.startswith("[") and text.endswith("]"):
        text = text[1:-1]
    try:
        address = IPv6Address(_LEADING_ZEROS.sub("", text))
    except ValueError:
        return None
    # An IPv4 client is identified by its IPv4 address even on an IPv6 socket, so an IPv4-mapped address would never match.
    return None if address.ipv4_mapped else Network(IPV6_BITS, IPV6_BITS, int(address))


def address_of(text: str) -> Network | None:
    """Parse an IP address as a single-address network, ignoring any IPv6 zone. Return None if it is invalid."""
    return _address_of(text) if len(text) <= 255 else None
