"""Checks one address in steps: DNS, the TCP connection, TLS and the Kafka protocol. It blocks, so run it in a thread.

When a step fails, the probe looks for common causes, such as TLS against a plaintext listener, plaintext against a
TLS listener, or a web server on the port.
"""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable
from typing import NamedTuple

from kbroker.cli.advice.fixes import ADD_NAME, FIXES
from kbroker.cli.diagnosis.findings import Finding, failed, ok, warning
from kbroker.client import tls_alerts
from kbroker.client.connection import CLIENT_ID, MAY_AWAIT_VOTERS, Address, words
from kbroker.client.errors import Cause
from kbroker.client.options import VERIFICATION
from kbroker.client.tls_trust import why_not_accepted
from kbroker.errors import ProtocolError
from kbroker.protocol.frames import decode_response, encode_request
from kbroker.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from kbroker.text.bootstrap import DEFAULT_PORT

STEP_SECONDS_MAX = 5.0
RESPONSE_BYTES_MAX = 1 << 20
EXPIRES_SOON_DAYS = 30
DAY_SECONDS = 86_400

# The required APIs by API key: the name, the minimum version, and the first Kafka release that supports that version.
NEEDED = {
    0: ("Produce", 3, "0.11"),
    1: ("Fetch", 4, "0.11"),
    3: ("Metadata", 4, "0.11"),
    19: ("CreateTopics", 4, "2.4"),
}


class Probe(NamedTuple):
    """Findings about one address, and whether a client can use it."""

    findings: list[Finding]
    usable: bool


class AddressSource(NamedTuple):
    """The origin of an address: the bootstrap option or a broker's advertised listener."""

    name: str  # "bootstrap", or "broker N" for an advertised address
    advertised: bool
    via: Address | None = None  # the address to connect to instead, if the user has redirected this one

    def cure(self, what: str) -> str:
        """Return advice to set advertised.listeners or --bootstrap-server, whichever supplied the address, to `what`."""
        if self.advertised:
            return f"set advertised.listeners on {self.name} to {what}"
        return f"set --bootstrap-server to {what}"


class Findings(list[Finding]):
    """A list that also passes each new finding to a callback immediately, because the next step may take seconds."""

    def __init__(self, tell: Callable[[Finding], None]) -> None:
        super().__init__()
        self._tell = tell

    def append(self, finding: Finding) -> None:
        super().append(finding)
        self._tell(finding)


def probe(
    address: Address,
    source: AddressSource,
    tls: ssl.SSLContext | None,
    any_tls: ssl.SSLContext,
    tell: Callable[[Finding], None] = lambda finding: None,
) -> Probe:
    """Check an address, stopping at the first step that fails. `tell` is called with each finding as it is made.

    `tls` is None for a plaintext connection. `any_tls` is used only to detect whether the server expects TLS.
    """
    findings = Findings(tell)
    try:
        target = source.via or address
        sock = _connect(target, source, _resolve(target, source, findings), findings)
        with sock:
            stream = _shake_hands(address, source, sock, tls, findings) if tls else sock
            with stream:
                _check_kafka(target, source, stream, tls, any_tls, findings)
    except _Stop as stop:
        findings.append(stop.finding)
        return Probe(findings, False)
    return Probe(findings, True)


class _Stop(Exception):
    """Raised with the finding of a failed step, to skip the remaining steps."""

    def __init__(self, finding: Finding) -> None:
        super().__init__(finding)
        self.finding = finding


def _resolve(address: Address, source: AddressSource, findings: list[Finding]) -> list[str]:
    check = f"{source.name}: name"
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        cure = source.cure("a host name that this machine can resolve")
        raise _Stop(failed(check, f"{address.host} cannot be resolved ({words(error)})", cure)) from None
    hosts = list(dict.fromkeys(str(each[4][0]) for each in found))
    if hosts != [address.host]:
        findings.append(ok(check, f"{address.host} is {', '.join(hosts)}"))
    return hosts


def _connect(
    address: Address, source: AddressSource, hosts: list[str], findings: list[Finding]
) -> socket.socket:
    check = f"{source.name}: connection"
    refused: list[tuple[str, OSError]] = []
    for host in hosts:
        try:
            sock = socket.create_connection((host, address.port), timeout=STEP_SECONDS_MAX)
        except OSError as error:
            refused.append((host, error))
            continue
        detail = f"{address} takes connections"
        if refused:
            lost = refused[0][0]
            cure = (
                f"clients that try {lost} first are delayed. Make the broker listen on {lost} too, or "
                f"{source.cure('the IP address that works')}"
            )
            findings.append(
                warning(check, f"{detail} on {host}, not on {lost} ({words(refused[0][1])})", cure)
            )
        else:
            findings.append(ok(check, detail))
        return sock
    raise _Stop(failed(check, *_why_no_connection(address, source, refused[0][1])))


