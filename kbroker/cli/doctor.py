"""`kbroker doctor`: goes the way a client goes, and says where it ends and what to do about it."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

import click

from kbroker.cli.arguments import complete_topics
from kbroker.cli.common import Session, remote
from kbroker.cli.output import on_terminal, printable, styled

if TYPE_CHECKING:
    from kbroker.cli.diagnosis.findings import Finding

SIGNS = {"ok": ("✓", "green"), "warning": ("!", "yellow"), "failed": ("✗", "red")}
CHECK_WIDTH = 24


@click.command()
@click.option(
    "-t",
    "--topic",
    metavar="TOPIC",
    shell_complete=complete_topics,
    help="Send the test record to this topic, instead of a temporary one.",
)
@click.option(
    "--bucket",
    metavar="URL",
    help="Probe this bucket instead of a cluster, with the keys of this machine: create, read, list and delete an object.",
)
@remote
async def doctor(session: Session, topic: str | None, bucket: str | None) -> None:
    """Diagnose the connection to a cluster.

    Names, connections, TLS, versions, every advertised address, then a record there and back, in a topic that is deleted
    afterwards. The exit code is 1 if anything failed.
    """
    import secrets

    from kbroker.cli.diagnosis.walk import examine

    found: list[Finding] = []
    token = secrets.token_hex(6)
    async for finding in examine(session.reach, topic, token) if bucket is None else _probe(bucket, token):
        found.append(finding)
        if not session.json:
            show(finding)
    well = all(finding.status != "failed" for finding in found)
    if session.json:
        session.document({"ok": well, "checks": [finding._asdict() for finding in found]})
    if not well:
        raise click.exceptions.Exit(1)


async def _probe(url: str, token: str) -> AsyncIterator[Finding]:
    import asyncio

    from kbroker.cli.backup import bucket_at
    from kbroker.cli.diagnosis.bucket import probe

    findings = probe(bucket_at(url), token)
    while (finding := await asyncio.to_thread(next, findings, None)) is not None:
        yield finding


def show(finding: Finding) -> None:
    """A line for a script, or for a person with the cure below it."""
    if not on_terminal():
        click.echo(
            "\t".join([finding.status, finding.check, printable(finding.detail), finding.cure or ""]).rstrip(
                "\t"
            )
        )
        return
    sign, colour = SIGNS[finding.status]
    if "utf" not in (sys.stdout.encoding or "").lower():
        sign = finding.status
    click.echo(f"{styled(sign, fg=colour)} {finding.check:{CHECK_WIDTH}} {printable(finding.detail)}")
    if finding.cure:
        click.echo(styled(f"  {'':{CHECK_WIDTH}} -> {printable(finding.cure)}", fg=colour))
