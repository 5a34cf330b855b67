"""Searching keys and values that may be either 64-bit integers or data with a schema id."""

import pytest

from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.search.batch_filter import Criteria, Search
from kbroker.client.search.long_integers import SAMPLED_RECORDS, SKIPPED_RECORD_BYTES
from kbroker.protocol.records import Record, encode_records

SMALL, LARGE, EVIDENT = (each.to_bytes(8) for each in (42, 123_456_789, 123_456_900))
TEXTS = [(b"text", None)] * SAMPLED_RECORDS
DOUBT = {("a", "key"): 1}


async def searched(criteria, *batches, **formats):
    """Search batches of (topic, pairs). Return the matches, the unjudged parts and the unconfirmed guesses."""
    found, unjudged = [], []
    search = Search(
        criteria,
        lambda topic: RecordDecoder(topic, **formats),
        lambda tp, record, verdict: unjudged.append(verdict.part),
    )
    for topic, pairs in batches:
        records = [Record(offset, 0, *pair) for offset, pair in enumerate(pairs)]
        search.begin((topic, 0))
        if search.may_match(encode_records(records, 0)):
            found += (await search.matching(records, None))[0]
    return len(found), unjudged, search.guesses.unconfirmed()


@pytest.mark.parametrize(
    ("topic", "pairs", "expected"),
    [
        ("a", [(SMALL, None)], {}),
        ("a", [(EVIDENT, None)], {}),
        ("a", [*TEXTS, (EVIDENT, None)], {}),
        ("a", [*TEXTS, (SMALL, None)], DOUBT),
        ("a", [(None, SMALL)], DOUBT),
        ("b", [(SMALL, None)], DOUBT),
        ("a", [(bytes(9), None)], DOUBT),
        ("a", [("longe-é".encode(), None)], DOUBT),
        ("a", [(b"\0\0\0\0\7\4" + "é".encode(), None)], {("a", "key"): 2}),
    ],
)
@pytest.mark.parametrize("order", [1, -1])
async def test_only_an_integer_in_the_same_part_of_the_topic_confirms_a_guess(topic, pairs, expected, order):
    batches = [("a", [(LARGE, None)]), (topic, pairs)][::order]

    assert (0, [], expected) == await searched(Criteria(keys=["ann"]), *batches)


@pytest.mark.parametrize(("size", "expected"), [(10, {}), (SKIPPED_RECORD_BYTES + 100, DOUBT)])
async def test_batches_without_evidence_are_not_decoded_and_end_the_sample_by_their_size(size, expected):
    texts = [(b"text", b"x" * size)] * SAMPLED_RECORDS
    search = Search(Criteria(keys=["ann"]), RecordDecoder, print)
    assert not search.may_match(encode_records([Record(0, 0, *texts[0])], 0))

    batches = ("a", texts), ("a", [(LARGE, None), *[(SMALL, None)] * 200])

    assert (0, [], expected) == await searched(Criteria(keys=["ann"]), *batches)


async def test_the_key_and_the_value_can_both_be_integers():
    found = await searched(Criteria(expressions=["key < value"]), ("a", [(LARGE, EVIDENT)]))

    assert (1, [], DOUBT) == found


async def test_a_record_stays_unjudged_if_another_part_cannot_be_read():
    found = await searched(Criteria(expressions=["key == value"]), ("a", [(LARGE, b"\x1f\x8b\x08")]))

    assert (0, ["value"], {}) == found


async def test_a_chosen_format_is_not_replaced():
    found = await searched(Criteria(keys=["ann"]), ("a", [(LARGE, None)]), key_as="uuid")

    assert (0, ["key"], {}) == found
