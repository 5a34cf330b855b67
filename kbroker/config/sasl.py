"""The SASL options of one listener, typed.

An invalid option raises a StartError that names the option and the fix, and never contains a password.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from copy import copy
from dataclasses import dataclass, field
from typing import Any

from kbroker.config.login_modules import BEARER_TOKEN, LOGIN_MODULES, OAUTHBEARER, PLAIN, LoginModules
from kbroker.config.sasl_users import Warn, no_warning
from kbroker.config.settings import Settings
from kbroker.config.tls import TlsOptions
from kbroker.errors import StartError

MECHANISMS = tuple(LOGIN_MODULES)


@dataclass(frozen=True, slots=True)
class KeySource:
    """The location of an identity provider's public keys, and how often they are read."""

    url: str
    refresh_ms: int
    backoff_ms: int
    backoff_max_ms: int
    tls: TlsOptions = field(default_factory=lambda: TlsOptions.of_client({}))
    bearer_token_file: str | None = None  # Kubernetes serves its public keys only to service accounts


@dataclass(frozen=True, slots=True)
class OAuthOptions:
    """The conditions under which a token is accepted."""

    keys: KeySource
    audiences: tuple[str, ...] | None  # None accepts any audience
    issuer: str | None
    subject_claim: str
    clock_skew_seconds: int


@dataclass(frozen=True, slots=True)
class SaslOptions:
    """The sasl.* options of one listener."""

    session_ms: dict[str, int]  # connections.max.reauth.ms of each enabled mechanism
    frame_size_max: int
    oauth: OAuthOptions | None
    # The passwords from the JAAS user_NAME options. If None, PLAIN has the same users as SCRAM.
    plain_passwords: dict[str, str] | None = field(repr=False)

    @property
    def mechanisms(self) -> list[str]:
        """The enabled mechanisms."""
        return list(self.session_ms)


def sasl_options(settings: Settings, listener: str, warn: Warn = no_warning) -> SaslOptions:
    """Return a listener's SASL options. A per-mechanism value overrides the listener's, which overrides the broker's."""
    mechanisms = [name.upper() for name in settings.of_listener(listener, "sasl.enabled.mechanisms")]
    if not mechanisms or not set(mechanisms) <= set(MECHANISMS):
        kerberos = " (GSSAPI, Kafka's default, is not supported)" if "GSSAPI" in mechanisms else ""
        raise StartError(
            f"sasl.enabled.mechanisms={','.join(mechanisms)} cannot be used for listener "
            f"{listener}{kerberos}. Specify one or more of {', '.join(MECHANISMS)}"
        )
    for mechanism in mechanisms:
        _check_no_plugin(settings, listener, mechanism)
        if mechanism not in (PLAIN, OAUTHBEARER):
            _warn_of_scram_entry(settings, listener, mechanism, warn)
    return SaslOptions(
        session_ms={
            name: settings.of_listener(listener, "connections.max.reauth.ms", name) for name in mechanisms
        },
        frame_size_max=settings.of_listener(listener, "sasl.server.max.receive.size"),
        oauth=_oauth_options(settings, listener, warn) if OAUTHBEARER in mechanisms else None,
        plain_passwords=LoginModules(settings, listener, PLAIN, warn).passwords()
        if PLAIN in mechanisms
        else None,
    )


def refusal_of_dynamic(settings: Settings, dynamic: Mapping[str, str]) -> str | None:
    """Return why the SASL options would fail the startup if `dynamic` replaced the broker's dynamic configs, or None."""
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
    """Reject a Java plug-in that validates logins, because ignoring it could admit clients that it would reject."""
    for option in ("sasl.server.callback.handler.class", "sasl.oauthbearer.jwt.validator.class"):
        plugin = settings.of_listener(listener, option, mechanism)
        if plugin and not plugin.startswith("org.apache.kafka."):
            raise StartError(
                f"{option}={plugin} is a Java plug-in, which kbroker cannot run for {mechanism} on listener "
                f"{listener}. Remove the option, and see docs/security.md to configure users and tokens"
            )


def _warn_of_scram_entry(settings: Settings, listener: str, mechanism: str, warn: Warn) -> None:
    """Warn about the JAAS options of a SCRAM mechanism.

    SCRAM uses none of them, so an error in them cannot admit a client and need not fail the startup.
    """
    try:
        LoginModules(settings, listener, mechanism, warn)
    except StartError as error:
        warn(str(error))


def _oauth_options(settings: Settings, listener: str, warn: Warn) -> OAuthOptions:
    def value(name: str) -> Any:
        return settings.of_listener(listener, f"sasl.oauthbearer.{name}", OAUTHBEARER)

    url = value("jwks.endpoint.url") or ""
    if not re.match(r"https?://[^/@\s]+(/\S*)?$|file:.", url):
        raise StartError(
            "sasl.oauthbearer.jwks.endpoint.url must point to the identity provider's keys for OAUTHBEARER "
            f"on listener {listener}. Use https://HOST/PATH or file:/PATH (unsigned tokens are never "
            "accepted)"
        )
    jaas = LoginModules(settings, listener, OAUTHBEARER, warn).options
    if jaas.get(BEARER_TOKEN) and url.startswith("http:"):
        raise StartError(
            f"{BEARER_TOKEN} would be sent without TLS. Use https in sasl.oauthbearer.jwks.endpoint.url"
        )
    audiences, issuer = value("expected.audience"), value("expected.issuer") or None
    if issuer is None and not value("allow.unverified.issuer"):
        raise StartError(
            f"listener {listener} would accept OAuth tokens from any issuer that uses the same signing keys. "
            f"{_verify_or_waive('issuer')}"
        )
    if not audiences and value("allow.unverified.audience"):
        audiences = None
    elif not audiences:
        # Kafka refuses to start in this case. A warning is enough, because tokens for other services are rejected.
        warn(f"listener {listener} accepts only tokens that have no audience. {_verify_or_waive('audience')}")
    return OAuthOptions(
        keys=KeySource(
            url,
            refresh_ms=value("jwks.endpoint.refresh.ms"),
            backoff_ms=value("jwks.endpoint.retry.backoff.ms"),
            backoff_max_ms=value("jwks.endpoint.retry.backoff.max.ms"),
            tls=TlsOptions.of_client(jaas, store_type="PEM"),
            bearer_token_file=jaas.get(BEARER_TOKEN),
        ),
        audiences=audiences,
        issuer=issuer,
        subject_claim=value("sub.claim.name"),
        clock_skew_seconds=value("clock.skew.seconds"),
    )


def _verify_or_waive(claim: str) -> str:
    return (
        f"Set sasl.oauthbearer.expected.{claim}, or sasl.oauthbearer.allow.unverified.{claim}=true to accept "
        f"any {claim}"
    )
