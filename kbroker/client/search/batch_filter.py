"""`Search`: the filters of `record_filters`, applied to the batches that a consumer receives.

The console's `Browser` applies the same filters to pages. Both skip a batch whose bytes rule out a match, and both
omit and count the records on which a filter cannot be evaluated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from kbroker.client.decoding.frames import NotFetched, with_schemas
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.search.record_filters import ByExpression, ByHeader, ByShownKey, ByText, Combined, Filter
from kbroker.model import PartitionKey
from kbroker.protocol.record import Record


class Criteria(NamedTuple):
    """The conditions of a search. A record must have one of `keys`, and meet all other conditions."""

    keys: Sequence[str] = ()
    headers: Sequence[tuple[str, str | None]] = ()  # names and values, where None matches any value
    values: Sequence[str] = ()  # texts in the value
    texts: Sequence[str] = ()  # texts in the key, the value or a header
    expressions: Sequence[str] = ()

    def filter(self, decoder: RecordDecoder) -> Filter:
        """Return the combined filter, with the cheapest conditions first. Raises ClientError for an invalid expression."""
        filters: list[Filter] = [ByHeader(*each) for each in self.headers]
        if self.keys:
            filters.append(Combined([ByShownKey(key, decoder) for key in self.keys], needs_all=False))
        filters += [ByText(text, decoder, only_value=True) for text in self.values]
        filters += [ByText(text, decoder) for text in self.texts]
        filters += [ByExpression(text, decoder) for text in self.expressions]
        return Combined(filters)


class Search:
    """Filters consumed records.

    `decoder_of` returns a topic's decoder, and `on_unjudged` is called for each record that is omitted because the
    filter could not be evaluated.
    """

    def __init__(
        self,
        criteria: Criteria,
        decoder_of: Callable[[str], RecordDecoder],
        on_unjudged: Callable[[PartitionKey, Record], None],
    ) -> None:
        self._criteria, self._decoder_of, self._on_unjudged = criteria, decoder_of, on_unjudged
        self._tp, self._filter = ("", 0), criteria.filter(decoder_of(""))

    def begin(self, tp: PartitionKey) -> None:
        """Prepare to filter one partition's batches from one response.

        A new decoder is created, so that failed schema lookups are retried.
        """
        self._tp, self._filter = tp, self._criteria.filter(self._decoder_of(tp[0]))

    def may_match(self, body: bytes) -> bool:
        """Return False if a batch's decompressed records (`body`) cannot contain a match, and need not be decoded."""
        return self._filter.may_match(body)

    async def matching(self, records: Sequence[Record], count_max: int | None) -> list[Record]:
        """Return up to `count_max` matching records, or all matching records if it is None."""
        found: list[Record] = []
        matches = partial(self._filter.matches, self._tp[1])
        for record in records:
            try:
                is_wanted = matches(record)
            except NotFetched:
                is_wanted = await with_schemas(partial(matches, record))
            if is_wanted is None:
                self._on_unjudged(self._tp, record)
            elif is_wanted:
                found.append(record)
                if len(found) == count_max:
                    break
        return found
