"""`kbroker doctor`: repeats each step that a client takes, and reports which step fails and how to fix it."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING

import click

from kbroker.cli.arguments import complete_topics
from kbroker.cli.common import Session, remote
from kbroker.cli.connecting.registry_option import required_registry
from kbroker.cli.terminal.help_layout import Command
from kbroker.cli.terminal.output import on_terminal, printable, styled, text_of

if TYPE_CHECKING:
    from kbroker.cli.diagnosis.findings import Finding
    from kbroker.client.connection import Address

SIGNS = {"ok": ("✓", "green"), "warning": ("!", "yellow"), "failed": ("✗", "red")}
CHECK_WIDTH = 24


@click.command(cls=Command)
@click.option(
    "-t",
    "--topic",
    metavar="TOPIC",
    shell_complete=complete_topics,
    help="Send the test record to this topic, instead of a temporary one.",
)
@click.option("--each-broker", is_flag=True, help="Send a test record through each broker.")
@click.option(
    "--connect-to",
    multiple=True,
    metavar="HOST:PORT=HOST:PORT",
    help="Connect to the second address instead of the first. The certificate must still match the first "
    "address. Repeatable.",
)
@click.option(
    "--bucket",
    metavar="URL",
    help="Check this bucket instead of a cluster, using this machine's credentials. Sends each kind of request "
    "that a broker needs, and reports whether the store supports backup and tiering. Writes only under "
    "URL/probes/.",
)
@click.option(
    "--bucket-pages",
    is_flag=True,
    help="With --bucket, also check a two-page listing. Writes and deletes 1,000 small objects (5,000 on Azure).",
)
@click.option(
    "--schema-registry",
    metavar="URL",
    help="Also register a schema at this registry, read it, and delete it.",
)
@click.option("--console", metavar="URL", help="Also check that this console can reach the brokers.")
@remote
async def doctor(
    session: Session,
    *,
    topic: str | None,
    each_broker: bool,
    connect_to: Sequence[str],
    bucket: str | None,
    bucket_pages: bool,
    schema_registry: str | None,
    console: str | None,
) -> None:
    """Diagnose the connection to a cluster.

    Checks host names, connections, TLS, API versions and every advertised address. Then writes a record to a temporary
    topic, reads it back, and deletes the topic. Exits with status 1 if any check fails.

    \b
    Examples:
      kbroker doctor -b broker:9092
      kbroker doctor --bucket s3://backups/production
    """
    import secrets

    from kbroker.cli.diagnosis.walk import Trip, examine
    from kbroker.cluster.names import DOCTOR_TOPIC_PREFIX

    if bucket_pages and bucket is None:
        raise click.UsageError("--bucket-pages needs --bucket URL")
    found: list[Finding] = []
    trip = Trip(topic, secrets.token_hex(6), each_broker)
    routes = dict(map(_route, connect_to))
    if routes and session.settings.profile and session.settings.sasl is not None:
        raise click.UsageError(
            "--connect-to would send the profile's login to another address. Pass -b and the login options "
            "instead of the profile"
        )
    walks = [
        examine(session.settings, trip, routes)
        if bucket is None
        else _probe(bucket, trip.token, pages=bucket_pages)
    ]
    if schema_registry is not None or console is not None:
        from kbroker.cli.diagnosis import services

        if schema_registry is not None:
            registry = required_registry(session.settings, schema_registry)
            walks.append(
                services.check_registry(
                    registry, f"{DOCTOR_TOPIC_PREFIX}{trip.token}-value", session.commands
                )
            )
        if console is not None:
            walks.append(services.check_console(services.console_at(console), session.settings, routes))
    for walk in walks:
        async for finding in walk:
            found.append(finding)
            if not session.json:
                show(finding)
    well = all(finding.status != "failed" for finding in found)
    if session.json:
        session.document({"ok": well, "checks": [finding._asdict() for finding in found]})
    if not well:
        raise click.exceptions.Exit(1)


async def _probe(url: str, token: str, *, pages: bool) -> AsyncIterator[Finding]:
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    from kbroker.cli.buckets import bucket_at
    from kbroker.cli.diagnosis.bucket import probe

    findings = probe(bucket_at(url), token, pages=pages)
    with ThreadPoolExecutor(1) as thread:
        try:
            while (finding := await asyncio.wrap_future(thread.submit(next, findings, None))) is not None:
                yield finding
        finally:
            thread.submit(findings.close)  # after Ctrl-C, this deletes the probe's objects


def _route(text: str) -> tuple[Address, Address]:
    from kbroker.client.connection import Address
    from kbroker.text.bootstrap import parse_servers

    try:
        (told,), (target,) = (parse_servers(each).addresses for each in text.split("="))
    except ValueError:
        raise click.BadParameter(f"{text!r} is not HOST:PORT=HOST:PORT", param_hint="--connect-to") from None
    return Address(*told), Address(*target)


def show(finding: Finding) -> None:
    """Print a finding as a tab-separated line or, on a terminal, as a colored line with the fix below it."""
    if not on_terminal():
        cells = finding.status, finding.check, finding.detail, finding.cure or ""
        click.echo("\t".join(map(text_of, cells)).rstrip("\t"))
        return
    sign, colour = SIGNS[finding.status]
    if "utf" not in (sys.stdout.encoding or "").lower():
        sign = finding.status
    click.echo(f"{styled(sign, fg=colour)} {finding.check:{CHECK_WIDTH}} {printable(finding.detail)}")
    if finding.cure:
        click.echo(styled(f"  {'':{CHECK_WIDTH}} -> {printable(finding.cure)}", fg=colour))
