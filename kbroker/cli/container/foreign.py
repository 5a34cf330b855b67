"""Finds the environment variables that the image does not read, and that are dangerous to ignore.

A security setting, whether it is misspelled or has the prefix of Bitnami's image, always prevents startup. For another
image's variables about keeping records, this module only provides the messages, because existing data must still open.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping
from difflib import get_close_matches

from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.environment import BITNAMI_PREFIX, FILE, PREFIX, option_name
from kbroker.config.protections import RESTRICTIONS, restricts
from kbroker.errors import StartError

_OF_LISTENERS = ("listeners", "advertised.listeners", "listener.security.protocol.map")
# The difflib similarity above which a name counts as a misspelled option: about one or two wrong letters.
_ALIKE = 0.92
# The options that decide how long records and committed offsets are kept.
_OF_RETENTION = (
    "log.retention.ms",
    "log.retention.minutes",
    "log.retention.hours",
    "log.retention.bytes",
    "log.cleanup.policy",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.min.compaction.lag.ms",
    "offsets.retention.minutes",
)
# The variables for the data directory in Bitnami's and Debezium's images.
_OF_DIRECTORY = ("KAFKA_CFG_LOG_DIRS", "KAFKA_CFG_LOG_DIR", "KAFKA_DATA")
# Debezium's and wurstmeister's images create the topics in these lists of NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY].
_OF_TOPICS = ("CREATE_TOPICS", "KAFKA_CREATE_TOPICS")
_COMPACTED = re.compile(r":\d+:(delete,)?compact")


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
            raise StartError(
                f"{variable} looks like a security setting, but this image does not read it. Rename it to "
                f"{_variable(meant)}"
            )


def lost_storage_settings(
    environment: Mapping[str, str], options: Mapping[str, str], log_dir: str
) -> list[str]:
    """Return a message for each variable with which another image would keep records differently or elsewhere."""
    messages = []
    for name in _OF_RETENTION:
        variable = _variable(name, BITNAMI_PREFIX)
        in_effect = options.get(name, BROKER_OPTIONS[name].default_text or "").strip()
        if environment.get(variable, "").strip() not in ("", in_effect):
            messages.append(
                f"this image ignores {variable}, so data would not be kept as that variable says. Rename it to "
                f"{_variable(name)}"
            )
    for variable in _OF_DIRECTORY:
        path = environment.get(variable, "").strip()
        if path and posixpath.normpath(path) != posixpath.normpath(log_dir):
            messages.append(
                f"this image ignores {variable}, and keeps the data in {log_dir}. Remove the variable, and mount "
                f"your volume at {log_dir}. The variable for another directory is KAFKA_LOG_DIRS"
            )
    return messages + [
        f"this image ignores {variable}, so the compacted topics in it would lose their old records. Remove the "
        "variable, and list the topics in a file for KBROKER_APPLY (docs/apply.md#container-image)"
        for variable in _OF_TOPICS
        if _COMPACTED.search(environment.get(variable, ""))
    ]


def _variable(option: str, prefix: str = PREFIX) -> str:
    return prefix + option.upper().replace(".", "_")


def _has_secured_listener(value: str) -> bool:
    """Return whether a listener list or a protocol map requests TLS or SASL.

    Entries such as SSL:SSL do not count, because most protocol maps include them even if no listener uses them.
    """
    for entry in value.upper().split(","):
        name, _, rest = (part.strip() for part in entry.partition(":"))
        if name != rest and re.search("SSL|SASL", name if rest.startswith("//") else rest):
            return True
    return False
