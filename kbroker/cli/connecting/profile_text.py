"""Builds a profile's content, converting connection flags to client properties that work from any directory."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kbroker.cli.connecting.client_settings import BOOTSTRAP, LIBRDKAFKA_BOOTSTRAP, PEM
from kbroker.client.errors import ClientError
from kbroker.client.options import VERIFICATION
from kbroker.config import jaas
from kbroker.config.login_modules import LOGIN_MODULES, OAUTHBEARER
from kbroker.config.properties import STRAY

_PACKAGES = {"PlainLoginModule": "plain", "ScramLoginModule": "scram"}
# The options whose values may be displayed. All other values are hidden, because any of them could be a secret.
_SHOWN = re.compile(
    r"bootstrap\.servers|security\.protocol|client\.id|sasl\.(mechanisms?|username)|config\.providers.*|kbroker\..*"
    r"|.*\.(location|type|algorithm|source|url|verification)"
)


def with_flags(properties: Mapping[str, str], flags: Mapping[str, Any]) -> dict[str, str]:
    """Return the `properties` overridden by the address, TLS and SASL `flags`, with all paths made absolute."""
    options = {name: value for name, value in properties.items() if not name.startswith(STRAY)}
    of_librdkafka = options.pop(LIBRDKAFKA_BOOTSTRAP, "")
    servers = options.pop(BOOTSTRAP, of_librdkafka)
    options = {BOOTSTRAP: servers if flags["bootstrap"] is None else flags["bootstrap"], **options}
    if not options[BOOTSTRAP].strip():
        raise ClientError(
            f"a profile needs bootstrap servers. Pass -b HOST:PORT, or a file that sets {BOOTSTRAP}"
        )
    protocol = options.get("security.protocol", "").strip().upper()
    has_tls = any(flags[name] for name in ("tls", "ca", "cert", "key"))
    has_sasl = flags["sasl_user"] is not None or flags["sasl_mechanism"]
    if has_tls or has_sasl:
        transport = "SSL" if has_tls or protocol.endswith("SSL") else "PLAINTEXT"
        options["security.protocol"] = (
            f"SASL_{transport}" if has_sasl or protocol.startswith("SASL") else transport
        )
    if flags["ca"]:
        options = _without(options, "ssl.truststore.", "ssl.ca.", VERIFICATION)
        options |= {"ssl.truststore.type": PEM, "ssl.truststore.location": str(flags["ca"])}
    if flags["cert"] or flags["key"]:
        options = _without(options, "ssl.keystore.", "ssl.certificate.", "ssl.key.location", "ssl.key.pem")
        pair = {"ssl.certificate.location": flags["cert"], "ssl.key.location": flags["key"]}
        options |= {name: str(path) for name, path in pair.items() if path}
    if flags["sasl_mechanism"]:
        options = _without(options, "sasl.mechanism") | {"sasl.mechanism": flags["sasl_mechanism"].upper()}
    if flags["sasl_user"] is not None:
        options = _without(options, "sasl.jaas.config", "sasl.password") | {
            "sasl.username": flags["sasl_user"]
        }
    return {name: _absolute(name, value, options) for name, value in options.items()}


def with_login(options: Mapping[str, str], mechanism: str, user: str, password: str) -> dict[str, str]:
    """Return the options with the login in sasl.jaas.config, which unlike sasl.password keeps surrounding spaces."""
    assert mechanism != OAUTHBEARER
    module = LOGIN_MODULES[mechanism]
    name = f"org.apache.kafka.common.security.{_PACKAGES[module]}.{module}"
    line = jaas.line_of(name, {"username": user, "password": password})
    return _without(options, "sasl.username", "sasl.mechanism") | {
        "sasl.mechanism": mechanism,
        "sasl.jaas.config": line,
    }


def without_secrets(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options for display, with every possible secret replaced by "[hidden]"."""
    return {
        name: _without_login_and_query(value) if _SHOWN.fullmatch(name) else "[hidden]"
        for name, value in options.items()
    }


def _without_login_and_query(url: str) -> str:
    # The capturing group matches the host and path of a URL that has no user name or password. That text is kept, and is
    # matched only so that the search does not restart inside it.
    return re.sub(
        r"(?<=://)(?:.*@|([^?\n]*))|^[^/]*@|\?.*",
        lambda found: "[hidden]" if found[1] is None else found[1],
        url,
    )


def _without(options: Mapping[str, str], *prefixes: str) -> dict[str, str]:
    return {name: value for name, value in options.items() if not name.startswith(prefixes)}


def _absolute(name: str, value: str, options: Mapping[str, str]) -> str:
    """Return a value whose paths do not depend on the working directory."""

    def of_provider(found: re.Match[str]) -> str:
        is_path = options.get(f"config.providers.{found[1]}.class", "").endswith(
            ("FileConfigProvider", "DirectoryConfigProvider")
        )
        return f"${{{found[1]}:{os.path.abspath(found[2])}:" if is_path else found[0]

    if name.endswith(".location") and value not in ("", "probe") and not value.startswith("${"):
        return str(Path(value).absolute())
    return re.sub(r"\$\{([^}:]{1,255}):([^}:]+):", of_provider, value)
