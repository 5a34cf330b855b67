"""The output of `kbroker mirror`: progress, reports, and the confirmation prompt of `mirror promote --force`."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import click

from kbroker.cli.common import Failure, Session
from kbroker.cli.mirror.tables import DRY_RUN, STATES, TORN
from kbroker.cli.terminal.output import (
    Row,
    printable,
    show,
)
from kbroker.cli.terminal.progress import Progress
from kbroker.config.topic_state import TopicState
from kbroker.mirror.assessment import Assessment
from kbroker.mirror.following import Mirror
from kbroker.mirror.offsets import Judgement
from kbroker.mirror.promotion import Promotion, Torn
from kbroker.mirror.reports import FAILING, PROMOTED, UNDECIDED, GroupReport, Report, TopicReport
from kbroker.mirror.selection import KEEP_GROUP, REWIND_GROUP, option_for
from kbroker.observe import logs
from kbroker.text.sizes import counted, size_text

BAR_SECONDS, LINE_SECONDS = 0.5, 10.0  # the update intervals of the progress bar and the progress log


@asynccontextmanager
async def progress_of(mirror: Mirror, *, has_bar: bool = True) -> AsyncIterator[None]:
    """Report copying progress while the block runs: as a bar on a terminal, or else as log lines when data moves."""
    has_bar &= sys.stderr.isatty()

    async def show(bar: Progress) -> None:
        while True:
            before, began = mirror.copier.copied_bytes, time.monotonic()
            await asyncio.sleep(BAR_SECONDS if has_bar else LINE_SECONDS)
            size, lag = mirror.copier.copied_bytes, mirror.copier.lag()
            rate = round((size - before) / 1e6 / (time.monotonic() - began), 1)
            behind = "lag unknown" if lag is None else f"{counted(lag, 'offset')} behind"
            bar.tell(f"{size_text(size)}, {rate:,} MB/s, {behind}")
            if size > before and not has_bar:
                logs.get_logger("mirror").info(
                    "progress",
                    copied=size_text(size),
                    mb_per_second=rate,
                    lag="unknown" if lag is None else lag,
                )

    with Progress("copying", wanted=has_bar) as bar:
        showing = asyncio.create_task(show(bar))
        try:
            yield
        finally:
            showing.cancel()


def report(session: Session, found: Report) -> None:
    """Print topics and groups as one table."""
    _unchecked(found.groups)
    if session.json:
        session.document(
            {name: [_json_of(each) for each in getattr(found, name)] for name in ("topics", "groups")}
        )
        return
    rows = [each._asdict() | {"kind": "topic", "name": each.topic} for each in found.topics]
    rows += [each._asdict() | {"kind": "group", "name": each.group, "lag": None} for each in found.groups]
    show(STATES, [row | {"reason": row["reason"] or None} for row in rows])


def promotion(session: Session, result: Promotion, *, is_forced: bool = False) -> None:
    """Print the topics that `mirror promote` made writable, the groups that need attention, and aborted transactions.

    With `is_forced` (--force), also print the age of each mirrored topic and of each group's mirrored offsets.
    """
    _unchecked(result.groups)
    if session.json:
        listed = {
            name: [_json_of(each) for each in getattr(result, name)] for name in ("torn", "groups", "topics")
        }
        session.document({"promoted": result.promoted, **listed})
        return
    click.echo(
        f"open for writing: {', '.join(result.promoted)}" if result.promoted else "no topic was left to open"
    )
    if is_forced:
        _cost(result)
    else:
        for each in result.groups:
            if each.state == PROMOTED:
                words = (
                    f"the group {each.group} has consumed further on the target cluster, so its offsets there "
                    "were kept. If you have deleted the output that the group wrote there, promote again with "
                    f"{option_for(REWIND_GROUP, each.group)}"
                )
                click.echo(printable(words), err=True)
            elif each.reason and each.state != FAILING:
                click.echo(printable(f"the group {each.group}: {each.reason}"), err=True)
    _torn(result.torn, "are")


def dry_run(session: Session, found: Assessment, obstacles: Sequence[str]) -> None:
    """Print one table with the groups' offsets and the number of records that exist in only one of the clusters."""
    _unchecked(found.report.groups)
    rows = [_topic_row(each, found.scope.own_records.get(each.topic)) for each in found.report.topics]
    rows += [row for each in found.judgements for row in _group_rows(each)]
    if session.is_for_people:
        click.echo(
            "Topic rows count the records that exist in only one cluster. Group rows show the offset in each cluster."
        )
    session.show(DRY_RUN, rows, beside={"obstacles": list(obstacles)})


