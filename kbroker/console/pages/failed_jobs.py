"""Preview and resend the records (jobs) that a share group has dead-lettered, as `kbroker group resend` does."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from starlette.responses import Response

from kbroker.client.errors import ClientError, Unreachable
from kbroker.client.progress.dead_letters import Letter, Original
from kbroker.client.resending.jobs import CAUSES, Choice
from kbroker.client.resending.report import Report
from kbroker.client.resending.run import Run
from kbroker.client.resending.trust import Targets, required_dead_letters
from kbroker.console import effects
from kbroker.console.display import address
from kbroker.console.failures import status_of
from kbroker.console.page import Page
from kbroker.console.pages.groups import group_of
from kbroker.console.pages.selection import cursor_of, cursor_text
from kbroker.errors import KafkaError
from kbroker.text.sizes import counted
from kbroker.text.times import parse_time

FIELDS = ("from", "until", "cause", "record", "originals_only")
# These limits keep a request within the page timeout. No new transaction starts after `ROUNDS_SECONDS`, the work is
# cancelled `WORK_SECONDS_MAX` after the request arrived, and the search for other groups may take `GROUPS_SECONDS`.
ROUNDS_SECONDS, WORK_SECONDS_MAX, GROUPS_SECONDS = 3.0, 7.0, 2.0


async def resend(page: Page) -> Response:
    """Show the resend form with a preview of the dead-lettered records. After confirmation, resend those records."""
    await group_of(page)
    if page.text("edit"):
        return page.render("failed_jobs.html", report=None, command=None)
    report = command = None
    with page.attempt():
        choice = _choice(page)
        command = _command(page, choice)
        if page.is_post and page.text("letter_topic"):
            await page.topic(page.text("letter_topic"))
        if page.is_confirmed:
            return await _send(page, choice, command)
        async with _limited(page, choice) as run:
            await run.preview()
        await run.find_other_groups(GROUPS_SECONDS)
        page.question.forget()
        await page.topic(run.report.letter_topic)
        report = run.report
    previewed = report and _fields(choice) | _seen(report)
    edit = address("groups", page.name, "resend", **{name: page.fields.get(name) for name in FIELDS}, edit=1)
    return page.render("failed_jobs.html", report=report, command=command, previewed=previewed, edit=edit)


async def is_in_its_groups_topic(page: Page, letter: Letter) -> bool:
    """Return whether the topic in the URL is the dead-letter topic of the group that the dead letter's headers name."""
    if letter.group and letter.original:
        with suppress(KafkaError, ClientError):
            return (await required_dead_letters(page.cluster, letter.group)).topic == page.name
    return False


async def is_verified(page: Page, letter: Letter) -> bool:
    """Return whether the brokers confirm a dead letter's headers, which any producer could have forged."""
    if letter.original and await is_in_its_groups_topic(page, letter):
        with suppress(KafkaError, ClientError):
            return (await Targets.of(page.cluster, letter.group, [letter.original])).confirms(letter)
    return False


def _seen(report: Report) -> dict[str, str]:
    """Return the hidden form fields that limit a resend to what the preview showed.

    `end` excludes newer dead letters. `copies` allows resending the copy of a record that its dead letter contains, and
    is set only if the preview showed such copies.
    """
    copies = "1" if report.copies else ""
    return {"letter_topic": report.letter_topic, "end": cursor_text(report.ends, ""), "copies": copies}


async def _send(page: Page, choice: Choice, command: str) -> Response:
    ends = cursor_of(page, "end", dict.fromkeys(range(page.text("end").count(".") + 1), 0))
    if ends is None:
        raise ClientError("the form has not been previewed. Press Preview first")
    onwards = address("groups", page.name, "resend", **_fields(choice))
    originals_only = choice.originals_only or not page.text("copies")
    seen = choice._replace(ends=ends, letter_topic=page.text("letter_topic"), originals_only=originals_only)
    try:
        async with _limited(page, seen) as run:
            await run.send(ROUNDS_SECONDS)
    except (KafkaError, ClientError) as error:
        # The receipts keep a job from being sent twice, so a new preview is never held back.
        page.outcome.in_effect = effects.never
        if not (run.report.sent or run.report.committing):
            raise
        return page.render(
            "resend_stopped.html",
            status=status_of(error),
            report=run.report,
            reason=page.explain(error),
            command=command,
            onwards=onwards,
        )
    report = run.report
    sentence = f"Sent {counted(report.sent, 'job')} again."
    refused = [row for row in report.rows if row.refusal]
    sentence += "".join(f" {row.notice}." for row in (*report.copies, *refused))
    if report.is_complete and not report.left_out:
        return page.done(address("groups", page.name), sentence, command)
    sentence += " The preview shows the remaining jobs."
    return page.done(onwards, sentence, command, effects.never)


@asynccontextmanager
async def _limited(page: Page, choice: Choice) -> AsyncIterator[Run]:
    """Yield a resend `Run` that times out before the page does, because the page's timeout would blame the brokers."""
    run = Run(page.cluster, page.name, choice, now_ms=lambda: time.time_ns() // 1_000_000)
    try:
        async with asyncio.timeout(page.now_ms / 1000 + WORK_SECONDS_MAX - time.time()):
            yield run
    except TimeoutError:
        if page.is_confirmed and (run.report.sent or run.report.committing):
            raise Unreachable(
                f"the brokers did not finish the resend within {WORK_SECONDS_MAX:g} s"
            ) from None
        raise ClientError(
            f"processing the dead letters takes more than {WORK_SECONDS_MAX:g} s, which is too long for the "
            "console. Use the command below instead. It skips any jobs that have already been resent"
        ) from None


def _choice(page: Page) -> Choice:
    cause, record = page.text("cause"), page.text("record")
    if cause and cause not in CAUSES:
        raise ClientError(f"unknown failure cause {cause!r}. Choose from {', '.join(CAUSES)}")
    try:
        from_ms, until_ms = (
            parse_time(page.text(name), page.now_ms) if page.text(name) else None
            for name in ("from", "until")
        )
        records = frozenset([Original.parse(record)] if record else [])
    except ValueError as error:
        raise ClientError(str(error)) from None
    return Choice(from_ms, until_ms, cause or None, records, originals_only=bool(page.text("originals_only")))


def _fields(choice: Choice) -> dict[str, str]:
    """Convert a `Choice` to its non-empty form fields. Times become epoch seconds, so that "15m" does not drift."""
    times = [
        None if ms is None else f"@{ms // 1000}.{ms % 1000:03}" for ms in (choice.from_ms, choice.until_ms)
    ]
    values = (*times, choice.cause, "".join(map(str, choice.records)), "1" * choice.originals_only)
    return {name: value for name, value in zip(FIELDS, values, strict=True) if value}


def _command(page: Page, choice: Choice) -> str:
    options = [
        "--originals-only" if name == "originals_only" else f"--{name}={value}"
        for name, value in _fields(choice).items()
    ]
    return page.commands.of("group resend", page.name, *options, "--execute")
