"""The `--schema-registry` option, and a subcommand's registry client. `login_scope.py` selects its address and login."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.connecting.login_scope import (
    REGISTRY_FLAG,
    REGISTRY_LOGIN_VARIABLE,
    REGISTRY_VARIABLE,
    registry_for,
)

if TYPE_CHECKING:
    from kbroker.client.schemas.registry import Registry
    from kbroker.client.schemas.settings import RegistrySettings
    from kbroker.client.settings import ClientSettings


def registry_option(help: str) -> Callable[[Any], Any]:
    """Return the --schema-registry option, which passes its value as `schema_registry`."""
    return click.option(
        REGISTRY_FLAG,
        metavar="URL",
        is_eager=True,
        help=f"{help} [env: {REGISTRY_VARIABLE}]. To log in to the registry, set "
        f"${REGISTRY_LOGIN_VARIABLE} to USER:PASSWORD or SASL_INHERIT.",
    )


def is_typed() -> bool:
    """Return whether --schema-registry was passed on the command line."""
    return click.get_current_context().params.get("schema_registry") is not None


def registry_settings_of(client_settings: ClientSettings, flag: str | None) -> RegistrySettings | None:
    """Return the registry settings from the flag, the environment or the properties, in that order, or None."""
    return registry_for(client_settings, flag, os.environ)


def target_of(client_settings: ClientSettings, flag: str | None, settings: RegistrySettings) -> str:
    """Describe a registry for confirmation prompts and results, including the source of its address."""
    is_in_file = "schema.registry.url" in client_settings.registry_options
    if client_settings.profile and is_in_file:
        return f"schema registry {settings} (from profile {client_settings.profile})"
    if flag is None and os.environ.get(REGISTRY_VARIABLE) and not client_settings.is_profile_typed:
        return f"schema registry {settings} (from {REGISTRY_VARIABLE})"
    return f"schema registry {settings}"


def is_named_for_cluster(client_settings: ClientSettings, flag: str | None) -> bool:
    """Return whether the registry's URL came from --schema-registry, or from the same profile or file as the brokers."""
    if flag is not None:
        return True
    is_in_file = "schema.registry.url" in client_settings.registry_options
    return is_in_file and not client_settings.overridden


def registry_of(client_settings: ClientSettings, flag: str | None) -> Registry | None:
    """Return a client for the configured schema registry, or None if none is configured."""
    settings = registry_settings_of(client_settings, flag)
    if settings is None:
        return None
    from kbroker.client.schemas.registry import Registry

    return Registry(settings, client_settings.sasl)


def required_registry(client_settings: ClientSettings, flag: str | None) -> Registry:
    """Return a client for the configured schema registry.

    If none is configured, use localhost:8081 for a cluster on this machine, and otherwise raise ClientError.
    """
    from kbroker.client.errors import Cause, ClientError
    from kbroker.client.hosts import is_loopback

    registry = registry_of(client_settings, flag)
    if registry is None and all(is_loopback(address.host) for address in client_settings.bootstrap):
        registry = registry_of(client_settings, "localhost")
    if registry is None:
        raise ClientError("no schema registry is configured for this cluster", Cause.REGISTRY_MISSING)
    return registry
