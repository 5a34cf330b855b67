"""The SASL options of one listener, typed, and the users that the configuration names. Reads the files that options name.

Every refusal is a StartError that names the option and the cure, and no password.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from copy import copy
from dataclasses import dataclass, field
from typing import Any

from kbroker.config import jaas
from kbroker.config.settings import Settings
from kbroker.config.text import read_text, unreadable
from kbroker.errors import StartError

PLAIN, OAUTHBEARER = "PLAIN", "OAUTHBEARER"
LOGIN_MODULES = {
    PLAIN: "PlainLoginModule",
    "SCRAM-SHA-256": "ScramLoginModule",
    "SCRAM-SHA-512": "ScramLoginModule",
    OAUTHBEARER: "OAuthBearerLoginModule",
}
MECHANISMS = tuple(LOGIN_MODULES)
USERS, USERS_FILE = "kbroker.sasl.users", "kbroker.sasl.users.file"
JAAS_FILE = "kbroker.sasl.jaas.file"

# The keys of each configured user are derived at every start, in some milliseconds. Others belong in the cluster's state.
CONFIGURED_USERS_MAX = 1000

_COMMENT = re.compile(r"(?<![^\r\n])[^\S\r\n]*#[^\r\n]*")  # a whole line


@dataclass(frozen=True, slots=True)
class KeySource:
    """The location of an identity provider's public keys, and how often they are read."""

    url: str
    refresh_ms: int
    backoff_ms: int
    backoff_max_ms: int
    truststore_location: str | None = None  # None: the system's authorities


@dataclass(frozen=True, slots=True)
class OAuthOptions:
    """The conditions under which a token is accepted."""

    keys: KeySource
    audiences: tuple[str, ...]
    issuer: str | None
    subject_claim: str
    clock_skew_seconds: int


@dataclass(frozen=True, slots=True)
class SaslOptions:
    """The sasl.* options of one listener."""

    session_ms: dict[str, int]  # connections.max.reauth.ms of each enabled mechanism
    frame_size_max: int
    oauth: OAuthOptions | None
    # the user_NAME options of JAAS; None: PLAIN has the same users as SCRAM
    plain_passwords: dict[str, str] | None = field(repr=False)

    @property
    def mechanisms(self) -> list[str]:
        """The enabled mechanisms."""
        return list(self.session_ms)


def sasl_options(settings: Settings, listener: str) -> SaslOptions:
    """Return the options of a SASL listener: those of its mechanisms, else its own, else the broker's."""
    mechanisms = [name.upper() for name in settings.of_listener(listener, "sasl.enabled.mechanisms")]
    if not mechanisms or not set(mechanisms) <= set(MECHANISMS):
        kerberos = " (GSSAPI, Kafka's default, is not supported)" if "GSSAPI" in mechanisms else ""
        raise StartError(
            f"sasl.enabled.mechanisms={','.join(mechanisms)} cannot be used for listener {listener}{kerberos}: "
            f"name one or more of {', '.join(MECHANISMS)}"
        )
    for mechanism in mechanisms:
        _check_no_plugin(settings, listener, mechanism)
    return SaslOptions(
        session_ms={
            name: settings.of_listener(listener, "connections.max.reauth.ms", name) for name in mechanisms
        },
        frame_size_max=settings.of_listener(listener, "sasl.server.max.receive.size"),
        oauth=_oauth_options(settings, listener) if OAUTHBEARER in mechanisms else None,
        plain_passwords=_plain_passwords(settings, listener) if PLAIN in mechanisms else None,
    )


def refusal_of_dynamic(settings: Settings, dynamic: Mapping[str, str]) -> str | None:
    """Return why the broker could not start with these dynamic values in place of its present ones, or None."""
    trial = copy(settings)
    trial.dynamic = dict(dynamic)
    try:
        for endpoint in settings.listeners:
            if endpoint.has_sasl:
                sasl_options(trial, endpoint.listener)
    except StartError as error:
        return str(error)
    return None


def _check_no_plugin(settings: Settings, listener: str, mechanism: str) -> None:
    """Refuse a plug-in that decides who may log in: without it other clients would be let in than were meant."""
    for option in ("sasl.server.callback.handler.class", "sasl.oauthbearer.jwt.validator.class"):
        plugin = settings.of_listener(listener, option, mechanism)
        if plugin and not plugin.startswith("org.apache.kafka."):
            raise StartError(
                f"{option}={plugin} is a Java plug-in, which kbroker cannot run for {mechanism} on listener "
                f"{listener}: leave it out, and see docs/security.md for users and tokens"
            )


def _plain_passwords(settings: Settings, listener: str) -> dict[str, str] | None:
    options = _jaas_options(settings, listener, PLAIN)
    return {name[5:]: value for name, value in options.items() if name.startswith("user_")} or None


