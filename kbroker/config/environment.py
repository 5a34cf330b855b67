"""Options of a broker in environment variables, named as in Apache Kafka's container image. Opens no file itself."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from kbroker.config import lookup
from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.properties import parse_properties
from kbroker.errors import StartError

PREFIX = "KAFKA_"
# The prefix of options in Bitnami's Kafka image. Such variables do not configure the broker.
BITNAMI_PREFIX = "KAFKA_CFG_"
# A variable with this suffix holds the path of a file with the value, which is how containers receive secrets.
FILE = "_FILE"

# In Kafka's image, these variables configure the JVM and its logging. They are not broker options.
_JVM_VARIABLES = """
GC_LOG_OPTS HEAP_OPTS JMX_HOSTNAME JMX_OPTS JMX_PORT JVM_PERFORMANCE_OPTS LOG4J_LOGGERS LOG4J_OPTS LOG4J_ROOT_LOGLEVEL OPTS
TOOLS_LOG4J_LOGLEVEL VERSION
"""
NO_OPTIONS = frozenset(PREFIX + name for name in _JVM_VARIABLES.split())

# A line end that no backslash escapes. After a backslash the line continues, as in a properties file.
_LINE_END = re.compile(r"(?<!\\)((?:\\\\)*)\r?\n")


@dataclass(frozen=True, slots=True)
class FromEnvironment:
    """The broker options found in environment variables, and the `KAFKA_` variables that match no option."""

    options: dict[str, str] = field(default_factory=dict)
    # Variable name -> the unknown option name that it translates to.
    unknown: dict[str, str] = field(default_factory=dict)
    # The variables that name neither a Kafka nor a kbroker option, including those that look like a plug-in's option.
    foreign: list[str] = field(default_factory=list)


def option_name(variable: str) -> str:
    """Convert a variable name to an option name, such as KAFKA_LOG_RETENTION_MS to log.retention.ms.

    `__` becomes an underscore, and `___` becomes a dash.
    """
    name = variable.removeprefix(PREFIX).lower()
    return name.replace("_", ".").replace("...", "-").replace("..", "_")


def from_environment(environment: Mapping[str, str], read: Callable[[str], str]) -> FromEnvironment:
    """Return the broker options in `environment`.

    `read` returns the text of the file in a `_FILE` variable, or raises StartError.
    """
    found = FromEnvironment()
    by: dict[str, str] = {}  # option name -> the variable that sets it
    for variable, text in environment.items():
        if not variable.startswith(PREFIX) or variable in NO_OPTIONS:
            continue
        if variable == "KAFKA_PORT" and text.startswith("tcp://"):
            # Skip KAFKA_PORT=tcp://..., which Kubernetes sets in pods when a Service is named "kafka".
            continue
        name = option_name(variable)
        secret = option_name(variable.removesuffix(FILE))
        if variable.endswith(FILE) and not _is_broker_option(name) and _is_broker_option(secret):
            name, value = secret, read(text).rstrip("\r\n")
        elif _is_broker_option(name) or lookup.find(name):
            value = _value(variable, text)
            if not _is_broker_option(name):
                found.foreign.append(variable)
        else:
            found.unknown[variable] = name
            found.foreign.append(variable)
            continue
        if name in by:
            raise StartError(f"{by[name]} and {variable} both set {name}. Remove one of them")
        by[name] = variable
        found.options[name] = value
    return found


def bitnami_options(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the Kafka options that `environment` would set in Bitnami's image."""
    return {
        option_name(variable.removeprefix(BITNAMI_PREFIX)): text.strip()
        for variable, text in environment.items()
        if variable.startswith(BITNAMI_PREFIX) and not variable.startswith(f"{BITNAMI_PREFIX}KBROKER_")
    }


def _is_broker_option(name: str) -> bool:
    """Whether Kafka or kbroker has this option, as opposed to a plug-in."""
    row = BROKER_OPTIONS.get(name) or lookup.find(name)
    return row is not None and not row.of_plugin


def _value(variable: str, text: str) -> str:
    """Resolve backslash escapes in a variable's value, because Kafka's image writes the value into a properties file.

    Line breaks are kept, although they would end the value in that file, because a certificate has several lines.
    """
    if "\\" not in text:
        return text.strip()
    line = "value=" + _LINE_END.sub(r"\1\\n", text.strip())
    return parse_properties(line.encode("utf-8", "surrogateescape"), variable)["value"]
