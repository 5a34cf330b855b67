"""Finds the host name that a broker advertises by default, and checks the advertised ports against the listeners."""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Callable
from typing import Any, Protocol

from kbroker.config import Settings
from kbroker.config.listeners import is_loopback, mistold
from kbroker.model import host_port
from kbroker.observe import logs

logger = logs.get_logger("start")

# How long startup waits for the host name lookup, which normally takes milliseconds. The resolver's own timeout is 10 s
# or more, which is long enough for a supervisor to kill the broker.
LOOKUP_SECONDS_MAX = 1.0

CURE = "set advertised.listeners=PLAINTEXT://HOST:PORT with a host that clients can reach"


class NameService(Protocol):
    """Functions of the module `socket` that look up host names."""

    def gethostname(self) -> str: ...
    def getaddrinfo(self, host: str, port: None, *, type: int) -> list[Any]: ...
    def getnameinfo(self, address: tuple[str, int], flags: int) -> tuple[str, str]: ...


def canonical_host_name(names: NameService = socket, seconds_max: float = LOOKUP_SECONDS_MAX) -> str:
    """Return this machine's canonical host name. If the lookup fails, log a warning and return the short name.

    Clients on other machines can resolve a name like kafka-0.kafka.shop.svc.cluster.local, but often not kafka-0.
    """
    own = names.gethostname()
    found: list[str | OSError] = []

    def ask() -> None:
        try:
            found.append(_canonical(own, names))
        except OSError as error:
            found.append(error)

    # Use a daemon thread, so that a hung lookup cannot block the process from exiting.
    asking = threading.Thread(target=ask, name="host-name", daemon=True)
    asking.start()
    asking.join(seconds_max)
    result = found[0] if found else TimeoutError(f"no response within {seconds_max:g} s")
    if isinstance(result, str):
        if result.partition(".")[0] == "localhost" != own.partition(".")[0]:
            logger.warning(
                "this machine's canonical name is localhost: clients on others are told so and find no broker",
                host=own,
                cure=CURE,
            )
        return result
    logger.warning(
        "the name service does not know this machine: clients are told its short name",
        host=own,
        why=str(result.strerror or result),
        cure=CURE,
    )
    return own


def is_container() -> bool:
    """Return whether this process runs in a Docker, Podman or Kubernetes container."""
    return "KUBERNETES_SERVICE_HOST" in os.environ or any(
        os.path.exists(mark) for mark in ("/.dockerenv", "/run/.containerenv")
    )


def check_ports(
    settings: Settings, names: NameService = socket, in_container: Callable[[], bool] = is_container
) -> None:
    """Log each advertised local port on which this broker does not listen, since clients may reach another broker there."""
    for told, at in mistold(settings.advertised_listeners, settings.listeners, names.gethostname()):
        address = host_port(told.host, told.port)
        if in_container() and not is_loopback(at.host):
            # In a container, a port mapping such as `docker run -p 29092:9092` can explain the mismatch. A mapping
            # cannot reach a listener on the container's loopback address, so that case still gets the warning.
            logger.info(
                "clients are told a port that must lead into this container", told=address, to=at.port
            )
            continue
        right = f"advertised.listeners={told.listener}://{host_port(told.host, at.port)}"
        logger.warning(
            "clients are told a port at which this broker does not listen",
            told=address,
            cure=right if at.port else "remove advertised.listeners",
        )


def _canonical(own: str, names: NameService) -> str:
    """Resolve the host name `own` as Java's getCanonicalHostName() does.

    Return the reverse DNS name of the host's first address if that name resolves back to the address. Otherwise, return
    the address.
    """
    addresses = _addresses(own, names)
    address = next((each for each in addresses if ":" not in each), addresses[0])  # Java prefers IPv4
    try:
        name, _ = names.getnameinfo((address, 0), socket.NI_NAMEREQD)
        return name if address in _addresses(name, names) else address
    except socket.gaierror:
        return address


def _addresses(host: str, names: NameService) -> list[str]:
    return [str(found[4][0]) for found in names.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
