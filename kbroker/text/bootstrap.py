"""Parse a comma-separated list of bootstrap servers (HOST:PORT), without resolving or connecting to them."""

from __future__ import annotations

import re
from typing import NamedTuple

DEFAULT_PORT = 9092
# The security protocols that are recognized before "://". Any other prefix is a listener name, and is ignored.
PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")

_PROTOCOL = re.compile(r"([\w.%-]*)://(.*)", re.DOTALL)
_HOST = re.compile(r"[^\s:;/\[\]]+")  # a name, or an IPv4 address
_IPV6 = re.compile(r"[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*(%[\w.-]+)?")
# The characters to strip from an address: whitespace, invisible characters, and quotes left by a shell or a file.
_AROUND = " \t\r\n\f\v\xa0\u200b\u200e\u200f\u2060\ufeff\"'`\u2018\u2019\u201a\u201c\u201d\u201e\xab\xbb"


class Servers(NamedTuple):
    """The addresses of the bootstrap servers, and the security protocol in their prefix, or None if there is none."""

    addresses: tuple[tuple[str, int], ...]
    protocol: str | None = None


def parse_servers(text: str) -> Servers:
    """Parse a comma-separated list of servers. Raises ValueError with a message for the user if it is invalid.

    As in the Java clients, each server may have a listener name as a prefix (PLAINTEXT://host:port). The default port
    is 9092.
    """
    found = []
    protocols: dict[str, str] = {}
    for each in text.split(","):
        word = each.strip(_AROUND)
        if not word:
            continue
        named = _PROTOCOL.fullmatch(word)
        protocol, address = (named[1].upper(), named[2]) if named else ("", word)
        found.append(_address(address.removesuffix("/"), word))
        if protocol in PROTOCOLS:
            protocols[protocol] = word
    if not found:
        raise ValueError("the list of bootstrap servers is empty. Specify HOST:PORT")
    if len(protocols) > 1:
        one, other = list(protocols.values())[:2]
        raise ValueError(
            f"{one} and {other} specify different protocols. Use the same protocol for all brokers"
        )
    return Servers(tuple(found), *protocols)


def _address(text: str, given: str) -> tuple[str, int]:
    port = str(DEFAULT_PORT)
    if text.startswith("["):
        host, _, rest = text[1:].partition("]")
        right = bool(_IPV6.fullmatch(host)) and "]" in text and rest[:1] in ("", ":")
        port = rest[1:] if rest else port
    elif text.count(":") > 1:
        host, right = text, bool(_IPV6.fullmatch(text))
    else:
        host, colon, given_port = text.partition(":")
        right, port = bool(_HOST.fullmatch(host)), given_port if colon else port
    if not right or not (port.isascii() and port.isdigit() and len(port) < 6 and 0 < int(port) < 65_536):
        several = ". Separate multiple addresses with commas" if re.search(r"[\s;]", text) else ""
        raise ValueError(f"{given!r} is not in the format HOST:PORT{several}")
    if not _is_name(host):
        raise ValueError(f"{given!r}: {host!r} is not a valid host name")
    if text == host and host.isdigit():
        raise ValueError(f"{given!r} is a port without a host. Use HOST:PORT, for example localhost:{host}")
    return host, int(port)


def _is_name(host: str) -> bool:
    """Return whether `host` can be encoded for a DNS lookup. A lookup of any other name fails with an obscure error."""
    try:
        return bool(host.encode("idna"))
    except UnicodeError:  # an empty or overlong label, or invalid characters
        return False
