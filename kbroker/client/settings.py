"""`ClientSettings`: the addresses, TLS options and credentials with which a client connects to a cluster."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from kbroker.client.connection import CLIENT_ID, Address
from kbroker.client.errors import ClientError

if TYPE_CHECKING:
    from kbroker.client.sasl import Credentials
    from kbroker.config.tls import TlsOptions
    from kbroker.security.certificates import Validity


@dataclass(frozen=True, slots=True)
class ClientSettings:
    """Bootstrap servers of a cluster, with the client id and TLS options for connecting to it."""

    bootstrap: tuple[Address, ...]
    client_id: str = CLIENT_ID
    tls: bool = False
    check_host: bool = True
    ssl_options: Mapping[str, str] = field(
        default_factory=dict, repr=False
    )  # by Kafka's names; there may be a password
    # Names in sentences about the options -> what the user typed in their place.
    typed: Mapping[str, str] = field(default_factory=dict)
    notice: str = ""  # what the user may not expect of the addresses
    sasl: Credentials | None = None

    def context(self) -> ssl.SSLContext | None:
        """The TLS context, or None for plain text. ClientError where the files do not make one."""
        if not self.tls:
            return None
        from kbroker.errors import StartError
        from kbroker.security.tls import build_client_context

        try:
            return build_client_context(self.tls_options(), check_host=self.check_host)
        except StartError as error:
            sentence = str(error)
            for name, typed in self.typed.items():
                sentence = sentence.replace(name, typed)
            raise ClientError(sentence) from None

    def own_certificate(self) -> Validity | None:
        """From when to when our own is valid; None where there is none."""
        from kbroker.security.certificates import validity_of

        return validity_of(self.tls_options())

    def tls_options(self) -> TlsOptions:
        """Kafka's options as a listener has them too."""
        from kbroker.config.tls import TlsOptions

        get = self.ssl_options.get
        protocols = get("ssl.enabled.protocols", "TLSv1.2,TLSv1.3")
        return TlsOptions(
            client_auth="none",
            enabled_protocols=tuple(word.strip() for word in protocols.split(",") if word.strip()),
            cipher_suites=tuple(word for word in get("ssl.cipher.suites", "").split(",") if word),
            keystore_type=get("ssl.keystore.type", "JKS"),
            keystore_location=get("ssl.keystore.location"),
            truststore_type=get("ssl.truststore.type", "JKS"),
            truststore_location=get("ssl.truststore.location"),
            truststore_certificates=get("ssl.truststore.certificates"),
            keystore_password=get("ssl.keystore.password"),
            keystore_key=get("ssl.keystore.key"),
            keystore_certificate_chain=get("ssl.keystore.certificate.chain"),
            key_password=get("ssl.key.password"),
            truststore_password=get("ssl.truststore.password"),
        )
