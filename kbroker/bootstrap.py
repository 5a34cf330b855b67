"""Bootstrap servers as people write them: HOST:PORT, several with commas. Asks no name service; knows no connection."""

from __future__ import annotations

import re
from typing import NamedTuple

DEFAULT_PORT = 9092
# What may stand before ://. Other names are those of listeners, which say nothing to a client.
PROTOCOLS = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")

_PROTOCOL = re.compile(r"([\w.%-]*)://(.*)", re.DOTALL)
_HOST = re.compile(r"[^\s:;/\[\]]+")  # a name, or an IPv4 address
_IPV6 = re.compile(r"[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*(%[\w.-]+)?")
# Around an address: quotes that a shell or a file does not take away, and characters that nobody sees.
_AROUND = " \t\r\n\f\v\xa0\u200b\u200e\u200f\u2060\ufeff\"'`\u2018\u2019\u201a\u201c\u201d\u201e\xab\xbb"


class Servers(NamedTuple):
    """Addresses of the bootstrap servers, and the security protocol written before them; None if there is none."""

    addresses: tuple[tuple[str, int], ...]
    protocol: str | None = None


def parse_servers(text: str) -> Servers:
    """The servers in `text`. As in Java's clients each may have a listener's name before it: PLAINTEXT://host:port.

    Without a port it is 9092. ValueError says what is wrong, as a sentence.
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
    """Whether name services can be asked for it: they would fail otherwise, and not say why."""
    try:
        return bool(host.encode("idna"))
    except UnicodeError:  # an empty or a long part, or what was no text
        return False
