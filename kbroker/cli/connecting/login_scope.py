"""Decides which login belongs to which address, for brokers, schema registries and both sides of a mirror.

A command combines flags, environment variables, and a properties file or a profile. An address from one of these
sources could therefore meet a password from another, and a forgotten variable could send both the password and the
command to the wrong cluster. The rule is that a login goes only to the address that was configured with it:

- A file's logins belong to the file's addresses. A variable may select some of these addresses, and any other address
  in the variable is an error. Ignoring the variable instead would silently redirect the scripts that rely on it.
- KBROKER_SCHEMA_REGISTRY_LOGIN belongs to the registry in KBROKER_SCHEMA_REGISTRY.
- The password variables and the JAAS file in KAFKA_OPTS belong to the command's own cluster, which is a mirror's
  target. They are never used for a mirror's source.
- A login that was configured without an address goes to the address that the command uses.

-b is the exception. As in Kafka's tools, it pairs the file's login with the brokers that the user typed. A profile
allows no such flag, which `profiles.choose` enforces.

Addresses are compared as text, without DNS. The help of every subcommand loads this module, so it imports little.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kbroker.client.schemas.settings import RegistrySettings
    from kbroker.client.settings import ClientSettings
    from kbroker.text.bootstrap import Servers

BOOTSTRAP_VARIABLE = "KBROKER_BOOTSTRAP"
REGISTRY_FLAG, REGISTRY_VARIABLE = "--schema-registry", "KBROKER_SCHEMA_REGISTRY"
REGISTRY_LOGIN_VARIABLE = "KBROKER_SCHEMA_REGISTRY_LOGIN"


def check_bootstrap_variable(servers: Servers, in_file: str, file: Path | None) -> None:
    """Raise ClientError if the `servers` of KBROKER_BOOTSTRAP are not all among the file's bootstrap servers.

    An empty `in_file` allows any address. One that is invalid, such as an unresolved placeholder, allows none.
    """
    from kbroker.client.connection import Address
    from kbroker.client.errors import ClientError
    from kbroker.text.bootstrap import parse_servers

    if not in_file.strip():
        return
    try:
        own = {(host.lower(), port) for host, port in parse_servers(in_file).addresses}
    except ValueError:
        own = set()
    if others := [Address(host, port) for host, port in servers.addresses if (host.lower(), port) not in own]:
        raise ClientError(
            f"{BOOTSTRAP_VARIABLE} lists {','.join(map(str, others))}, but {file} is for {in_file}. To connect to "
            f"the file's cluster, run `unset {BOOTSTRAP_VARIABLE}`. To use the file's settings with the variable's "
            f'cluster, pass `-b "${BOOTSTRAP_VARIABLE}"`'
        )


def login_variables(environment: Mapping[str, str], *, is_mirror_source: bool) -> Mapping[str, str]:
    """Return the environment variables from which a cluster's password or JAAS file may come."""
    return {} if is_mirror_source else environment


def registry_for(
    client_settings: ClientSettings, flag: str | None, environment: Mapping[str, str]
) -> RegistrySettings | None:
    """Return the registry that the flag, the variable or the properties select, in that order, with its own login.

    Return None if no registry is configured. Raises ClientError if the sources conflict.
    """
    variable = None if client_settings.is_profile_typed else environment.get(REGISTRY_VARIABLE) or None
    url, by = (variable, REGISTRY_VARIABLE) if flag is None else (flag, REGISTRY_FLAG)
    if url is None and not (client_settings.registry_options or client_settings.registry_fault):
        return None
    from dataclasses import replace

    from kbroker.client.schemas.settings import URL, registry_settings

    in_file = client_settings.registry_options.get(URL, "")
    user_info = _registry_login_variable(in_file if url is None else url, environment)
    if url is not None and not _is_among(url, in_file) and (in_file or client_settings.profile):
        return _other_registry(client_settings, url, by, user_info, environment)
    chosen = registry_settings(client_settings, url, by=by, user_info=user_info)
    # The login of the flag or the variable takes precedence over a file's login, but not over a profile's.
    if chosen is None or not in_file or (_has_login(chosen) and not client_settings.profile):
        return chosen
    own = registry_settings(client_settings, None, by=by)
    assert own is not None
    return replace(own, endpoints=chosen.endpoints) if _has_login(own) else chosen


