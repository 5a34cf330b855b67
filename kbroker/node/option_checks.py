"""Finds the options that would make startup fail, by running the same checks as startup.

The checks read the files that options refer to, and the stored ACLs and retention options. They bind no port, lock no
data directory, write no file and contact no other host, so they can run while the broker itself is running.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from kbroker.cluster.state import ClusterState
from kbroker.config import Settings
from kbroker.config.given import WrongOptions
from kbroker.config.sasl import sasl_options
from kbroker.config.sasl_users import configured_passwords
from kbroker.errors import StartError
from kbroker.node import backups, omitted_retention, stored_acls
from kbroker.node.monitoring import check_tracing
from kbroker.node.restore.restoring import Restoring
from kbroker.peers.tls import LinkTls
from kbroker.seams import Clock, Disk, Random, Threads
from kbroker.security import audit
from kbroker.server.authentication.authenticator import Authenticator
from kbroker.server.authorization.options import check_links, super_users_of
from kbroker.server.tls_listener import TlsListener


def check_options(settings: Settings, *, clock: Clock, disk: Disk, threads: Threads, random: Random) -> None:
    """Raise WrongOptions with one message for each component of the broker whose options are invalid."""
    sentences = []
    for check in _checks(settings, clock, disk, threads, random):
        try:
            check()
        except StartError as error:
            sentences.append(str(error))
    if sentences:
        raise WrongOptions(list(dict.fromkeys(sentences)))


def _checks(
    settings: Settings, clock: Clock, disk: Disk, threads: Threads, random: Random
) -> Iterator[Callable[[], object]]:
    yield partial(backups.bucket_of, settings, None)
    yield Restoring(settings, clock=clock, threads=threads, open_bucket=None).check_options
    for at in settings.listeners:
        if at.has_tls:
            yield partial(TlsListener, settings, at.listener, clock)
        if at.has_sasl:
            yield partial(_check_sasl, settings, at.listener)
    if settings.kbroker_tracing_endpoint:
        yield partial(check_tracing, settings.kbroker_tracing_endpoint)
    if settings.cluster is not None:
        yield partial(LinkTls, settings, clock)
    yield partial(Authenticator, settings, ClusterState(), clock=clock, threads=threads, random=random)
    if any(at.has_sasl for at in settings.listeners):
        yield partial(configured_passwords, settings.kbroker_sasl_users, settings.kbroker_sasl_users_file)
    if settings.authorizer_class_name:
        yield partial(super_users_of, settings)
        yield partial(check_links, settings)
    if settings.kbroker_audit_log:
        yield partial(audit.check_destination, settings.kbroker_audit_log, data_folder=settings.log_dir)
    yield partial(stored_acls.check_stored, settings, disk)
    yield partial(omitted_retention.check_stored, settings, disk)


def _check_sasl(settings: Settings, listener: str) -> None:
    oauth = sasl_options(settings, listener).oauth
    # Check only a local key file, because an unreachable OAuth provider does not make startup fail.
    if oauth is not None and oauth.keys.url.startswith("file:"):
        from kbroker.security.sasl.jwks import read_keys

        read_keys(oauth.keys)
