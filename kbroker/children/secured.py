"""The certificates, password and options of secured brokers on loopback, for `dev --secure` and `kbroker.testing`.

`Secrets` owns a private directory with the layout of `kbroker.security.preset`. It creates only what is missing, so
a second start keeps the certificates and the password, and an added broker gets a certificate from the same CA.
Each file appears atomically, so an interrupted start can be repeated.

A cluster keeps its secrets in `secure/` in its data directory. A marker file next to `secure/` records that the data must
not be served without security. The marker is outside `secure/`, so that deleting the secrets does not leave the data
unprotected.

Tests may freeze the time and mock `open` and `os`, but the broker processes see the real clock and file system. This
module therefore uses `posix` directly, and dates the certificates by the file system's clock.
"""

from __future__ import annotations

import posix
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from kbroker.children.secured_marker import MARKER_FILE, is_secured
from kbroker.errors import StartError
from kbroker.security import preset

if TYPE_CHECKING:
    from kbroker.config.client_files import ClientAccess

SECRETS_FOLDER = "secure"
PEER_LISTENER = "BROKER"
_CA_KEY_FILE = f"{preset.CERTS}/ca.key"
# List options that a user may extend, with their separators. The user's values are appended to the preset values.
_EXTENDABLE = {"super.users": ";", "sasl.enabled.mechanisms": ","}


def conflicting_option(names: Iterable[str]) -> str | None:
    """Return the first of these options that would replace a part of the security setup."""
    fixed = Secrets("").broker_options(0, "client", "peer", {}).keys() - _EXTENDABLE.keys()
    return next((name for name in names if name in fixed), None)


