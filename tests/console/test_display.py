"""Bytes, times and trends as pages show them."""

import html
import json
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.client.decoding.records import RecordDecoder
from kbroker.client.monitoring.rates import LeaderLog, Sample
from kbroker.console import record_display
from kbroker.console.display import address, duration, moment, sentence
from kbroker.console.record_display import SHOWN_BYTES_MAX
from kbroker.console.record_form import record_in
from kbroker.console.trends import WINDOW_SECONDS, TopicRates, TotalRate, Trend
from kbroker.protocol.record import Record


def shown(data):
    record = Record(0, 0, None, data, ())
    return record_display.shown(record_display.beginnings(record, RecordDecoder()).value)


def text_of(markup):
    return html.unescape(re.sub(r'<span class="\w+">|</span>', "", markup))


@pytest.mark.parametrize(
    "data, form",
    [
        (None, "null"),
        (b"", "empty"),
        ("grüß\tdich\n".encode(), "text"),
        (b'{"cut": ', "text"),
        (b"[" * 30_000 + b"]" * 30_000, "text"),
        (b' {"a": []}', "json"),
        (b"\xff", "hex"),
        (b"\x00\x00\x00\x00\x01avro", "hex"),
        (b"x" + "ü".encode() * SHOWN_BYTES_MAX, "text"),
    ],
    ids=lambda each: repr(each)[:20],
)
def test_the_form_follows_the_bytes(data, form):
    assert form == shown(data).form


def test_json_keeps_its_numbers_as_they_are_written():
    block = shown(b"[9223372036854775807,0.10,1e400,123456789012345678901234567890]").block

    assert "[9223372036854775807,0.10,1e400,123456789012345678901234567890]" == "".join(
        text_of(block).split()
    )


@given(st.text(alphabet="<>&'/ab :", max_size=20))
def test_coloured_json_has_no_markup_of_the_record(text):
    block = shown(f'{{"{text}":"{text}"}}'.encode()).block

    assert f'{{\n  "{text}": "{text}"\n}}' == text_of(block)
    assert 4 == block.count("<")


@given(
    st.recursive(
        st.text('a:,[\\"é') | st.integers(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text("b{"), inner),
        max_leaves=6,
    )
)
def test_json_is_indented_as_python_indents_it_with_its_letters(value):
    padded = [value, "x" * 100]

    assert json.dumps(padded, indent=2, ensure_ascii=False) == text_of(
        shown(json.dumps(padded).encode()).block
    )


def test_the_beginning_of_large_json_is_indented():
    large = shown(json.dumps([{"name": "x" * 50}] * 2000).encode())

    assert (True, '[\n  {\n    "name"') == (large.is_cut, text_of(large.block)[:16])


def test_characters_that_turn_text_around_are_escaped():
    assert "a\\u202eb" == shown("a\u202eb".encode()).line


def test_times_that_no_calendar_has_are_shown_as_they_are():
    assert ["no time", "1970-01-01 00:00:00.001", "9223372036854775807"] == list(
        map(moment, (-1, 1, 2**63 - 1))
    )
    assert ["0 s", "1 min 1 s", "1 d"] == list(map(duration, (-5, 61, 86_460)))


def test_an_address_keeps_slashes_and_dots_of_a_name():
    assert "/groups/a%2Fb%3F/reset?to=0" == address("groups", "a/b?", "reset", to=0, topic=None)
    assert "/groups/-?name=.." == address("groups", "..")


def test_a_rate_ignores_partitions_that_come_go_or_shrink():
    rate = TotalRate()
    rate.add(0, {("a", 0): 100, ("gone", 0): 5, ("anew", 0): 900})
    assert rate.chart() is None

    rate.add(2, {("a", 0): 130, ("new", 0): 1000, ("anew", 0): 0})

    assert (15, 20) == (rate.chart().latest, rate.chart().top)


def test_a_trend_forgets_samples_outside_its_window():
    trend = Trend()
    for second in range(2000):
        trend.add(second, 2 * second)

    assert (WINDOW_SECONDS, 2) == (trend.chart().seconds, trend.chart().change_per_second)


def test_a_dashed_line_bridges_the_time_in_which_no_page_was_open():
    trend = Trend()
    for second, value in [(0, 10), (20, 10), (100, 40), (180, 0), (200, 40)]:
        trend.add(second, value)

    chart = trend.chart()

    assert ["0.0,80.0 100.0,80.0", "500.0,20.0 500.0,20.0", "900.0,100.0 1000.0,20.0"] == [
        line.points for line in chart.lines
    ]
    assert ["100.0,80.0 500.0,20.0", "500.0,20.0 900.0,100.0"] == [line.points for line in chart.pauses]
    assert 2 == chart.change_per_second


def test_a_rate_has_its_average_over_a_pause_and_is_not_known_at_the_first_sample_after_it():
    rate = TotalRate()
    for second, end in [(0, 0), (2, 20), (198, 49_020)]:
        rate.add(second, {("a", 0): end})
    assert (None, 198) == (rate.chart().latest, rate.chart().seconds)

    rate.add(200, {("a", 0): 49_022})

    assert [(0, 10), (990, 1000)] == [(line.left, line.right) for line in rate.chart().lines]
    assert ["10.0,50.0 990.0,50.0"] == [line.points for line in rate.chart().pauses]
    assert (1, 500) == (rate.chart().latest, rate.chart().top)


def test_a_pause_that_began_before_the_window_is_not_drawn():
    rate = TotalRate()
    for second in (0, 2, 700, 702):
        rate.add(second, {("a", 0): second})

    assert ([], 2) == (rate.chart().pauses, rate.chart().seconds)


def test_a_topics_rate_outlasts_a_quick_reload_and_a_page_of_other_topics_but_no_pause():
    rates = TopicRates()

    def rate(second, topic, end):
        sample = Sample(second, b"id", {0: LeaderLog(1, end, None)})
        return rates.add(second, {topic: sample})[topic].records_per_second

    assert [None, None, 5, 5] == [rate(0, "a", 0), rate(1, "b", 0), rate(2, "a", 10), rate(2.1, "a", 99)]
    assert None is rate(100, "a", 500)


@pytest.mark.parametrize(
    "message, expected",
    [
        ("group a has members", "Group a has members."),
        ("fill in either a position or a number", "Fill in either a position or a number."),
        ("groups-log has no offset 3", "groups-log has no offset 3."),
    ],
)
def test_a_message_is_capitalized_unless_it_begins_with_a_name(message, expected):
    assert expected == sentence(message)


def test_spaces_around_the_sign_of_a_header_line_are_not_part_of_the_value():
    record = record_in({"headers": "trace = abc\nexact= a = b "}, 0)

    assert (("trace", b"abc"), ("exact", b" a = b ")) == record.headers
