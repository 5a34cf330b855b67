"""Builds a `Search` from the filter options of `consume`, and reports records that the filter cannot decode."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from kbroker.cli.advice.fixes import say
from kbroker.cli.terminal.output import printable
from kbroker.client.consuming.consumer import name_of
from kbroker.client.decoding.names import AUTO
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import ClientError
from kbroker.client.search.batch_filter import Criteria, Search
from kbroker.model import PartitionKey
from kbroker.protocol.record import Record
from kbroker.text.sizes import counted

if TYPE_CHECKING:
    from kbroker.client.schemas.catalog import Catalog


@contextmanager
def searching(
    criteria: Criteria, *, key_as: str | None, value_as: str | None, catalog: Catalog | None
) -> Iterator[Search]:
    """Yield a `Search` that skips the records it cannot decode.

    The first skipped record is reported on stderr immediately, and the total is reported at the end.
    """
    unjudged = 0

    def decoder_of(topic: str) -> RecordDecoder:
        # With `is_strict`, an outage or a refusal of the registry fails the search instead of making it skip records.
        schemas = catalog.lookup(say, is_strict=True) if catalog else None
        return RecordDecoder(topic, key_as=key_as or AUTO, value_as=value_as or AUTO, schemas=schemas)

    def on_unjudged(tp: PartitionKey, record: Record) -> None:
        nonlocal unjudged
        unjudged += 1
        if unjudged == 1:
            words = f"the record at offset {record.offset} was skipped, because the filter cannot decode it"
            hint = "" if catalog else "; Avro and Protobuf need --schema-registry URL"
            click.echo(printable(f"{name_of(tp)}: {words}{hint}"), err=True)

    try:
        search = Search(criteria, decoder_of, on_unjudged)
    except ClientError as error:
        raise click.BadParameter(printable(str(error)), param_hint="--filter") from None
    try:
        yield search
    finally:
        if unjudged > 1:
            click.echo(
                f"{counted(unjudged, 'record')} were skipped, because the filter cannot decode them",
                err=True,
            )
