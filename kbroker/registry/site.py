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
    """The registry's address and security options. Raises ClientError if they would expose it by accident."""

    host: str = LOOPBACK
    host_names: tuple[str, ...] = ()  # in lower case
    behind_proxy: bool = False
    certificate: Path | None = None
    key: Path | None = None
    insecure: bool = False
    # None means stderr if other machines can reach the registry, and no audit log otherwise.
    audit_log: str | None = None
    requires_login: bool = False  # require a login even on a loopback address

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
        """Whether requests must authenticate with broker credentials."""
        return self.requires_login or (self.is_shared and not self.insecure)

    def accepts_host(self, name: str) -> bool:
        """Return whether to accept this name in a Host header.

        A shared registry without `host_names` accepts any name, because it cannot know its DNS names.
        """
        if name == "localhost" or name in self.host_names or (self.is_shared and not self.host_names):
            return True
        try:
            ip_address(name)  # an IP address is safe, because DNS rebinding needs a host name
        except ValueError:
            return False
        return True

    def url(self, port: int) -> str:
        """Return the address of a registry that listens on `port`."""
        return origin_of(self.host, port, is_https=self.certificate is not None)