class Secrets:
    """The directory with the CA, the brokers' keystores and the administrator's password."""

    def __init__(self, folder: str) -> None:
        self.folder = folder  # an absolute path

    @classmethod
    def of_cluster(cls, data_dir: str) -> Secrets:
        """Mark an existing data directory as secured, and return its secrets."""
        folder = f"{data_dir}/{SECRETS_FOLDER}"
        if not is_secured(data_dir):
            if _exists(folder):
                raise StartError(
                    f"{folder} already exists, and does not belong to a secured cluster. "
                    "Move it away, or use another data directory."
                )
            _write(f"{data_dir}/{MARKER_FILE}", b"While this file exists, the cluster only starts secured.\n")
        return cls(folder)

    def prepare(self, node_ids: Iterable[int]) -> None:
        """Create the password, the CA and the keystores of these brokers, unless they exist."""
        for folder in (self.folder, self.path(preset.CERTS)):
            with suppress(FileExistsError):
                posix.mkdir(folder, 0o700)
        if not _exists(self.path(preset.USERS_FILE)):
            password = posix.urandom(preset.PASSWORD_BYTES).hex()
            self.write({".gitignore": "*\n", preset.USERS_FILE: f"{preset.ADMIN}={password}\n"})
        has_ca = _exists(self.path(preset.CA_FILE))
        missing = [
            each for each in node_ids if not (has_ca and _exists(self.path(preset.keystore_file(each))))
        ]
        if missing:
            with _real_datetime_class():
                self._issue(missing, has_ca=has_ca)

    def path(self, name: str) -> str:
        """Return the absolute path of a file in the directory."""
        return f"{self.folder}/{name}"

    def write(self, texts: Mapping[str, str]) -> None:
        """Create or replace files with mode 0600. `texts` maps each file name to its content."""
        for name, text in texts.items():
            _write(self.path(name), text.encode())

    def broker_options(
        self, node_id: int, client_address: str, peer_address: str | None, given: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the options that secure a broker, to be applied on top of the user's `given` options."""
        options = {
            "listeners": f"CLIENT://{client_address}",
            "listener.security.protocol.map": "CLIENT:SASL_SSL",
            **preset.tls_options(self.folder, node_id, has_peers=peer_address is not None),
            **preset.sasl_options(self.folder),
            **preset.ACL_OPTIONS,
        }
        if peer_address is not None:
            options["listeners"] += f",{PEER_LISTENER}://{peer_address}"
            options["listener.security.protocol.map"] += f",{PEER_LISTENER}:SSL"
            options["inter.broker.listener.name"] = PEER_LISTENER
        for name, separator in _EXTENDABLE.items():
            if value := given.get(name):
                added = value.split(separator) if isinstance(value, str) else value
                options[name] = separator.join(dict.fromkeys([options[name], *added]))
        return options

    def access(self, servers: Sequence[str]) -> ClientAccess:
        """Return the settings that a client needs to connect to `servers` as the administrator."""
        from kbroker.config.client_files import ClientAccess, Login

        path = self.path(preset.USERS_FILE)
        for line in _read(path).decode(errors="replace").splitlines():
            user, _, password = (part.strip() for part in line.partition("="))
            if user == preset.ADMIN and password:
                login = Login(preset.MECHANISM, user, password)
                return ClientAccess(servers, login, tls=True, ca_file=self.path(preset.CA_FILE))
        raise StartError(f"{path} has no password for {preset.ADMIN}. Delete the file to get a new password.")

    def _issue(self, node_ids: Sequence[int], *, has_ca: bool) -> None:
        from datetime import UTC, datetime

        from cryptography import x509
        from cryptography.hazmat.primitives.serialization import load_pem_private_key

        from kbroker.security.authority import AUTHORITY_DAYS, Authority, Identity, new_authority

        posix.utime(self.folder)
        now = datetime.fromtimestamp(posix.stat(self.folder).st_mtime, UTC)
        if has_ca:
            try:
                key: Any = load_pem_private_key(_read(self.path(_CA_KEY_FILE)), password=None)
                certificate = x509.load_pem_x509_certificate(_read(self.path(preset.CA_FILE)))
            except (FileNotFoundError, TypeError, ValueError):
                raise StartError(
                    f"The CA in {self.path(preset.CERTS)} is incomplete or damaged. "
                    "Delete that directory to get new certificates."
                ) from None
            authority = Authority(Identity(key, certificate))
        else:
            authority = new_authority(now=now)
        for node_id in node_ids:
            # Nobody renews the certificates of a development cluster, so they last as long as the CA.
            identity = authority.issue_broker(
                preset.LOOPBACK_NAMES, now=now, node_id=node_id, days=AUTHORITY_DAYS
            )
            _write(self.path(preset.keystore_file(node_id)), identity.pem())
        if not has_ca:
            _write(self.path(_CA_KEY_FILE), authority.identity.key_pem())
            _write(self.path(preset.CA_FILE), authority.pem())  # last, because it marks the CA as complete


@contextmanager
def _real_datetime_class() -> Iterator[None]:
    """Restore the real `datetime` class during the block, in case freezegun has replaced it with a subclass.

    `cryptography` remembers the `datetime` class that it sees first, and would reject real dates for the rest of the
    process.
    """
    import datetime

    current = datetime.datetime
    vars(datetime)["datetime"] = next(each for each in current.__mro__ if each.__module__ == "datetime")
    try:
        yield
    finally:
        vars(datetime)["datetime"] = current


def _exists(path: str) -> bool:
    return posix.access(path, posix.F_OK)


def _read(path: str) -> bytes:
    descriptor = posix.open(path, posix.O_RDONLY)
    try:
        return posix.read(descriptor, posix.fstat(descriptor).st_size)
    finally:
        posix.close(descriptor)


def _write(path: str, content: bytes) -> None:
    temporary = f"{path}.{posix.urandom(4).hex()}.tmp"
    descriptor = posix.open(temporary, posix.O_WRONLY | posix.O_CREAT | posix.O_EXCL, 0o600)
    try:
        while content:
            content = content[posix.write(descriptor, content) :]
        posix.replace(temporary, path)
    finally:
        posix.close(descriptor)
        with suppress(FileNotFoundError):
            posix.unlink(temporary)