def _why_no_connection(address: Address, source: AddressSource, error: OSError) -> tuple[str, str]:
    if isinstance(error, ConnectionRefusedError):
        if source.advertised:
            elsewhere = source.cure("an address and port where clients can reach it")
            return (
                f"nothing is listening at {address}",
                f"start {source.name} if it is down, or {elsewhere}. {MAY_AWAIT_VOTERS}",
            )
        assumed = f" (the default is {DEFAULT_PORT})" if address.port == DEFAULT_PORT else ""
        return (
            f"nothing is listening at {address}",
            f"start the broker and wait until it is ready, or specify the port of its listener{assumed}. "
            f"{MAY_AWAIT_VOTERS}",
        )
    if isinstance(error, TimeoutError):
        return (
            f"{address} did not respond within {STEP_SECONDS_MAX:.0f} s",
            f"allow port {address.port} through the firewall, or {source.cure('another address')}",
        )
    return (
        f"{address}: {words(error)}",
        f"check that this machine has a route to the host, or {source.cure('another address')}",
    )


# -- Checking the TLS handshake


def _shake_hands(
    address: Address, source: AddressSource, sock: socket.socket, tls: ssl.SSLContext, findings: list[Finding]
) -> ssl.SSLSocket:
    check = f"{source.name}: TLS"
    try:
        stream = tls.wrap_socket(sock, server_hostname=address.host)
    except ssl.SSLCertVerificationError as error:
        why, cause = why_not_accepted(address, error)
        fix = FIXES[cause]
        if cause is Cause.BROKER_CERTIFICATE_FOR_OTHER_NAMES:
            fix = f"{source.cure('a name from the certificate')}, {ADD_NAME}"
        raise _Stop(failed(check, why, fix)) from None
    except (OSError, ValueError) as error:
        raise _Stop(failed(check, *_why_no_tls(source.via or address, error))) from None
    if stream.context.verify_mode == ssl.CERT_NONE:
        said = f"{stream.version()}, certificate not verified: anybody on the network can pose as this broker"
        findings.append(warning(check, said, f"remove {VERIFICATION}, and specify the CA in ssl.ca.location"))
        return stream
    certificate = stream.getpeercert() or {}
    said = f"{stream.version()}, certificate accepted"
    ends = certificate.get("notAfter")
    if not isinstance(ends, str):
        findings.append(ok(check, said))
        return stream
    days = int((ssl.cert_time_to_seconds(ends) - time.time()) // DAY_SECONDS)
    said = f"{said}, valid for {days} days"
    soon = days < EXPIRES_SOON_DAYS
    findings.append(
        warning(check, said, f"renew the certificate of {address} before {ends}") if soon else ok(check, said)
    )
    return stream


def _why_no_tls(address: Address, error: Exception) -> tuple[str, str]:
    alert = tls_alerts.of(error)
    if alert is not None:
        return f"{address} closed the TLS connection: {alert[0]}", FIXES[alert[1]]
    if isinstance(error, TimeoutError):
        return f"{address} accepts connections but did not respond within {STEP_SECONDS_MAX:.0f} s", _SILENT
    if _speaks_plain(address):
        return (
            f"{address} uses plaintext, not TLS",
            "remove --tls (security.protocol=PLAINTEXT), or use the broker's TLS port",
        )
    reason = (getattr(error, "reason", None) or words(error)).replace("_", " ").lower()
    if "protocol version" in reason or "unsupported protocol" in reason:
        return (
            f"{address} has no TLS version in common with this client",
            "allow TLSv1.2 or TLSv1.3 in the broker's ssl.enabled.protocols",
        )
    return (
        f"TLS handshake with {address} failed: {reason}",
        "check that this port is one of the broker's SSL listeners",
    )


# -- Checking that the server speaks the Kafka protocol


def _check_kafka(
    address: Address,
    source: AddressSource,
    stream: socket.socket,
    tls: ssl.SSLContext | None,
    any_tls: ssl.SSLContext,
    findings: list[Finding],
) -> None:
    check = f"{source.name}: Kafka"
    try:
        first, response = _ask_versions(stream)
    except TimeoutError:
        said = f"{address} accepts connections but did not respond within {STEP_SECONDS_MAX:.0f} s"
        raise _Stop(failed(check, said, _SILENT)) from None
    except OSError as error:
        raise _Stop(failed(check, *_why_no_response(address, error, tls, any_tls))) from None
    except ProtocolError as error:
        raise _Stop(
            failed(check, f"{address} sent an invalid Kafka response: {error}", _WRONG_PORT)
        ) from None
    if response is None:
        raise _Stop(failed(check, *_why_not_kafka(address, first, tls, any_tls)))
    judged = _check_versions(check, response)
    if judged.status == "failed":
        raise _Stop(judged)
    findings.append(judged)


_SILENT = "check what is listening on this port. If it is a broker, check its log to see why it is stuck"
_WRONG_PORT = "specify the address of one of the broker's listeners"


def _ask_versions(stream: socket.socket) -> tuple[bytes, ApiVersionsResponse | None]:
    """Send ApiVersions v0, which every broker since Kafka 0.10 supports.

    Return the first four bytes received and the response. The response is None if those bytes are not a plausible size.
    """
    stream.settimeout(STEP_SECONDS_MAX)
    stream.sendall(b"".join(map(bytes, encode_request(ApiVersionsRequest(), 0, 1, CLIENT_ID))))  # type: ignore[arg-type]
    first = _receive_exactly(stream, 4)
    size = int.from_bytes(first, "big")
    if not 10 <= size <= RESPONSE_BYTES_MAX:
        return first, None
    _, response = decode_response(ApiVersionsResponse, 0, memoryview(_receive_exactly(stream, size)))
    return first, response


def _receive_exactly(stream: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = stream.recv(size - len(data))
        if not more:
            raise ConnectionError("it closed the connection")
        data += more
    return data


def _why_no_response(
    address: Address, error: OSError, tls: ssl.SSLContext | None, any_tls: ssl.SSLContext
) -> tuple[str, str]:
    if tls is None and _speaks_tls(address, any_tls):
        return _is_tls(address)
    reason = (getattr(error, "reason", None) or words(error)).replace("_", " ").lower()
    alert = tls_alerts.of(error)
    # With TLS 1.3, a missing or rejected client certificate is reported only after the handshake, on the first read.
    if alert is not None:
        return f"{address} closed the TLS connection: {alert[0]}", FIXES[alert[1]]
    if tls is not None:
        return (
            f"{address} closed the connection after the handshake ({reason}). It may have rejected the client "
            "certificate",
            "use --cert and --key to pass a client certificate that the broker's ssl.truststore trusts. The "
            "broker's log shows whether the broker rejected the certificate or is cut off from the controller",
        )
    return (
        f"{address} closed the connection on the first request ({reason})",
        "see the broker's log. The broker may be cut off from the controller, waiting for its cluster, at a "
        "connection limit, or older than Kafka 0.10",
    )


def _is_tls(address: Address) -> tuple[str, str]:
    return (
        f"{address} uses TLS, not plaintext",
        "pass --tls. If the broker's CA is not public, also pass --ca FILE",
    )


def _why_not_kafka(
    address: Address, first: bytes, tls: ssl.SSLContext | None, any_tls: ssl.SSLContext
) -> tuple[str, str]:
    if tls is None and (first[:2] == b"\x15\x03" or _speaks_tls(address, any_tls)):
        return _is_tls(address)
    if first == b"HTTP":
        return f"a web server is listening at {address}", _WRONG_PORT
    return f"the server at {address} is not Kafka. It responded with {first!r}", _WRONG_PORT


def _check_versions(check: str, response: ApiVersionsResponse) -> Finding:
    known = {api.api_key: api for api in response.api_keys}
    for key, (name, oldest, since) in NEEDED.items():
        newest = known[key].max_version if key in known else None
        if newest is None or newest < oldest:
            has = f"does not support {name}" if newest is None else f"supports {name} up to version {newest}"
            return failed(
                check,
                f"the broker {has}, but version {oldest} is required",
                f"use Kafka {since} or later",
            )
    return ok(
        check,
        f"{len(known)} APIs, including Produce up to version {known[0].max_version} "
        f"and Fetch up to version {known[1].max_version}",
    )


def _speaks_plain(address: Address) -> bool:
    try:
        with socket.create_connection(address, timeout=STEP_SECONDS_MAX) as sock:
            return _ask_versions(sock)[1] is not None
    except (OSError, ProtocolError):
        return False


def _speaks_tls(address: Address, any_tls: ssl.SSLContext) -> bool:
    try:
        with (
            socket.create_connection(address, timeout=STEP_SECONDS_MAX) as sock,
            any_tls.wrap_socket(sock, server_hostname=address.host),
        ):
            return True
    except ssl.SSLCertVerificationError:
        return True
    except (OSError, ValueError) as error:
        # A TLS alert also proves that the server speaks TLS. Other bytes or a closed connection do not.
        return "ALERT" in (getattr(error, "reason", None) or "")
