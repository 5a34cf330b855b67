"""Converts config names and values to Kafka's format."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

NOT_RUNNING = "the broker is not running: start it, or use it in a with block"
CLIENT_ID = "kbroker.testing"  # of the requests that the test brokers' own methods send


def broker_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with dotted names. Raises ValueError for `log.dirs` and `log.dir`."""
    named = {config_name(name): value for name, value in options.items()}
    for name in ("log.dirs", "log.dir"):
        if name in named:
            raise ValueError(f"{name} cannot be set here. Use data_dir={str(named[name])!r} instead.")
    return named


def config_name(name: str) -> str:
    """Replace the underscores in an option's name with dots, except within a listener name such as `sasl_ssl`."""
    parts = name.split(".", 3)
    if len(parts) == 4 and parts[:2] == ["listener", "name"]:
        return ".".join([*parts[:3], parts[3].replace("_", ".")])
    return name.replace("_", ".")


def config_text(value: Any) -> str:
    """Format a config value as Kafka does, for example `true`, `3` or `a,b`."""
    if isinstance(value, bool):
        return str(value).lower()
    return ",".join(map(str, value)) if isinstance(value, list | tuple | set | frozenset) else str(value)


def config_texts(config: Mapping[str, Any] | None) -> dict[str, str]:
    """Format each value of a topic's configs or a broker's options."""
    return {name: config_text(value) for name, value in (config or {}).items()}