def _oauth_options(settings: Settings, listener: str) -> OAuthOptions:
    def value(name: str) -> Any:
        return settings.of_listener(listener, f"sasl.oauthbearer.{name}", OAUTHBEARER)

    url = value("jwks.endpoint.url") or ""
    if not re.match(r"https?://[^/@\s]+(/\S*)?$|file:.", url):
        raise StartError(
            f"sasl.oauthbearer.jwks.endpoint.url must say where the identity provider's keys are, for OAUTHBEARER on "
            f"listener {listener}: write https://HOST/PATH or file:/PATH (unsigned tokens are never accepted)"
        )
    return OAuthOptions(
        keys=KeySource(
            url,
            refresh_ms=value("jwks.endpoint.refresh.ms"),
            backoff_ms=value("jwks.endpoint.retry.backoff.ms"),
            backoff_max_ms=value("jwks.endpoint.retry.backoff.max.ms"),
            truststore_location=_jaas_options(settings, listener, OAUTHBEARER).get("ssl.truststore.location"),
        ),
        audiences=value("expected.audience"),
        issuer=value("expected.issuer") or None,
        subject_claim=value("sub.claim.name"),
        clock_skew_seconds=value("clock.skew.seconds"),
    )


def _jaas_options(settings: Settings, listener: str, mechanism: str) -> dict[str, str]:
    """Return the options of a mechanism's login module: from `sasl.jaas.config`, else from the JAAS file."""
    wanted = LOGIN_MODULES[mechanism]
    modules = []
    if line := settings.of_listener(listener, "sasl.jaas.config", mechanism):
        where = f"sasl.jaas.config of {mechanism} on listener {listener}"
        try:
            modules.append(jaas.parse_line(line))
        except ValueError as error:
            raise StartError(f"{where}: {error}") from None
        if modules[0].name not in LOGIN_MODULES.values():
            raise StartError(
                f"{where} names a login module that kbroker does not have: name Kafka's {wanted}"
            )
    if (path := settings.kbroker_sasl_jaas_file) and not (modules and modules[0].name == wanted):
        modules = _modules_of_file(path, listener, wanted)
    return next((module.options for module in modules if module.name == wanted), {})


def _modules_of_file(path: str, listener: str, wanted: str) -> list[jaas.LoginModule]:
    """Return a listener's section of the JAAS file. Refuse a file whose choice of users would be ignored."""
    where = f"{JAAS_FILE}: {path}"
    try:
        sections = jaas.parse_file(_read(JAAS_FILE, path))
    except ValueError as error:
        raise StartError(f"{where}: {error}") from None
    modules = sections.get(f"{listener.lower()}.KafkaServer") or sections.get("KafkaServer")
    if not modules:
        raise StartError(
            f"{where} has no login module for listener {listener}: "
            f"put {wanted} into a section KafkaServer or {listener.lower()}.KafkaServer"
        )
    names = {module.name for module in modules}
    if wanted not in names and not names <= set(LOGIN_MODULES.values()):
        raise StartError(f"{where} names a login module that kbroker does not have: name Kafka's {wanted}")
    return modules


def configured_passwords(inline: str | None, path: str | None) -> dict[str, str]:
    """Return the password of each user in the values of `kbroker.sasl.users` and `kbroker.sasl.users.file`."""
    entries = list(_entries(f"{USERS}: entry", re.split(r"[,\r\n]+", _COMMENT.sub("", inline or ""))))
    if path and os.path.isdir(path):
        entries += _entries_of_folder(path)
    elif path:
        lines = re.split(r"\r\n?|\n", _COMMENT.sub("", _read(USERS_FILE, path)))
        entries += _entries(f"{USERS_FILE}: {path} line", lines)
    if len(entries) > CONFIGURED_USERS_MAX:
        raise StartError(
            f"{USERS} and {USERS_FILE} name {len(entries)} users, and {CONFIGURED_USERS_MAX} is the limit: "
            "create the others with `kbroker user create`"
        )
    passwords: dict[str, str] = {}
    for where, name, password in entries:
        if not (name and password.strip("=")):  # ann:c2VjcmV0cw== would be a user with the password "="
            raise StartError(f"{where} lacks a name or a password: write name=password")
        if not (name + password).isprintable():
            raise StartError(f"{where} holds a line break or an invisible character: remove it")
        if name in passwords:
            raise StartError(f"{where} names the user {name} a second time: leave one out")
        passwords[name] = password
    return passwords


def _entries(where: str, lines: Iterable[str]) -> Iterable[tuple[str, str, str]]:
    for number, line in enumerate(lines, 1):
        if line.strip():
            name, _, password = (part.strip() for part in line.partition("="))
            if name.startswith("#"):
                raise StartError(
                    f"{where} {number} begins with #: a password with a comma needs {USERS_FILE}"
                )
            if re.fullmatch(r"""(["']).*\1""", password):
                raise StartError(
                    f"{where} {number}: the quotes would be part of the password: leave them out"
                )
            yield f"{where} {number}", name, password


def _entries_of_folder(folder: str) -> Iterable[tuple[str, str, str]]:
    """Yield a user for each file. Kubernetes keeps the versions of a Secret under names that begin with a dot."""
    try:
        names = sorted(name for name in os.listdir(folder) if not name.startswith("."))
    except OSError as error:
        raise StartError(f"{USERS_FILE}: {unreadable(folder, error)}") from None
    for name in names:
        path = os.path.join(folder, name)
        yield f"{USERS_FILE}: {path}", name, _read(USERS_FILE, path).rstrip("\r\n")


def _read(option: str, path: str) -> str:
    try:
        return read_text(path)
    except StartError as error:
        raise StartError(f"{option}: {error}") from None
