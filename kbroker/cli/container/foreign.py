"""Rejects environment variables that look like security settings but would be ignored.

These are misspelled variables and the variables of Bitnami's Kafka image.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from difflib import get_close_matches

from kbroker.config.environment import BITNAMI_PREFIX, FILE, PREFIX, option_name
from kbroker.config.protections import RESTRICTIONS, restricts
from kbroker.errors import StartError

_OF_LISTENERS = ("listeners", "advertised.listeners", "listener.security.protocol.map")
# The difflib similarity above which a name counts as a misspelled option: about one or two wrong letters.
_ALIKE = 0.92


def refuse_dropped_protection(variable: str, value: str, options: Mapping[str, str]) -> None:
    """Raise StartError if ignoring `variable` would drop a security setting. `options` are the options in effect."""
    name = option_name(variable.replace(BITNAMI_PREFIX, PREFIX).removesuffix(FILE))
    if variable == "KAFKA_TLS_CLIENT_AUTH":
        name = "ssl.client.auth"
    if name.startswith("listener.name."):
        if restricts(name, value) and name not in options:
            raise StartError(
                f"{variable} looks like a security setting, but matches no option. Start its name with "
                "KAFKA_LISTENER_NAME_, and write __ for _ and ___ for -, as in "
                "KAFKA_LISTENER_NAME_SASL__SSL_SCRAM___SHA___512_SASL_JAAS_CONFIG"
            )
        return
    for meant in get_close_matches(name, RESTRICTIONS + _OF_LISTENERS, 1, _ALIKE):
        is_given = options.get(meant, "").strip() == value.strip()
        if not is_given and (
            _has_secured_listener(value) if meant in _OF_LISTENERS else restricts(meant, value)
        ):
            right = PREFIX + meant.upper().replace(".", "_")
            raise StartError(
                f"{variable} looks like a security setting, but this image does not read it. Rename it to {right}"
            )


def _has_secured_listener(value: str) -> bool:
    """Return whether a listener list or a protocol map requests TLS or SASL.

    Entries such as SSL:SSL do not count, because most protocol maps include them even if no listener uses them.
    """
    for entry in value.upper().split(","):
        name, _, rest = (part.strip() for part in entry.partition(":"))
        if name != rest and re.search("SSL|SASL", name if rest.startswith("//") else rest):
            return True
    return False
