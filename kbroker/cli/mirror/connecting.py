"""Connects `kbroker mirror` to the source and target clusters.

The source is configured by --from. The connection flags, their KBROKER_* variables and the JAAS file apply only to the
target.
"""

from __future__ import annotations

import asyncio
import math
import os
import re
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import click

from kbroker.cli.common import Failure, Session
from kbroker.cli.connecting.client_settings import (
    BOOTSTRAP,
    LIBRDKAFKA_BOOTSTRAP,
    build_settings,
    load_properties,
    settings_of_profile,
)
from kbroker.cli.connecting.profiles import Choice, Profiles
from kbroker.cli.terminal.output import printable
from kbroker.client.admin import topic_changes
from kbroker.client.connection import CLIENT_ID as CLI_CLIENT_ID
from kbroker.client.errors import Cause, ClientError
from kbroker.client.settings import ClientSettings
from kbroker.mirror.copier import Copier
from kbroker.mirror.following import Mirror
from kbroker.mirror.selection import Selection
from kbroker.mirror.side import SOURCE, TARGET, Side, SideError, errors_of
from kbroker.mirror.topic_sync import TopicSync, check_source, check_target
from kbroker.net.loop import LoopClock
from kbroker.observe import logs
from kbroker.text.bootstrap import parse_servers

CLIENT_ID = "kbroker-mirror"
# The properties to check in the --from file, for each cause of a failed connection to the source. The usual error
# hints suggest command-line flags, but those would configure the target.
_PROPERTIES = {
    "security.protocol": (
        Cause.TLS_EXPECTED,
        Cause.TLS_UNEXPECTED,
        Cause.SILENT_WITHOUT_TLS,
        Cause.SASL_UNEXPECTED,
    ),
    "ssl.truststore.location": (Cause.BROKER_CERTIFICATE_UNTRUSTED, Cause.BROKER_CERTIFICATE_EXPIRED),
    "the host in bootstrap.servers": (Cause.BROKER_CERTIFICATE_FOR_OTHER_NAMES,),
    "ssl.keystore.location": (
        Cause.CLOSED_AFTER_HANDSHAKE,
        Cause.CLIENT_CERTIFICATE_MISSING,
        Cause.CLIENT_CERTIFICATE_UNTRUSTED,
        Cause.CLIENT_CERTIFICATE_EXPIRED,
        Cause.CLIENT_CERTIFICATE_REVOKED,
        Cause.CLIENT_CERTIFICATE_REFUSED,
    ),
    "security.protocol, sasl.mechanism and sasl.jaas.config": (
        Cause.SASL_EXPECTED,
        Cause.CREDENTIALS_MISSING,
    ),
    "that sasl.mechanism is {}": (Cause.MECHANISM_NOT_OFFERED,),
    "sasl.oauthbearer.token.endpoint.url": (Cause.TOKEN_ENDPOINT_MISSING,),
}


@asynccontextmanager
async def target_of(session: Session, *, is_service: bool = False) -> AsyncIterator[Side]:
    """Yield a connection to the target cluster, and send the log to stderr.

    With `is_service`, log lines include the time and component. Otherwise they look like a command's other messages.
    """
    if is_service:
        logs.to_stderr()
    else:
        logs.to_stderr_as_messages()
    with errors_of(TARGET):
        target = Side(TARGET, session.cluster(follows_restore=True))
    async with aclosing(target.cluster):
        await check_target(target)
        yield target


@asynccontextmanager
async def mirror_of(
    session: Session,
    origin: str,
    selection: Selection,
    *,
    since_ms: int | None = None,
    replicas: int | None = None,
    megabytes_per_second: float | None = None,
    detail: str = "",
    is_service: bool = False,
) -> AsyncIterator[Mirror]:
    """Yield a `Mirror` that is connected to the source and target clusters.

    `origin` is the value of --from. `detail` is stored in each mirror topic's state, to mark the topics that `mirror
    copy` creates.
    """
    clock, rate = loop_clock(), (megabytes_per_second or math.inf) * 1e6
    try:
        with errors_of(SOURCE):
            source = Side(SOURCE, Session(_settings_of(origin), "text").cluster(follows_restore=True))
        async with aclosing(source.cluster), target_of(session, is_service=is_service) as target:
            await check_source(source, target)
            topics = TopicSync(
                source,
                target,
                selection,
                replicas=replicas or topic_changes.DEFAULTS,
                detail=detail,
            )
            yield Mirror(
                topics,
                Copier(source, target, clock=clock, since_ms=since_ms, bytes_per_second=rate),
                clock=clock,
            )
    except SideError as error:
        named = next((name for name, causes in _PROPERTIES.items() if error.cause in causes), None)
        if error.side != SOURCE or named is None:
            raise
        raise Failure(printable(f"{error}. Check {named.format(error.detail)} in the --from file")) from None


def loop_clock() -> LoopClock:
    """Return the clock of the running event loop."""
    return LoopClock(asyncio.get_running_loop())


def _settings_of(origin: str) -> ClientSettings:
    store = Profiles()
    # A profile takes precedence over a directory of the same name, because `kbroker init shop` can create both.
    is_file = os.path.exists(origin) and not (os.path.isdir(origin) and origin in store.names())
    file = Path(origin) if is_file else None
    if file is not None:
        # Unreadable profiles are not an error here, because they are needed only for the notice that the file overrides a
        # profile.
        with suppress(ClientError):
            if origin in store.names():
                click.echo(f"the file ./{origin} overrides profile {origin} as the source", err=True)
        properties = load_properties(file, "--from")
        if not properties.get(BOOTSTRAP, properties.get(LIBRDKAFKA_BOOTSTRAP, "")).strip():
            raise ClientError(f"{file} does not specify a cluster. Add {BOOTSTRAP}=HOST:PORT to the file")
    elif re.search(r".:[0-9]+$", origin):
        properties = {BOOTSTRAP: origin}
        try:
            parse_servers(origin)
        except ValueError as error:
            raise ClientError(f"--from: {error}") from None
    elif origin in store.names():
        settings = settings_of_profile(
            Choice(origin, store.file_of(origin), is_typed=True), is_mirror_source=True
        )
        return replace(settings, client_id=CLIENT_ID) if settings.client_id == CLI_CLIENT_ID else settings
    else:
        raise ClientError(f"--from {origin!r} is not a file, a HOST:PORT address or a profile name")
    properties.setdefault("client.id", CLIENT_ID)
    return build_settings(
        bootstrap=None,
        properties=properties,
        file=file,
        tls=False,
        ca=None,
        cert=None,
        key=None,
        is_mirror_source=True,
    )
