"""`Search`: the filters of `record_filters`, applied to the batches that a consumer receives.

The console's `Browser` applies the same filters to pages. Both skip a batch whose bytes rule out a match, and both
leave out, and count, a record that a filter cannot judge.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from kbroker.client.admin import Place
from kbroker.client.decoding.frames import NotFetched, with_schemas
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.record_filters import ByExpression, ByHeader, ByShownKey, ByText, Combined, Filter
from kbroker.protocol.record import Record


class Criteria(NamedTuple):
    """The conditions of a search. A record must have one of the keys, and meet all the others."""

    keys: Sequence[str] = ()
    headers: Sequence[tuple[str, str | None]] = ()  # names and values; None: any value
    values: Sequence[str] = ()  # texts in the value
    texts: Sequence[str] = ()  # in any part
    expressions: Sequence[str] = ()

    def filter(self, decoder: RecordDecoder) -> Filter:
        """Return the filter, with its cheapest conditions first. ClientError says what is wrong with an expression."""
        filters: list[Filter] = [ByHeader(*each) for each in self.headers]
        if self.keys:
            filters.append(Combined([ByShownKey(key, decoder) for key in self.keys], needs_all=False))
        filters += [ByText(text, decoder, only_value=True) for text in self.values]
        filters += [ByText(text, decoder) for text in self.texts]
        filters += [ByExpression(text, decoder) for text in self.expressions]
        return Combined(filters)


class Search:
    """Chooses records. `decoder_of` gets a topic, and `on_unjudged` each record that is left out undecided."""

    def __init__(
        self,
        criteria: Criteria,
        decoder_of: Callable[[str], RecordDecoder],
        on_unjudged: Callable[[Place, Record], None],
    ) -> None:
        self._criteria, self._decoder_of, self._on_unjudged = criteria, decoder_of, on_unjudged
        self._place, self._filter = ("", 0), criteria.filter(decoder_of(""))

    def begin(self, place: Place) -> None:
        """Prepare for a partition's batches in one response. Each gets a new decoder, which retries failed schemas."""
        self._place, self._filter = place, self._criteria.filter(self._decoder_of(place[0]))

    def may_match(self, body: bytes) -> bool:
        """Tell whether the decompressed records of a batch are worth decoding."""
        return self._filter.may_match(body)

    async def matching(self, records: Sequence[Record], count_max: int | None) -> list[Record]:
        """Return the first records that match."""
        found: list[Record] = []
        matches = partial(self._filter.matches, self._place[1])
        for record in records:
            try:
                is_wanted = matches(record)
            except NotFetched:
                is_wanted = await with_schemas(partial(matches, record))
            if is_wanted is None:
                self._on_unjudged(self._place, record)
            elif is_wanted:
                found.append(record)
                if len(found) == count_max:
                    break
        return found
