"""Builds a `Search` from the filter options of `consume`, and reports records that the filter cannot decode."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.common import Failure
from kbroker.cli.terminal.output import printable
from kbroker.client.consuming.consumer import name_of
from kbroker.client.decoding.names import AUTO
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError, RegistryDown
from kbroker.client.search.batch_filter import Criteria, Search
from kbroker.client.search.verdicts import Obstacle, Unjudged
from kbroker.model import PartitionKey
from kbroker.protocol.record import Record
from kbroker.text.sizes import counted

if TYPE_CHECKING:
    from kbroker.client.schemas.catalog import Catalog


@contextmanager
def searching(
    criteria: Criteria, *, key_as: str | None, value_as: str | None, catalog: Catalog | None
) -> Iterator[Search]:
    """Yield a `Search`, and raise Failure after it if it has skipped a record that may be a match.

    A record whose schema another run could fetch stops the search, so that a group does not commit it. A record that can
    never be decoded is skipped, so that it blocks no group. The first skipped record of each kind is reported on stderr
    immediately, and the totals at the end.
    """
    skipped: Counter[Obstacle] = Counter()
    undecodable_parts: set[str] = set()

    def decoder_of(topic: str) -> RecordDecoder:
        # With `is_strict`, an outage or a refusal of the registry fails the search instead of making it skip records.
        schemas = catalog.lookup(say, is_strict=True) if catalog else None
        return RecordDecoder(topic, key_as=key_as or AUTO, value_as=value_as or AUTO, schemas=schemas)

    def on_unjudged(tp: PartitionKey, record: Record, verdict: Unjudged) -> None:
        part = verdict.part
        if verdict.obstacle is Obstacle.NO_REGISTRY:
            raise RegistryDown(
                f"the filter cannot read its {part}, because {verdict.reason} and no schema registry is configured. "
                f"Pass --schema-registry URL, or search the stored bytes with --{part}-as text"
            )
        skipped[verdict.obstacle] += 1
        if verdict.obstacle is Obstacle.UNDECODABLE:
            undecodable_parts.add(part)
        if skipped[verdict.obstacle] == 1:
            words = (
                f"the record at offset {record.offset} was skipped, because the filter cannot read its {part}"
            )
            click.echo(printable(f"{name_of(tp)}: {words}: {verdict.reason}"), err=True)

    try:
        search = Search(criteria, decoder_of, on_unjudged)
    except ClientError as error:
        raise click.BadParameter(printable(str(error)), param_hint="--filter") from None
    try:
        yield search
    except BaseException:
        _report(skipped.total())
        for doubt in _doubts(search):
            click.echo(doubt, err=True)
        raise
    _report(skipped[Obstacle.OTHER_FORMAT])
    problems = _doubts(search)
    if count := skipped[Obstacle.UNDECODABLE]:
        options = " ".join(f"--{part}-as hex" for part in ("key", "value") if part in undecodable_parts)
        advice = options and f". If the format was detected wrongly, specify it, for example with {options}"
        problems.append(
            f"the search may be incomplete, because {counted(count, 'record')} could not be decoded{advice}"
        )
    if problems:
        for problem in problems[:-1]:
            click.echo(problem, err=True)
        raise Failure(problems[-1])


def _doubts(search: Search) -> list[str]:
    return [
        f"the search may be incomplete, because it assumed the 64-bit integer format for {counted(count, part)} of "
        f"{printable(topic)}, but the same bytes could be data with a schema id. Pass --{part}-as int for integers, "
        "or --schema-registry URL for data with a schema"
        for (topic, part), count in search.guesses.unconfirmed().items()
    ]


def _report(skipped: int) -> None:
    if skipped > 1:
        click.echo(
            f"{counted(skipped, 'record')} were skipped, because the filter cannot read them", err=True
        )
