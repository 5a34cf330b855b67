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
from kbroker.client.search.long_integers import IntegerGuesses
from kbroker.client.search.record_filters import ByExpression, ByHeader, ByShownKey, ByText, Combined, Filter
from kbroker.client.search.verdicts import Obstacle, Unjudged, Verdict, may_be_long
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
        self._tp, self._decoder = tp, self._decoder_of(tp[0])
        self._filter = self._criteria.filter(self._decoder)
        self._integer_filters: dict[frozenset[str], Filter] = {}

    def may_match(self, body: bytes) -> bool:
        """Return False if a batch's decompressed records (`body`) cannot contain a match, and need not be decoded."""
        return self._filter.may_match(body) or self.guesses.needs_sample(self._tp[0], body)

    async def matching(
        self, records: Sequence[Record], count_max: int | None
    ) -> tuple[list[Record], Blocked | None]:
        """Return up to `count_max` matching records, or all if it is None, and the record that stopped the search."""
        found: list[Record] = []
        self.guesses.sample(self._tp[0], records)
        matches = partial(self._filter.matches, self._tp[1])
        for record in records:
            try:
                try:
                    verdict = matches(record)
                except NotFetched:
                    verdict = await with_schemas(partial(matches, record))
                if verdict is False:
                    continue
                if isinstance(verdict, Unjudged):
                    verdict = await with_schemas(partial(self._with_integers, record, verdict))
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

    def _with_integers(self, record: Record, verdict: Verdict) -> Verdict:
        """Evaluate an unjudged record again, reading its ambiguous key or value as an integer."""
        parts: frozenset[str] = frozenset()
        while isinstance(verdict, Unjudged):
            if not self._is_ambiguous(record, verdict):
                return verdict
            parts |= {verdict.part}
            verdict = self._integer_filter(parts).matches(self._tp[1], record)
        if self._decoder.schemas is None:
            for part in parts:
                self.guesses.add(self._tp[0], part, record)
        return verdict

    def _is_ambiguous(self, record: Record, verdict: Unjudged) -> bool:
        if verdict.obstacle is not Obstacle.UNDECODABLE or verdict.part == "header":
            return False
        decoded = self._decoder.key(record) if verdict.part == "key" else self._decoder.value(record)
        return decoded is not None and may_be_long(decoded)

    def _integer_filter(self, parts: frozenset[str]) -> Filter:
        if parts not in self._integer_filters:
            key_as, value_as = (
                "int" if part in parts else self._decoder.format_of(part) for part in ("key", "value")
            )
            decoder = RecordDecoder(
                self._tp[0], key_as=key_as, value_as=value_as, schemas=self._decoder.schemas
            )
            self._integer_filters[parts] = self._criteria.filter(decoder)
        return self._integer_filters[parts]
