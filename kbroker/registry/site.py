"""`Site`: the address of a registry, and the rules for exposing it. Imports no web library."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

from kbroker.client.errors import ClientError
from kbroker.web.listening import LOOPBACK, is_loopback, origin_of

DEFAULT_PORT = 8081
DEFAULT_TOPIC = "_schemas"


@dataclass(frozen=True, slots=True)
class Site:
    """The way in which clients reach a registry. ClientError refuses one that would expose it by accident."""

    host: str = LOOPBACK
    host_names: tuple[str, ...] = ()  # in lower case
    behind_proxy: bool = False
    certificate: Path | None = None
    key: Path | None = None
    insecure: bool = False
    audit_log: str | None = None  # None: stderr if the registry is shared, else off
    requires_login: bool = False  # even on loopback

    def __post_init__(self) -> None:
        if self.key is not None and self.certificate is None:
            raise ClientError("--https-key needs --https-cert FILE")
        if self.is_shared and self.has_logins and not (self.certificate or self.behind_proxy):
            raise ClientError(
                "on a non-loopback address, users must log in and passwords need TLS. Pass --https-cert "
                "FILE, or --behind-proxy if a proxy in front of the registry terminates TLS. To let anyone "
                "read and change all schemas, pass --insecure"
            )

    @property
    def is_shared(self) -> bool:
        """Whether other machines may reach the registry."""
        return self.behind_proxy or not is_loopback(self.host)

    @property
    def has_logins(self) -> bool:
        """Whether a request needs a user of the brokers."""
        return self.requires_login or (self.is_shared and not self.insecure)

    def answers_to(self, name: str) -> bool:
        """Tell whether a Host header may have this name. A shared registry has names that it cannot know."""
        if name == "localhost" or name in self.host_names or (self.is_shared and not self.host_names):
            return True
        try:
            ip_address(name)  # DNS rebinding needs a name
        except ValueError:
            return False
        return True

    def url(self, port: int) -> str:
        """Return the address of a registry that listens on `port`."""
        return origin_of(self.host, port, is_https=self.certificate is not None)