def with_registry(options: Mapping[str, str], url: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return a new profile's options with the registry at `url`, and with only the logins that belong to that address."""
    from kbroker.client.schemas.settings import INHERIT, PREFIX, SOURCE, URL, USER_INFO

    is_other = options.get(URL) and not _is_among(url, options[URL])
    kept = {
        name: value
        for name, value in options.items()
        if not (is_other and name.removeprefix(PREFIX).startswith(("basic.auth.", "bearer.auth.")))
    }
    if login := _registry_login_variable(url, environment):
        kept[SOURCE if login.strip().upper() == INHERIT else USER_INFO] = login
    return kept | {URL: url}


def _registry_login_variable(url: str, environment: Mapping[str, str]) -> str:
    """Return KBROKER_SCHEMA_REGISTRY_LOGIN if it may be sent to the registry at `url`, or else an empty string."""
    own = environment.get(REGISTRY_VARIABLE)
    return environment.get(REGISTRY_LOGIN_VARIABLE, "") if not own or _is_among(url, own) else ""


def _other_registry(
    client_settings: ClientSettings, url: str, by: str, user_info: str, environment: Mapping[str, str]
) -> RegistrySettings:
    """Return the settings for a registry that is not the file's or the profile's own, without their logins."""
    from dataclasses import replace

    from kbroker.client.errors import ClientError
    from kbroker.client.schemas.settings import PREFIX, URL, registry_settings

    options = {} if client_settings.profile else client_settings.registry_options
    tls_options = {name: value for name, value in options.items() if name.startswith(f"{PREFIX}ssl.")}
    other = registry_settings(
        replace(client_settings, registry_options=tls_options), url, by=by, user_info=user_info
    )
    assert other is not None
    if not client_settings.registry_options.get(URL):
        if other.inherits_login and client_settings.sasl is not None:
            raise ClientError(
                f"the credentials of profile {client_settings.profile} are not sent to {other}, because that registry is "
                f"not part of the profile. To use them, create the profile with {REGISTRY_FLAG} {other}"
            )
        return other
    own = registry_settings(client_settings, None, by=by)
    assert own is not None
    to_use_own = _to_use_own_registry(client_settings, by, environment)
    if client_settings.profile:
        raise ClientError(
            f"the profile {client_settings.profile} uses the schema registry {own}, but {by} specifies {other}. To use the "
            f"profile's registry, {to_use_own}. To bypass the profile, specify the brokers with -b"
            + " instead of --profile"
            * client_settings.is_profile_typed
        )
    needs_file = _has_login(own) and not _has_login(other)
    to_use_other = (
        f"use a file that has its address in {URL}" if needs_file else f'pass `{REGISTRY_FLAG} "${by}"`'
    )
    if by == REGISTRY_VARIABLE:
        raise ClientError(
            f"{by} specifies {other}, but the --command-config file is for the schema registry {own}. To use the "
            f"file's registry, {to_use_own}. To use the variable's, {to_use_other}"
        )
    if needs_file:
        raise ClientError(
            f"the login in the --command-config file is for the schema registry {own}, so it is not sent to "
            f"{other}. To use the file's registry, {to_use_own}. To use the other registry, {to_use_other}"
        )
    return other


def _to_use_own_registry(client_settings: ClientSettings, by: str, environment: Mapping[str, str]) -> str:
    """Return all the steps after which the command uses the registry of its file or profile."""
    from kbroker.client.schemas.settings import URL

    steps = [f"remove {REGISTRY_FLAG}"] * (by == REGISTRY_FLAG)
    variable = None if client_settings.is_profile_typed else environment.get(REGISTRY_VARIABLE)
    if variable and not _is_among(variable, client_settings.registry_options[URL]):
        # Without its address, the other registry's login would be sent to this registry.
        login = f" {REGISTRY_LOGIN_VARIABLE}" * bool(environment.get(REGISTRY_LOGIN_VARIABLE))
        steps.append(f"run `unset {REGISTRY_VARIABLE}{login}`")
    return " and ".join(steps)


def _has_login(settings: RegistrySettings) -> bool:
    return bool(settings.login or settings.token or settings.inherits_login)


def _is_among(url: str, own: str) -> bool:
    """Tell whether `own` lists every registry address in `url`, with the same scheme. An invalid list matches nothing."""
    from kbroker.client.errors import ClientError
    from kbroker.client.schemas.settings import endpoints_of

    try:
        return endpoints_of(url, "").keys() <= endpoints_of(own, "").keys()
    except ClientError:
        return False
