"""Any text that a page shows of a record finds that record, also through the shortcut that skips batches."""

import html
import re
from random import Random

from hypothesis import example, given
from hypothesis import strategies as st

from kbroker.client.decoding.decoded import visible
from kbroker.client.decoding.names import AUTO, FORMATS
from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.producing.bodies import body_of
from kbroker.client.search.record_filters import ByShownKey, ByText
from kbroker.console.record_display import beginnings, headers, shown
from kbroker.protocol.record import Record
from tests.support.encoded import damaged, encoded, seeded, texts

NEIGHBOUR = Record(0, 0, b"k", b"[]", ())
# An escape stands for one character, and a row's position for none of the record: each is copied whole.
_PIECE = re.compile(r"(?:\\u[0-9a-f]{0,4})+|\\x[0-9a-f]{0,2}|\n?^[0-9a-f]{6}  ..|.", re.DOTALL | re.MULTILINE)
formats = st.just(AUTO) | st.sampled_from(list(FORMATS))


def texts_on_the_page(record, decoder):
    key, value, pairs = beginnings(record, decoder)
    named = headers(pairs)
    for each in (shown(key), shown(value), *(each for _, each in named)):
        yield each.line
        is_markup = hasattr(each.block, "__html__")
        yield html.unescape(re.sub("<[^>]*>", "", str(each.block))) if is_markup else each.block
    yield from (name for name, _ in named)


def finds(wanted, record):
    body = body_of([NEIGHBOUR, record, NEIGHBOUR], [1, 2, 3]).encoded
    return wanted.may_match(body) and wanted.matches(0, record)


@seeded
@given(
    st.sampled_from(["key", "value", "header"]),
    encoded | damaged(),
    texts,
    formats,
    st.randoms(use_true_random=True),
)
@example("key", rb'{"\u00df ":null}', "", AUTO, Random(0))  # the text is ASCII once its case is folded
def test_any_text_copied_from_the_page_finds_its_record(part, data, name, chosen, random):
    parts = {"headers": ((name, data),)} if part == "header" else {part: data}
    record = NEIGHBOUR._replace(**parts)
    decoder = RecordDecoder(**{"key_as" if part == "key" else "value_as": chosen})

    for text in texts_on_the_page(record, decoder):
        pieces = _PIECE.findall(text)
        starts = [random.randrange(len(pieces)) for _ in pieces[:4]]
        for copied in (text, *("".join(pieces[at : at + random.randint(1, 30)]) for at in starts)):
            if typed := copied.replace("\n", " ").strip():  # as the search field hands it on
                assert finds(ByText(typed, decoder), record), typed


@seeded
@given(encoded, formats)
def test_the_whole_text_of_a_key_finds_its_record(key, key_as):
    record, decoder = NEIGHBOUR._replace(key=key), RecordDecoder(key_as=key_as)

    if typed := visible(decoder.key(record).text):
        assert finds(ByShownKey(typed, decoder), record)
