"""Java's properties format."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kbroker.config.properties import parse_properties
from kbroker.errors import StartError


@pytest.mark.parametrize(
    "text, expected",
    [
        ("a=b", {"a": "b"}),
        ("a = b ", {"a": "b"}),  # the blank is Java's, and Kafka trims it
        ("a = \\u0020b\\t", {"a": "b"}),
        ("a:b", {"a": "b"}),
        ("a b", {"a": "b"}),
        ("a \t= b=c", {"a": "b=c"}),
        ("a", {"a": ""}),
        ("a=", {"a": ""}),
        ("=b", {"": "b"}),
        ("# a=b\n! c=d\n\n  # e", {}),
        ("a=b#c", {"a": "b#c"}),
        ("a=b\r\nc=d\re=f", {"a": "b", "c": "d", "e": "f"}),
        ("a=1\na=2", {"a": "2"}),
        ("a=b,\\\n   c,\\\n   d", {"a": "b,c,d"}),
        ("a=b\\\n# no comment", {"a": "b# no comment"}),
        ("a=b\\\\\nc=d", {"a": "b\\", "c": "d"}),
        ("a=b\\", {"a": "b"}),
        ("a\\ b\\=c = d", {"a b=c": "d"}),
        ("a=x\\t\\n\\q", {"a": "x\t\nq"}),
        ("a=\\u00e9\\uD83D\\uDE00", {"a": "é😀"}),
        ("   a=b", {"a": "b"}),
    ],
)
def test_a_file_reads_as_in_java(text, expected):
    assert expected == parse_properties(text.encode(), "server.properties")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_is_read_in_the_encodings_of_common_editors(encoding):
    assert {"a": "é", "b": "1"} == parse_properties("a=é\r\nb=1\r\n".encode(encoding), "f")


def test_a_binary_file_is_refused_by_its_name():
    with pytest.raises(StartError, match=r"^client\.properties is not a text file"):
        parse_properties(b"\xfe\xed\xfe\xed\x00\x00\x00\x02", "client.properties")


def test_bytes_that_are_not_utf8_do_no_harm_in_comments():
    assert {"a": "1"} == parse_properties("# für alle\na=1\n! café".encode("latin-1"), "f")


@pytest.mark.parametrize("line, byte", [("a=é", "0xe9"), ("größe=1", "0xf6"), ("a=1 €", "0x80")])
def test_bytes_that_are_not_utf8_are_refused_in_keys_and_values(line, byte):
    with pytest.raises(StartError) as refused:
        parse_properties(b"# caf\xe9\nx=1\n" + line.encode("cp1252"), "server.properties")

    assert (
        f"server.properties line 3 is not valid UTF-8 (byte {byte}, possibly Latin-1 or Windows-1252). "
        "Save the file as UTF-8"
    ) == str(refused.value)


def test_random_texts_read_as_in_java():
    """JavaProperties.java made the table. An empty name without a value is left out: Java has one for a last lone \\."""
    table = Path(__file__).with_name("java-properties.jsonl").read_text("utf-8").splitlines()
    texts = [json.loads(line) for line in table]

    def read(text):
        try:
            values = parse_properties(text.encode(), "f")
        except StartError:
            return None
        return {key: value for key, value in values.items() if key or value}

    wrong = [
        text for text, java in texts if read(text) != (java and {k: v for k, v in java.items() if k or v})
    ]

    assert (400, []) == (len(texts), wrong)


NAMES = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), min_size=1, max_size=8)


@given(st.dictionaries(NAMES, NAMES.map(lambda text: text.strip("".join(map(chr, range(33)))))))
def test_what_java_stores_is_read_back(values):
    """Properties.store() escapes the signs of the format and writes other letters than ASCII's as \\u."""

    def stored(text):
        units = text.encode("utf-16-be")
        return "".join(f"\\u{units[at]:02x}{units[at + 1]:02x}" for at in range(0, len(units), 2))

    lines = "".join(f"{stored(name)}={stored(value)}\n" for name, value in values.items())

    assert values == parse_properties(lines.encode(), "f")


@pytest.mark.parametrize("text", ["x=1\na=\\u12", "x=1\na=\\u12g4"])
def test_a_broken_escape_names_file_and_line(text):
    with pytest.raises(StartError, match=r"server\.properties line 2"):
        parse_properties(text.encode(), "server.properties")


@given(st.binary(max_size=300))
def test_any_bytes_parse_or_are_refused(data):
    try:
        assert all(isinstance(value, str) for value in parse_properties(data, "f").values())
    except StartError:
        pass
