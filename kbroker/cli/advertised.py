"""Host name and ports that a broker advertises: finds the name if no option sets one, and checks the ports."""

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

# Seconds that a start waits for the name service. A local file answers in a millisecond and a name server in a few; the
# resolver gives up after 10 s and more, in which a supervisor may end the broker.
ANSWER_SECONDS_MAX = 1.0

CURE = "set advertised.listeners=PLAINTEXT://HOST:PORT with a host that clients can reach"


class NameService(Protocol):
    """Functions of the module `socket` that look up host names."""

    def gethostname(self) -> str: ...
    def getaddrinfo(self, host: str, port: None, *, type: int) -> list[Any]: ...
    def getnameinfo(self, address: tuple[str, int], flags: int) -> tuple[str, str]: ...


def canonical_host_name(names: NameService = socket, seconds_max: float = ANSWER_SECONDS_MAX) -> str:
    """The canonical name of this machine; its own short one, with a warning, where the name service does not tell.

    kafka-0 alone means something to this machine, kafka-0.kafka.shop.svc.cluster.local does to others.
    """
    own = names.gethostname()
    found: list[str | OSError] = []

    def ask() -> None:
        try:
            found.append(_canonical(own, names))
        except OSError as error:
            found.append(error)

    asking = threading.Thread(target=ask, name="host-name", daemon=True)  # may hang for longer than the start
    asking.start()
    asking.join(seconds_max)
    answer = found[0] if found else TimeoutError(f"no response within {seconds_max:g} s")
    if isinstance(answer, str):
        if answer.partition(".")[0] == "localhost" != own.partition(".")[0]:
            logger.warning(
                "this machine's canonical name is localhost: clients on others are told so and find no broker",
                host=own,
                cure=CURE,
            )
        return answer
    logger.warning(
        "the name service does not know this machine: clients are told its short name",
        host=own,
        why=str(answer.strerror or answer),
        cure=CURE,
    )
    return own


def is_container() -> bool:
    """Whether this process is in a container of Docker, Podman or Kubernetes."""
    return "KUBERNETES_SERVICE_HOST" in os.environ or any(
        os.path.exists(mark) for mark in ("/.dockerenv", "/run/.containerenv")
    )


def check_ports(
    settings: Settings, names: NameService = socket, in_container: Callable[[], bool] = is_container
) -> None:
    """Log the advertised ports of this machine at which the broker does not listen: another broker may."""
    for told, at in mistold(settings.advertised_listeners, settings.listeners, names.gethostname()):
        address = host_port(told.host, told.port)
        if in_container() and not is_loopback(at.host):
            # As `docker run -p 29092:9092` means it. Nothing leads to a listener on the container's own loopback.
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
    """As Java's getCanonicalHostName(): the name of the first address, where it leads back there; else the address."""
    addresses = _addresses(own, names)
    address = next((each for each in addresses if ":" not in each), addresses[0])  # Java takes IPv4 first
    try:
        name, _ = names.getnameinfo((address, 0), socket.NI_NAMEREQD)
        return name if address in _addresses(name, names) else address
    except socket.gaierror:
        return address


def _addresses(host: str, names: NameService) -> list[str]:
    return [str(found[4][0]) for found in names.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
