"""`Search`: the filters of `record_filters`, applied to the batches that a consumer receives.

The console's `Browser` applies the same filters to pages. Both skip a batch whose bytes rule out a match, and both
omit and count the records on which a filter cannot be evaluated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from kbroker.client.decoding.frames import Blocked, NotFetched, with_schemas
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.errors import RegistryDown
from kbroker.client.search.long_integers import IntegerGuesses, WithIntegers
from kbroker.client.search.record_filters import ByExpression, ByHeader, ByShownKey, ByText, Combined, Filter
from kbroker.client.search.verdicts import Unjudged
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
            keys = [ByShownKey(key, decoder) for key in self.keys]
            filters.append(keys[0] if len(keys) == 1 else Combined(keys, needs_all=False))
        filters += [ByText(text, decoder, only_value=True) for text in self.values]
        filters += [ByText(text, decoder) for text in self.texts]
        filters += [ByExpression(text, decoder) for text in self.expressions]
        return filters[0] if len(filters) == 1 else Combined(filters)


class Search:
    """Filters consumed records.

    `decoder_of` returns a topic's decoder, and `on_unjudged` is called for each record that is omitted because the
    filter could not be evaluated. It may raise RegistryDown to stop the search at that record.

    A key or value that may be a 64-bit integer is evaluated as one. `guesses` has those for which that is not certain.
    """

    def __init__(
        self,
        criteria: Criteria,
        decoder_of: Callable[[str], RecordDecoder],
        on_unjudged: Callable[[PartitionKey, Record, Unjudged], None],
    ) -> None:
        self._criteria, self._decoder_of, self._on_unjudged = criteria, decoder_of, on_unjudged
        self.guesses = IntegerGuesses()
        self.begin(("", 0))

    def begin(self, tp: PartitionKey) -> None:
        """Prepare to filter one partition's batches from one response.

        A new decoder is created, so that failed schema lookups are retried.
        """
        self._tp = tp
        self._filter = WithIntegers(
            self._criteria.filter, self._decoder_of(tp[0]), partial(self.guesses.add, tp[0])
        )

    def may_match(self, body: bytes) -> bool:
        """Return False if a batch's decompressed records (`body`) cannot contain a match, and need not be decoded."""
        return self._filter.plain.may_match(body) or self.guesses.needs_sample(self._tp[0], body)

    async def matching(
        self, records: Sequence[Record], count_max: int | None
    ) -> tuple[list[Record], Blocked | None]:
        """Return up to `count_max` matching records, or all if it is None, and the record that stopped the search."""
        found: list[Record] = []
        self.guesses.sample(self._tp[0], records)
        matches = partial(self._filter.plain.matches, self._tp[1])
        for record in records:
            try:
                try:
                    verdict = matches(record)
                except NotFetched:
                    verdict = await with_schemas(partial(matches, record))
                if verdict is False:
                    continue
                if isinstance(verdict, Unjudged):
                    verdict = await with_schemas(
                        partial(self._filter.reconsider, self._tp[1], record, verdict)
                    )
                if verdict is False:
                    continue
                if isinstance(verdict, Unjudged):
                    self._on_unjudged(self._tp, record, verdict)
                    continue
            except RegistryDown as error:
                return found, Blocked(record.offset, error)
            found.append(record)
            if len(found) == count_max:
                break
        return found, None
