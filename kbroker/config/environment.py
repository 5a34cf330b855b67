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
FILE = "_FILE"  # behind a variable's name: the value is in that file, as container platforms hand out secrets

# For the Java process of Kafka's image and its log lines, not for the broker.
_JVM_VARIABLES = """
GC_LOG_OPTS HEAP_OPTS JMX_HOSTNAME JMX_OPTS JMX_PORT JVM_PERFORMANCE_OPTS LOG4J_LOGGERS LOG4J_OPTS LOG4J_ROOT_LOGLEVEL OPTS
TOOLS_LOG4J_LOGLEVEL VERSION
"""
NO_OPTIONS = frozenset(PREFIX + name for name in _JVM_VARIABLES.split())

# A line end that no backslash escapes. After a backslash the line continues, as in a properties file.
_LINE_END = re.compile(r"(?<!\\)((?:\\\\)*)\r?\n")


@dataclass(frozen=True, slots=True)
class FromEnvironment:
    """Options with their values, as variables give them, and variables that name no option."""

    options: dict[str, str] = field(default_factory=dict)
    unknown: dict[str, str] = field(default_factory=dict)  # the variable -> the option that it would be
    foreign: list[str] = field(default_factory=list)  # the unknown variables, and those taken for a plug-in's


def option_name(variable: str) -> str:
    """The option that a variable names: KAFKA_LOG_RETENTION_MS is log.retention.ms, `__` stands for _ and `___` for -."""
    name = variable.removeprefix(PREFIX).lower()
    return name.replace("_", ".").replace("...", "-").replace("..", "_")


def from_environment(environment: Mapping[str, str], read: Callable[[str], str]) -> FromEnvironment:
    """Find the options among the variables. `read` returns the text of a file; StartError where it cannot."""
    found = FromEnvironment()
    by: dict[str, str] = {}  # the variable that gives an option
    for variable, text in environment.items():
        if not variable.startswith(PREFIX) or variable in NO_OPTIONS:
            continue
        if variable == "KAFKA_PORT" and text.startswith("tcp://"):
            continue  # Kubernetes sets it in every pod where a Service is called kafka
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


def _is_broker_option(name: str) -> bool:
    """Whether Kafka or kbroker has this option, as opposed to a plug-in."""
    row = BROKER_OPTIONS.get(name) or lookup.find(name)
    return row is not None and not row.of_plugin


def _value(variable: str, text: str) -> str:
    """Resolve backslash escapes: Kafka's image writes the text into a properties file.

    Line ends are kept, although they would end the value in that file: a certificate has several lines.
    """
    if "\\" not in text:
        return text.strip()
    line = "value=" + _LINE_END.sub(r"\1\\n", text.strip())
    return parse_properties(line.encode("utf-8", "surrogateescape"), variable)["value"]
