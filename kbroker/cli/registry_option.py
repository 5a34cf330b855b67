"""`--schema-registry`: the option of each subcommand that uses a registry, and the client that it describes."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from kbroker.client.schemas.registry import Registry
    from kbroker.client.schemas.settings import RegistrySettings
    from kbroker.client.settings import ClientSettings

FLAG, VARIABLE = "--schema-registry", "KBROKER_SCHEMA_REGISTRY"
LOGIN_VARIABLE = "KBROKER_SCHEMA_REGISTRY_LOGIN"


def registry_option(help: str) -> Callable[[Any], Any]:
    """Return the option, whose argument is `schema_registry`."""
    return click.option(
        FLAG,
        metavar="URL",
        is_eager=True,
        help=f"{help} [env: {VARIABLE}]. Its login is USER:PASSWORD or SASL_INHERIT in ${LOGIN_VARIABLE}.",
    )


def is_typed() -> bool:
    """Tell whether the running command has the flag."""
    return click.get_current_context().params.get("schema_registry") is not None


def settings_of(reach: ClientSettings, flag: str | None) -> RegistrySettings | None:
    """Return the registry of the flag, else of the variable, else of the properties; None without all three."""
    url = (os.environ.get(VARIABLE) or None) if flag is None else flag
    if url is None and not reach.registry_options:
        return None
    from kbroker.client.schemas.settings import registry_settings

    by = VARIABLE if flag is None else FLAG
    return registry_settings(reach, url, by=by, user_info=os.environ.get(LOGIN_VARIABLE, ""))


def registry_of(reach: ClientSettings, flag: str | None) -> Registry | None:
    """Return a client of the registry that is named, if one is."""
    settings = settings_of(reach, flag)
    if settings is None:
        return None
    from kbroker.client.schemas.registry import Registry

    return Registry(settings, reach.sasl)


def required_registry(reach: ClientSettings, flag: str | None) -> Registry:
    """Return a client of the registry that is named. A cluster on this machine goes with the usual port here."""
    from kbroker.client.errors import Cause, ClientError
    from kbroker.client.hosts import is_loopback

    registry = registry_of(reach, flag)
    if registry is None and all(is_loopback(address.host) for address in reach.bootstrap):
        registry = registry_of(reach, "localhost")
    if registry is None:
        raise ClientError("no schema registry is named for this cluster", Cause.REGISTRY_MISSING)
    return registry
