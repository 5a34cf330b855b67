"""Resolves client options that are stored outside the properties file, in a config provider or a JAAS file."""

from __future__ import annotations

import re
from collections.abc import Mapping

from kbroker.client.errors import ClientError
from kbroker.errors import StartError

PROVIDERS = "config.providers"
JAAS_PROPERTY, JAAS_SECTION = "java.security.auth.login.config", "KafkaClient"


class Unresolved(ClientError):
    """A config provider's placeholder could not be resolved, for example because its variable or file is missing."""


def resolved(
    properties: Mapping[str, str], prefixes: tuple[str, ...], environment: Mapping[str, str]
) -> dict[str, str]:
    """Return the options that begin with one of the prefixes, with their placeholders replaced.

    Pass only the prefixes that are needed, so that a missing secret in an unused option causes no error.
    """
    options = {name: value for name, value in properties.items() if name.startswith(prefixes)}
    for name in [name for name, value in options.items() if "${" in value]:
        from kbroker.config.providers import resolve

        _check_providers_are_declared(name, properties)
        try:
            options[name] = resolve(name, properties, environment).strip()  # Kafka trims each value
        except StartError as error:
            raise Unresolved(str(error)) from None
    return options


def _check_providers_are_declared(option: str, properties: Mapping[str, str]) -> None:
    """Reject a placeholder of an undeclared config provider, which would otherwise be used as literal text.

    Only well-known or configured provider names are rejected, because a password may contain ${...} by chance.
    """
    declared = [name.strip() for name in properties.get(PROVIDERS, "").split(",")]
    for name, end in re.findall(r"\$\{([\w.-]+):[^}]+(\}?)", properties[option]):
        is_meant = name in ("env", "file", "dir", "directory") or f"{PROVIDERS}.{name}.class" in properties
        if end and is_meant and name not in declared:
            raise ClientError(
                f"{option} has a placeholder for the config provider {name}, which is not declared. Add "
                f"{name} to {PROVIDERS}, and set its class in {PROVIDERS}.{name}.class"
            )


def jaas_line(mechanism: str, environment: Mapping[str, str]) -> str:
    """Return the KafkaClient entry of the JAAS file in KAFKA_OPTS as a sasl.jaas.config value, or "" without a file."""
    from kbroker.config import jaas
    from kbroker.config.login_modules import LOGIN_MODULES, OAUTHBEARER
    from kbroker.config.text import read_text

    system = jaas.system_properties(environment)
    path = system.get(JAAS_PROPERTY, "").removeprefix("=").strip("\"'").removeprefix("file:")
    if not path:
        return ""
    try:
        modules = jaas.parse_file(read_text(path)).get(JAAS_SECTION)
        # OAUTHBEARER can read its token from a file, which needs no JAAS entry.
        if not modules and mechanism == OAUTHBEARER:
            return ""
        if not modules:
            raise ValueError(f"the file has no {JAAS_SECTION} section. Add one, or set sasl.jaas.config")
        module = next((each for each in modules if each.name == LOGIN_MODULES.get(mechanism)), modules[0])
        return jaas.line_of(module.name, jaas.expanded(module, system))
    except StartError as error:
        raise ClientError(f"-D{JAAS_PROPERTY}: {error}") from None
    except ValueError as error:
        raise ClientError(f"-D{JAAS_PROPERTY}: {path}: {error}") from None