def confirm(session: Session, prospect: Promotion) -> None:
    """Show what `mirror promote --force` would lose and ask for confirmation, if the session is interactive."""
    if session.will_ask:
        _cost(prospect)
        _torn(prospect.torn, "will be")
    session.confirm(
        f"permanently open {', '.join(prospect.promoted)} for writing, even though any records that "
        "have not been copied from the source will be missing?"
    )


def fail_on(heading: str, problems: Sequence[str]) -> None:
    """Raise a Failure (exit status 1) that lists the problems, if there are any."""
    if problems:
        raise Failure("\n  ".join([heading, *map(printable, problems)]))


def _json_of(item: TopicReport | GroupReport | Torn) -> Row:
    return {name: value for name, value in item._asdict().items() if name not in ("offers_choice", "summary")}


def _topic_row(topic: TopicReport, own_records: int | None) -> Row:
    if own_records is None and topic.lag is not None and topic.state != TopicState.PROMOTED.value:
        # The mirror topic was compared with the source topic and is still read-only, so it has no records that exist only
        # in the target cluster.
        own_records = 0
    figures = {"partition": None, "source": topic.lag, "target": own_records}
    verdict = "refused" if topic.is_obstacle else topic.state
    return {"kind": "topic", "name": topic.topic, **figures, "verdict": verdict, "reason": topic.reason}


def _group_rows(judged: Judgement) -> list[Row]:
    (group, state, reason), facts = judged.report[:3], judged.facts
    read = (tp for tp, each in facts.outside.items() if each.start is not None)
    tps = sorted({*facts.source, *facts.target, *facts.surviving, *read})
    verdict = state if reason else facts.choice.value or state
    row = {"kind": "group", "name": group, "verdict": verdict, "reason": reason}
    if reason and not tps:
        return [{**row, "partition": None, "source": None, "target": None}]
    return [
        {
            **row,
            "partition": f"{at[0]}-{at[1]}",
            "source": facts.source_offset(at),
            "target": facts.target_offset(at),
        }
        for at in tps
    ]


def _unchecked(groups: Sequence[GroupReport]) -> None:
    for each in groups:
        if not each.is_checked and each.state != UNDECIDED:
            words = (
                f"warning: the group {each.group} could not be checked. It is ahead on the target cluster, "
                "and may also have consumed from the source since the promotion. There is no way to tell, "
                "because the group's offsets were not recorded during the promotion or no longer exist on the "
                "source. If you have deleted the group's output on the target cluster, promote again with "
                f"{option_for(REWIND_GROUP, each.group)}. Otherwise, "
                f"promote again with {option_for(KEEP_GROUP, each.group)}"
            )
            click.echo(printable(words), err=True)


def _cost(forced: Promotion) -> None:
    """Print the age of each mirrored topic and of each group's mirrored offsets, together with any known problem."""
    for kind, name, age, reason in (
        *(("copy of", each.topic, each.age_seconds, each.reason) for each in forced.topics),
        *(("group", each.group, each.age_seconds, each.reason) for each in forced.groups),
    ):
        old = "is of unknown age" if age is None else f"is {age:,} s old"
        click.echo(printable(f"the {kind} {name} {old}{'; ' * bool(reason)}{reason}"), err=True)


def _torn(torn: Sequence[Torn], verb: str) -> None:
    if torn:
        click.echo(
            f"These open transactions {verb} aborted. Any that are already committed in other partitions "
            "end up only partly committed:"
        )
        show(TORN, [each._asdict() for each in torn])
