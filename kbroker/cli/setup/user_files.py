"""`UserFiles`: the client files that `kbroker user create --client-files` writes for a user.

The files reuse the addresses and trusted certificates of the administrator's connection, but never its password or key.
The certificates are copied into a separate PEM file, because only Java reads a JKS truststore. There are three steps:

1. Before the user is created, the constructor checks that the files can be generated. No file is overwritten, but an
   existing file with identical content is accepted, so that the command can be repeated.
2. `check_login` logs in with the settings that the files will contain.
3. `write` creates the missing files.
"""

from __future__ import annotations

import asyncio
import os
from dataclasses import replace
from pathlib import Path

from kbroker.cli.common import Failure
from kbroker.cli.connecting.client_settings import PEM
from kbroker.cli.setup import files
from kbroker.cli.terminal.output import printable
from kbroker.client.cluster import Cluster
from kbroker.client.errors import Cause, ClientError
from kbroker.client.sasl import Credentials
from kbroker.client.settings import ClientSettings
from kbroker.config.client_files import ClientAccess, Login, client_texts
from kbroker.security.stores import read_truststore

CA_FILE = "ca.pem"
# kcat reads each configuration line into a 512-byte buffer, and parses the rest of a longer line as another option.
KCAT_LINE_BYTES_MAX = 510
# The delays between retries of a rejected login. A broker may learn of a new user slightly later than the controller.
LOGIN_PAUSES_SECONDS = (0.2, 1.0, 3.0)


class UserFiles:
    """The client configuration files of one user, all in one directory."""

    def __init__(self, folder: Path, administrator: ClientSettings, login: Login) -> None:
        self._folder = Path(os.path.abspath(folder))
        if administrator.sasl is None:
            raise Failure(
                "--client-files requires a SASL connection, because it copies this connection's addresses "
                "into the user's files. Connect to the listener that the user will use"
            )
        for text in (login.user, str(self._folder)):
            if not text.isprintable() or text != text.strip():
                raise Failure(
                    f"kcat.conf cannot contain {text!r}. Remove control characters and leading or "
                    "trailing spaces"
                )
        trusted = _trusted_certificates(administrator)
        self._settings = replace(
            administrator,
            sasl=Credentials(login.mechanism, login.user, login.password),
            ssl_options={"ssl.truststore.type": PEM, "ssl.truststore.certificates": trusted},
            check_certificate=True,
        )
        access = ClientAccess(
            [str(address) for address in administrator.bootstrap],
            login,
            tls=administrator.tls,
            ca_file=str(self._folder / CA_FILE) if trusted else "",
            check_host=administrator.check_host,
        )
        self._texts = client_texts(access) | ({CA_FILE: trusted} if trusted else {})
        for line in self._texts["kcat.conf"].splitlines():
            if len(line.encode()) > KCAT_LINE_BYTES_MAX:
                option = line.partition("=")[0]
                raise Failure(
                    f"kcat.conf cannot contain a line longer than {KCAT_LINE_BYTES_MAX} bytes. Shorten "
                    f"{option}"
                )
        for name, text in self._texts.items():
            if os.path.lexists(folder / name) and files.read(folder / name) != text.encode():
                raise Failure(
                    printable(
                        f"{folder / name} already exists, so nothing was changed. Choose another directory"
                    )
                )

    async def check_login(self, *, is_new_user: bool) -> None:
        """Log in as the user. Raises ClientError if a client with these files could not log in."""
        settings, pauses = self._settings, list(LOGIN_PAUSES_SECONDS if is_new_user else ())
        while True:
            try:
                async with Cluster(settings.bootstrap, settings.context(), sasl=settings.sasl):
                    return
            except ClientError as error:
                if error.cause is not Cause.PASSWORD_REFUSED or not pauses:
                    raise
            await asyncio.sleep(pauses.pop(0))

    def write(self) -> list[Path]:
        """Create the missing files and a .gitignore for them. Return the paths of the clients' files."""
        ignored = "".join(f"/{name}\n" for name in self._texts)
        for name, text in ({".gitignore": ignored} | self._texts).items():
            if not os.path.lexists(self._folder / name):
                files.create(self._folder / name, text.encode(), files.PRIVATE)
        return [self._folder / name for name in self._texts]


def _trusted_certificates(settings: ClientSettings) -> str:
    """Return the truststore's certificates as PEM, or an empty string if TLS is off or the system's CAs are used."""
    # Building the context also reports an invalid truststore, using the option names that the user typed.
    if settings.context() is None:
        return ""
    truststore = read_truststore(settings.tls_options())
    return "".join(truststore.certificates) if truststore else ""
